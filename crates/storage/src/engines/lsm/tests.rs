use std::time::Duration;

use rkv_testkit::{eventually, holds_within};

use super::*;
use crate::backend::Op;
use crate::backend::discard::PrefixSet;
use crate::key_encoding::{Space, StoreKey};
use crate::{Caching, RangeCursor};

fn limits() -> MemoryLimits {
    let mut limits = MemoryLimits::default();
    limits.sizes.memtable_bytes = 1 << 20;
    limits
}

fn create(dir: &tempfile::TempDir) -> Lsm {
    Lsm::create(&dir.path().join("lsm"), limits()).unwrap()
}

pub(super) fn key(prefix: u32, number: u32) -> Bytes {
    StoreKey::entry(
        Space::Data,
        2,
        (number % 16_384) as u16,
        prefix,
        &number.to_be_bytes(),
    )
}

/// Returns bytes that do not compress.
pub(super) fn noise(seed: u32, bytes: usize) -> Bytes {
    let word = |at: usize| xxhash_rust::xxh3::xxh3_64_with_seed(&at.to_le_bytes(), seed.into());
    // Without optimisation, `flat_map` would take longer than many of the tests.
    let mut noise = Vec::with_capacity(bytes);
    for at in 0..bytes / 8 {
        noise.extend_from_slice(&word(at).to_le_bytes());
    }
    noise.into()
}

fn write(lsm: &Lsm, ops: impl Iterator<Item = Op>) {
    let ops = ops.collect();
    lsm.apply(&Batch {
        ops,
        ..Batch::default()
    })
    .unwrap();
    lsm.sync().unwrap();
}

fn load(lsm: &Lsm, prefix: u32, count: u32, value_bytes: usize) {
    write(
        lsm,
        (0..count).map(|n| Op::Put(key(prefix, n), noise(n, value_bytes))),
    );
}

pub(super) fn discard(prefix: u32) -> Arc<Discard> {
    let mut set = PrefixSet::new(Space::Data, 2);
    set.insert(prefix, 0..=u16::MAX);
    Discard::new(set)
}

fn file_bytes(lsm: &Lsm, subdirectory: &str) -> u64 {
    let files = std::fs::read_dir(lsm.tree.dir.join(subdirectory)).unwrap();
    files
        .filter_map(|file| Some(file.ok()?.metadata().ok()?.len()))
        .sum()
}

#[test]
fn large_discard_writes_no_tombstones_and_frees_the_files() {
    let dir = tempfile::tempdir().unwrap();
    let lsm = create(&dir);
    load(&lsm, 1, 20_000, 96);
    load(&lsm, 2, 500, 96);
    load(&lsm, 1, 8, 1 << 20);
    let snapshot = lsm.scan(&[1], &[2]);
    lsm.discard(&discard(1)).unwrap();
    assert_eq!(lsm.compactor.usage().deleted_bytes, 0);
    assert_eq!(lsm.stats().entries, Some(500));
    assert_eq!(lsm.get(&key(2, 7)).unwrap(), Some(noise(7, 96)));
    assert_eq!(snapshot.map(Result::unwrap).count(), 20_500);
    eventually(|| file_bytes(&lsm, TABLES) + file_bytes(&lsm, BLOBS) < 100_000);
}

#[test]
fn small_discard_does_not_rewrite_the_tree() {
    let dir = tempfile::tempdir().unwrap();
    let lsm = create(&dir);
    load(&lsm, 1, 20_000, 96);
    load(&lsm, 2, 500, 96);
    lsm.discard(&discard(2)).unwrap();
    assert_eq!(lsm.tree.tombstone_count(), 500);
    assert_eq!(lsm.scan(&[1], &[2]).count(), 20_000);
}

#[test]
fn cancelled_discard_leaves_the_tree_usable() {
    let dir = tempfile::tempdir().unwrap();
    let lsm = create(&dir);
    load(&lsm, 1, 1_000, 96);
    let cancelled = discard(1);
    cancelled.cancel();
    assert_eq!(
        lsm.compactor.compact_all(Some(&cancelled)),
        Err(Error::Closed)
    );
    load(&lsm, 2, 1_000, 96);
    lsm.compact().unwrap();
    assert_eq!(lsm.scan(&[1], &[2]).count(), 2_000);
}

#[test]
fn tombstones_are_compacted_without_further_writes() {
    let dir = tempfile::tempdir().unwrap();
    let lsm = create(&dir);
    load(&lsm, 1, 10_000, 96);
    write(&lsm, (0..4_000).map(|n| Op::Delete(key(1, n))));
    eventually(|| lsm.stats().entries == Some(6_000));
}

