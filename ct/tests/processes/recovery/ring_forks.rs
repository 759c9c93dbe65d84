//! Rollbacks and forced recoveries that need an operator, and the remedies that rkv names.

use std::fs;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, entries, eventually, expect_all, set_all};

use super::{PRIMARY, Procedure};

const RECOVER: &str = "cluster recover --without node2 node3";

fn output(node: &Node, command: &str) -> String {
    let result = node.cli_raw(&Vec::from_iter(command.split(' ')));
    result.unwrap_or_default().1.to_string()
}

fn await_output(node: &Node, command: &str, text: &str) -> Result<()> {
    eventually(text, || output(node, command).contains(text))
}

fn recover(node: &Node) -> Result<()> {
    await_output(node, RECOVER, "data_loss")?;
    node.cli(&Vec::from_iter(
        RECOVER.split(' ').chain(["--accept-data-loss"]),
    ))?;
    Ok(())
}

fn snapshot(cluster: &Processes, at: usize) -> Result<Node> {
    let node = &cluster.nodes[at];
    node.pause()?;
    let copy = cluster.copy_of(node, &format!("snapshot{at}"))?;
    node.resume()?;
    Ok(copy)
}

fn roll_back(node: &Node, snapshot: &Node) -> Result<()> {
    fs::remove_dir_all(node.data())?;
    Ok(fs::rename(snapshot.data(), node.data())?)
}

/// Creates a quorum keyspace and a Raft keyspace, each with ten keys from `first` on.
fn fill(node: &Node, prefix: &str, first: usize) -> Result<()> {
    for rule in ["lww", "strong"] {
        let name = format!("{prefix}-{rule}");
        await_output(
            node,
            &format!("keyspace create {name} rule={rule}"),
            "keyspace_exists",
        )?;
        set_all(&mut node.keyspace(&name)?, entries(first..first + 10))?;
    }
    Ok(())
}

/// Follows the remedy for node3, which has the keyspaces `old-*` while node1 has `new-*`.
fn resolve(cluster: &mut Processes) -> Result<()> {
    cluster.nodes[2].start()?;
    await_output(&cluster.nodes[0], "status", "give up that of node3")?;
    await_output(&cluster.nodes[2], "status", "give up that of node3")?;
    cluster.nodes[2].stop()?;
    let other_side = snapshot(cluster, 0)?;
    let sides = [&other_side, &cluster.nodes[2]].map(|node| node.data().display().to_string());
    let report = output(&other_side, &format!("salvage --check {}", sides.join(" ")));
    ensure!(report.contains("different sides"), report);
    let salvage = format!("salvage {}", cluster.nodes[2].data().display());
    let peer = cluster.nodes[0].peer_address();
    let values = [
        ("salvage node2-data node3-data", salvage.as_str()),
        (PRIMARY, peer.as_str()),
        (
            "payroll",
            "old-lww && rkv restore saved --keyspace old-strong",
        ),
    ];
    let mut procedure = Procedure::read("A forked ring", &values)?;
    procedure.run(1, &cluster.nodes[2])?;
    cluster.nodes[2].wipe()?;
    cluster.nodes[2].start()?;
    procedure.run(3, &cluster.nodes[2])?;
    let node = &cluster.nodes[0];
    procedure.run(4, node)?;
    procedure.run(5, node)?;
    procedure.finish()?;
    ensure!(!output(node, "status").contains("ring_forked"));
    for rule in ["lww", "strong"] {
        for (prefix, first, foreign) in [("old", 0, "key10"), ("new", 10, "key0")] {
            let mut redis = node.keyspace(&format!("{prefix}-{rule}"))?;
            expect_all(&mut redis, entries(first..first + 10))?;
            ensure!(!redis.call(&["GET", foreign])?.text().contains("value"));
        }
    }
    Ok(())
}

#[test]
fn keyspaces_from_both_sides_of_a_rollback_stay_apart_and_are_kept() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    cluster.nodes[1].kill()?;
    let copy = snapshot(&cluster, 0)?;
    // While an owner is down, only the node that bootstraps a group has a replica.
    fill(&cluster.nodes[2], "old", 0)?;
    cluster.nodes[2].stop()?;
    cluster.nodes[0].kill()?;
    roll_back(&cluster.nodes[0], &copy)?;
    cluster.nodes[..2].iter_mut().try_for_each(Node::start)?;
    fill(&cluster.nodes[0], "new", 10)?;
    resolve(&mut cluster)
}

#[test]
fn keyspaces_that_a_forced_recovery_left_out_stay_apart_and_are_kept() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    cluster.nodes[0].kill()?;
    fill(&cluster.nodes[2], "old", 0)?;
    cluster.nodes[2].stop()?;
    cluster.nodes[1].kill()?;
    cluster.nodes[0].start()?;
    recover(&cluster.nodes[0])?;
    fill(&cluster.nodes[0], "new", 10)?;
    resolve(&mut cluster)
}

#[test]
fn majority_that_waits_to_rejoin_refers_to_the_current_member() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    let copies = [snapshot(&cluster, 1)?, snapshot(&cluster, 2)?];
    cluster.nodes[1..].iter_mut().try_for_each(Node::kill)?;
    cluster.nodes[1..].iter_mut().try_for_each(Node::start)?;
    cluster.settle()?;
    cluster.nodes[1..].iter_mut().try_for_each(Node::kill)?;
    for (node, copy) in cluster.nodes[1..].iter_mut().zip(&copies) {
        roll_back(node, copy)?;
        node.start()?;
    }
    await_output(&cluster.nodes[1], "status", "resolve the alarm `cloned`")?;
    await_output(
        &cluster.nodes[1],
        "cluster recover --without node3",
        "on a member that does not",
    )?;
    recover(&cluster.nodes[0])
}

#[test]
fn preview_of_a_recovery_says_that_the_survivor_is_empty() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    cluster.nodes.iter_mut().try_for_each(Node::kill)?;
    let node = &mut cluster.nodes[0];
    for is_empty in [false, true] {
        node.start()?;
        await_output(node, RECOVER, "data_loss")?;
        let preview = output(node, RECOVER);
        ensure!(
            preview.contains("no survivor has a complete") == is_empty,
            preview
        );
        node.kill()?;
        fs::remove_dir_all(node.data().join("storage"))?;
    }
    Ok(())
}
