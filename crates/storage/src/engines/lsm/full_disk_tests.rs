//! Tests a tree on a small simulated disk.

use lsm_tree::compaction::{MoveDown, PullDown};
use rkv_testkit::eventually;

use super::flush::tests::ingest;
use super::tests::{discard, key, noise};
use super::*;
use crate::backend::Op;
use crate::disk::headroom::Headroom;
use crate::disk::headroom::simulated::Disk;

const DISK_BYTES: u64 = 32 << 20;
/// The size of the data when only the reserve is left, which is a quarter of it.
const DATA_BYTES: u64 = 8 << 20;
const SMALL: usize = 1_000;
const LARGE: usize = 16 << 10;

/// A tree whose disk is full.
struct Filled {
    lsm: Lsm,
    disk: Arc<Disk>,
    entries: u32,
    value_bytes: fn(u32) -> usize,
    _dir: tempfile::TempDir,
}

impl Filled {
    fn new(value_bytes: fn(u32) -> usize) -> Filled {
        Filled::with(value_bytes, |_| {})
    }

    /// Like `new`, and calls `between_batches` before and after each batch.
    fn with(value_bytes: fn(u32) -> usize, between_batches: fn(&mut Lsm)) -> Filled {
        let dir = temp_dir();
        let disk = Disk::mount(dir.path(), DISK_BYTES);
        let foreign_bytes = DISK_BYTES - DISK_BYTES / 16 - DATA_BYTES;
        disk.foreign_bytes.store(foreign_bytes, Ordering::Relaxed);
        let limits = Headroom::of(dir.path(), || 0).fit(MemoryLimits::default());
        let mut lsm = Lsm::create(&dir.path().join("lsm"), limits).unwrap();
        between_batches(&mut lsm);
        let mut entries = 0;
        while lsm.tree.disk_space() < DATA_BYTES {
            let put = |n| Op::Put(key(prefix(n), scatter(n)), noise(n, value_bytes(n)));
            let count = (64 << 10) / value_bytes(1) as u32;
            apply(&lsm, (entries..entries + count).map(put));
            between_batches(&mut lsm);
            entries += count;
        }
        lsm.sync().unwrap();
        Filled {
            lsm,
            disk,
            entries,
            value_bytes,
            _dir: dir,
        }
    }

    /// Applies `op` to the 60 % of the entries that have prefix 1.
    fn change(&self, op: fn(Bytes) -> Op) {
        let numbers: Vec<u32> = (0..self.entries).filter(|n| prefix(*n) == 1).collect();
        for chunk in numbers.chunks(256) {
            apply(&self.lsm, chunk.iter().map(|n| op(key(1, scatter(*n)))));
        }
        self.lsm.sync().unwrap();
    }

    /// Checks that the disk was never used up, and that the other entries are intact.
    fn check(&self, changed: Option<&[u8]>) {
        assert!(self.disk.least_free.load(Ordering::Relaxed) > 0);
        let stored = self.lsm.scan(&[], &[0xff; 9]).map(Result::unwrap);
        let stored: std::collections::HashMap<Bytes, Bytes> = stored.collect();
        let mut expected_entries = 0;
        for n in 0..self.entries {
            let value = match prefix(n) {
                1 => changed.map(Bytes::copy_from_slice),
                _ => Some(noise(n, (self.value_bytes)(n))),
            };
            expected_entries += usize::from(value.is_some());
            assert!(stored.get(&key(prefix(n), scatter(n))) == value.as_ref());
        }
        assert_eq!(stored.len(), expected_entries);
    }

    /// Returns the share of the data's space that is free again.
    fn freed_percent(&self) -> u64 {
        self.disk.free().saturating_sub(DISK_BYTES / 16) * 100 / DATA_BYTES
    }
}

/// Prefers a file system in memory, because these tests sync thousands of small files.
fn temp_dir() -> tempfile::TempDir {
    let in_memory = tempfile::tempdir_in("/dev/shm");
    in_memory.or_else(|_| tempfile::tempdir()).unwrap()
}

fn scatter(number: u32) -> u32 {
    number.wrapping_mul(2_654_435_761)
}

fn prefix(number: u32) -> u32 {
    1 + u32::from(xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()) % 5 < 2)
}

