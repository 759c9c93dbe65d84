//! Tests that background work proceeds in pages, and as fast as requests permit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, ServiceId, Totals, VnodeId};
use rkv_ring::{Partition, Ring, Slot, moves};
use rkv_storage::engines::memory::Memory;
use rkv_storage::{Backend, Batch, DiskFault, Error, Scan, Space, Stats, StoreKey};
use rkv_vnode::test_ring::{SETTINGS, TestRing};
use rkv_vnode::{Context, Decision, EntryMeta, FlushFilter, Merged, Phase, Service, Vnode};

use crate::hosts::resize::resized;
use crate::hosts::two::Largest;

/// Only the key-value service, which has this ID, is flushed.
const SERVICE: ServiceId = ServiceId(1);
const ENTRIES: u16 = 4_000;
/// A page, and the ranges that a merge reads around it.
const MAX_SLICE_ENTRIES: usize = 1_200;
/// With steps of this duration, each tick and each message is followed by one slice.
const ONE_SLICE_US: u64 = 10_000;
const OTHER_KEYSPACE: u32 = 1;

/// Like [`Largest`], with entries whose first byte is their timestamp.
struct Stamped;

impl Service for Stamped {
    fn id(&self) -> ServiceId {
        SERVICE
    }

    fn name(&self) -> &'static str {
        "stamped"
    }

    fn vnode(&self, _: Partition) -> Box<dyn Vnode> {
        Box::new(Stamped)
    }

    fn is_coordinated(&self) -> bool {
        true
    }
}

impl Vnode for Stamped {
    fn handle_command(&mut self, cx: &Context<'_>, command: Command, body: Bytes) -> Decision {
        Largest.handle_command(cx, command, body)
    }

    fn merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Merged {
        Largest.merge(stored, incoming)
    }

    fn nature(&self, entry: &[u8]) -> EntryMeta {
        EntryMeta {
            newest: entry[0].into(),
            ..Largest.nature(entry)
        }
    }

    fn cut(&self) -> FlushFilter {
        |entry, watermark| (u64::from(entry[0]) > watermark).then(|| entry.clone())
    }
}

/// An engine that counts the entries that are scanned.
#[derive(Default)]
struct Metered {
    memory: Memory,
    scanned: Arc<AtomicUsize>,
}

impl Backend for Metered {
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
        let scanned = Arc::clone(&self.scanned);
        Box::new(self.memory.scan(start, end).inspect(move |_| {
            scanned.fetch_add(1, Ordering::Relaxed);
        }))
    }

    fn stats(&self) -> Stats {
        self.memory.stats()
    }
}

/// A cluster with n = 1, in which `b` has one large replica, and `c` is about to join.
struct Cluster {
    ring: TestRing,
    engine: Arc<Metered>,
    partition: Partition,
    /// The most entries that `b` has scanned for one tick, message or ring.
    max_scanned: usize,
    total_scanned: usize,
    /// The timestamp of the next write.
    time: u8,
}

