//! An rkv node with a state machine, a vnode service and Redis commands that call them.

mod commands;
mod ledger;
mod notes;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use rkv_node::Node;

/// Returns the program that every node of the cluster runs.
fn program() -> Node {
    let node = Node::default()
        .machine::<ledger::Ledger>(ledger::LEDGER)
        // Eight partitions, each a Raft group. Their number is fixed by the first call.
        .raft_vnodes(notes::NOTES, 8, |_partition, _client| notes::Notes);
    commands::register(node)
}

/// Runs the command line of `rkv`. Without arguments, starts a node.
fn main() -> ExitCode {
    let mut args = Vec::from_iter(std::env::args_os());
    if args.len() == 1 {
        args.push("start".into());
    }
    program().main_with_args(args)
}