fn apply(lsm: &Lsm, ops: impl Iterator<Item = Op>) {
    let mut batch = Batch::default();
    batch.ops.extend(ops);
    lsm.apply(&batch).unwrap();
}

/// Stops the compaction threads, and runs the ordinary compactions that are due. The shape of the
/// tree then does not depend on the scheduler.
fn compact_inline(lsm: &mut Lsm) {
    lsm.compactor.signals.close();
    // The first thread only repairs.
    for thread in lsm.threads.drain(1..) {
        thread.join().unwrap();
    }
    lsm.compactor
        .signals
        .extend_burst(std::time::Duration::ZERO);
    loop {
        let version = lsm.tree.current_version().id();
        lsm.compactor.compact_levels().unwrap();
        if lsm.tree.current_version().id() == version {
            return;
        }
    }
}

/// Half of the bytes are in tables, and half in blob files.
fn mixed(number: u32) -> usize {
    match number % 16 {
        0 => LARGE,
        _ => SMALL,
    }
}

#[test]
fn deleted_large_values_are_freed_in_steps() {
    let filled = Filled::new(|_| LARGE);
    filled.change(Op::Delete);
    eventually(|| filled.freed_percent() >= 50);
    filled.check(None);
}

#[test]
#[ignore = "system tier: slow"]
fn replaced_small_values_are_freed_in_steps() {
    let filled = Filled::new(|_| SMALL);
    filled.change(|key| Op::Put(key, Bytes::from_static(b"gone")));
    eventually(|| filled.freed_percent() >= 25);
    filled.lsm.compact().unwrap();
    assert!(filled.freed_percent() >= 50);
    filled.check(Some(b"gone"));
}

#[test]
#[ignore = "system tier: slow"]
fn whole_segments_of_compressible_values_fit_a_full_disk() {
    let mut filled = Filled::with(|_| SMALL, compact_inline);
    let compactor = Arc::clone(&filled.lsm.compactor);
    let (headroom, value) = (|| compactor.tree.headroom(), noise(0, SMALL / 2));
    let segment_bytes = headroom().fit(MemoryLimits::default()).sizes.log_bytes;
    let numbers = (0..filled.entries).filter(|n| prefix(*n) == 1);
    let mut changes = Vec::from_iter(numbers.map(|n| (key(1, scatter(n)), Some(value.clone()))));
    for segment in changes.chunks_mut(segment_bytes as usize / (value.len() + 32)) {
        segment.sort();
        compact_inline(&mut filled.lsm);
        // Reclaim as late as possible. The store would reject puts long before this.
        let has_room = || headroom().free > headroom().reserve / 2;
        if !has_room() {
            compactor.collect_garbage().unwrap();
        }
        assert!(has_room(), "{:?}", headroom());
        ingest(&filled.lsm, segment).unwrap();
    }
    filled.lsm.compact().unwrap();
    assert!(filled.freed_percent() >= 20);
    filled.check(Some(&value));
}

/// Level 5 is too large to copy, and each of its tables overlaps too much of level 6 to be merged.
#[test]
#[ignore = "system tier: slow"]
fn sparse_level_that_exceeds_the_free_space_is_merged() {
    let dir = temp_dir();
    let (disk, path) = (Disk::mount(dir.path(), DISK_BYTES), dir.path().join("lsm"));
    let mut lsm = Lsm::create(&path, MemoryLimits::default()).unwrap();
    compact_inline(&mut lsm);
    let entry = |n| (key(1, n), Some(noise(n, SMALL)));
    let old: Vec<_> = (100..12_000).map(entry).collect();
    let change = |n| match n % 5 {
        0 => (key(1, n), None),
        1 => (key(1, n), Some(noise(!n, LARGE))),
        _ => (key(1, n), Some(noise(!n, SMALL))),
    };
    let new: Vec<_> = (0..12_100).step_by(6).map(change).collect();
    ingest(&lsm, &old).unwrap();
    lsm.compactor.run(MoveDown(0, 6)).unwrap();
    for table in new.chunks(new.len().div_ceil(6)) {
        let op = |(key, value)| match value {
            Some(value) => Op::Put(key, value),
            None => Op::Delete(key),
        };
        apply(&lsm, table.iter().cloned().map(op));
        lsm.sync().unwrap();
        lsm.compactor.run(MoveDown(0, 5)).unwrap();
    }
    (disk.foreign_bytes).store(disk.free() - (3 << 19), Ordering::Relaxed);

    lsm.compact().unwrap();
    assert_eq!(lsm.compactor.level_bytes(0..6), 0);
    assert!(disk.least_free.load(Ordering::Relaxed) > 0);
    drop(lsm);
    let lsm = Lsm::open(&path, MemoryLimits::default()).unwrap();
    let latest = std::collections::BTreeMap::from_iter(old.into_iter().chain(new));
    let expected = (latest.into_iter()).filter_map(|(key, value)| Some((key, value?)));
    assert!(lsm.scan(&[], &[0xff; 9]).map(Result::unwrap).eq(expected));
}

