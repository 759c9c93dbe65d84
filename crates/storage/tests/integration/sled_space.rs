//! Tests that sled's disk use follows its data, and that freeing space loses nothing.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rkv_storage::engines::sled::Sled;
use rkv_storage::{Backend, Batch, Error};
use rkv_testkit::eventually;

use crate::power_cut::disk::{copy, rng};

const MIB: u64 = 1 << 20;

/// The size of a value that sled writes to a blob file.
const BLOB_BYTES: usize = 140_000;

fn key(number: u32) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

fn value(number: u32, length: usize) -> Bytes {
    vec![number as u8; length].into()
}

/// Reads the entries with sled alone, as earlier releases do.
fn stored_entries(dir: &Path) -> Vec<(Bytes, Bytes)> {
    let mut database = None;
    // sled's threads release the lock late.
    eventually(|| {
        database = sled::open(dir).ok();
        database.is_some()
    });
    let tree = database.unwrap().open_tree("entries").unwrap();
    let entries = tree.iter().map(Result::unwrap);
    let entries = entries.map(|(key, value)| (key.to_vec().into(), value.to_vec().into()));
    entries.collect()
}

/// Writes `count` values of `length` bytes, and keeps the last 20. Returns the largest size of the
/// store.
fn run_queue(count: u32, length: usize, persist: fn(&Sled) -> Result<(), Error>) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let sled = Sled::open(dir.path()).unwrap();
    let mut max_bytes = 0;
    for number in 0..count {
        let mut batch = Batch::default();
        batch.put(key(number), value(number, length));
        if let Some(oldest) = number.checked_sub(20) {
            batch.delete(key(oldest));
        }
        sled.apply(&batch).unwrap();
        persist(&sled).unwrap();
        max_bytes = max_bytes.max(sled.stats().bytes);
    }
    println!("at most {max_bytes} bytes, finally {}", sled.stats().bytes);
    drop(sled);
    let expected = (count - 20..count).map(|number| (key(number), value(number, length)));
    assert!(stored_entries(dir.path()).into_iter().eq(expected));
    max_bytes
}

#[test]
fn sled_frees_deleted_values() {
    assert!(run_queue(300, BLOB_BYTES, Sled::sync) < 64 * MIB);
}

#[test]
fn sled_frees_deleted_values_without_requested_syncs() {
    assert!(run_queue(300, BLOB_BYTES, Sled::push) < 64 * MIB);
}

#[test]
#[ignore = "writes gigabytes"]
fn sled_stays_small_while_gigabytes_pass_through() {
    assert!(run_queue(3_520, 600_000, Sled::sync) < 128 * MIB);
}

#[test]
fn idle_sled_frees_deleted_values() {
    let dir = tempfile::tempdir().unwrap();
    let sled = Sled::open(dir.path()).unwrap();
    for number in 0..30 {
        let mut batch = Batch::default();
        batch.put(key(0), value(number, BLOB_BYTES));
        sled.apply(&batch).unwrap();
    }
    sled.push().unwrap();
    eventually(|| {
        sled.tidy(0, &|| Ok(())).unwrap();
        sled.stats().bytes < 2 * MIB
    });
}

#[test]
fn sled_frees_the_blobs_that_an_earlier_release_left() {
    let dir = tempfile::tempdir().unwrap();
    let database = sled::open(dir.path()).unwrap();
    let tree = database.open_tree("entries").unwrap();
    for number in 0..=50 {
        tree.insert(key(0), &value(number, BLOB_BYTES)[..]).unwrap();
    }
    assert!(database.size_on_disk().unwrap() > 6 * MIB);
    drop((tree, database));
    let sled = Sled::open(dir.path()).unwrap();
    assert!(sled.stats().bytes < 3 * MIB);
    assert!(sled.get(&key(0)).unwrap() == Some(value(50, BLOB_BYTES)));
}

/// Applies `count` random batches to `sled` and `model`. The small values make sled reuse log
/// segments and move its references to blobs.
fn write_randomly(sled: &Sled, model: &mut BTreeMap<Bytes, Bytes>, seed: u64, count: u32) {
    let mut random = rng(seed);
    for number in 0..count {
        let mut batch = Batch::default();
        for _ in 0..=random.below(6) {
            let key = key(random.below(200) as u32);
            let length = [0, 0, 0, 100, 9_000, 40_000, BLOB_BYTES][random.below(7) as usize];
            if length == 0 {
                model.remove(&key);
                batch.delete(key);
            } else {
                model.insert(key.clone(), value(number, length));
                batch.put(key, value(number, length));
            }
        }
        sled.apply(&batch).unwrap();
        sled.push().unwrap();
    }
}

/// Reads take part, because they split and merge sled's pages.
#[test]
#[ignore = "system tier: slow"]
fn sled_keeps_live_values_across_restarts_and_concurrent_reads() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("sled");
    let mut model = BTreeMap::new();
    for seed in 0..4 {
        let sled = Sled::open(&dir).unwrap();
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    sled.page(&[], &[1], 200, usize::MAX).unwrap();
                    sled.tidy(0, &|| Ok(())).unwrap();
                }
            });
            let writer = scope.spawn(|| write_randomly(&sled, &mut model, seed, 400));
            let result = writer.join();
            is_done.store(true, Ordering::Relaxed);
            result.unwrap();
        });
        assert!(sled.stats().bytes < 96 * MIB, "seed {seed}");
        drop(sled);
        // Opening a copy leaves the recovery of the original to the next round.
        let copy_dir = scratch.path().join(seed.to_string());
        copy(&dir, &copy_dir);
        let is_equal = stored_entries(&copy_dir).into_iter().eq(model.clone());
        assert!(is_equal, "seed {seed}");
    }
}
