use rkv_ring::{ClusterId, PartitionCount};
use rkv_storage::{Batch, Space, Store, StoreKey};

use super::*;
use crate::fixtures::{
    DELETED_COLLECTION, EXPIRED, Fixture, ID, TOMBSTONE, TestVnode, VALUE, flushed, key,
};
use crate::phase::Phase;
use crate::replica_store::Write;
use crate::service::Vnode;

const RECORD: Record = Record {
    cluster: ClusterId(u128::MAX - 1),
    phase: Phase::CatchingUp {
        lost: false,
        floor: 0,
    },
    places: Some(1),
    reaped: 9,
};

fn numbered_key(number: u16) -> Bytes {
    StoreKey::entry(
        Space::Data,
        ID.service.0,
        number % 100,
        0,
        &number.to_be_bytes(),
    )
}

fn large_replica(node: &Fixture) -> ReplicaStore {
    let mut replica = node.replica_with(&[]);
    let values = (0..4_000).map(|number| Write::put(numbered_key(number), VALUE));
    let others = [(1, EXPIRED), (2, TOMBSTONE), (3, DELETED_COLLECTION)];
    node.apply(
        &mut replica,
        values.chain(others.map(|(number, entry)| Write::put(key(number), entry))),
    );
    replica
}

fn stored(replica: &ReplicaStore) -> Bytes {
    replica.summary().unwrap().encode_in(&RECORD).unwrap()
}

/// Opens `replica` from a stored record, and counts its hints and one page.
fn open(node: &Fixture, mut replica: ReplicaStore, record: &[u8]) -> ReplicaStore {
    replica.begin_count();
    replica.adopt_summary(Summary::decode_from(record).unwrap());
    for _ in 0..2 {
        replica.count_step(&node.store, &TestVnode).unwrap();
    }
    replica
}

#[test]
fn summary_replaces_the_count() {
    let node = Fixture::new(&["a"]);
    let before = large_replica(&node);
    let after = open(&node, node.replica_with(&[]), &stored(&before));
    assert!(after.is_exact() && after.tally.has_same_counts(&before.tally));
    assert_eq!(
        (after.first_end_ms(), after.oldest_trace_ms()),
        (Some(1), Some(1))
    );
    assert_eq!(
        (after.next_buried(), after.newest()),
        (Some(&key(3)), before.newest())
    );
}

#[test]
fn record_is_readable_without_its_summary_and_loses_it_when_rewritten() {
    let record = Record::decode(&stored(&large_replica(&Fixture::new(&["a"])))).unwrap();
    assert_eq!(record, RECORD);
    assert!(Summary::decode_from(&record.encode()).is_none());
}

#[test]
fn damaged_summary_is_ignored() {
    let intact = stored(&large_replica(&Fixture::new(&["a"])));
    for at in (RECORD.encode().len()..intact.len()).step_by(7) {
        let mut damaged = intact.to_vec();
        damaged[at] ^= 1 << (at % 8);
        let decoded = Summary::decode_from(&damaged);
        assert!(
            decoded.is_none_or(|it| it.encode_in(&RECORD).unwrap() == intact),
            "byte {at}"
        );
        assert!(Summary::decode_from(&intact[..at]).is_none());
    }
}

#[test]
fn summary_is_ignored_after_a_flush_or_a_resize() {
    let node = Fixture::new(&["a"]);
    let record = stored(&large_replica(&node));
    let mut replica = node.replica_with(&[]);
    replica.rename_floors(&flushed());
    assert!(!open(&node, replica, &record).is_counted());
    let resized = ReplicaStore::new(ID, PartitionCount::new(16).unwrap(), TestVnode.cut());
    assert!(!open(&node, resized, &record).is_counted());
}

#[test]
fn replica_with_an_unfinished_or_failed_write_has_no_summary() {
    let node = Fixture::new(&["a"]);
    let mut replica = node.replica_with(&[]);
    replica.begin_commit();
    assert!(replica.summary().is_none());
    let mut replica = node.replica_with(&[]);
    replica.record_inline_failure();
    assert!(replica.summary().is_none());
}

#[test]
fn audit_finds_a_stale_summary_and_is_not_misled_by_writes() {
    for is_stale in [false, true] {
        let node = Fixture::new(&["a"]);
        let record = stored(&large_replica(&node));
        if is_stale {
            let mut batch = Batch::default();
            batch.put(numbered_key(50), "other".into());
            node.store.apply(&batch).unwrap();
        }
        let mut replica = open(&node, node.replica_with(&[]), &record);
        let mut hundreds = (0..).step_by(100);
        replica.request_audit();
        let mut is_mismatch = false;
        while replica.needs_audit() {
            is_mismatch = replica.advance_audit(&node.cx(), &TestVnode).unwrap();
            let first: u16 = hundreds.next().unwrap();
            node.apply(
                &mut replica,
                [first, first + 99].map(|it| Write::put(numbered_key(it), TOMBSTONE)),
            );
        }
        assert_eq!((is_mismatch, replica.is_counted()), (is_stale, !is_stale));
    }
}

#[test]
fn replica_is_counted_again_in_steps() {
    let node = Fixture::new(&["a"]);
    let mut replica = large_replica(&node);
    let exact = replica.tally.clone();

    (replica.is_estimate, replica.tally.totals.bytes) = (true, 1);
    for _ in 0..8 {
        assert!(replica.needs_audit() && replica.is_exact());
        replica.advance_audit(&node.cx(), &TestVnode).unwrap();
    }
    assert!(!replica.needs_audit() && replica.tally.has_same_counts(&exact));

    replica.request_recount();
    for _ in 0..9 {
        assert!(!replica.is_counted() && replica.knows_newest());
        replica.count_step(&node.store, &TestVnode).unwrap();
    }
    assert!(replica.is_exact() && replica.tally.has_same_counts(&exact));
}
