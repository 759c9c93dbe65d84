//! Tests of the damage and the stray files that are found when a store is opened or reopened.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rkv_storage::disk::set_aside;
use rkv_storage::{
    Backend, BackendKind, Batch, Error, LossExtent, MemoryLimits, OnDamage, OpenError, Opened,
    Sizes, Space, StoreKey, folders_set_aside, loss_is_known, open_backend_with,
};
use rkv_testkit::eventually;
use tempfile::TempDir;

use crate::power_cut::disk::copy;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Engine {
    Layout1,
    Layout2,
    Sled,
}

/// A store in a data directory of its own.
struct Store {
    engine: Engine,
    dir: PathBuf,
    data_dir: TempDir,
}

fn key(number: u32) -> Bytes {
    StoreKey::entry(Space::Data, 1, 7, 0, &number.to_be_bytes())
}

fn put(backend: &dyn Backend, key: Bytes, value: impl Into<Bytes>) -> Result<(), Error> {
    let mut batch = Batch::default();
    batch.put(key, value.into());
    backend.apply(&batch)
}

fn entries(backend: &dyn Backend) -> Vec<(Bytes, Bytes)> {
    backend.scan(&[], &[0xff]).map(Result::unwrap).collect()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    let below = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => vec![path],
    };
    paths.flat_map(below).collect()
}

fn content(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| {
        let bytes = fs::read(&path).unwrap();
        (path.strip_prefix(dir).unwrap().to_owned(), bytes)
    };
    files(dir).into_iter().map(read).collect()
}

