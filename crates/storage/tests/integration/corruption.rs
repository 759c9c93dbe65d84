//! Tests a complete store whose tables or WAL are corrupted while it runs.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rkv_storage::{
    Backend, BackendKind, Batch, Error, LossExtent, Owner, Sizes, Space, StoreKey, open_sized,
};
use rkv_testkit::eventually;

const KEYS: u16 = 3_000;

fn key(number: u16) -> Bytes {
    StoreKey::entry(Space::Data, 2, number, 1, b"key")
}

fn value(number: u16, round: u8) -> Bytes {
    format!("{:?}", [key(number), key(round.into())]).into()
}

fn open(dir: &Path) -> Arc<dyn Backend> {
    let sizes = Sizes {
        log_bytes: 256 << 10,
        memtable_bytes: 256 << 10,
    };
    let opened = open_sized(BackendKind::Fjall, &dir.join("storage"), sizes).unwrap();
    assert_eq!(opened.lost, None);
    opened.backend.losses().unwrap().set_repairable(true);
    opened.backend
}

fn write(backend: &dyn Backend, numbers: impl Iterator<Item = u16>, round: u8) {
    let mut batch = Batch::default();
    numbers.for_each(|number| batch.put(key(number), value(number, round)));
    backend.apply(&batch).unwrap();
    backend.sync().unwrap();
}

fn largest_file(dir: &Path) -> PathBuf {
    let paths = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    paths.max_by_key(|it| it.metadata().unwrap().len()).unwrap()
}

fn flip(path: &Path, offset: u64) {
    let mut options = OpenOptions::new();
    let (file, mut byte) = (options.read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
}

/// Returns a store with a flipped bit in the middle of its table, and that table.
fn damaged(dir: &Path, is_upgraded: bool) -> (Arc<dyn Backend>, String) {
    let backend = open(dir);
    if is_upgraded {
        backend.upgrade_layout().unwrap();
    }
    write(&*backend, 0..KEYS, 0);
    backend.compact().unwrap();
    drop(backend);
    let table = largest_file(&dir.join(match is_upgraded {
        true => "storage/lsm/tables",
        false => "storage/fjall/keyspaces/1/tables",
    }));
    flip(&table, table.metadata().unwrap().len() / 2);
    (open(dir), table.display().to_string())
}

fn scrub(backend: &dyn Backend) -> Vec<String> {
    let (mut cursor, mut corrupt) = (Some(Bytes::new()), Vec::new());
    while let Some(at) = cursor {
        let step = backend.scrub(&at, 10_000).unwrap();
        corrupt.extend(step.corrupt);
        cursor = step.next;
    }
    corrupt
}

#[test]
fn corrupt_block_fails_its_reads_until_the_loss_is_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let (backend, table) = damaged(dir.path(), true);
    let unreadable = |backend: &dyn Backend| -> Vec<u16> {
        let is_unreadable = |number: &u16| match backend.get(&key(*number)) {
            Err(Error::Corrupt(_)) => true,
            result => (false, assert_eq!(result, Ok(Some(value(*number, 0))))).0,
        };
        (0..KEYS).filter(is_unreadable).collect()
    };
    let lost = unreadable(&*backend);
    assert!((1..100).contains(&lost.len()));
    eventually(|| !backend.losses().unwrap().pending(Owner::Groups).is_empty());
    drop(backend);

    let backend = open(dir.path());
    assert_eq!(unreadable(&*backend), lost);
    let error = backend.get(&key(lost[0])).unwrap_err();
    assert!(error.to_string().contains(&table), "{error}");
    let losses = backend.losses().unwrap();
    for owner in [Owner::Groups, Owner::Vnodes] {
        losses.acknowledge(owner, losses.pending(owner)[0].id);
    }
    write(&*backend, lost.into_iter(), 0);
    assert!(unreadable(&*backend).is_empty() && scrub(&*backend).is_empty());
}

#[test]
fn compaction_of_a_corrupt_table_succeeds_in_layout_2() {
    let dir = tempfile::tempdir().unwrap();
    let (backend, _) = damaged(dir.path(), true);
    write(&*backend, (0..KEYS).step_by(2), 1);
    backend.compact().unwrap();
    assert_eq!(backend.losses().unwrap().pending(Owner::Groups).len(), 1);
    assert!(backend.life() == 1 && backend.problems().is_empty());
    assert!(backend.stats().damaged > 0);
}

#[test]
fn corrupt_table_loses_the_store_in_layout_1() {
    let finders: [fn(&dyn Backend); 3] = [
        |backend| assert!((0..KEYS).any(|number| backend.get(&key(number)).is_err())),
        |backend| assert_eq!(scrub(backend).len(), 1),
        |backend| assert!(backend.compact().is_err()),
    ];
    for find in finders {
        let dir = tempfile::tempdir().unwrap();
        let (backend, _) = damaged(dir.path(), false);
        find(&*backend);
        let loss = backend.losses().unwrap().needs_restart().unwrap();
        assert_eq!(loss.extent, LossExtent::Store);
        assert_eq!(backend.get(&key(0)), Ok(Some(value(0, 0))));
    }
}

#[test]
#[ignore = "system tier: slow"]
fn failing_background_compaction_loses_the_store_in_layout_1() {
    let dir = tempfile::tempdir().unwrap();
    let (backend, table) = damaged(dir.path(), false);
    let mut batch = Batch::default();
    (0..KEYS).for_each(|number| batch.put(key(number), value(number, 1)));
    let losses = backend.losses().unwrap();
    eventually(|| {
        // This fails while the engine is being reopened.
        let _ = backend.apply(&batch);
        losses.needs_restart().is_some()
    });
    assert!(losses.needs_restart().unwrap().cause.contains(&table));
}

#[test]
fn scrub_verifies_the_wal() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    write(&*backend, 0..100, 0);
    assert!(scrub(&*backend).is_empty());
    flip(&largest_file(&dir.path().join("storage/fjall.log")), 2_000);
    assert_eq!(scrub(&*backend).len(), 1);
    assert!(scrub(&*backend).is_empty());
}
