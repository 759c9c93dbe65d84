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

fn log_entry(index: u16) -> Bytes {
    [
        &[Space::Log as u8][..],
        &[7; 28],
        &[4],
        &u64::from(index).to_be_bytes(),
    ]
    .concat()
    .into()
}

/// Returns a store in layout 2 whose files have node metadata and a Raft log.
fn with_log(dir: &Path, entries: u16, entry_bytes: usize) -> Arc<dyn Backend> {
    let backend = open(dir);
    backend.upgrade_layout().unwrap();
    let (mut batch, mut rng) = (Batch::default(), rkv_testkit::Rng(1));
    batch.put(StoreKey::meta(b"phase"), "serving".into());
    for index in 0..entries {
        batch.put(
            log_entry(index),
            (0..entry_bytes).map(|_| rng.draw() as u8).collect(),
        );
    }
    backend.apply(&batch).unwrap();
    backend.compact().unwrap();
    backend
}

#[test]
fn damaged_log_entries_do_not_cost_the_store_at_startup() {
    for (files, entries, entry_bytes) in [("blobs", 3, 20_000), ("tables", 60, 1_000)] {
        let dir = tempfile::tempdir().unwrap();
        drop(with_log(dir.path(), entries, entry_bytes));
        let file = largest_file(&dir.path().join("storage/lsm").join(files));
        flip(&file, 30_000);
        // The second start finds the record of the loss instead of the damage.
        for _ in 0..2 {
            let backend = open(dir.path());
            let lost = backend.losses().unwrap().lost_ranges();
            assert!(lost.len() == 1 && !lost[0].contains(&log_entry(0)));
            for key in (0..entries).map(log_entry) {
                let found = backend.get(&key).ok().map(|it| it.is_some());
                assert_eq!(found, (!lost[0].contains(&key)).then_some(true));
            }
        }
    }
}

#[test]
fn block_with_all_metadata_costs_the_store_only_if_the_node_stops_before_its_repair() {
    for is_repaired in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let backend = with_log(dir.path(), 3, 100);
        let losses = backend.losses().unwrap();
        losses.attach_groups();
        flip(&largest_file(&dir.path().join("storage/lsm/tables")), 100);
        assert_eq!(scrub(&*backend).len(), 1);
        eventually(|| !losses.pending(Owner::Groups).is_empty());
        for owner in [Owner::Groups, Owner::Vnodes]
            .into_iter()
            .filter(|_| is_repaired)
        {
            losses.acknowledge(owner, losses.pending(owner)[0].id);
        }
        drop(backend);
        let opened = rkv_storage::open(BackendKind::Fjall, &dir.path().join("storage")).unwrap();
        assert_eq!(opened.lost.is_none(), is_repaired);
        let phase = opened.backend.get(&StoreKey::meta(b"phase")).unwrap();
        assert_eq!(phase, is_repaired.then(|| "serving".into()));
    }
}

#[test]
fn lost_store_survives_restarts_until_its_peers_can_spare_it() {
    let dir = tempfile::tempdir().unwrap();
    for start in 0..3 {
        let backend = open(dir.path());
        let losses = backend.losses().unwrap();
        assert_eq!(losses.is_store_lost(), start > 0);
        losses.attach_groups();
        losses.record(LossExtent::Store, "table 4".to_owned());
        losses.set_spared(start == 2);
    }
    let opened = rkv_storage::open(BackendKind::Fjall, &dir.path().join("storage")).unwrap();
    assert!(opened.fresh && opened.set_aside.is_some());
}
