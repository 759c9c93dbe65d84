//! Handlers, timers and messages through planned changes, crashes and restores.

mod aborting_timer;
#[expect(dead_code, reason = "the example has a `main` of its own")]
#[path = "../../../crates/node/examples/bank.rs"]
mod bank;
mod blocked_handler;
mod cluster;
#[path = "../../src/bin/rkv-example-node/counters.rs"]
pub(crate) mod counters;
mod increments;
mod partitioned_client;
mod raft_copies;
#[path = "../../src/bin/rkv-example-node/recorder.rs"]
mod recorder;
mod scheduled;
mod transfers;

use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_testkit::by_tier;

use self::cluster::{ActorCluster, BUSY_PROGRAM, PROGRAM};
use self::increments::Increments;
use self::scheduled::Scheduled;

/// The longest delay of a timer. Timers thus become due during the change that follows.
const MAX_DELAY: Duration = Duration::from_secs(4);

#[test]
fn increments_timers_and_messages_apply_once_through_twenty_planned_changes() -> Result<()> {
    run_planned_changes(250)
}

/// Adds `count` timers and as many messages before each of twenty changes.
fn run_planned_changes(count: u32) -> Result<()> {
    let mut cluster = ActorCluster::start(PROGRAM)?;
    cluster.delay_links()?;
    let increments = Increments::start(&cluster)?;
    let mut scheduled = Scheduled::default();
    for change in 0..20 {
        scheduled.add(&cluster, count, MAX_DELAY)?;
        match change % 8 {
            0 | 4 => cluster.restart_one_by_one()?,
            1 | 5 => cluster.join(&format!("joiner{change}"))?,
            2 => cluster.resize(16)?,
            6 => cluster.resize(8)?,
            _ => cluster.remove_oldest()?,
        }
        let total = increments.await_progress()?;
        println!("change {change}: {total} increments so far");
    }
    let sum_result = increments.expect_exact_sum(&cluster);
    scheduled.expect_once(&cluster).and(sum_result)
}

#[test]
fn timers_and_messages_apply_at_least_once_through_kills() -> Result<()> {
    let mut cluster = ActorCluster::start(PROGRAM)?;
    cluster.delay_links()?;
    let mut scheduled = Scheduled::default();
    for victims in [0..1, 1..2, 2..3, 0..2, 0..3] {
        scheduled.add(&cluster, by_tier(100, 2_000), MAX_DELAY)?;
        for node in &mut cluster.processes.nodes[victims.clone()] {
            node.kill()?;
        }
        if victims == (1..2) {
            // The survivors take over without a call that would activate their handlers.
            scheduled.await_all(&cluster)?;
        }
        for node in &mut cluster.processes.nodes[victims] {
            node.start()?;
        }
        cluster.delay_links()?;
        cluster.processes.settle()?;
    }
    scheduled.await_all(&cluster).map(drop)
}

#[test]
fn pending_timers_and_messages_survive_a_full_restart_and_a_restore() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup").display().to_string();
    let mut source = ActorCluster::start(BUSY_PROGRAM)?;
    let mut scheduled = Scheduled::default();
    scheduled.add(&source, 200, MAX_DELAY)?;
    source.processes.nodes[0].cli(&["backup", &backup])?;
    ensure!(scheduled::applied(&source)?.is_empty());

    let program = source.program(PROGRAM);
    for node in &mut source.processes.nodes {
        ensure!(node.stop()?.success());
    }
    for node in &mut source.processes.nodes {
        node.program = Some(program.clone());
        node.start()?;
    }
    source.processes.settle()?;
    scheduled.expect_once(&source)?;
    drop(source);

    let target = ActorCluster::start(PROGRAM)?;
    target.processes.nodes[0].cli(&["restore", &backup])?;
    scheduled.await_all(&target).map(drop)
}
