//! A node that hosts the state machines and services of the examples, for the process tests.

use std::collections::BTreeMap;
use std::process::ExitCode;

use limiter::Limiter;
use recorder::Recorder;
use rkv_node::{Cx, Machine};

#[expect(dead_code, reason = "the example has a `main` of its own")]
#[path = "../../../crates/node/examples/bank.rs"]
mod bank;
#[path = "rkv-example-node/counters.rs"]
mod counters;
#[expect(dead_code, reason = "the example has a `main` of its own")]
#[path = "../../../crates/node/examples/limiter.rs"]
mod limiter;
#[path = "rkv-example-node/recorder.rs"]
mod recorder;
#[expect(dead_code, reason = "the example has a `main` of its own")]
#[path = "../../../crates/node/examples/store.rs"]
mod store;
#[path = "rkv-example-node/user_state.rs"]
mod user_state;

/// The allocator of `rkv`, because `scripts/life` measures this program in its place.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A successor of `store` that cannot decode its commands.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Incompatible(BTreeMap<String, String>);

impl Machine for Incompatible {
    const VERSION: u32 = 2;

    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: &mut Cx<'_>, _: u64) {}

    fn query(&self, (): ()) {}
}

fn main() -> ExitCode {
    // Tests choose another program by the name of a symbolic link to this one.
    let path = std::env::args().next().unwrap_or_default();
    let node = rkv_node::Node::default();
    let node = match path.rsplit('/').next() {
        Some("counters") => counters::program(),
        Some("upgraded-counters") => counters::upgraded_program(),
        Some("actors") => counters::program().vnodes("recorder", |_| Recorder { is_busy: false }),
        Some("busy-actors") => {
            counters::program().vnodes("recorder", |_| Recorder { is_busy: true })
        }
        Some("raft-actors") => {
            bank::program().raft_vnodes("recorder", 8, |_, _| Recorder { is_busy: false })
        }
        Some("all-kinds") => counters::program()
            .raft_vnodes("raft-counter", 8, |_, _| counters::Counter)
            .machine::<counters::MergingCounter>("machine"),
        Some("ring-bank") => node.vnodes("bank", |_| bank::Bank { service: "bank" }),
        Some("incompatible") => node.machine::<Incompatible>("store"),
        Some("user-state") => user_state::program(),
        Some("other-user-state") => user_state::incompatible_program(),
        Some("tokens-only") => node.merging::<Limiter>("tokens"),
        Some("tasks-and-tokens") => node
            .merging::<Limiter>("tasks")
            .merging::<Limiter>("tokens"),
        _ => node
            .merging::<Limiter>("limiter")
            .machine::<store::Store>("store"),
    };
    node.main()
}