#[test]
fn discard_frees_tables_and_blob_files_in_steps() {
    let filled = Filled::new(mixed);
    filled.lsm.discard(&discard(1)).unwrap();
    eventually(|| filled.freed_percent() >= 50);
    filled.check(None);
}

#[test]
fn compaction_without_room_leaves_no_files_and_a_usable_tree() {
    let dir = temp_dir();
    let disk = Disk::mount(dir.path(), DISK_BYTES);
    let lsm = Lsm::create(&dir.path().join("lsm"), MemoryLimits::default()).unwrap();
    apply(
        &lsm,
        (0..4_000).map(|n| Op::Put(key(1, n), noise(n, SMALL))),
    );
    lsm.sync().unwrap();
    let _full = lsm.compactor.full.lock();
    let free = 2 << 20;
    (disk.foreign_bytes).store(disk.free() - free, Ordering::Relaxed);
    assert_eq!(lsm.compactor.merge_at_once(), Err(Error::Full));
    assert!(disk.least_free.load(Ordering::Relaxed) > 0);
    assert!(disk.free() > free - 4_096);
    disk.foreign_bytes.store(0, Ordering::Relaxed);
    lsm.compactor.merge_at_once().unwrap();
    assert_eq!(lsm.scan(&[1], &[2]).count(), 4_000);
}

#[test]
fn unmeasured_garbage_is_reclaimed_after_another_file_has_taken_the_reserve() {
    let dir = temp_dir();
    let disk = Disk::mount(dir.path(), DISK_BYTES);
    let mut lsm = Lsm::create(&dir.path().join("lsm"), MemoryLimits::default()).unwrap();
    compact_inline(&mut lsm);
    for value_bytes in [LARGE, 1] {
        apply(
            &lsm,
            (0..200).map(|n| Op::Put(key(1, n), noise(n, value_bytes))),
        );
        lsm.sync().unwrap();
    }
    (disk.foreign_bytes).store(disk.free() - DISK_BYTES / 64, Ordering::Relaxed);
    // The node's periodic call starts the delay.
    lsm.tidy(0, &|| Ok(())).unwrap();
    lsm.compactor.collect_garbage().unwrap();
    assert!(lsm.tree.headroom().is_full());
    let later = std::time::Instant::now() + std::time::Duration::from_secs(5);
    lsm.compactor.retry_if_full(later, &|| Ok(())).unwrap();
    lsm.compactor.collect_garbage().unwrap();
    assert!(!lsm.tree.headroom().is_full());
}