/// Returns `false` for the files that only hold space. There is a ballast if the host's disk is low.
fn has_data(path: &Path) -> bool {
    !path.ends_with("BALLAST") && path.extension().is_none_or(|it| it != "spare")
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn flip_in(path: &Path, needle: &[u8]) {
    edit(path, |bytes| {
        let at = bytes.windows(needle.len()).position(|it| it == needle);
        bytes[at.expect("the file has these bytes")] ^= 1;
    });
}

impl Store {
    fn new(engine: Engine) -> Store {
        let data_dir = tempfile::tempdir().unwrap();
        Store {
            engine,
            dir: data_dir.path().join("storage"),
            data_dir,
        }
    }

    /// Returns a store as a kill leaves it, with entries in tables, blob files and the WAL.
    fn killed(engine: Engine) -> (Store, Vec<(Bytes, Bytes)>) {
        let store = Store::new(engine);
        let open = || store.open(OnDamage::Refuse).unwrap().backend;
        let backend = open();
        if engine == Engine::Layout2 {
            backend.upgrade_layout().unwrap();
        }
        put(&*backend, StoreKey::meta(b"vote"), "ballot").unwrap();
        (0..300).for_each(|n| put(&*backend, key(n), format!("{n:050}")).unwrap());
        put(&*backend, key(150), vec![7; 10_000]).unwrap();
        if engine == Engine::Layout1 {
            backend.compact().unwrap();
        }
        drop(backend);
        let backend = open();
        for value in ["first in the WAL", "last in the WAL"] {
            put(&*backend, key(1_000 + value.len() as u32), value).unwrap();
            backend.sync().unwrap();
        }
        (store.copy(), entries(&*backend))
    }

    fn copy(&self) -> Store {
        let store = Store::new(self.engine);
        copy(&self.dir, &store.dir);
        store
    }

    fn open(&self, on_damage: OnDamage) -> Result<Opened, OpenError> {
        let kind = match self.engine {
            Engine::Sled => BackendKind::Sled,
            _ => BackendKind::Fjall,
        };
        let sizes = Sizes {
            log_bytes: 64 << 10,
            ..Sizes::default()
        };
        open_backend_with(kind, None, &self.dir, MemoryLimits::from(sizes), on_damage)
    }

    /// Returns the largest file whose path within the store contains `part` and ends with `end`.
    fn file(&self, part: &str, end: &str) -> PathBuf {
        let files = files(&self.dir).into_iter().filter(|path| {
            let name = path.strip_prefix(&self.dir).unwrap().to_str().unwrap();
            name.contains(part) && name.ends_with(end)
        });
        let file = files.max_by_key(|path| path.metadata().unwrap().len());
        file.unwrap_or_else(|| panic!("no file matches {part}*{end}"))
    }

    fn manifest(&self, tree: &str) -> PathBuf {
        let current = fs::read(self.dir.join(tree).join("current")).unwrap();
        let number = u64::from_le_bytes(*current.first_chunk().unwrap());
        self.dir.join(tree).join(format!("v{number}"))
    }

    #[track_caller]
    fn assert_refused(&self, file: &Path) {
        let before = content(self.data_dir.path());
        let error = match self.open(OnDamage::Refuse) {
            Err(error @ OpenError::Damaged { .. }) => error.to_string(),
            other => panic!("{}: {:?}", file.display(), other.err()),
        };
        let command = format!("`rkv salvage {}`", self.data_dir.path().display());
        for part in [file.to_str().unwrap(), "nothing was changed", &command] {
            assert!(error.contains(part), "{part}: {error}");
        }
        // sled rewrites its files whenever it opens.
        let is_unchanged = content(self.data_dir.path()) == before;
        assert!(is_unchanged || self.engine == Engine::Sled, "{error}");
    }

    #[track_caller]
    fn assert_intact(&self, expected: &[(Bytes, Bytes)]) {
        let opened = self.open(OnDamage::Refuse).unwrap();
        assert!(!opened.fresh && opened.lost.is_none());
        assert!(entries(&*opened.backend) == expected);
    }
}

#[test]
fn damaged_or_missing_file_of_a_tree_is_named_and_nothing_changes() {
    let faults: [fn(&Path); 5] = [
        |path| fs::remove_file(path).unwrap(),
        |path| edit(path, Vec::clear),
        |path| edit(path, |bytes| bytes.truncate(bytes.len() / 2)),
        |path| edit(path, |bytes| *bytes.iter_mut().rev().nth(20).unwrap() ^= 1),
        // lsm-tree would allocate memory for 2^31 sections.
        |path| {
            edit(path, |bytes| {
                let toc = bytes.windows(4).rposition(|it| it == b"TOC!");
                bytes[toc.unwrap_or(8) + 7] ^= 0x80;
            });
        },
    ];
    for (engine, trees) in [
        (Engine::Layout2, &["lsm"][..]),
        (Engine::Layout1, &["fjall/keyspaces/0", "fjall/keyspaces/1"]),
    ] {
        let (store, expected) = Store::killed(engine);
        let mut paths = Vec::new();
        for tree in trees {
            let table = store.file(&format!("{tree}/tables/"), "");
            paths.extend([
                store.manifest(tree),
                store.dir.join(tree).join("current"),
                table,
            ]);
            // An engine that is opened deletes this file.
            fs::write(store.dir.join(tree).join("tables/999"), "orphan").unwrap();
        }
        paths.extend((engine == Engine::Layout2).then(|| store.file("blobs/", "")));
        // Comparing the contents of a preallocated journal takes long.
        let faults = &faults[if engine == Engine::Layout1 { 3 } else { 0 }..];
        for (path, fault) in paths
            .iter()
            .flat_map(|path| faults.iter().map(move |it| (path, it)))
        {
            let intact = fs::read(path).unwrap();
            fault(path);
            store.assert_refused(path);
            fs::write(path, intact).unwrap();
        }
        store.assert_intact(&expected);
    }
}

#[test]
fn any_flipped_bit_of_the_manifest_is_found() {
    let (store, _) = Store::killed(Engine::Layout2);
    let path = store.manifest("lsm");
    for at in (0..fs::metadata(&path).unwrap().len() as usize).step_by(7) {
        edit(&path, |bytes| bytes[at] ^= 1);
        store.assert_refused(&path);
        edit(&path, |bytes| bytes[at] ^= 1);
    }
}

#[test]
fn missing_directory_is_named() {
    for (engine, names) in [
        (
            Engine::Layout2,
            &["fjall.log", "lsm", "lsm/tables", "lsm/blobs"][..],
        ),
        (
            Engine::Layout1,
            &["fjall", "fjall/keyspaces", "fjall/keyspaces/1"],
        ),
        (Engine::Sled, &["sled"]),
    ] {
        let (store, expected) = Store::killed(engine);
        let away = store.data_dir.path().join("away");
        for path in names.iter().map(|name| store.dir.join(name)) {
            fs::rename(&path, &away).unwrap();
            store.assert_refused(&path);
            fs::rename(&away, &path).unwrap();
        }
        store.assert_intact(&expected);
    }
}

#[test]
fn corrupt_metadata_replaces_the_store_with_an_empty_one() {
    let (store, _) = Store::killed(Engine::Layout2);
    let has_vote = |path: &PathBuf| fs::read(path).unwrap().windows(6).any(|it| it == b"ballot");
    let tables = files(&store.dir.join("lsm/tables"));
    let table = tables.into_iter().find(has_vote).unwrap();
    flip_in(&table, b"ballot");
    store.assert_refused(&table);
    let mut before = content(&store.dir);
    before.retain(|path, _| has_data(path));
    for _ in 0..2 {
        let opened = store.open(OnDamage::Rebuild).unwrap();
        assert!(opened.lost.unwrap().contains(table.to_str().unwrap()));
        assert_eq!(entries(&*opened.backend), [], "the WAL is not replayed");
        assert_eq!(folders_set_aside(&store.dir), [opened.set_aside.unwrap()]);
    }
    let aside = &folders_set_aside(&store.dir)[0];
    let kept = content(aside);
    assert!(before.iter().all(|(path, it)| kept.get(path) == Some(it)));
    set_aside::release(&store.dir).unwrap();
    let kept: Vec<PathBuf> = content(aside).into_keys().collect();
    assert_eq!(
        kept,
        [Path::new("CAUSE"), table.strip_prefix(&store.dir).unwrap()]
    );
}

#[test]
fn store_with_a_damaged_wal_is_preserved_before_its_remaining_data_is_used() {
    for (engine, value) in [
        (Engine::Layout2, "first in the WAL"),
        (Engine::Layout2, "last in the WAL"),
        (Engine::Layout1, "first in the WAL"),
    ] {
        let (store, mut expected) = Store::killed(engine);
        let segment = store.file("fjall.log/", ".log");
        flip_in(&segment, value.as_bytes());
        store.assert_refused(&segment);
        let mut before = content(&store.dir);
        before.retain(|path, _| has_data(path));
        expected.retain(|entry| entry.1 != value);
        let opened = store.open(OnDamage::Rebuild).unwrap();
        assert!(opened.lost.is_some() && entries(&*opened.backend) == expected);
        // The server deletes the Raft data, and may crash before it has acknowledged the loss.
        opened.backend.drop_range(&[], &[0xff]).unwrap();
        opened.backend.compact().unwrap();
        drop(opened);
        store.assert_refused(&store.dir.join("LOST"));
        let aside = store.open(OnDamage::Rebuild).unwrap().set_aside.unwrap();
        let kept = content(&aside);
        assert!(before.iter().all(|(path, it)| kept.get(path) == Some(it)));
        assert_eq!(folders_set_aside(&store.dir), [aside]);
        loss_is_known(&store.dir).unwrap();
        store.assert_intact(&[]);
        assert!(set_aside::awaits_rebuild(&store.dir));
    }
}

#[test]
fn synced_writes_that_sled_drops_are_a_loss() {
    let (store, expected) = Store::killed(Engine::Sled);
    let intact = store.copy();
    edit(&intact.dir.join("sled/synced"), |bytes| bytes[9] ^= 1);
    intact.assert_intact(&expected);
    let database = store.dir.join("sled/db");
    flip_in(&database, b"last in the WAL");
    for _ in 0..2 {
        store.assert_refused(&database);
    }
    assert!(store.open(OnDamage::Rebuild).unwrap().lost.is_some());
}

#[test]
fn memory_backend_ignores_a_corrupt_marker() {
    let dir = tempfile::tempdir().unwrap();
    for needle in ["rkv", "emory", "format"] {
        rkv_storage::open(BackendKind::Memory, dir.path()).unwrap();
        flip_in(&dir.path().join("STORAGE"), needle.as_bytes());
    }
    rkv_storage::open(BackendKind::Memory, dir.path()).unwrap();
}

#[test]
fn stray_files_lose_nothing() {
    let names: [&[u8]; 13] = [
        b".nfs000000000a1b2c3d00000001",
        b".DS_Store",
        b"\xff\xfe",
        b"1~",
        b"01",
        b"v1.bak",
        b"notes.jnl",
        b"snap.old",
        b"2.log",
        b"9.00000000000000aa.log",
        b"18446744073709551615.log",
        b"007.spare",
        b"77",
    ];
    for engine in [Engine::Layout2, Engine::Layout1, Engine::Sled] {
        let (store, expected) = Store::killed(engine);
        let paths = files(&store.dir);
        let dirs = paths.iter().flat_map(|path| path.ancestors().skip(1));
        for dir in dirs.filter(|dir| dir.starts_with(&store.dir)) {
            for name in names {
                fs::write(dir.join(OsStr::from_bytes(name)), "stray").unwrap();
            }
            for name in ["lost+found", "88", "v88", "8.spare", "8.jnl"] {
                fs::create_dir_all(dir.join(name)).unwrap();
            }
        }
        match engine {
            Engine::Layout2 => fs::write(store.dir.join("lsm/version"), "stray").unwrap(),
            _ => fs::create_dir(store.dir.join("lsm")).unwrap(),
        }
        store.assert_intact(&expected);
        store.assert_intact(&expected);
    }
}

#[test]
fn stray_file_that_cannot_be_moved_is_named() {
    let (store, expected) = Store::killed(Engine::Layout2);
    let (stray, obstacle) = (store.dir.join("lsm/tables/.nfs01"), store.dir.join("stray"));
    for path in [&stray, &obstacle] {
        fs::write(path, "").unwrap();
    }
    let error = store.open(OnDamage::Rebuild).err().unwrap().to_string();
    assert!(error.contains(stray.to_str().unwrap()), "{error}");
    fs::remove_file(obstacle).unwrap();
    store.assert_intact(&expected);
}

#[test]
fn damage_to_the_marker_or_to_a_file_without_data_is_harmless() {
    for engine in [Engine::Layout2, Engine::Layout1, Engine::Sled] {
        let (store, expected) = Store::killed(engine);
        let marker = store.dir.join("STORAGE");
        let intact = fs::read(&marker).unwrap();
        let faults: [fn(&Path); 5] = [
            |path| fs::remove_file(path).unwrap(),
            |path| edit(path, Vec::clear),
            |path| edit(path, |bytes| bytes[3] ^= 0x80),
            |path| edit(path, |bytes| bytes[19] ^= 0x10),
            |path| edit(path, |bytes| bytes[30] ^= 1),
        ];
        for fault in faults {
            fault(&marker);
            store.assert_intact(&expected);
            assert_eq!(fs::read(&marker).unwrap(), intact);
        }
        match engine {
            Engine::Layout1 => fs::remove_file(store.dir.join("fjall/lock")).unwrap(),
            Engine::Layout2 => faults[2](&store.file("fjall.log/", ".spare")),
            Engine::Sled => {}
        }
        store.assert_intact(&expected);
        fs::write(&marker, "rkv-storage format 8 of another kind").unwrap();
        let error = store.open(OnDamage::Rebuild).err().unwrap().to_string();
        assert!(error.contains("STORAGE has format 8"), "{error}");
    }
}

/// Writes without pushing until the WAL fails. Returns the number of writes that succeeded.
fn write_until_failure(store: &Store, backend: &dyn Backend) -> u32 {
    // The first segment cannot be retired under this name.
    fs::create_dir(store.dir.join("fjall.log/1.spare")).unwrap();
    let failed = (0..).find(|n| put(backend, key(*n), vec![1; 1_000]).is_err());
    failed.unwrap()
}

#[test]
fn reopened_engine_has_every_write_that_was_visible() {
    for engine in [Engine::Layout2, Engine::Layout1] {
        let store = Store::new(engine);
        let backend = store.open(OnDamage::Refuse).unwrap().backend;
        if engine == Engine::Layout2 {
            backend.upgrade_layout().unwrap();
        }
        let writes = write_until_failure(&store, &*backend);
        eventually(|| backend.get(&key(0)).is_ok());
        assert_eq!(entries(&*backend).len(), writes as usize);
        assert!(backend.losses().unwrap().is_empty());
    }
}

#[test]
fn reopen_that_finds_damage_records_the_loss_of_the_store() {
    let store = Store::new(Engine::Layout2);
    let backend = store.open(OnDamage::Refuse).unwrap().backend;
    backend.upgrade_layout().unwrap();
    let segment = store.file("fjall.log/", ".log");
    flip_in(&segment, b"rkv-log");
    write_until_failure(&store, &*backend);
    let losses = backend.losses().unwrap();
    eventually(|| !losses.is_empty());
    assert_eq!(losses.unresolved()[0].extent, LossExtent::Store);
    assert!(backend.get(&key(0)).is_err());
    drop(backend);
    store.assert_refused(&segment);
    let opened = store.open(OnDamage::Rebuild).unwrap();
    assert!(opened.fresh && opened.lost.is_some());
    assert!(opened.backend.losses().unwrap().is_empty());
}

#[test]
fn unreadable_record_of_losses_is_a_loss_of_the_store() {
    for engine in [Engine::Layout2, Engine::Sled] {
        let (store, _) = Store::killed(engine);
        let path = store.dir.join("LOSSES");
        fs::write(&path, "rubbish").unwrap();
        store.assert_refused(&path);
        let opened = store.open(OnDamage::Rebuild).unwrap();
        assert!(opened.fresh && opened.lost.is_some() && !path.exists());
    }
}
