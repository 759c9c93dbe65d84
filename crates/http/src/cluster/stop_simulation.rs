//! Checks that a shard survives every stop that `cluster can-stop` or `cluster wait` permits.
//!
//! An operator polls one of the two documents, and kills a node at the first positive answer. A
//! seed chooses what precedes the poll: a node crashes, or restarts with or without its store, or
//! the shard moves to other members.
//!
//! The documents, the Raft groups and their reports are the production code. The oracle reads no
//! report: the remaining nodes must commit a write. Quorum replicas are not simulated; those of a
//! running node always serve.

mod simulator;

use rkv_api::documents::ClusterStatus;
use rkv_testkit::seeds_by_each_tier;

use self::simulator::Simulator;
use super::{can_stop, settled};
use crate::report::ClusterReport;
use crate::report::fixture::json;

const ROUNDS: usize = 4;
/// Time within which a cluster whose nodes all run must permit a stop.
const RECOVERY_TIMEOUT_MS: u64 = 60_000;

/// Returns whether the operator may stop the node with this index.
type Decision = fn(&ClusterReport, usize) -> bool;

/// Polls random nodes. Returns whether one has permitted the stop within `timeout_ms`.
fn await_permission(sim: &mut Simulator, decide: Decision, node: usize, timeout_ms: u64) -> bool {
    let started_ms = sim.now_ms;
    while sim.now_ms < started_ms + timeout_ms {
        let contact = sim.pick_running();
        if decide(&sim.report(contact), node) {
            return true;
        }
        let pause_ms = 1 + sim.rng.below(40 + (sim.now_ms - started_ms) / 4);
        sim.run_for(pause_ms);
    }
    false
}

/// Injects a fault or starts a change, and returns its description.
fn disturb(sim: &mut Simulator) -> String {
    let node = sim.pick_running();
    let name = simulator::name(node);
    match sim.rng.below(6) {
        0 => {
            sim.kill(node);
            format!("{name} crashed")
        }
        1 => {
            sim.choose_members();
            "a move began".to_owned()
        }
        choice => {
            let keeps_store = choice == 2;
            sim.kill(node);
            let downtime_ms = *sim.rng.pick(&[0, 0, 100, 1_500]);
            sim.run_for(downtime_ms);
            sim.start(node, keeps_store);
            let store = if keeps_store { "its" } else { "an empty" };
            format!("{name} restarted with {store} store")
        }
    }
}

fn run(seed: u64, decide: Decision) {
    let mut sim = Simulator::new(seed);
    for _ in 0..ROUNDS {
        assert!(sim.recover(), "seed {seed}: the shard does not recover");
        // An idle group quiesces, and its leader then expects no replies.
        let idle_ms = *sim.rng.pick(&[0, 300, 4_000]);
        sim.run_for(idle_ms);
        let cause = disturb(&mut sim);
        let node = sim.pick_running();
        let name = simulator::name(node);
        if !await_permission(&mut sim, decide, node, 1_500) {
            sim.start_all();
            assert!(
                await_permission(&mut sim, decide, node, RECOVERY_TIMEOUT_MS),
                "seed {seed}: {name} may never stop after {cause}"
            );
        }
        sim.kill(node);
        assert!(
            sim.commits_a_write(),
            "seed {seed}: {name} was allowed to stop after {cause}, and the shard lost its majority"
        );
    }
}

#[test]
fn shard_keeps_its_majority_after_can_stop() {
    for seed in seeds_by_each_tier(10, 30, 120) {
        run(seed, |report, node| {
            json(&can_stop::document(report, simulator::name(node)))["can_stop"] == true
        });
    }
}

#[test]
fn shard_keeps_its_majority_after_wait() {
    for seed in seeds_by_each_tier(10, 30, 120) {
        run(seed, |report, _| {
            let status = json(&settled::document(report));
            let status: ClusterStatus = serde_json::from_value(status).unwrap();
            status.is_settled_on_all_members()
        });
    }
}
