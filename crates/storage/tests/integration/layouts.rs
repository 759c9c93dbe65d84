//! Tests of the fjall backend's disk layouts: the migration, and the return of disk space.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_storage::{
    Backend, BackendKind, Batch, Discard, Durability, Error, Faults, Layout, Opened, PrefixSet,
    Sizes, Space, StoreKey, open_sized, start,
};
use rkv_testkit::eventually;

const SIZES: Sizes = Sizes {
    log_bytes: 1 << 20,
    memtable_bytes: 1 << 20,
};

fn try_open(dir: &Path) -> Result<Opened, Error> {
    open_sized(BackendKind::Fjall, &dir.join("store"), SIZES)
}

fn open(dir: &Path) -> Arc<dyn Backend> {
    let opened = try_open(dir).unwrap();
    assert_eq!((opened.set_aside, opened.lost), (None, None));
    opened.backend
}

fn key(prefix: u32, number: u32) -> Bytes {
    StoreKey::entry(
        Space::Data,
        2,
        (number % 16_384) as u16,
        prefix,
        &number.to_be_bytes(),
    )
}

fn load(backend: &dyn Backend, prefix: u32, count: u32) -> BTreeMap<Bytes, Bytes> {
    let entry = |n: u32| (key(prefix, n), Bytes::from(format!("{n:0100}")));
    let entries: Vec<_> = (0..count).map(entry).collect();
    for chunk in entries.chunks(500) {
        let mut batch = Batch::default();
        chunk
            .iter()
            .for_each(|(key, value)| batch.put(key.clone(), value.clone()));
        backend.apply(&batch).unwrap();
    }
    entries.into_iter().collect()
}

fn holds(backend: &dyn Backend, expected: &BTreeMap<Bytes, Bytes>) -> bool {
    let stored = backend.scan(&[], &[0xff]).map(Result::unwrap);
    let back = backend.page_back(&[], &[0xff], usize::MAX, usize::MAX);
    stored.eq(expected.clone()) && back.unwrap().into_iter().rev().eq(expected.clone())
}

fn marker(dir: &Path) -> String {
    std::fs::read_to_string(dir.join("store/STORAGE")).unwrap()
}

fn disk_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        // Whether there is a ballast depends on the host's free space.
        _ if path.ends_with("BALLAST") => 0,
        Ok(files) => files.flatten().map(|file| disk_bytes(&file.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[test]
fn exclusion_of_old_releases_survives_restarts_and_the_migration_until_it_is_lifted() {
    let dir = tempfile::tempdir().unwrap();
    let store_dir = dir.path().join("store");
    let backend = open(dir.path());
    let entries = load(&*backend, 1, 100);
    rkv_storage::disk::exclude_old_releases(&store_dir, true).unwrap();
    drop(backend);

    let backend = open(dir.path());
    assert_eq!(marker(dir.path()), "rkv-storage\nformat 6\nbackend fjall\n");
    assert_eq!(backend.layout(), Layout::Released);
    backend.upgrade_layout().unwrap();
    drop(backend);

    let backend = open(dir.path());
    assert_eq!(marker(dir.path()), "rkv-storage\nformat 7\nbackend fjall\n");
    assert!(holds(&*backend, &entries));
    rkv_storage::disk::exclude_old_releases(&store_dir, false).unwrap();
    assert_eq!(marker(dir.path()), "rkv-storage\nformat 5\nbackend fjall\n");
}

#[test]
fn directory_keeps_the_released_format_until_upgraded() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    let entries = load(&*backend, 1, 100);
    backend.compact().unwrap();
    assert_eq!(backend.layout(), Layout::Released);
    assert!(marker(dir.path()).contains("format 4"));
    assert!(!dir.path().join("store/lsm").exists());
    for _ in 0..2 {
        backend.upgrade_layout().unwrap();
        assert_eq!(
            backend.layout(),
            Layout::Current,
            "a small store needs no thread"
        );
    }
    assert!(!dir.path().join("store/fjall").exists());
    assert!(
        matches!(try_open(dir.path()), Err(Error::Broken(_))),
        "locked"
    );
    drop(backend);
    let backend = open(dir.path());
    assert!(marker(dir.path()).contains("format 5"));
    assert_eq!(backend.layout(), Layout::Current);
    assert!(holds(&*backend, &entries));
}

#[test]
fn size_follows_the_data_in_both_layouts() {
    for upgrades in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let backend = open(dir.path());
        if upgrades {
            backend.upgrade_layout().unwrap();
        }
        let empty_bytes = backend.stats().bytes;
        assert!(empty_bytes < 16 << 10, "{empty_bytes}, {upgrades}");
        // These entries fill more than one WAL segment, so some of them reach the engine.
        load(&*backend, 1, 12_000);
        eventually(|| (64 << 10..8 << 20).contains(&backend.stats().bytes));
    }
}