impl Cluster {
    fn new() -> Cluster {
        let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Stamped)] };
        let mut ring = TestRing::found("a", 1, SETTINGS, services);
        let engine = Arc::new(Metered::default());
        ring.join_on("b", engine.clone());
        ring.start("c");
        ring.pass(2_000);
        let joined = ring.joined("c");
        let from_b = joined.moves.iter().find(|it| it.1.from.as_str() == "b");
        let mut cluster = Cluster {
            partition: *from_b.unwrap().0,
            ring,
            engine,
            max_scanned: 0,
            total_scanned: 0,
            time: 1,
        };
        cluster.change_ring(|ring| {
            let keyspaces = [0, OTHER_KEYSPACE].map(|it| (it, Default::default()));
            ring.keyspaces.0.extend(keyspaces);
        });
        (0..ENTRIES).for_each(|number| cluster.put(0, number));
        cluster.ring.steps_take(ONE_SLICE_US);
        cluster
    }

    fn put(&mut self, keyspace: u32, number: u16) {
        let slots = self.ring.ring.partitions.slots(self.partition);
        let slot = slots.start() + number % slots.len() as u16;
        let key = StoreKey::entry(
            Space::Data,
            SERVICE.0,
            slot,
            keyspace,
            &number.to_be_bytes(),
        );
        let hint_for = Vec::new();
        let (command, entry) = (Command::Put { key, hint_for }, vec![self.time].into());
        let (reply, _) = self.ring.ask("b", (SERVICE, Slot(slot)), command, entry);
        assert_eq!(reply, Answer::Stored);
    }

    fn measure(&mut self) {
        let scanned = self.engine.scanned.swap(0, Ordering::Relaxed);
        self.max_scanned = self.max_scanned.max(scanned);
        self.total_scanned += scanned;
    }

    fn change_ring(&mut self, change: impl FnOnce(&mut Ring)) {
        let mut ring = Ring::clone(&self.ring.ring);
        ring.epoch.0 += 1;
        change(&mut ring);
        self.ring.adopt(ring);
        self.measure();
    }

    fn tick(&mut self) {
        assert!(self.ring.now_ms() < 120_000, "the work has not finished");
        self.ring.tick();
        self.measure();
        while let Some(message) = self.ring.next() {
            self.ring.arrive(message);
            self.measure();
        }
    }

    fn pass(&mut self, ticks: usize) {
        (0..ticks).for_each(|_| self.tick());
    }

    fn flush_other_keyspace(&mut self) {
        (0..20).for_each(|number| self.put(OTHER_KEYSPACE, number * 97));
        let watermark = self.time.into();
        self.change_ring(|ring| assert!(ring.keyspaces.raise(OTHER_KEYSPACE, watermark)));
        self.time += 1;
    }

    /// Hands the replica off to `c`, and calls `each_tick` meanwhile. Returns the number of ticks.
    fn hand_off(&mut self, mut each_tick: impl FnMut(&mut Cluster, usize)) -> usize {
        let (mut joined, partition) = (self.ring.joined("c"), self.partition);
        joined.moves.retain(|moving, _| *moving == partition);
        joined.next.retain(|moving, _| *moving == partition);
        self.change_ring(|ring| *ring = joined);
        let mut ticks = 0;
        while !matches!(self.replica("b").0, Phase::Forwarding { .. }) {
            each_tick(self, ticks);
            self.tick();
            ticks += 1;
        }
        self.change_ring(|ring| assert!(moves::complete(ring, partition)));
        ticks
    }

    /// Hands the replica off, and returns when `b` has deleted about `pages` pages of it.
    fn deleting(pages: u64) -> Cluster {
        let mut cluster = Cluster::new();
        cluster.hand_off(|_, _| {});
        while cluster.replica("b").1.entries > u64::from(ENTRIES) - 512 * pages {
            cluster.tick();
        }
        assert!(cluster.stored_entries() > 0);
        cluster
    }

    fn replica(&self, node: &str) -> (Phase, Totals) {
        let vnode_id = VnodeId {
            service: SERVICE,
            partition: self.partition,
        };
        let host = self.ring.host(node);
        let replica = host.inspect(vnode_id, |phase, actor| (phase.clone(), actor.totals()));
        replica.unwrap()
    }

    /// Returns the number of entries and hints in the store of `b`.
    fn stored_entries(&self) -> usize {
        let (start, end) = ([Space::Data as u8], [Space::Log as u8]);
        self.engine.memory.scan(&start, &end).count()
    }

    fn live_keys(&self, node: &str) -> u64 {
        let report = self.ring.host(node).report();
        assert!(report.copies.iter().all(|replica| !replica.counting));
        report.copies.iter().map(|replica| replica.live).sum()
    }

    fn finish_deletion(&mut self) {
        while self.stored_entries() > 0 {
            self.tick();
        }
        self.pass(40);
        assert_eq!(self.live_keys("b"), 0);
        assert_eq!(self.live_keys("c"), u64::from(ENTRIES));
    }
}

#[test]
fn few_requests_do_not_slow_a_handoff() {
    let ticks = [false, true].map(|has_requests| {
        let mut cluster = Cluster::new();
        cluster.ring.steps_take(100);
        cluster.hand_off(|cluster, _| {
            if has_requests {
                cluster.put(0, 0);
            }
        })
    });
    assert!(ticks[1] <= ticks[0], "{ticks:?}");
}

