//! Runs the contract tests against the built-in backends, and tests their handling of corruption.

use std::path::Path;

use bytes::Bytes;
use rkv_storage::engines::fjall::Fjall;
use rkv_storage::engines::sled::Sled;
use rkv_storage::integrity::loss_file;
use rkv_storage::{
    Backend, BackendKind, Batch, Error, LossExtent, Op, Opened, Owner, Scan, Sizes, Space,
    StoreKey, contract, open, open_sized,
};

const DISKS: [BackendKind; 2] = [BackendKind::Sled, BackendKind::Fjall];

/// Sorts after all entries.
const END: &[u8] = &[4];

fn opened(kind: BackendKind, dir: &Path) -> Opened {
    open(kind, &dir.join("store")).unwrap()
}

fn key(slot: u16, name: &str) -> Bytes {
    StoreKey::entry(Space::Data, 1, slot, 0, name.as_bytes())
}

fn put(backend: &dyn Backend, entries: &[(Bytes, Bytes)]) {
    let ops = entries.iter().map(|(k, v)| Op::Put(k.clone(), v.clone()));
    let ops = ops.collect();
    backend
        .apply(&Batch {
            ops,
            ..Batch::default()
        })
        .unwrap();
}

fn all(scan: Scan) -> Vec<(Bytes, Bytes)> {
    scan.map(Result::unwrap).collect()
}

/// Reads a range backwards in pages of `entries`, and returns it in ascending order.
fn pages_back(
    backend: &dyn Backend,
    start: &[u8],
    end: &[u8],
    entries: usize,
) -> Vec<(Bytes, Bytes)> {
    let (mut found, mut end) = (Vec::new(), Bytes::copy_from_slice(end));
    loop {
        let page = backend.page_back(start, &end, entries, usize::MAX).unwrap();
        assert!(page.len() <= entries);
        let is_last = page.len() < entries;
        end = page.last().map_or(end, |(last, _)| last.clone());
        found.extend(page);
        if is_last {
            found.reverse();
            return found;
        }
    }
}

fn check_contract(kind: BackendKind) {
    let dir = tempfile::tempdir().unwrap();
    contract::check_with(&|dir| Ok(open(kind, dir)?.backend), dir.path()).unwrap();
}

#[test]
fn memory_passes_the_contract() {
    check_contract(BackendKind::Memory);
}

#[test]
#[ignore = "system tier: slow"]
fn sled_passes_the_contract() {
    check_contract(BackendKind::Sled);
}

#[test]
#[ignore = "system tier: slow"]
fn fjall_layout_1_passes_the_contract() {
    check_contract(BackendKind::Fjall);
}

#[test]
#[ignore = "system tier: slow"]
fn fjall_layout_2_passes_the_contract() {
    // Small segments, so that the entries reach the engine.
    let sizes = Sizes {
        log_bytes: 16 << 10,
        ..Sizes::default()
    };
    let open = |dir: &Path| {
        let backend = open_sized(BackendKind::Fjall, dir, sizes)?.backend;
        backend.upgrade_layout()?;
        Ok(backend)
    };
    contract::check_with(&open, tempfile::tempdir().unwrap().path()).unwrap();
}

#[test]
fn only_new_and_volatile_stores_are_fresh() {
    for kind in BackendKind::ALL {
        let dir = tempfile::tempdir().unwrap();
        let is_volatile = kind == BackendKind::Memory;
        for round in 0..3 {
            let store = opened(kind, dir.path());
            assert_eq!(store.backend.is_volatile(), is_volatile);
            assert_eq!(store.fresh, round == 0 || is_volatile, "{kind}");
            assert_eq!(store.set_aside, None);
            put(&*store.backend, &[(key(1, "a"), Bytes::new())]);
        }
    }
}

#[test]
fn corrupt_value_is_an_error_until_its_loss_is_acknowledged() {
    for kind in DISKS {
        let dir = tempfile::tempdir().unwrap();
        let entries: Vec<_> = (0..10)
            .map(|n| (key(1, &n.to_string()), Bytes::from("value")))
            .collect();
        put(&*opened(kind, dir.path()).backend, &entries);
        let damaged = &entries[3].0;
        {
            let path = dir.path().join("store").join(kind.as_str());
            let raw: Box<dyn Backend> = match kind {
                BackendKind::Sled => Box::new(Sled::open(&path).unwrap()),
                _ => Box::new(Fjall::open(&path).unwrap()),
            };
            let mut value = raw.get(damaged).unwrap().unwrap().to_vec();
            *value.last_mut().unwrap() ^= 1;
            put(&*raw, &[(damaged.clone(), Bytes::from(value))]);
        }
        let backend = opened(kind, dir.path()).backend;
        assert_eq!(backend.stats().damaged, 0);
        assert!(matches!(backend.get(damaged), Err(Error::Corrupt(_))));
        assert_eq!(backend.stats().damaged, 1);
        drop(backend);

        let backend = opened(kind, dir.path()).backend;
        let (start, end) = StoreKey::range(Space::Data, 1, 1..=1);
        assert!(matches!(backend.get(damaged), Err(Error::Corrupt(_))));
        assert!(backend.page(&start, &end, 1000, 1000).is_err());
        assert!(backend.page_back(&start, &end, 1000, 1000).is_err());
        assert!(backend.scan(&start, &end).any(|entry| entry.is_err()));
        assert!(backend.get(&entries[4].0).unwrap().is_some());
        let (losses, after) = (backend.losses().unwrap(), [&damaged[..], &[0]].concat());
        let [loss] = &losses.unresolved()[..] else {
            panic!("expected one loss");
        };
        assert_eq!(
            loss.extent,
            LossExtent::Range(damaged.clone()..after.into())
        );
        losses.acknowledge(Owner::Vnodes, loss.id);
        losses.acknowledge(Owner::Groups, loss.id);

        let stored = all(backend.scan(&start, &end));
        assert_eq!(stored.len(), 9);
        assert!(stored.iter().all(|(key, _)| key != damaged));
        assert_eq!(backend.page(&start, &end, 1000, 1000).unwrap(), stored);
        assert_eq!(pages_back(&*backend, &start, &end, 2), stored);
        put(&*backend, &[(damaged.clone(), Bytes::from("repaired"))]);
        assert_eq!(backend.get(damaged).unwrap(), Some(Bytes::from("repaired")));
        drop(backend);
        assert_eq!(loss_file::read(&dir.path().join("store")).unwrap(), []);
    }
}

