use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use rkv_testkit::{Rng, eventually};

use super::*;
use crate::backend::ingest::Value;
use crate::backend::{Backend, Batch};
use crate::disk::headroom::simulated::Disk;
use crate::engines::lsm::Lsm;
use crate::engines::lsm::filter::Filters;
use crate::engines::lsm::tests::{key, noise};
use crate::key_encoding::HEAD_BYTES;
use crate::layers::checksum::Checksummed;
use crate::memory_limits::MemoryLimits;

type Change = (Bytes, Option<Bytes>);

/// The size of a disk whose tables have 64 KiB.
const SMALL_DISK_BYTES: u64 = 32 << 20;

fn create(dir: &Path) -> Lsm {
    Lsm::create(&dir.join("lsm"), MemoryLimits::default()).unwrap()
}

fn reopen(lsm: Lsm, dir: &Path) -> Lsm {
    drop(lsm);
    Lsm::open(&dir.join("lsm"), MemoryLimits::default()).unwrap()
}

fn with_stream<T>(changes: &[Change], consume: impl FnOnce(Ingest<'_>) -> T) -> T {
    let writes = changes.iter();
    let writes = writes.map(|(key, value)| (key.clone(), value.as_deref().map(Value::new)));
    consume(Ingest {
        writes: &|| Box::new(writes.clone()),
        bytes: 0,
        is_bulk_load: false,
        bulk_ranges: &[],
    })
}

pub(crate) fn ingest(backend: &impl Backend, changes: &[Change]) -> Result<(), Error> {
    with_stream(changes, |stream| backend.ingest(stream))
}

fn puts(count: u32, value_bytes: usize) -> Vec<Change> {
    (0..count)
        .map(|n| (key(1, n), Some(noise(n, value_bytes))))
        .collect()
}

/// Starts a burst that does not end by itself, and adds `runs` runs of `changes` during it.
fn burst(lsm: &Lsm, runs: usize, changes: &[Change]) {
    // A compaction that counts the tables just before the last run that it needs would not wait.
    let _compaction = lsm.compactor.upper.lock();
    lsm.compactor
        .signals
        .extend_burst(Duration::from_secs(3_600));
    for _ in 0..runs {
        let _writing = lsm.writer.lock();
        with_stream(changes, |stream| lsm.writer.ingest(stream)).unwrap();
    }
}

#[test]
fn streams_mixed_with_batches_match_a_model() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Rng(3));
    let _disk = Disk::mount(dir.path(), SMALL_DISK_BYTES);
    let (mut lsm, mut model) = (create(dir.path()), BTreeMap::new());
    for round in 0..9 {
        let mut batch = Batch::default();
        for _ in 0..10 {
            let (key, value) = (key(1, random.below(100) as u32), noise(round, 16));
            model.insert(key.clone(), value.clone());
            batch.put(key, value);
        }
        lsm.apply(&batch).unwrap();
        let (snapshot, before) = (lsm.scan(&[1], &[2]), model.clone());
        let mut changes = Vec::new();
        for n in (round % 2..100).step_by(2) {
            let bytes = [None, Some(0), Some(96), Some(10_000)][random.below(4) as usize];
            let value = bytes.map(|bytes| noise(100 * round + n, bytes));
            match &value {
                Some(value) => model.insert(key(1, n), value.clone()),
                None => model.remove(&key(1, n)),
            };
            changes.push((key(1, n), value));
        }
        ingest(&lsm, &changes).unwrap();
        assert!(snapshot.map(Result::unwrap).eq(before));
        if round % 3 == 2 {
            lsm = reopen(lsm, dir.path());
        }
        assert!(lsm.scan(&[1], &[2]).map(Result::unwrap).eq(model.clone()));
        for key in (0..100).map(|n| key(1, n)) {
            assert!(lsm.get(&key).unwrap().as_ref() == model.get(&key));
        }
    }
    assert!(lsm.scrub(&[], u64::MAX).unwrap().corrupt.is_empty());
}

#[test]
fn lookup_reads_no_block_of_a_new_run_that_lacks_the_key() {
    let dir = tempfile::tempdir().unwrap();
    let lsm = create(dir.path());
    let compactions = lsm.compactor.upper.lock();
    ingest(&lsm, &puts(100, 8)).unwrap();
    let cached_bytes = lsm.memory_use().block_cache_bytes;
    assert_eq!(lsm.get(&key(2, 50)), Ok(None));
    assert_eq!(lsm.memory_use().block_cache_bytes, cached_bytes);
    assert_eq!(lsm.get(&key(1, 50)), Ok(Some(noise(50, 8))));
    drop(compactions);
    lsm.compact().unwrap();
    assert_eq!(lsm.tree.resident_filters.bytes(), 0);
}

