//! Tests when a replica is dropped after its node has stopped owning the partition.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, VnodeId};
use rkv_ring::{Partition, Slot, moves};
use rkv_storage::{DiskFault, Space, StoreKey};
use rkv_vnode::service::ping::Ping;
use rkv_vnode::test_ring::{SETTINGS, TestRing};
use rkv_vnode::{Phase, Service};

use crate::hosts::two::{LARGEST, Largest};

const ENTRIES: usize = 20;

/// Returns a cluster of three in which `a` has just handed a partition off to `c`. If `lag` is set,
/// `b` has not adopted that ring.
fn handed_over(lag: bool) -> (TestRing, Partition) {
    let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Ping), Arc::new(Largest)] };
    let mut trial = TestRing::found("a", 1, SETTINGS, services);
    trial.join("b");
    trial.start("c");
    let mut ring = trial.joined("c");
    let mut moves = ring.moves.iter();
    let from_a = moves.find(|(_, it)| it.from.as_str() == "a");
    let moving = *from_a.expect("c receives a partition from a").0;
    ring.moves.retain(|partition, _| *partition == moving);
    ring.next.retain(|partition, _| *partition == moving);
    for i in 0..ENTRIES {
        let slot = *ring.partitions.slots(moving).start();
        let name = format!("key{i}");
        let key = StoreKey::entry(Space::Data, LARGEST.0, slot, 0, name.as_bytes());
        let hint_for = Vec::new();
        let command = Command::Put { key, hint_for };
        let body = Bytes::from_static(b"value");
        let (answer, _) = trial.ask("a", (LARGEST, Slot(slot)), command, body);
        assert_eq!(answer, Answer::Stored);
    }
    trial.adopt(ring.clone());
    trial.pass(2_000);
    assert!(moves::complete(&mut ring, moving));
    ring.epoch.0 += 1;
    let (id, ring) = (ring.id(), Arc::new(ring));
    let followers: &[&str] = if lag { &["a", "c"] } else { &["a", "b", "c"] };
    for node in followers {
        trial.host(node).adopt(ring.clone());
        for other in followers {
            trial.host(node).heard_ring(&(*other).into(), id);
        }
    }
    (trial, moving)
}

fn entries(trial: &TestRing, node: &str, partition: Partition) -> u64 {
    let copy = VnodeId {
        service: LARGEST,
        partition,
    };
    let held = |_: &Phase, actor: &rkv_vnode::actor::Actor| actor.totals().entries;
    trial.host(node).inspect(copy, held).unwrap_or(0)
}

#[test]
fn old_replica_is_dropped_after_grace_once_all_adopt_the_ring() {
    let (trial, moving) = handed_over(false);
    trial.pass(SETTINGS.grace_ms - 100);
    assert_eq!(entries(&trial, "a", moving), ENTRIES as u64);
    trial.pass(SETTINGS.anti_entropy_ms);
    assert_eq!(entries(&trial, "a", moving), 0);
    assert_eq!(entries(&trial, "c", moving), ENTRIES as u64);
}

/// A slightly late member may still need the replica, but one that cannot save the ring must not
/// keep it forever.
#[test]
fn old_replica_waits_a_bounded_time_for_a_lagging_member() {
    let (trial, moving) = handed_over(true);
    trial.pass(SETTINGS.grace_ms + 2 * SETTINGS.anti_entropy_ms);
    assert_eq!(entries(&trial, "a", moving), ENTRIES as u64, "still kept");
    trial.pass(2 * SETTINGS.anti_entropy_ms);
    assert_eq!(entries(&trial, "a", moving), 0, "dropped after the timeout");
    assert_eq!(entries(&trial, "c", moving), ENTRIES as u64);
}

#[test]
fn failed_drop_is_retried() {
    let (trial, moving) = handed_over(false);
    trial.pass(SETTINGS.grace_ms - 100);
    trial.faults("a").set(Some(DiskFault::Error));
    trial.pass(2_000);
    assert_eq!(entries(&trial, "a", moving), ENTRIES as u64);
    trial.faults("a").set(None);
    trial.pass(2_000);
    assert_eq!(entries(&trial, "a", moving), 0);
    assert_eq!(entries(&trial, "c", moving), ENTRIES as u64);
}
