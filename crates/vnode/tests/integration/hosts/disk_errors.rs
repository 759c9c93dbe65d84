//! Tests handoffs in which one node's disk fails writes.

use rkv_messages::message::{Answer, Message, Role, VnodeId};
use rkv_ring::Ring;
use rkv_storage::DiskFault;
use rkv_vnode::Phase;

use crate::hosts::two::{LARGEST, Two};

#[test]
fn failed_write_that_was_forwarded_is_reported_as_maybe_applied() {
    let mut two = Two::new();
    two.trial.faults("a").set(Some(DiskFault::Full));
    let alone = two.put(Role::Owner, 0, 10, Vec::new());
    assert!(
        matches!(
            alone,
            Answer::Failed {
                maybe_applied: false,
                ..
            }
        ),
        "{alone:?}"
    );
    two.trial.faults("a").set(None);
    assert_eq!(two.totals("a").entries, 0, "a failed write is not counted");

    two.trial.adopt(two.joined.clone());
    while !two.is_ready() {
        two.pass(50);
    }
    two.trial.faults("a").set(Some(DiskFault::Error));
    let forwarded = two.put(Role::Owner, 1, 10, Vec::new());
    two.pass(200);
    assert_eq!(two.totals("b").entries, 1, "the target has stored it");
    assert!(
        matches!(
            forwarded,
            Answer::Failed {
                maybe_applied: true,
                ..
            }
        ),
        "{forwarded:?}"
    );
    two.complete();
    assert_eq!(two.totals("b").entries, 1, "the write survives");
}

/// Returns a successor of `two.joined` that lists a new attempt of the handoff.
fn next_attempt(two: &Two) -> Ring {
    let mut ring = two.joined.clone();
    ring.epoch.0 += 2;
    let listed = ring
        .moves
        .values_mut()
        .next()
        .expect("there is one handoff");
    listed.attempt += 2;
    ring
}

#[test]
fn replica_accepts_a_handoff_after_a_failed_drop() {
    let mut two = Two::new();
    two.fill(3, 10);
    two.trial.adopt(two.joined.clone());
    while !two.is_ready() {
        two.pass(50);
    }
    let mut cancelled = two.joined.clone();
    cancelled.epoch.0 += 1;
    cancelled.moves.clear();
    two.trial.faults("b").set(Some(DiskFault::Error));
    two.trial.adopt(cancelled);
    two.pass(100);
    two.trial.faults("b").set(None);
    two.joined = next_attempt(&two);
    two.trial.adopt(two.joined.clone());
    two.pass(10_000);
    assert!(two.is_ready(), "{:?}", two.report().transfers);
}

/// The phase may be on disk despite the error. If the source served alone, a restart would resume
/// forwarding to a target that lacks acknowledged writes.
#[test]
fn source_keeps_forwarding_if_persisting_the_phase_fails() {
    let mut two = Two::new();
    two.fill(3, 10);
    two.trial.adopt(two.joined.clone());
    let mut is_marked = false;
    while !is_marked {
        two.trial.tick();
        while let Some(in_flight) = two.trial.next() {
            is_marked = matches!(in_flight.2, Message::HandoffMarked { equal: true, .. });
            let fault = is_marked.then_some(DiskFault::Error);
            two.trial.faults("a").set(fault);
            two.trial.arrive(in_flight);
            two.trial.faults("a").set(None);
            if is_marked {
                break;
            }
        }
    }
    assert!(matches!(phase(&two), Phase::Forwarding { .. }));
    assert!(!two.is_ready(), "readiness is not reported");
    two.joined = next_attempt(&two);
    two.trial.adopt(two.joined.clone());
    assert_eq!(phase(&two), Phase::Serving);
    two.complete();
    assert_eq!(two.totals("b").entries, 3);
}

/// Returns the phase of the source replica.
fn phase(two: &Two) -> Phase {
    let copy = VnodeId {
        service: LARGEST,
        partition: two.moving(),
    };
    let phase = two.trial.host("a").inspect(copy, |phase, _| phase.clone());
    phase.expect("the replica exists")
}
