//! Tests that a handoff's target trusts its replica only if its own attempt has completed.

use std::sync::Arc;

use rkv_messages::message::{Answer, Command, Role, VnodeId};
use rkv_ring::{NodeName, Partition, Ring, Slot, moves};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::test_ring::{SETTINGS, TestRing};
use rkv_vnode::{Fault, Phase, Settings};

use crate::hosts::two::{LARGEST, Largest};

const TARGET: &str = "d";

/// Returns the phase of the target's replica, and the number of its entries.
fn target_replica(cluster: &TestRing, partition: Partition) -> (Phase, u64) {
    let vnode_id = VnodeId {
        service: LARGEST,
        partition,
    };
    let replica = cluster.host(TARGET).inspect(vnode_id, |phase, actor| {
        (phase.clone(), actor.totals().entries)
    });
    replica.expect("the replica exists")
}

/// Adopts the next ring, in which `change` has been applied to the handoff of `partition`.
fn change_handoff(
    cluster: &mut TestRing,
    partition: Partition,
    change: fn(&mut Ring, Partition) -> bool,
) {
    let mut ring = Ring::clone(&cluster.ring);
    assert!(change(&mut ring, partition));
    ring.epoch.0 += 1;
    cluster.adopt(ring);
}

fn put(cluster: &mut TestRing, node: &NodeName, partition: Partition) {
    let slot = *cluster.ring.partitions.slots(partition).start();
    let command = Command::Put {
        key: StoreKey::entry(Space::Data, LARGEST.0, slot, 0, b"k"),
        hint_for: Vec::new(),
    };
    let destination = (LARGEST, Slot(slot));
    let (reply, _) = cluster.ask_as(Role::Owner, node.as_str(), destination, command, "v".into());
    assert_eq!(reply, Answer::Stored);
}

/// Completes the second attempt of a handoff whose target was ready only in the first. In between,
/// the source and one other owner acknowledge a write.
fn complete_unready_attempt(fault: Fault) -> (TestRing, Partition) {
    let settings = Settings { fault, ..SETTINGS };
    let mut cluster = TestRing::found("a", 3, settings, || vec![Arc::new(Largest)]);
    cluster.join("b");
    cluster.join("c");
    cluster.start(TARGET);
    cluster.adopt(cluster.joined(TARGET));
    cluster.pass(5_000);
    let mut handoffs = cluster.ring.moves.clone().into_iter();
    let (partition, handoff) = handoffs
        .find(|(_, handoff)| handoff.to.as_str() == TARGET)
        .unwrap();
    let (phase, _) = target_replica(&cluster, partition);
    let is_ready = matches!(phase, Phase::Receiving { complete: true, .. });
    assert!(is_ready, "{phase:?}");

    // No message is delivered from here on, so the second attempt never opens a session.
    change_handoff(&mut cluster, partition, moves::cancel);
    let owners = cluster.ring.row(partition).clone();
    let other_owner = owners.iter().find(|node| **node != handoff.from).unwrap();
    put(&mut cluster, &handoff.from, partition);
    put(&mut cluster, other_owner, partition);
    change_handoff(&mut cluster, partition, moves::complete);
    (cluster, partition)
}

#[test]
fn target_that_was_ready_only_in_an_earlier_attempt_catches_up_before_it_serves() {
    let (cluster, partition) = complete_unready_attempt(Fault::None);
    let (phase, entries) = target_replica(&cluster, partition);
    let is_catching_up = matches!(phase, Phase::CatchingUp { lost: true, .. });
    assert!(is_catching_up, "{phase:?}");
    assert_eq!(entries, 0);
    cluster.pass(30_000);
    assert_eq!(target_replica(&cluster, partition), (Phase::Serving, 1));
}

/// The target and the third owner then form a read quorum that lacks the write.
#[test]
#[cfg_attr(not(debug_assertions), ignore = "injects a bug")]
fn target_that_trusts_the_ring_serves_without_an_acknowledged_write() {
    let (cluster, partition) = complete_unready_attempt(Fault::ActOnOldReady);
    assert_eq!(target_replica(&cluster, partition), (Phase::Serving, 0));
}