#[test]
fn delete_of_absent_key_leaves_no_tombstone() {
    let dir = tempfile::tempdir().unwrap();
    let lsm = create(&dir);
    load(&lsm, 1, 10, 96);
    write(&lsm, (9..500).map(|n| Op::Delete(key(1, n))));
    assert_eq!(lsm.tree.tombstone_count(), 1);
}

#[test]
fn large_values_stay_out_of_tables_and_are_freed_when_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let lsm = create(&dir);
    load(&lsm, 1, 16, 1 << 20);
    assert!(file_bytes(&lsm, TABLES) < 16 << 10);
    write(&lsm, (2..16).map(|n| Op::Delete(key(1, n))));
    eventually(|| file_bytes(&lsm, BLOBS) < 3 << 20);
    drop(lsm);
    let lsm = Lsm::open(&dir.path().join("lsm"), limits()).unwrap();
    assert!(lsm.get(&key(1, 1)).unwrap() == Some(noise(1, 1 << 20)));
}

#[test]
fn shrinking_live_size_triggers_compaction_of_replaced_values() {
    let dir = tempfile::tempdir().unwrap();
    let lsm = create(&dir);
    load(&lsm, 1, 2_500, 4_000);
    lsm.tidy(10_000_000, &|| unreachable!("nothing has shrunk"))
        .unwrap();
    load(&lsm, 1, 2_500, 8);
    lsm.tidy(20_000, &|| Ok(())).unwrap();
    eventually(|| lsm.stats().bytes < 1 << 20);
}

#[test]
fn filters_and_indexes_are_not_pinned() {
    let dir = tempfile::tempdir().unwrap();
    let lsm = create(&dir);
    load(&lsm, 1, 50_000, 96);
    let tree = &lsm.tree;
    let pinned_bytes = tree.pinned_filter_size() + tree.pinned_block_index_size();
    assert!(pinned_bytes < 1_000, "{pinned_bytes}");
}

#[test]
#[ignore = "system tier: slow"]
fn writes_during_full_compactions_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let lsm = create(&dir);
    load(&lsm, 1, 30_000, 96);
    let size = |round: u32| if round.is_multiple_of(3) { 20_000 } else { 96 };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..40 {
                let put = |n| Op::Put(key(2, n), noise(round, size(round)));
                write(
                    &lsm,
                    (round..50).map(put).chain([Op::Delete(key(1, round))]),
                );
            }
        });
        while !writer.is_finished() {
            lsm.compact().unwrap();
        }
    });
    for n in 0..40 {
        assert!(
            lsm.get(&key(2, n)).unwrap() == Some(noise(n, size(n))),
            "{n}"
        );
        assert_eq!(lsm.get(&key(1, n)).unwrap(), None);
    }
    assert_eq!(lsm.scan(&[1], &[2]).count(), 30_010);
}

#[test]
fn reads_and_statistics_do_not_wait_for_the_sync_of_a_manifest() {
    let dir = tempfile::tempdir().unwrap();
    let reads_while_locked = |lsm: &Lsm| {
        eventually(|| lsm.stats().bytes == lsm.tree.disk_space());
        std::thread::scope(|scope| {
            // lsm-tree holds this lock while it writes and syncs a manifest.
            let hang = lsm.tree.get_version_history_lock();
            let reader = scope.spawn(|| {
                assert_eq!(lsm.get(&key(1, 7)).unwrap(), Some(noise(7, 96)));
                assert_eq!(lsm.get(&key(2, 7)).unwrap(), None);
                assert!(lsm.may_contain(&key(1, 7)).unwrap());
                let mut cursor = RangeCursor::new(&[], &[9], Direction::Forward, Caching::Bypass);
                let span = cursor.read(9, |request, span| lsm.read_span(request, span));
                assert_eq!(span.unwrap().unwrap().len(), 9);
                assert_eq!(lsm.stats().entries, Some(100));
                assert!(lsm.memory_use().block_cache_bytes > 0);
            });
            let (timeout, interval) = (Duration::from_secs(20), Duration::from_millis(1));
            let has_finished = holds_within(timeout, interval, || reader.is_finished());
            drop(hang);
            assert!(has_finished, "a reader waits for the manifest");
        });
    };
    let lsm = create(&dir);
    load(&lsm, 1, 100, 96);
    reads_while_locked(&lsm);
    lsm.compact().unwrap();
    reads_while_locked(&lsm);
    drop(lsm);
    reads_while_locked(&Lsm::open(&dir.path().join("lsm"), limits()).unwrap());
}
