//! Tests that an open error that does not prove corruption, such as a version mismatch or a low
//! file limit, leaves the data untouched.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use rkv_storage::{BackendKind, Batch, Error, folders_set_aside, open};
use xxhash_rust::xxh3::xxh3_128;

const CHILD: &str = "RKV_REFUSED_CHILD";

const KEY: &[u8] = b"\x01key";

fn create_store(kind: BackendKind, dir: &Path) -> PathBuf {
    let store = dir.join("store");
    let opened = open(kind, &store).unwrap();
    let mut batch = Batch::default();
    batch.put(Bytes::from_static(KEY), Bytes::from_static(b"value"));
    opened.backend.apply(&batch).unwrap();
    store
}

fn content(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => all.extend(content(&path)),
            false => drop(all.insert(path.clone(), std::fs::read(path).unwrap())),
        }
    }
    all
}

/// Rewrites the manifest with an unknown format version and a valid checksum.
fn set_future_format(keyspace: &Path) {
    let current = std::fs::read(keyspace.join("current")).unwrap();
    let number = u64::from_le_bytes(*current.first_chunk().unwrap());
    let path = keyspace.join(format!("v{number}"));
    let mut manifest = std::fs::read(&path).unwrap();
    let sum = |manifest: &[u8]| xxh3_128(manifest).to_le_bytes();
    assert_eq!(current[8..24], sum(&manifest), "unexpected checksum layout");
    assert_eq!(manifest[0], 3, "the first section is the format");
    manifest[0] = 4;
    let current = [&current[..8], &sum(&manifest), &current[24..]].concat();
    std::fs::write(&path, manifest).unwrap();
    std::fs::write(keyspace.join("current"), current).unwrap();
}

#[test]
fn directory_of_another_version_is_rejected_unmodified() {
    let changes: [fn(&Path); 4] = [
        |store| std::fs::write(store.join("fjall/version"), b"FJL\x04").unwrap(),
        |store| std::fs::write(store.join("fjall/keyspaces/1/version"), b"1").unwrap(),
        |store| set_future_format(&store.join("fjall/keyspaces/0")),
        |store| set_future_format(&store.join("fjall/keyspaces/1")),
    ];
    for (n, change) in changes.into_iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let store = create_store(BackendKind::Fjall, dir.path());
        change(&store);
        let before = content(dir.path());
        let error = open(BackendKind::Fjall, &store)
            .err()
            .expect("the open should fail");
        assert!(matches!(error, Error::Folder { .. }), "{n}: {error:?}");
        assert!(
            error.to_string().contains("another version"),
            "{n}: {error}"
        );
        let after = content(dir.path());
        let names = before.keys().chain(after.keys());
        let touched: BTreeSet<_> = names
            .filter(|name| before.get(*name) != after.get(*name))
            .collect();
        assert!(touched.is_empty(), "{n}: {touched:?}");
    }
}

/// Not a test: the child process, which opens a store under a file descriptor limit.
#[test]
fn child() {
    let Ok(words) = std::env::var(CHILD) else {
        return;
    };
    let (kind, store) = words.split_once(' ').unwrap();
    match open(kind.parse().unwrap(), Path::new(store)) {
        Ok(opened) => {
            assert_eq!(opened.set_aside, None);
            assert!(opened.backend.get(KEY).unwrap().is_some());
            println!("it opens");
        }
        Err(error) => println!("refused: {error}"),
    }
}

#[test]
fn file_limit_is_not_treated_as_corruption() {
    for kind in [BackendKind::Sled, BackendKind::Fjall] {
        let dir = tempfile::tempdir().unwrap();
        let store = create_store(kind, dir.path());
        let mut refused = 0;
        for files in 4..40 {
            let output = Command::new("sh")
                .args([
                    "-c",
                    &format!(
                        "ulimit -n {files}; exec \"$0\" --exact open_errors::child --nocapture"
                    ),
                ])
                .arg(std::env::current_exe().unwrap())
                .env(CHILD, format!("{kind} {}", store.display()))
                .output()
                .unwrap();
            let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
            assert!(
                folders_set_aside(&store).is_empty(),
                "{kind} with {files} files: {stdout}"
            );
            refused += u32::from(stdout.contains("refused"));
            if stdout.contains("it opens") {
                break;
            }
        }
        assert!(refused > 0, "{kind}: some limit is too low");
        assert!(
            open(kind, &store)
                .unwrap()
                .backend
                .get(KEY)
                .unwrap()
                .is_some()
        );
    }
}
