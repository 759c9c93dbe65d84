//! A case on three nodes: all replies are correct throughout, and the damaged node repairs itself.
//!
//! Clients read the keys and increment counters through every node. Only the damaged node may
//! refuse or close connections and reply `LOADING`. In half of the cases it is told to take over
//! all Raft groups. It is whole when there is no alarm, it votes in every group, its vnodes equal
//! their peers and a second scrub is clean. Some keys of database 0 are read only then, so that
//! read repair cannot hide a gap.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rkv_testkit::Rng;

use super::Case;
use super::dataset::Round;
use super::fault::Fault;
use super::fixture::{Fixture, RAFT_KEYSPACES};
use super::operator::{await_whole, elect};
use super::summary::Outcome;
use super::traffic::Traffic;
use crate::processes::Node;
use crate::transient::retry;

/// How long a node has to win an election. A damaged replica may rightly decline.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn run(fixture: &mut Fixture, case: &mut Case) -> Result<Outcome> {
    let mut dataset = fixture.reset()?;
    let index = case.rng.below(3) as usize;
    let damage = fixture.stop_and_damage(index, case)?;
    let nodes = &mut fixture.cluster.nodes[..];
    if case.rng.chance(500) {
        case.steps.push("misses writes".to_owned());
        dataset.write(Round::Missed, &mut nodes[(index + 1) % 3].redis()?)?;
    }
    let is_elected = case.rng.chance(500);
    if is_elected {
        case.steps.push("elected".to_owned());
    }

    let logged_bytes = std::fs::read(nodes[index].log())?.len();
    let (traffic, rng) = (Traffic::new(nodes, index), Rng(case.rng.draw()));
    let quorum_keys = dataset.stable_quorum_keys();
    let result = std::thread::scope(|scope| {
        let clients = scope.spawn(|| traffic.run(&mut dataset, rng));
        let repair = start_and_await_repair(nodes, index, is_elected, &traffic, &quorum_keys);
        traffic.stop();
        let clients = clients.join().map_err(|_| anyhow!("the clients panicked"));
        clients?.and(repair)
    });
    case.retries = traffic.retries();
    result?;

    // Only a leader answers from its own state.
    for keyspace in RAFT_KEYSPACES {
        retry(|| elect(&nodes[index], keyspace, ELECTION_TIMEOUT))?;
    }
    let findings = dataset.read_all(&mut nodes[index].redis()?)?;
    findings.expect_none().context("after the repair")?;

    let log = std::fs::read_to_string(nodes[index].log())?.split_off(logged_bytes);
    let outcome = outcome_of(&log);
    let is_normal_crash = damage.cell.fault == Fault::TornEnd;
    ensure!(
        !is_normal_crash || outcome == Outcome::Unaffected,
        "a torn end of the WAL was taken for damage"
    );
    Ok(outcome)
}

fn start_and_await_repair(
    nodes: &mut [Node],
    index: usize,
    is_elected: bool,
    traffic: &Traffic,
    quorum_keys: &[String],
) -> Result<()> {
    nodes[index].start()?;
    if is_elected {
        for keyspace in RAFT_KEYSPACES {
            let _ = elect(&nodes[index], keyspace, ELECTION_TIMEOUT);
        }
    }
    traffic.await_pass()?;
    await_whole(nodes, &RAFT_KEYSPACES, quorum_keys)
}

/// Classifies a recovery by the log of the damaged node.
fn outcome_of(log: &str) -> Outcome {
    let log = log.replace("corruptions=0", "");
    if log.contains("was set aside") {
        Outcome::Rebuilt
    } else if ["corrupt", "damaged"].iter().any(|it| log.contains(it)) {
        Outcome::Repaired
    } else {
        Outcome::Unaffected
    }
}