#[test]
fn stream_is_cut_into_files_that_suit_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let _disk = Disk::mount(dir.path(), SMALL_DISK_BYTES);
    let lsm = create(dir.path());
    ingest(&lsm, &puts(250, 1_000)).unwrap();
    assert_eq!(lsm.tree.table_count(), 4);
}

#[test]
fn failed_stream_changes_nothing_and_fails_the_tree() {
    let dir = tempfile::tempdir().unwrap();
    let _disk = Disk::mount(dir.path(), SMALL_DISK_BYTES);
    let lsm = create(dir.path());
    ingest(&lsm, &puts(1, 8)).unwrap();
    // The order breaks after several complete files.
    let unsorted = [puts(20, 10_000), puts(1, 16)].concat();
    assert!(matches!(ingest(&lsm, &unsorted), Err(Error::Broken(_))));
    assert!(ingest(&lsm, &puts(2, 8)).is_err() && lsm.sync().is_err());
    let lsm = reopen(lsm, dir.path());
    let stored = lsm.scan(&[1], &[2]).map(Result::unwrap);
    assert!(stored.eq([(key(1, 0), noise(0, 8))]));
    ingest(&lsm, &puts(20, 10_000)).unwrap();
}

#[test]
fn long_keys_with_one_head_are_sorted_by_their_engine_keys() {
    let dir = tempfile::tempdir().unwrap();
    let backend = Checksummed::new(create(dir.path()));
    let long = |n: u8| [vec![1; HEAD_BYTES], vec![8 * n; n.into()]].concat();
    let keys = (0..30).map(long).chain([vec![2]]).map(Bytes::from);
    for kept in [1, 2] {
        let change = |(key, n): (Bytes, u32)| (key, n.is_multiple_of(kept).then(|| noise(n, 8)));
        let changes: Vec<Change> = keys.clone().zip(0..).map(change).collect();
        ingest(&backend, &changes).unwrap();
        for (key, value) in changes {
            assert_eq!(backend.get(&key).unwrap(), value);
        }
    }
}

#[test]
fn level_0_is_compacted_when_the_burst_ends() {
    let dir = tempfile::tempdir().unwrap();
    let _disk = Disk::mount(dir.path(), SMALL_DISK_BYTES);
    let lsm = create(dir.path());
    ingest(&lsm, &puts(250, 1_000)).unwrap();
    eventually(|| lsm.tree.l0_run_count() == 0);
    burst(&lsm, 12, &puts(2, 8));
    lsm.compactor.compact_levels().unwrap();
    assert_eq!(lsm.tree.l0_run_count(), 12);
    lsm.compactor.signals.extend_burst(Duration::ZERO);
    eventually(|| lsm.tree.l0_run_count() == 0);
}

#[test]
fn replaced_blobs_are_freed_when_the_burst_ends() {
    let dir = tempfile::tempdir().unwrap();
    let _disk = Disk::mount(dir.path(), 100 << 30);
    let lsm = create(dir.path());
    burst(&lsm, 1, &puts(10, 1 << 20));
    burst(&lsm, 8, &puts(9, 8));
    eventually(|| lsm.tree.stale_blob_bytes() > 0);
    lsm.compactor.collect_garbage().unwrap();
    assert!(lsm.stats().bytes > 10 << 20);
    lsm.compactor
        .signals
        .extend_burst(Duration::from_millis(10));
    eventually(|| lsm.stats().bytes < 2 << 20);
}

#[test]
fn writer_counts_garbage_without_compactor_or_repairer() {
    let dir = tempfile::tempdir().unwrap();
    let filters = Arc::new(Filters::new(dir.path().to_owned()));
    let cache = lsm_tree::Cache::with_capacity_bytes(1 << 20);
    let tree = Arc::new(Tree::open(dir.path(), cache, &filters).unwrap());
    let writer = Arc::new(TreeWriter::new(tree.clone(), 0));
    let (mut put, mut delete) = (Batch::default(), Batch::default());
    put.put(key(1, 1), noise(1, 100));
    delete.delete(key(1, 1));
    writer.apply(&put).unwrap();
    let bytes = tree.size_of(&key(1, 1)).unwrap();
    writer.apply(&delete).unwrap();
    assert_eq!(tree.get(&key(1, 1)), Ok(None));
    assert_eq!(writer.space.usage(&tree).deleted_bytes, bytes);
    writer.space.begin();
    assert_eq!(writer.space.usage(&tree).deleted_bytes, 0);
}