#[test]
#[ignore = "system tier: slow"]
fn migration_keeps_concurrent_writes_and_resumes_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut backend = open(dir.path());
    let mut model = load(&*backend, 1, 60_000);
    backend.upgrade_layout().unwrap();
    let mut progress = Vec::new();
    for round in 0_u32.. {
        let Layout::Migrating { percent } = backend.layout() else {
            break;
        };
        progress.push(percent);
        let mut batch = Batch::default();
        for n in (0..200).map(|n| (n * 331 + round * 7) % 70_000) {
            assert_eq!(
                backend.get(&key(1, n)).unwrap().as_ref(),
                model.get(&key(1, n))
            );
            if n % 3 == 0 {
                batch.delete(key(1, n));
                model.remove(&key(1, n));
            } else {
                let value = Bytes::from(format!("{round:03000}"));
                batch.put(key(1, n), value.clone());
                model.insert(key(1, n), value);
            }
        }
        backend.apply(&batch).unwrap();
        if round < 3 {
            drop(backend);
            backend = open(dir.path());
            assert!(holds(&*backend, &model));
        }
    }
    assert!(
        progress
            .first()
            .is_some_and(|percent| (1..50).contains(percent)),
        "{progress:?}"
    );
    assert_eq!(backend.layout(), Layout::Current);
    assert!(holds(&*backend, &model));
    eventually(|| !dir.path().join("store/fjall").exists());
}

#[test]
#[ignore = "system tier: slow"]
fn scan_outlives_the_migration() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    let entries = load(&*backend, 1, 20_000);
    backend.compact().unwrap();
    let snapshot = backend.scan(&[], &[0xff]);
    backend.upgrade_layout().unwrap();
    eventually(|| backend.layout() == Layout::Current);
    assert!(dir.path().join("store/fjall").exists());
    assert!(snapshot.map(Result::unwrap).eq(entries));
    eventually(|| !dir.path().join("store/fjall").exists());
}

#[test]
fn corrupt_or_missing_tree_is_reported_and_replaced() {
    let damages: [fn(&Path); 3] = [
        |tree| std::fs::write(tree.join("current"), "garbage").unwrap(),
        |tree| std::fs::remove_file(tree.join("current")).unwrap(),
        |tree| std::fs::remove_dir_all(tree).unwrap(),
    ];
    for damage in damages {
        let dir = tempfile::tempdir().unwrap();
        let backend = open(dir.path());
        backend.upgrade_layout().unwrap();
        load(&*backend, 1, 10);
        drop(backend);
        damage(&dir.path().join("store/lsm"));
        let opened = try_open(dir.path()).unwrap();
        assert!(opened.lost.is_some() && opened.fresh);
        assert_eq!(opened.backend.layout(), Layout::Current);
    }
}

#[test]
#[ignore = "system tier: slow"]
fn discard_returns_the_space_of_tables_and_wal() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    backend.upgrade_layout().unwrap();
    let kept = load(&*backend, 2, 100);
    load(&*backend, 1, 50_000);
    let before = disk_bytes(dir.path());
    let store = start(
        backend.clone(),
        Durability::Os,
        Duration::ZERO,
        Faults::default(),
    )
    .unwrap();
    let mut set = PrefixSet::new(Space::Data, 2);
    set.insert(1, 0..=u16::MAX);
    let discard = Discard::new(set);
    assert!(store.discard(&discard));
    eventually(|| discard.result().is_some());
    assert_eq!(discard.result(), Some(Ok(())));
    eventually(|| {
        store.tidy(0);
        disk_bytes(dir.path()) < before / 50
    });
    store.close().unwrap();
    drop((store, backend));
    assert!(holds(&*open(dir.path()), &kept));
}

#[test]
#[ignore = "system tier: slow"]
fn idle_store_flushes_its_deletes_and_returns_their_space() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(dir.path());
    backend.upgrade_layout().unwrap();
    let entries = load(&*backend, 1, 20_000);
    backend.tidy(0, &|| Ok(())).unwrap();
    let before = disk_bytes(dir.path());
    let mut batch = Batch::default();
    entries.into_keys().for_each(|key| batch.delete(key));
    backend.apply(&batch).unwrap();
    eventually(|| {
        backend.tidy(0, &|| Ok(())).unwrap();
        disk_bytes(dir.path()) < before / 50
    });
}

#[test]
#[ignore = "system tier: slow"]
fn compact_removes_overwritten_values_in_both_layouts() {
    for upgrades in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let backend = open(dir.path());
        if upgrades {
            backend.upgrade_layout().unwrap();
        }
        load(&*backend, 1, 10_000);
        let entries = load(&*backend, 1, 10_000);
        let compacted = backend.compact().unwrap();
        assert!(
            compacted.after_bytes < compacted.before_bytes,
            "{compacted:?}"
        );
        let stored = backend.stats().entries.unwrap();
        assert!((10_000..10_010).contains(&stored), "{stored}");
        drop(backend);
        assert!(holds(&*open(dir.path()), &entries));
    }
}
