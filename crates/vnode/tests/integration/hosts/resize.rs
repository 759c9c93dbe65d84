//! Tests changes of the partition count.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, ReplicaState, RequestId, Role, ServiceId, VnodeId};
use rkv_ring::plan::{commit, stage_resize};
use rkv_ring::{Partition, PartitionCount, Ring, SLOTS, Slot, resize};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::host::Route;
use rkv_vnode::service::ping::Ping;
use rkv_vnode::test_ring::{SETTINGS, TestRing};
use rkv_vnode::{Service, Vnode};

use crate::hosts::two::{LARGEST, Largest};

/// Returns three nodes with two replicas per partition and an entry in every tenth slot.
fn three() -> TestRing {
    let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Ping), Arc::new(Largest)] };
    let mut trial = TestRing::found("a", 2, SETTINGS, services);
    for node in ["b", "c"] {
        trial.join(node);
    }
    // Let the old owners drop the replicas that they handed off.
    trial.pass(5_000);
    for slot in (0..SLOTS).step_by(10) {
        put(&mut trial, slot, "1");
    }
    trial
}

fn key(slot: u16) -> Bytes {
    StoreKey::entry(Space::Data, LARGEST.0, slot, 0, b"key")
}

/// Writes to all owners.
fn put(trial: &mut TestRing, slot: u16, value: &'static str) {
    let row = trial.ring.row(trial.ring.partition_of(Slot(slot))).clone();
    for owner in row {
        let command = Command::Put {
            key: key(slot),
            hint_for: Vec::new(),
        };
        let place = (LARGEST, Slot(slot));
        let (answer, _) = trial.ask(owner.as_str(), place, command, Bytes::from(value));
        assert_eq!(answer, Answer::Stored, "slot {slot} at {owner}");
    }
}

pub(crate) fn resized(ring: &Ring, partitions: u16) -> Ring {
    let partitions = PartitionCount::new(partitions).unwrap();
    let staged = stage_resize(ring, partitions).unwrap();
    let mut ring = commit(&staged, None, 0).unwrap();
    ring.epoch.0 += 1;
    ring
}

/// Runs until all handoffs and pending partition merges have completed.
fn settle(trial: &mut TestRing) {
    let end_ms = trial.now_ms() + 60_000;
    loop {
        assert!(trial.now_ms() < end_ms, "{:?}", trial.ring.moves);
        trial.pass(50);
        trial.complete_ready();
        let mut ring = Ring::clone(&trial.ring);
        if resize::join(&mut ring) {
            ring.epoch.0 += 1;
            trial.adopt(ring);
        }
        let ring = &trial.ring;
        if ring.moves.is_empty() && ring.next.is_empty() && ring.shrinks_to.is_none() {
            return trial.pass(5_000);
        }
    }
}

/// Checks that every owner has all of its entries and correct totals.
fn check(trial: &TestRing, value: &str) {
    let ring = &trial.ring;
    for name in ["a", "b", "c"] {
        let host = trial.host(name);
        let mut held = BTreeMap::new();
        for partition in ring.partitions.partitions() {
            let copy = VnodeId {
                service: LARGEST,
                partition,
            };
            let shown = host.shown(copy).unwrap();
            let totals = host.inspect(copy, |_, actor| actor.totals()).unwrap();
            let bytes = shown.iter().map(|(key, value)| key.len() + value.len());
            assert_eq!(
                (totals.entries, totals.bytes),
                (shown.len() as u64, bytes.sum::<usize>() as u64)
            );
            held.extend(shown);
        }
        let is_mine = |slot: &u16| ring.owns(&name.into(), ring.partition_of(Slot(*slot)));
        let expected = (0..SLOTS).step_by(10).filter(is_mine);
        let expected: BTreeMap<Bytes, Bytes> = expected
            .map(|slot| (key(slot), Bytes::copy_from_slice(value.as_bytes())))
            .collect();
        assert!(
            held == expected,
            "{name} shows {} of {}",
            held.len(),
            expected.len()
        );
        let copies = host.report().copies;
        assert!(
            copies.iter().all(|it| it.state == ReplicaState::Serving),
            "{name}"
        );
    }
}

#[test]
fn replicas_split_and_merge_without_losing_entries() {
    let mut trial = three();
    check(&trial, "1");
    for (partitions, value) in [(32, "2"), (8, "3"), (16, "4"), (8, "5")] {
        trial.adopt(resized(&trial.ring, partitions));
        for slot in (0..SLOTS).step_by(10) {
            put(&mut trial, slot, value);
        }
        settle(&mut trial);
        assert_eq!(trial.ring.partitions.get(), partitions);
        check(&trial, value);
    }
}

#[test]
fn restart_completes_an_interrupted_resize() {
    let mut trial = three();
    for partitions in [32, 8] {
        let mut next = resized(&trial.ring, partitions);
        if next.shrinks_to.is_some() {
            trial.adopt(next);
            // Run until only the epoch that merges the partitions is missing.
            while !resize::join(&mut Ring::clone(&trial.ring)) {
                trial.pass(50);
                trial.complete_ready();
            }
            trial.pass(5_000);
            next = Ring::clone(&trial.ring);
            assert!(resize::join(&mut next));
            next.epoch.0 += 1;
        }
        trial.ring = Arc::new(next.clone());
        trial.restart("b");
        trial.adopt(next);
        settle(&mut trial);
        check(&trial, "1");
    }
}

thread_local! {
    static ON_NEXT_VNODE: RefCell<Option<Box<dyn FnOnce()>>> = const { RefCell::new(None) };
}

/// [`Largest`], but the creation of a vnode first runs [`ON_NEXT_VNODE`].
struct Observed;

impl Service for Observed {
    fn id(&self) -> ServiceId {
        LARGEST
    }

    fn name(&self) -> &'static str {
        "observed"
    }

    fn vnode(&self, partition: Partition) -> Box<dyn Vnode> {
        if let Some(callback) = ON_NEXT_VNODE.take() {
            callback();
        }
        Largest.vnode(partition)
    }
}

#[test]
fn command_that_finds_its_replica_locked_by_the_resize_gets_a_reply() {
    let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Observed)] };
    let mut trial = TestRing::found("a", 1, SETTINGS, services);
    let (host, id) = (trial.host("a").clone(), RequestId(u64::MAX));
    let route = Route {
        id,
        service: LARGEST,
        slot: Slot(0),
        ring: trial.ring.id(),
        role: Role::Owner,
        within_ms: 5_000,
    };
    // The first successor is created under the lock of the replica that has slot 0.
    ON_NEXT_VNODE.set(Some(Box::new(move || {
        let command = Command::Put {
            key: key(0),
            hint_for: Vec::new(),
        };
        assert_eq!(host.ask_here(route, command, Bytes::from("1")), None);
    })));
    trial.adopt(resized(&trial.ring, 16));
    trial.pass(1_000);
    assert!(ON_NEXT_VNODE.take().is_none());
    assert!(matches!(trial.reply_to(id), Some(Answer::NotOwner(_))));
}
