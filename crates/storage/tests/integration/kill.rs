//! Tests that acknowledged writes survive a killed process, for every durability level and disk
//! backend.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use std::sync::Arc;

use bytes::Bytes;
use rkv_storage::engines::fjall::Fjall;
use rkv_storage::wal::Wal;
use rkv_storage::{
    Backend, BackendKind, Batch, Durability, Error, Faults, Job, Layout, Sizes, Store, open,
    open_sized, start,
};

const CHILD: &str = "RKV_STORAGE_TEST_CHILD";

/// A pseudo backend name that selects [`with_small_logs`].
const SMALL_LOGS: &str = "small-logs";

/// A pseudo backend name that selects [`upgrading`].
const UPGRADING: &str = "upgrading";

/// Number of acknowledgements after which the child is killed.
const ACKS_BEFORE_KILL: usize = 300;

/// Number of writes in flight.
const IN_FLIGHT: usize = 64;

fn key(n: u64) -> Bytes {
    Bytes::from([&[1u8][..], &n.to_be_bytes()].concat())
}

/// Opens an engine whose WAL segments fill after a few hundred writes, so that it constantly seals
/// and flushes memtables.
fn with_small_logs(dir: &Path) -> Wal<Fjall> {
    let engine = Fjall::open(&dir.join("fjall")).unwrap();
    Wal::with_logs_of(32 << 10, engine, &dir.join("logs")).unwrap()
}

/// Opens a store with small WAL segments and starts its migration to layout 2.
fn upgrading(dir: &Path) -> Arc<dyn Backend> {
    let sizes = Sizes {
        log_bytes: 32 << 10,
        ..Sizes::default()
    };
    let opened = open_sized(BackendKind::Fjall, dir, sizes).unwrap();
    assert_eq!((opened.set_aside, opened.lost), (None, None));
    opened.backend.upgrade_layout().unwrap();
    opened.backend
}

/// Returns the value of write `n`. Some values are larger than a sled segment.
fn value(n: u64) -> Bytes {
    let length = if n % 100 == 99 { 1 << 20 } else { 100 };
    Bytes::from(vec![n as u8; length])
}

/// Not a test: the child process, which writes concurrently until it is killed.
#[test]
fn child() {
    let Ok(words) = std::env::var(CHILD) else {
        return;
    };
    let words: Vec<&str> = words.splitn(3, ' ').collect();
    let dir = PathBuf::from(words[2]);
    let backend = match words[0] {
        SMALL_LOGS => Arc::new(with_small_logs(&dir)),
        UPGRADING => upgrading(&dir),
        kind => open(kind.parse().unwrap(), &dir).unwrap().backend,
    };
    let interval = Duration::from_millis(20);
    let durability = words[1].parse().unwrap();
    let store = start(backend, durability, interval, Faults::default()).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| write_inline_until_killed(&*store));
        write_until_killed(&*store);
    });
}

/// The first number used for inline writes.
const FIRST_INLINE: u64 = 1 << 32;

/// Writes inline, concurrently with the writer thread, as client connections do.
fn write_inline_until_killed(store: &dyn Store) {
    for n in FIRST_INLINE.. {
        if !store.takes_at_once() {
            return;
        }
        let life = store.life();
        let applied = store.apply_at_once(&mut || {
            let mut batch = Batch::default();
            batch.put(key(n), value(n));
            batch
        });
        let Some(applied) = applied else {
            continue;
        };
        applied.unwrap();
        let landed = store.land_at_once(life).unwrap_or_else(|| {
            let (sender, receiver) = mpsc::channel();
            store.land(life, Box::new(move |landed| sender.send(landed).unwrap()));
            receiver.recv().unwrap()
        });
        landed.unwrap();
        println!("ack {n}");
    }
}

