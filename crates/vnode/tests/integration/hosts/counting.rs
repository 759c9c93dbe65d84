//! Tests the count of a replica's entries after a restart.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, ReplicaReport, ReplicaState, VnodeId};
use rkv_ring::{Partition, Slot};
use rkv_storage::engines::memory::Memory;
use rkv_storage::{Backend, Batch, Error, Scan, Space, Stats, StoreKey};
use rkv_vnode::Service;
use rkv_vnode::test_ring::{SETTINGS, TestRing};

use crate::hosts::two::{LARGEST, Largest, Two};

const COPY: VnodeId = VnodeId {
    service: LARGEST,
    partition: Partition(0),
};

/// An engine that counts the data entries that are scanned, and can fail those scans.
#[derive(Default)]
struct Observed {
    memory: Memory,
    scanned: Arc<AtomicUsize>,
    is_corrupt: AtomicBool,
}

impl Backend for Observed {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.memory.get(key)
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.memory.apply(batch)
    }

    fn push(&self) -> Result<(), Error> {
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        let is_corrupt = self.is_corrupt.load(Ordering::Relaxed);
        let scanned = Arc::clone(&self.scanned);
        Box::new(self.memory.scan(start, end).map(move |entry| {
            let (key, value) = entry?;
            if StoreKey::space_of(&key) == Some(Space::Data) {
                scanned.fetch_add(1, Ordering::Relaxed);
                if is_corrupt {
                    return Err(Error::Corrupt("table 7".to_owned()));
                }
            }
            Ok((key, value))
        }))
    }

    fn stats(&self) -> Stats {
        self.memory.stats()
    }
}

/// Returns two owners of every partition with `entries` entries in [`COPY`], and the engine of `b`.
fn cluster(entries: u16) -> (TestRing, Arc<Observed>) {
    let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Largest)] };
    let mut ring = TestRing::found("a", 2, SETTINGS, services);
    (0..entries).for_each(|number| put(&mut ring, "a", number, "v"));
    let engine = Arc::new(Observed::default());
    ring.join_on("b", engine.clone());
    ring.pass(2_000);
    (ring, engine)
}

fn put(ring: &mut TestRing, node: &str, number: u16, value: &'static str) {
    let slot = number % 2_048;
    let key = StoreKey::entry(Space::Data, LARGEST.0, slot, 0, &number.to_be_bytes());
    let hint_for = Vec::new();
    let command = Command::Put { key, hint_for };
    let (answer, _) = ring.ask(node, (LARGEST, Slot(slot)), command, value.into());
    assert_eq!(answer, Answer::Stored);
}

fn report(ring: &TestRing, node: &str) -> ReplicaReport {
    let mut copies = ring.host(node).report().copies.into_iter();
    copies.find(|report| report.copy == COPY).unwrap()
}

#[test]
fn restart_reads_a_bounded_number_of_entries() {
    let (mut ring, engine) = cluster(6_000);
    engine.scanned.store(0, Ordering::Relaxed);
    ring.restart("b");
    assert!(engine.scanned.load(Ordering::Relaxed) <= 600);
    assert!(report(&ring, "b").counting && !report(&ring, "b").whole);

    // Each tick is followed by one slice of the count. Writes land on both sides of the cursor.
    ring.steps_take(6_000);
    for (round, value) in [(0, "w"), (1, "xx"), (2, "yyy")] {
        for node in ["a", "b"] {
            for number in [round, 1_000 + round, 2_000 + round, 7_000 + round] {
                put(&mut ring, node, number, value);
            }
        }
        assert!(report(&ring, "b").counting);
        ring.tick();
    }
    ring.steps_take(0);
    ring.pass(500);
    assert!(report(&ring, "b").whole && !report(&ring, "b").counting);
    assert_eq!(report(&ring, "b").totals, report(&ring, "a").totals);
    assert_eq!(report(&ring, "b").live, 6_003);
}

#[test]
fn replica_catches_up_before_it_is_counted() {
    let (mut ring, _) = cluster(8_000);
    ring.restart("b");
    ring.steps_take(6_000);
    while !ring.host("b").is_caught_up() {
        ring.pass(50);
    }
    assert!(!ring.host("b").is_counted());
}

#[test]
fn handoff_waits_for_the_count() {
    let mut two = Two::new();
    two.fill(3_000, 1);
    two.trial.restart("a");
    two.trial.adopt(two.joined.clone());
    two.complete();
    assert_eq!(two.totals("b").entries, 3_000);
}

#[test]
fn corrupt_replica_opens_and_claims_nothing_until_it_is_counted() {
    let (mut ring, engine) = cluster(10);
    engine.is_corrupt.store(true, Ordering::Relaxed);
    ring.restart("b");
    for _ in 0..100 {
        ring.tick();
        while let Some(message) = ring.next() {
            if let Message::SumsAre { id, refused, .. } = &message.2
                && message.0.as_str() == "b"
                && rkv_vnode::actor::asking_copy(*id) == Some(COPY)
            {
                assert_eq!(*refused, Some(Answer::Busy));
            }
            ring.arrive(message);
        }
    }
    assert_eq!(report(&ring, "b").state, ReplicaState::CatchingUp);
    assert!(!report(&ring, "b").whole && !ring.host("b").is_caught_up());

    engine.is_corrupt.store(false, Ordering::Relaxed);
    ring.pass(3_000);
    assert!(report(&ring, "b").whole && ring.host("b").is_caught_up());
    assert_eq!(report(&ring, "b").totals, report(&ring, "a").totals);
}