#[test]
fn deleting_a_rewritten_key_removes_its_corrupt_value() {
    let dir = tempfile::tempdir().unwrap();
    let entry = [(key(1, "a"), Bytes::from("value"))];
    drop(opened(BackendKind::Fjall, dir.path()));
    let raw = || Fjall::open(&dir.path().join("store/fjall")).unwrap();
    put(&raw(), &entry);
    let backend = opened(BackendKind::Fjall, dir.path()).backend;
    put(&*backend, &entry);
    let mut delete = Batch::default();
    delete.delete(key(1, "a"));
    backend.apply(&delete).unwrap();
    drop(backend);
    assert_eq!(raw().get(&key(1, "a")).unwrap(), None);
}

#[test]
fn directory_of_another_backend_is_rejected() {
    for kind in BackendKind::ALL {
        let dir = tempfile::tempdir().unwrap();
        drop(opened(kind, dir.path()));
        for other in BackendKind::ALL.into_iter().filter(|other| *other != kind) {
            let error = open(other, &dir.path().join("store")).err().unwrap();
            let text = error.to_string();
            for word in ["storage.backend", kind.as_str(), other.as_str()] {
                assert!(text.contains(word), "{text}");
            }
        }
        drop(opened(kind, dir.path()));
    }
    let error = "rocksdb".parse::<BackendKind>().unwrap_err().to_string();
    for kind in BackendKind::ALL {
        assert!(error.contains(kind.as_str()));
        assert_eq!(kind.to_string().parse(), Ok(kind));
    }
}

#[test]
fn corrupt_engine_is_quarantined() {
    let damages: [(BackendKind, &str, &[u8]); 4] = [
        (BackendKind::Fjall, "fjall/version", b"garbage"),
        (BackendKind::Fjall, "fjall/keyspaces/0/current", b"garbage"),
        (
            BackendKind::Sled,
            "sled/conf",
            b"garbage, more than eight bytes",
        ),
        (BackendKind::Sled, "sled/db", b""),
    ];
    for (kind, file, garbage) in damages {
        let dir = tempfile::tempdir().unwrap();
        put(
            &*opened(kind, dir.path()).backend,
            &[(key(1, "a"), Bytes::new())],
        );
        let file = dir.path().join("store").join(file);
        assert!(file.exists(), "{}", file.display());
        std::fs::write(&file, garbage).unwrap();
        for n in 1..=2 {
            let store = opened(kind, dir.path());
            let aside = dir.path().join(format!("store.set-aside-{n}"));
            assert_eq!(store.set_aside.as_ref(), Some(&aside), "{}", file.display());
            assert!(aside.join(kind.as_str()).exists());
            let known = rkv_storage::folders_set_aside(&dir.path().join("store"));
            assert_eq!(known.last(), Some(&aside), "listed after a restart");
            assert!(store.fresh && store.backend.is_empty(&[], END).unwrap());
            assert!(store.lost.is_some());
            drop(store);
            rkv_storage::loss_is_known(&dir.path().join("store")).unwrap();
            assert_eq!(opened(kind, dir.path()).set_aside, None);
            std::fs::write(&file, garbage).unwrap();
        }
    }
}

#[test]
fn unusable_directory_fails_without_quarantine() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    std::fs::write(&file, b"").unwrap();
    for kind in BackendKind::ALL {
        let error = open(kind, &file.join("store")).err().unwrap();
        assert!(matches!(error, Error::Folder { .. }), "{error:?}");
        assert!(
            error.to_string().contains(file.to_str().unwrap()),
            "{error}"
        );
    }
    for text in [
        "format of the future",
        "rkv-storage format 99 backend fjall",
    ] {
        std::fs::write(dir.path().join("STORAGE"), text).unwrap();
        let error = open(BackendKind::Fjall, dir.path()).err().unwrap();
        assert!(matches!(error, Error::Folder { .. }), "{error:?}");
    }
    let used = tempfile::tempdir().unwrap();
    let store = opened(BackendKind::Fjall, used.path());
    let error = open(BackendKind::Fjall, &used.path().join("store"))
        .err()
        .unwrap();
    assert!(matches!(error, Error::Broken(_)), "{error:?}");
    put(&*store.backend, &[(key(1, "a"), Bytes::new())]);
}