fn write_until_killed(store: &dyn Store) {
    let (permits, free) = mpsc::channel();
    (0..IN_FLIGHT).for_each(|_| permits.send(()).unwrap());
    for n in 0..=u64::MAX {
        free.recv().unwrap();
        let mut batch = Batch::default();
        batch.put(key(n), value(n));
        let permits = permits.clone();
        let done = Box::new(move |result: Result<(), Error>| {
            result.unwrap();
            println!("ack {n}");
            permits.send(()).unwrap();
        });
        let sync = false;
        store.submit(Job { batch, sync, done });
    }
}

fn acknowledged_until_killed(kind: &str, durability: Durability, dir: &Path) -> Vec<u64> {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "kill::child", "--nocapture"])
        .env(CHILD, format!("{kind} {durability} {}", dir.display()))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut acknowledged = Vec::new();
    for line in lines {
        if let Some((_, number)) = line.unwrap().split_once("ack ") {
            acknowledged.push(number.parse().unwrap());
        }
        if acknowledged.len() == ACKS_BEFORE_KILL {
            child.kill().unwrap();
        }
    }
    assert!(
        !child.wait().unwrap().success(),
        "the child should have been killed"
    );
    acknowledged
}

#[test]
#[ignore = "system tier: slow"]
fn acknowledged_writes_survive_kill() {
    for kind in [BackendKind::Sled, BackendKind::Fjall] {
        for durability in Durability::ALL {
            let dir = tempfile::tempdir().unwrap();
            let dir = dir.path().join("store");
            // Kill twice, so that the second run starts from the state that the first left.
            for _ in 0..2 {
                let acknowledged = acknowledged_until_killed(kind.as_str(), durability, &dir);
                assert!(
                    acknowledged.len() >= ACKS_BEFORE_KILL,
                    "{kind} {durability}"
                );
                let store = open(kind, &dir).unwrap();
                assert_eq!((store.set_aside, store.fresh), (None, false));
                for n in acknowledged {
                    let stored = store.backend.get(&key(n)).unwrap();
                    assert!(stored == Some(value(n)), "{kind} {durability} lost {n}");
                }
                assert_eq!(store.backend.stats().damaged, 0);
            }
        }
    }
}

#[test]
#[ignore = "system tier: slow"]
fn acknowledged_writes_survive_kill_during_wal_flush() {
    let dir = tempfile::tempdir().unwrap();
    for life in 0..8 {
        let durability = Durability::ALL[life % Durability::ALL.len()];
        let acknowledged = acknowledged_until_killed(SMALL_LOGS, durability, dir.path());
        let backend = with_small_logs(dir.path());
        for n in acknowledged {
            let stored = backend.get(&key(n)).unwrap();
            assert!(stored == Some(value(n)), "{durability} lost {n}");
        }
        // Every run writes the same keys, so delete them to keep them from masking a loss.
        let end = key(u64::MAX);
        let dropped = backend.drop_range(&key(0), &end).unwrap();
        assert!(dropped > 0 && backend.is_empty(&key(0), &end).unwrap());
    }
}

#[test]
#[ignore = "system tier: slow"]
fn acknowledged_writes_survive_kill_during_and_after_migration() {
    let dir = tempfile::tempdir().unwrap();
    // These sort after the child's keys, and take many steps to migrate.
    let old = (1 << 40)..(1 << 40) + 3_000;
    let mut batch = Batch::default();
    old.clone().for_each(|n| batch.put(key(n), value(n)));
    open(BackendKind::Fjall, dir.path())
        .unwrap()
        .backend
        .apply(&batch)
        .unwrap();
    for durability in Durability::ALL.into_iter().cycle().take(200) {
        let started_in = open(BackendKind::Fjall, dir.path())
            .unwrap()
            .backend
            .layout();
        let acknowledged = acknowledged_until_killed(UPGRADING, durability, dir.path());
        let backend = upgrading(dir.path());
        for n in acknowledged.into_iter().chain(old.clone()) {
            let stored = backend.get(&key(n)).unwrap();
            assert!(stored == Some(value(n)), "{durability} lost {n}");
        }
        if started_in == Layout::Current {
            return;
        }
        backend.drop_range(&key(0), &key(old.start)).unwrap();
    }
    panic!("the migration did not finish");
}
