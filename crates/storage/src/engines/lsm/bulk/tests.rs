use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use rkv_testkit::Rng;

use super::*;
use crate::backend::Backend;
use crate::backend::ingest::{Ingest, Value};
use crate::disk::headroom::simulated::Disk;
use crate::engines::lsm::Lsm;
use crate::engines::lsm::compaction::LAST_LEVEL;
use crate::engines::lsm::tests::{key, noise};
use crate::memory_limits::MemoryLimits;

const KEYS: u32 = 2_000;

/// A tree and its expected contents.
struct Fixture {
    lsm: Lsm,
    model: BTreeMap<Bytes, Bytes>,
    flushes: u32,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        Fixture {
            lsm: Lsm::create(&dir.path().join("lsm"), MemoryLimits::default()).unwrap(),
            model: BTreeMap::new(),
            flushes: 0,
            dir,
        }
    }

    /// Flushes a stream and other writes, which are deletes if they have no size. Returns the new
    /// bulk tables, after their placement.
    fn flush(&mut self, stream: Range<u32>, others: &[(u32, Option<usize>)]) -> BTreeSet<u64> {
        self.flushes += 1;
        let sizes = stream
            .clone()
            .map(|n| (n, Some(64)))
            .chain(others.iter().copied());
        let writes: BTreeMap<Bytes, Option<Bytes>> = sizes
            .map(|(n, bytes)| {
                (
                    key(1, n),
                    bytes.map(|bytes| noise(KEYS * self.flushes + n, bytes)),
                )
            })
            .collect();
        for (key, value) in writes.clone() {
            match value {
                Some(value) => self.model.insert(key, value),
                None => self.model.remove(&key),
            };
        }
        let writes = writes
            .iter()
            .map(|(key, value)| (key.clone(), value.as_deref().map(Value::new)));
        let ingest = Ingest {
            writes: &|| Box::new(writes.clone()),
            bytes: 0,
            is_bulk_load: true,
            bulk_ranges: &[BulkRange {
                keys: key(1, stream.start)..key(1, stream.end),
                entries: stream.len() as u64,
            }],
        };
        let locks = (self.lsm.compactor.upper.lock(), self.lsm.writer.lock());
        self.lsm.writer.ingest(ingest).unwrap();
        let tables = self.lsm.writer.bulk_tables.lock().clone();
        drop(locks);
        self.lsm.compactor.compact_levels().unwrap();
        tables
    }

    fn last_level(&self) -> BTreeSet<u64> {
        self.lsm
            .compactor
            .level_tables(LAST_LEVEL)
            .iter()
            .map(Table::id)
            .collect()
    }

    fn check(&self) {
        assert!(
            self.lsm
                .scan(&[1], &[2])
                .map(Result::unwrap)
                .eq(self.model.clone())
        );
        for key in (0..=KEYS).map(|n| key(1, n)) {
            assert_eq!(self.lsm.get(&key).unwrap().as_ref(), self.model.get(&key));
        }
        let version = self.lsm.tree.current_version();
        assert!(
            version
                .iter_levels()
                .skip(1)
                .all(|level| level.run_count() <= 1)
        );
    }
}

/// Writes that make a table span all keys, as the node's metadata does.
const EDGES: [(u32, Option<usize>); 2] = [(0, Some(8)), (KEYS, Some(8))];

#[test]
fn stream_reaches_the_last_level_without_being_rewritten() {
    let mut tree = Fixture::new();
    tree.flush(0..0, &EDGES);
    assert_eq!(tree.last_level().len(), 1, "this table must be cut");
    let mut bulk = BTreeSet::new();
    for start in (100..1_100).step_by(100) {
        // The next part of the stream replaces this write.
        let forwarded = (start + 150, Some(8));
        bulk.extend(tree.flush(start..start + 100, &[EDGES[0], forwarded, EDGES[1]]));
    }
    assert_eq!(bulk.len(), 10);
    assert!(tree.last_level().is_superset(&bulk));
    tree.check();
}

#[test]
fn older_values_and_tombstones_do_not_hide_a_placed_stream() {
    let mut tree = Fixture::new();
    tree.flush(500..600, &EDGES);
    tree.flush(0..0, &[EDGES[0], (110, Some(8)), (120, Some(8))]);
    tree.flush(0..0, &[(120, None)]);
    let bulk = tree.flush(100..200, &[]);
    assert!(bulk.len() == 1 && tree.last_level().is_superset(&bulk));
    tree.check();
}

#[test]
fn populated_range_gets_no_bulk_table() {
    let mut tree = Fixture::new();
    tree.flush(100..150, &EDGES);
    assert!(tree.flush(100..200, &EDGES).is_empty());
    tree.check();
}

#[test]
fn stream_onto_a_low_disk_is_compacted_as_usual() {
    let mut tree = Fixture::new();
    let disk = Disk::mount(tree.dir.path(), 32 << 20);
    disk.foreign_bytes.store(29 << 20, Ordering::Relaxed);
    tree.flush(100..200, &EDGES);
    assert!(tree.flush(200..300, &EDGES).is_empty());
    tree.check();
}

#[test]
fn streams_among_other_writes_match_a_model() {
    let (mut tree, mut random) = (Fixture::new(), Rng(7));
    let mut placed = 0;
    for round in 0..24 {
        let other = |_| {
            let bytes = [None, Some(8), Some(10_000)][random.below(3) as usize];
            (random.below(KEYS.into()) as u32, bytes)
        };
        let others: Vec<_> = (0..6).map(other).collect();
        let start = random.below(u64::from(KEYS) - 60) as u32;
        let (snapshot, before) = (tree.lsm.scan(&[1], &[2]), tree.model.clone());
        let bulk = tree.flush(start..start + 60, &others);
        placed += tree.last_level().intersection(&bulk).count();
        assert!(snapshot.map(Result::unwrap).eq(before));
        if round == 12 {
            tree.lsm.compact().unwrap();
        }
        if round % 6 == 5 {
            drop(tree.lsm);
            tree.lsm = Lsm::open(&tree.dir.path().join("lsm"), MemoryLimits::default()).unwrap();
            tree.check();
        }
    }
    assert!(placed >= 5, "{placed}");
    assert!(tree.lsm.scrub(&[], u64::MAX).unwrap().corrupt.is_empty());
}
