//! Tests that a readiness report completes only the attempt of a handoff for which it was made.

use crate::members::network::{Network, identity, name, settled_ring};
use rkv_ring::cluster::{Event, Fault, Stored};
use rkv_ring::{Partition, moves};

const NODES: [&str; 4] = ["a", "b", "c", "d"];
/// A partition of `a`, `b` and `c`.
const PARTITION: Partition = Partition(0);
/// Long enough for a report to be resent, and for the next ring to be chosen.
const SETTLE_MS: u64 = 5_000;

/// Returns a cluster in which `c` hands [`PARTITION`] off to `d`. Only the test reports on that.
fn cluster_with_handoff(fault: Fault) -> Network {
    let mut ring = settled_ring(&NODES, 16);
    let mut target = ring.rows.clone();
    target[PARTITION.index()] = ["a", "b", "d"].map(name).to_vec();
    moves::set_target(&mut ring, target);
    moves::start(&mut ring);
    let mut network = Network::new(1, fault);
    network.held = Some(PARTITION);
    for node in NODES {
        network.add(identity(node), Stored::fresh(ring.clone()));
    }
    network.run(SETTLE_MS);
    network
}

fn report_ready(network: &mut Network, attempt: u32) {
    let ready = Event::MoveReady {
        partition: PARTITION,
        attempt,
        from: name("c"),
        to: name("d"),
        incarnations: (identity("c").incarnation, identity("d").incarnation),
    };
    network.deliver(&name("c"), ready);
    network.run(SETTLE_MS);
}

fn is_target_an_owner(network: &Network) -> bool {
    network.ring("a").owns(&name("d"), PARTITION)
}

/// Breaks the first attempt, and then delivers its readiness report to the claimant.
fn report_ready_too_late(fault: Fault) -> Network {
    let mut network = cluster_with_handoff(fault);
    let attempt = network.ring("a").moves[&PARTITION].attempt;
    // The source neither learns of the next attempt nor reaches the claimant.
    for node in ["a", "b", "d"] {
        network.cut.insert((name(node), name("c")));
        network.cut.insert((name("c"), name(node)));
    }
    report_ready(&mut network, attempt);
    let broken = Event::MoveBroken {
        partition: PARTITION,
        attempt,
    };
    network.deliver(&name("d"), broken);
    network.run(SETTLE_MS);
    assert!(network.ring("a").moves[&PARTITION].attempt > attempt);
    network.cut.remove(&(name("c"), name("a")));
    network.run(SETTLE_MS);
    network
}

#[test]
fn late_readiness_report_does_not_complete_the_next_attempt() {
    let mut network = report_ready_too_late(Fault::None);
    assert!(!is_target_an_owner(&network));
    network.heal();
    network.run(SETTLE_MS);
    let attempt = network.ring("a").moves[&PARTITION].attempt;
    report_ready(&mut network, attempt);
    assert!(is_target_an_owner(&network));
    assert_eq!(network.violations, Vec::<String>::new());
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "injects a bug")]
fn claimant_that_ignores_attempts_makes_an_unready_target_an_owner() {
    let network = report_ready_too_late(Fault::ActOnOldReady);
    assert!(is_target_an_owner(&network));
}