#[test]
fn replica_is_handed_off_and_deleted_in_pages() {
    let mut cluster = Cluster::new();
    cluster.hand_off(|_, _| {});
    cluster.finish_deletion();
    assert_eq!(cluster.replica("b").0, Phase::Absent);
    assert!(
        cluster.max_scanned <= MAX_SLICE_ENTRIES,
        "{}",
        cluster.max_scanned
    );
}

#[test]
fn flush_reads_only_its_keyspace_and_the_keys_stay_counted() {
    let mut cluster = Cluster::new();
    cluster.total_scanned = 0;
    cluster.flush_other_keyspace();
    assert_eq!(cluster.live_keys("b"), u64::from(ENTRIES));
    cluster.pass(40);
    assert_eq!(cluster.replica("b").1.entries, u64::from(ENTRIES));
    assert_eq!(cluster.stored_entries(), usize::from(ENTRIES));
    assert!(cluster.total_scanned <= 100, "{}", cluster.total_scanned);
}

#[test]
fn handoff_finishes_beside_a_flush_every_second() {
    let mut cluster = Cluster::new();
    cluster.hand_off(|cluster, tick| {
        if tick % 20 == 0 {
            cluster.flush_other_keyspace();
        }
    });
    cluster.pass(20);
    assert_eq!(cluster.live_keys("c"), u64::from(ENTRIES));
}

#[test]
fn replica_is_counted_in_pages_after_a_resize_or_a_failed_write() {
    let mut cluster = Cluster::new();
    let exact = cluster.replica("b").1;
    cluster.ring.host("b").record_inline_failure();
    cluster.put(0, ENTRIES);
    cluster.pass(40);
    assert_eq!(cluster.replica("b").1.entries, exact.entries + 1);

    cluster.change_ring(|ring| *ring = resized(ring, 16));
    cluster.pass(40);
    assert_eq!(cluster.live_keys("b"), exact.entries + 1);
    assert!(
        cluster.max_scanned <= MAX_SLICE_ENTRIES,
        "{}",
        cluster.max_scanned
    );
}

/// A boot turns entries without a replica's record into hints, which the owner would merge.
#[test]
fn interrupted_deletion_keeps_its_record_and_finishes() {
    for (pages, restarts) in [(1, true), (7, true), (1, false), (7, false)] {
        let mut cluster = Cluster::deleting(pages);
        if restarts {
            cluster.ring.restart("b");
        } else {
            cluster.ring.faults("b").set(Some(DiskFault::Error));
            cluster.pass(60);
            cluster.ring.faults("b").set(None);
        }
        assert!(matches!(cluster.replica("b").0, Phase::Draining { .. }));
        assert!(cluster.ring.host("b").report().hints.is_empty());
        cluster.finish_deletion();
    }
}

#[test]
fn resize_does_not_wait_for_a_deletion() {
    let mut cluster = Cluster::deleting(1);
    cluster.change_ring(|ring| *ring = resized(ring, 16));
    assert_eq!(cluster.ring.host("b").view().ring().partitions.get(), 16);
    cluster.finish_deletion();
}

#[test]
fn new_epochs_do_not_interrupt_a_deletion() {
    let mut cluster = Cluster::deleting(1);
    for _ in 0..10 {
        cluster.change_ring(|_| {});
        cluster.ring.tick();
    }
    assert_eq!(cluster.stored_entries(), 0);
}

#[test]
fn deletion_stops_if_the_node_becomes_an_owner_again() {
    let mut cluster = Cluster::deleting(1);
    let (left, partition) = (cluster.stored_entries(), cluster.partition);
    cluster.change_ring(|ring| ring.rows[partition.index()] = vec!["b".into()]);
    assert!(matches!(
        cluster.replica("b").0,
        Phase::CatchingUp { lost: true, .. }
    ));
    for _ in 0..100 {
        cluster.tick();
        assert!(cluster.stored_entries() >= left);
    }
    assert_eq!(cluster.live_keys("b"), u64::from(ENTRIES));
}