/// Runs `compact` on a disk that is almost low, and checks that the reserve stays free. Level 5
/// replaces every `stride`th key of level 6, and `fill_level_5` takes each table from level 0.
fn assert_leaves_the_reserve(stride: usize, fill_level_5: fn(&Lsm), compact: fn(&mut Lsm)) {
    let dir = temp_dir();
    let disk = Disk::mount(dir.path(), DISK_BYTES);
    let mut lsm = Lsm::create(&dir.path().join("lsm"), MemoryLimits::default()).unwrap();
    compact_inline(&mut lsm);
    let old = Vec::from_iter((0..2_600).map(|n| (key(1, n), noise(n, SMALL))));
    let numbers = (0..2_600).step_by(stride);
    let new = Vec::from_iter(numbers.map(|n| (key(1, n), noise(!n, SMALL))));
    let add_tables = |entries: &[(Bytes, Bytes)], move_down: fn(&Lsm)| {
        for table in entries.chunks(100) {
            let puts = table.iter().cloned();
            apply(&lsm, puts.map(|(key, value)| Op::Put(key, value)));
            lsm.sync().unwrap();
            move_down(&lsm);
        }
    };
    add_tables(&old, |lsm| lsm.compactor.run(MoveDown(0, 6)).unwrap());
    add_tables(&new, fill_level_5);
    let reserve = lsm.tree.headroom().reserve;
    (disk.foreign_bytes).store(disk.free() - reserve / 8 * 17, Ordering::Relaxed);
    let upper_bytes = lsm.compactor.level_bytes(0..6);

    compact(&mut lsm);
    assert!(lsm.compactor.level_bytes(0..6) < upper_bytes);
    let least_free = disk.least_free.load(Ordering::Relaxed);
    assert!(least_free >= reserve, "{least_free} of {reserve} bytes");
    let latest = std::collections::BTreeMap::from_iter(old.into_iter().chain(new));
    assert!(lsm.scan(&[], &[0xff; 9]).map(Result::unwrap).eq(latest));
}

#[test]
fn ordinary_compaction_of_a_wide_table_leaves_the_reserve_free() {
    // Like a full compaction, this writes a single table.
    let merge = |lsm: &Lsm| lsm.compactor.run(PullDown(0, 5)).unwrap();
    assert_leaves_the_reserve(4, merge, compact_inline);
}

#[test]
fn full_compaction_of_a_large_upper_level_leaves_the_reserve_free() {
    let keep_tables = |lsm: &Lsm| lsm.compactor.run(MoveDown(0, 5)).unwrap();
    assert_leaves_the_reserve(1, keep_tables, |lsm| {
        lsm.compactor.merge_in_steps().unwrap();
    });
}

/// Flushes runs of `run_keys` until level 0 holds back flushes, while `free_percent` of the reserve
/// is free. Checks that they resume before the backlog of level 5 is compacted.
fn assert_flushes_pass_the_backlog(free_percent: u64, run_keys: usize) {
    let dir = temp_dir();
    let disk = Disk::mount(dir.path(), DISK_BYTES);
    let mut lsm = Lsm::create(&dir.path().join("lsm"), MemoryLimits::default()).unwrap();
    compact_inline(&mut lsm);
    let flush = |numbers: &mut dyn Iterator<Item = u32>| {
        apply(&lsm, numbers.map(|n| Op::Put(key(1, n), noise(n, SMALL))));
        lsm.sync().unwrap();
    };
    for (level, tables, stride) in [(6, 8, 100), (5, 40, 1), (4, 1, 100)] {
        let keys_per_table = 8_000 / tables;
        for first in (0..8_000).step_by(keys_per_table) {
            flush(&mut (first..).take(keys_per_table).step_by(stride));
            lsm.compactor.run(MoveDown(0, level)).unwrap();
        }
    }
    let free = lsm.tree.headroom().reserve * free_percent / 100;
    while !lsm.compactor.holds_back_flushes() {
        (disk.foreign_bytes).store(0, Ordering::Relaxed);
        (disk.foreign_bytes).store(disk.free() - free, Ordering::Relaxed);
        flush(&mut (0..8_000).step_by(8_000 / run_keys));
    }
    let backlog_bytes = lsm.compactor.level_bytes(5..6);

    while lsm.compactor.holds_back_flushes() {
        lsm.compactor.compact_levels().unwrap();
        assert!(!lsm.compactor.is_blocked());
        assert!(lsm.compactor.level_bytes(5..6) >= backlog_bytes);
    }
    compact_inline(&mut lsm);
    assert!(lsm.compactor.level_bytes(5..6) < backlog_bytes);
    assert!(disk.least_free.load(Ordering::Relaxed) > 0);
    assert_eq!(lsm.scan(&[1], &[2]).count(), 8_000);
}

#[test]
fn flushes_on_a_low_disk_do_not_wait_for_lower_levels() {
    assert_flushes_pass_the_backlog(150, 2);
}

#[test]
fn flushes_do_not_wait_for_lower_levels_if_level_0_needs_the_reserve() {
    assert_flushes_pass_the_backlog(220, 100);
}
