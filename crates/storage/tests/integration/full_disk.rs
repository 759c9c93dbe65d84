//! Tests that a sled store survives a disk that fills up at any write or sync: nothing panics, hangs
//! or reports corruption, and the store reopens with whole batches, including all synced ones.

mod disk;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rkv_storage::{Backend, BackendKind, Batch, Error, Op, open};
use rkv_testkit::eventually;

use disk::{Disk, with_disk};

/// A number of failures that no test reaches.
const UNTIL_FREED: u64 = 1 << 40;

/// Returns batch `number`. It has more than a log segment of values that sled writes to its log, and
/// one that it writes to a blob file.
fn batch(number: u8) -> Batch {
    let mut batch = Batch::default();
    for (index, length) in (0..).zip([120_000; 5].into_iter().chain([140_000])) {
        batch.put(vec![1, index].into(), vec![number; length].into());
    }
    batch.put(vec![2, number].into(), Bytes::from_static(b"small"));
    batch
}

fn entries_after(batches: u8) -> Vec<(Bytes, Bytes)> {
    let mut entries = BTreeMap::new();
    for op in (0..batches).flat_map(|number| batch(number).ops) {
        if let Op::Put(key, value) = op {
            entries.insert(key, value);
        }
    }
    entries.into_iter().collect()
}

fn write(backend: &dyn Backend, number: u8) -> Result<(), Error> {
    backend.apply(&batch(number))?;
    backend.sync()
}

fn open_intact(dir: &Path) -> Result<Arc<dyn Backend>, Error> {
    let opened = open(BackendKind::Sled, dir)?;
    assert_eq!((opened.lost, opened.set_aside), (None, None));
    Ok(opened.backend)
}

/// Checks that the store has the first `synced` batches, and all or nothing of the next one.
fn assert_has_batches(backend: &dyn Backend, synced: u8) {
    let stored: Vec<_> = backend.scan(&[1], &[3]).map(Result::unwrap).collect();
    assert!(
        stored == entries_after(synced) || stored == entries_after(synced + 1),
        "a batch is lost or partial, with {synced} synced"
    );
}

fn assert_is_disk_failure(error: &Error) {
    let is_expected = matches!(error, Error::Broken(_) | Error::Folder { .. });
    assert!(is_expected, "{error:?}");
    assert!(error.to_string().contains("No space left"), "{error}");
}

/// Runs `case` in a new directory with a failure at one in `stride` writes and syncs, both as a
/// single failure and as a lasting one. `case` receives the function that starts the countdown, and
/// returns whether the failure was reached.
fn sweep(disk: &Disk, stride: usize, case: impl Fn(&Path, &dyn Fn()) -> bool) {
    let dir = disk.root.join("store");
    for count in [1, UNTIL_FREED] {
        for first in (1..).step_by(stride) {
            println!("{count} failures from call {first}");
            let has_failed = case(&dir, &|| disk.fill(first, count));
            std::fs::remove_dir_all(&dir).unwrap();
            if !has_failed {
                assert!(first > 1, "no failure was injected");
                break;
            }
        }
    }
}

fn fill_while_writing(disk: &Disk, stride: usize) {
    sweep(disk, stride, |dir, fill| {
        let backend = open_intact(dir).unwrap();
        write(&*backend, 0).unwrap();
        fill();
        let failure = (1..3).find_map(|number| Some((number, write(&*backend, number).err()?)));
        let (synced, has_failed) = match failure {
            Some((number, error)) => {
                assert!(matches!(error, Error::Broken(_)), "{error:?}");
                assert_is_disk_failure(&error);
                drop(backend);
                (number, disk.free())
            }
            None => {
                let has_failed = disk.free();
                drop(backend);
                (3, has_failed)
            }
        };
        let backend = open_intact(dir).unwrap();
        assert_has_batches(&*backend, synced);
        write(&*backend, synced).unwrap();
        drop(backend);
        assert_has_batches(&*open_intact(dir).unwrap(), synced + 1);
        has_failed
    });
}

/// Opens a store that has `batches`, or a new one if that is 0.
fn fill_while_opening(disk: &Disk, batches: u8) {
    sweep(disk, 1, |dir, fill| {
        for number in 0..batches {
            write(&*open_intact(dir).unwrap(), number).unwrap();
        }
        fill();
        let opened = open_intact(dir);
        let has_failed = disk.free();
        if let Some(error) = opened.err() {
            assert_is_disk_failure(&error);
        }
        assert_has_batches(&*open_intact(dir).unwrap(), batches);
        has_failed
    });
}

#[test]
fn sled_survives_full_disk_at_some_writes() {
    with_disk(|disk| fill_while_writing(disk, 11));
}

#[test]
#[ignore = "system tier: slow"]
fn sled_survives_full_disk_at_each_write() {
    with_disk(|disk| fill_while_writing(disk, 1));
}

#[test]
fn sled_survives_full_disk_while_it_is_created() {
    with_disk(|disk| fill_while_opening(disk, 0));
}

#[test]
fn sled_survives_full_disk_while_it_recovers() {
    with_disk(|disk| fill_while_opening(disk, 1));
}

#[test]
fn sled_closes_on_full_disk() {
    with_disk(|disk| {
        let backend = open_intact(&disk.root).unwrap();
        write(&*backend, 0).unwrap();
        // The log is still written, and the syncs after that fail.
        disk.fill(3, UNTIL_FREED);
        drop(backend);
        assert!(disk.free());
        assert_has_batches(&*open_intact(&disk.root).unwrap(), 1);
    });
}

#[test]
fn sled_accepts_writes_again_after_failed_blob_write() {
    with_disk(|disk| {
        let backend = open_intact(&disk.root).unwrap();
        write(&*backend, 0).unwrap();
        let mut blob = Batch::default();
        blob.put(vec![3].into(), vec![0; 600_000].into());
        // Writes to the log continue, as they do within its allocated blocks.
        disk.fill_dir("sled/blobs", 1, UNTIL_FREED);
        assert_is_disk_failure(&backend.apply(&blob).unwrap_err());
        disk.free();
        eventually(|| backend.apply(&blob).and_then(|()| backend.sync()).is_ok());
        assert_has_batches(&*backend, 1);
    });
}

/// sled applies a batch in random order, so it has most likely written several log segments when it
/// reaches the blob.
#[test]
fn failed_blob_write_leaves_no_part_of_its_batch() {
    with_disk(|disk| {
        let mut batch = Batch::default();
        for index in 0..400_u16 {
            let key = [&[1][..], &index.to_be_bytes()].concat();
            batch.put(key.into(), vec![0; 5_000].into());
        }
        batch.put(vec![2].into(), vec![0; 600_000].into());
        for _ in 0..3 {
            let backend = open_intact(&disk.root).unwrap();
            disk.fill_dir("sled/blobs", 1, UNTIL_FREED);
            assert_is_disk_failure(&backend.apply(&batch).unwrap_err());
            drop(backend);
            disk.free();
            let backend = open_intact(&disk.root).unwrap();
            assert!(backend.is_empty(&[1], &[3]).unwrap());
        }
    });
}
