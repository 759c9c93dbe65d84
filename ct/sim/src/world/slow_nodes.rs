//! Delays all peer traffic of one node, and checks that the reads of the others do not wait for it.
//!
//! That check is part of invariant 11. It applies to runs whose outages are all of this kind, while
//! the ring is stable. Every kind of read must then succeed in less than one round trip to the slow
//! node, from the moment at which it becomes slow.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rkv_kv::collections::ElementSelection;
use rkv_kv::service::coverage::PageQuery;
use rkv_kv::{Done, NodeCore};
use rkv_messages::coverage::{Cursor, PageRange};
use rkv_messages::service::pack;
use rkv_ring::{SLOTS, Slot, Status};

use super::coverage_calls::{DOCUMENTS, NAME};
use super::{SimEvent, World};

/// The delay of a slow node's messages, in each direction.
const DELAY_MS: Range<u64> = 150..250;
const OUTAGE_MS: u64 = 6_000;
/// The time limit of a read, which is also the interval between two rounds of reads.
const WITHIN_MS: u64 = 2 * DELAY_MS.start;

#[derive(Debug, Clone, Copy)]
enum Read {
    Elements,
    Scan,
    Slot,
    Count,
    Coverage,
}

/// A read that must have succeeded when its event occurs.
pub(super) struct TimedRead {
    node: usize,
    read: Read,
    has_succeeded: Arc<AtomicBool>,
}

impl TimedRead {
    fn start(&self, engine: &NodeCore, slot: u16) {
        let keyspace = engine.catalog().default_keyspace();
        let (scanner, reader) = (engine.scanner(), engine.collection_reader());
        match self.read {
            Read::Elements => reader.read(
                keyspace,
                &slot.to_be_bytes(),
                ElementSelection::All,
                self.done(),
            ),
            Read::Scan => scanner.scan(keyspace, 0, 2, self.done()),
            Read::Slot => scanner.keys_in_slot(keyspace, Slot(slot), 1, self.done()),
            Read::Count => engine.key_counter().count(keyspace, self.done()),
            Read::Coverage => {
                let query = PageQuery {
                    service: DOCUMENTS,
                    name: NAME.to_owned(),
                    range: PageRange {
                        prefix: Bytes::new(),
                        from: Cursor::start_of(slot),
                        limit: 4,
                    },
                    query: pack(&()),
                    r: None,
                };
                engine.services().cover(query, OUTAGE_MS, self.done());
            }
        }
    }

    fn done<T: 'static, E: 'static>(&self) -> Done<Result<T, E>> {
        let has_succeeded = self.has_succeeded.clone();
        Box::new(move |result| has_succeeded.store(result.is_ok(), Ordering::Relaxed))
    }
}

impl World {
    /// Delays the messages from and to `node` until the links are restored.
    pub(super) fn slow_down(&mut self, node: usize) {
        let delay_ms = self.rng.random_range(DELAY_MS);
        self.log(|| format!("{} is {delay_ms} ms away", self.nodes[node].name));
        self.count("slow node");
        self.links.slow_down(node, delay_ms);
    }

    /// Slows one node down, and schedules reads at the others.
    pub(super) fn begin_slow_outage(&mut self) {
        let slow = self.rng.random_range(0..self.nodes.len());
        self.slow_down(slow);
        self.push(OUTAGE_MS, SimEvent::OutageEnds);
        for node in (0..self.nodes.len()).filter(|node| *node != slow) {
            for round in 0..OUTAGE_MS / WITHIN_MS {
                self.push(round * WITHIN_MS, SimEvent::TimedReadBegins { node });
            }
        }
    }

    pub(super) fn begin_timed_read(&mut self, node: usize) {
        let reads = [
            Read::Elements,
            Read::Scan,
            Read::Slot,
            Read::Count,
            Read::Coverage,
        ];
        if let Some(&read) = reads.choose(&mut self.rng)
            && self.is_ring_stable()
        {
            let has_succeeded = Arc::default();
            let timed = TimedRead {
                node,
                read,
                has_succeeded,
            };
            let slot = self.rng.random_range(0..SLOTS);
            self.with(node, |engine| timed.start(engine, slot));
            self.push(WITHIN_MS, SimEvent::TimedReadIsDue(timed));
        }
    }

    pub(super) fn check_timed_read(&mut self, timed: &TimedRead) {
        if timed.has_succeeded.load(Ordering::Relaxed) {
            self.count("read beside a slow node");
        } else if self.is_ring_stable() {
            let (read, name, now_ms) = (timed.read, &self.nodes[timed.node].name, self.now());
            let why = format!("{read:?} at {name} has not succeeded by {now_ms} ms");
            self.observer.read_was_slow(why);
        }
    }

    /// Returns whether all nodes run, have joined and have no replica to move or catch up.
    pub(super) fn is_ring_stable(&self) -> bool {
        let is_stable = |engine: &NodeCore| {
            let view = engine.view();
            let ring = view.ring();
            ring.members.len() == self.nodes.len()
                && ring.members.values().all(|it| it.status == Status::Valid)
                && ring.moves.is_empty()
                && ring.next.is_empty()
                && engine.has_arrived()
        };
        let mut running = self.nodes.iter().map(|node| node.running.as_ref());
        !self.healed && running.all(|it| it.is_some_and(|it| is_stable(&it.engine)))
    }
}
