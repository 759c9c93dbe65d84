//! A timer overflows the stack, a supervisor restarts the nodes, and an operator drops the timer.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::eventually;
use serde_json::Value;

use super::cluster::{ActorCluster, PROGRAM, RAFT_PROGRAM};
use super::recorder::{Command, Recorder};

/// Each of three owners may abort twice.
const MAX_ABORTS: usize = 6;

#[test]
fn cluster_recovers_by_itself_and_the_command_line_drops_the_dead_letter() -> Result<()> {
    abort_and_drop(PROGRAM)
}

#[test]
fn cluster_recovers_in_the_same_way_on_raft() -> Result<()> {
    abort_and_drop(RAFT_PROGRAM)
}

fn abort_and_drop(program: &str) -> Result<()> {
    let mut cluster = ActorCluster::start(program)?;
    let call = |cluster: &ActorCluster, command| -> Result<()> {
        let recorder = cluster.connect()?.vnodes::<Recorder>("recorder");
        Ok(cluster.runtime.block_on(recorder.call("poison", command))?)
    };
    call(&cluster, Command::ScheduleOverflow)?;
    let (mut aborts, mut dead_letter) = (0, Value::Null);
    eventually("the timer to be parked", || {
        for node in &mut cluster.processes.nodes {
            node.plan_fault();
            if node.ended().is_some() {
                aborts += 1;
                // A node that aborts during its start is found in the next poll.
                let _ = node.kill().and_then(|()| node.start());
            }
        }
        let listing = cluster.processes.nodes[0].cli(&["service", "list", "recorder", "--dead"]);
        dead_letter = listing.map_or(Value::Null, |listing| listing["commands"][0].clone());
        !dead_letter.is_null() || aborts > MAX_ABORTS
    })?;
    ensure!((2..=MAX_ABORTS).contains(&aborts), "{aborts} aborts");
    ensure!(
        dead_letter["key"] == "poison" && dead_letter["timer"] == "overflow",
        "{dead_letter}"
    );
    cluster.processes.settle()?;
    call(&cluster, Command::Ping)?;

    let node = &cluster.processes.nodes[1];
    node.cli(&["service", "pause", "recorder"])?;
    ensure!(node.cli(&["service", "list"])?["paused"][0] == "recorder");
    let drop = [
        "service",
        "drop",
        "recorder",
        dead_letter["id"].as_str().context("no ID")?,
    ];
    ensure!(node.cli(&drop)?["changed"] == 1);
    ensure!(node.cli_raw(&drop)?.1["error"]["reason"] == "not_found");
    node.cli(&["service", "resume", "recorder"])?;
    let listing = node.cli(&["service", "list", "recorder"])?;
    ensure!(listing["commands"] == serde_json::json!([]), "{listing}");
    call(&cluster, Command::Ping)
}
