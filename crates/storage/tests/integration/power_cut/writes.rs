//! The workload of the power failure tests, and its expected state.
//!
//! A child process performs the writes until it is killed. Every write also stores its number under
//! a fixed key, so the recovered state can be compared with all writes up to that number.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use nix::errno::Errno;
use rkv_storage::{
    BackendKind, Batch, Durability, Error, Faults, Job, Op, Sizes, open_sized, start,
};
use rkv_testkit::eventually;

use crate::power_cut::disk::{Synced, rng};

const CHILD: &str = "RKV_POWER_CUT_CHILD";

/// Number of writes in flight.
const IN_FLIGHT: usize = 64;

/// Number of writes after which a log entry is truncated.
const LOG_ENTRIES: u64 = 8;

/// Number of new entries in a page of a transfer.
const PAGE_ENTRIES: u64 = 64;

/// The key that holds the number of the last write. Sorts before the other keys.
pub(crate) const LAST: &[u8] = &[1, 0, 0, 0];

/// The parameters of one writing process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) kind: BackendKind,
    pub(crate) durability: Durability,
    pub(crate) seed: u64,
    pub(crate) sizes: Sizes,
    /// Maximum size of a value.
    pub(crate) value_bytes: u64,
    /// Number of synced writes after which the process is killed.
    pub(crate) acknowledged: u64,
    /// Number of writes after which the process starts the migration to layout 2.
    pub(crate) upgrade_after: u64,
    /// Whether each write also has a page of a sorted stream. The writes then run one at a time, and
    /// are repeated after an error.
    pub(crate) is_transfer: bool,
    /// The fault that ends the process, instead of `acknowledged`.
    pub(crate) fault: Option<SyncFault>,
}

/// A kill before a sync, or an error of that sync and a later kill.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyncFault {
    pub(crate) thread: &'static str,
    /// The number of the sync among those of the thread, from 1.
    pub(crate) sync: u64,
    pub(crate) error: Option<Errno>,
}

impl Workload {
    /// Returns the batch of write `number`.
    pub(crate) fn batch(&self, number: u64) -> Batch {
        let mut random = rng(self.seed ^ number.rotate_left(32));
        let mut batch = Batch::default();
        batch.put(
            Bytes::from_static(LAST),
            number.to_be_bytes().to_vec().into(),
        );
        let log_entry = |index: u64| Bytes::from([&[4; 30][..], &index.to_be_bytes()].concat());
        if let Some(truncated) = number.checked_sub(LOG_ENTRIES) {
            batch.delete(log_entry(truncated));
        }
        for turn in 0..=random.below(3) {
            let key = random.below(500);
            let slot = (key * 31) as u16;
            let key = [&[1, 0][..], &slot.to_be_bytes(), &key.to_be_bytes()].concat();
            if random.below(5) == 0 {
                batch.delete(key.into());
                continue;
            }
            let words = 1 + random.below(self.value_bytes / 8);
            let mut value = vec![0; words as usize * 8];
            for word in value.as_chunks_mut::<8>().0 {
                word.copy_from_slice(&random.draw().to_be_bytes());
            }
            let value = Bytes::from(value);
            if turn == 0 {
                // As in a Raft group, the value is a slice of a log entry.
                batch.put(log_entry(number), value.clone());
            }
            batch.put(key.into(), value.slice(1..));
        }
        if self.is_transfer {
            // Each page also replaces the last entry of the previous one.
            for entry in number * PAGE_ENTRIES..=(number + 1) * PAGE_ENTRIES {
                let slot = (entry / 50) as u16;
                let key = [&[1, 1][..], &slot.to_be_bytes(), &entry.to_be_bytes()].concat();
                let value = (0..32).flat_map(|_| random.draw().to_be_bytes());
                batch.put(key.into(), value.collect());
            }
        }
        batch
    }

    /// Returns the expected state after all writes up to and including `last`.
    pub(crate) fn state_after(&self, last: Option<u64>) -> BTreeMap<Bytes, Bytes> {
        let mut state = BTreeMap::new();
        for number in last.map_or(0..0, |last| 0..last + 1) {
            for op in self.batch(number).ops {
                match op {
                    Op::Put(key, value) => state.insert(key, value),
                    Op::Delete(key) => state.remove(&key),
                };
            }
        }
        state
    }

    /// Runs a child process that writes to the store in `dir`, starting at write `from`, and kills
    /// it. Returns the last write that was acknowledged as synced.
    pub(crate) fn run(
        &self,
        from: u64,
        dir: &Path,
        library: &Path,
        synced: &Synced,
    ) -> Option<u64> {
        let Sizes {
            log_bytes,
            memtable_bytes,
        } = self.sizes;
        let (kind, durability, seed) = (self.kind, self.durability, self.seed);
        let words = format!(
            "{kind} {durability} {seed} {log_bytes} {memtable_bytes} {} {from} {} {} {}",
            self.value_bytes,
            self.upgrade_after,
            self.is_transfer,
            dir.display()
        );
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "power_cut::writes::child", "--nocapture"])
            .env(CHILD, words)
            .env("LD_PRELOAD", library)
            .env("SYNCED", &synced.0)
            .envs(self.fault.map(
                |SyncFault {
                     thread,
                     sync,
                     error,
                 }| {
                    let errno = error.map_or(0, |error| error as i32);
                    ("SYNC_FAULT", format!("{thread} {sync} {errno}"))
                },
            ))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (mut last, mut acks) = (None, 0);
        for line in lines {
            if let Some((_, number)) = line.unwrap().split_once("synced ") {
                last = last.max(Some(number.parse().unwrap()));
                acks += 1;
                if acks == self.acknowledged {
                    child.kill().unwrap();
                }
            }
        }
        assert!(
            child.wait().unwrap().signal() == Some(9)
                && (acks >= self.acknowledged) == self.fault.is_none(),
            "the child should have been killed"
        );
        last
    }
}

/// Not a test: the child process, which writes until it is killed.
#[test]
fn child() {
    let Ok(words) = std::env::var(CHILD) else {
        return;
    };
    let words: Vec<&str> = words.splitn(10, ' ').collect();
    let number = |at: usize| words[at].parse::<u64>().unwrap();
    let workload = Workload {
        kind: words[0].parse().unwrap(),
        durability: words[1].parse().unwrap(),
        seed: number(2),
        sizes: Sizes {
            log_bytes: number(3),
            memtable_bytes: number(4),
        },
        value_bytes: number(5),
        acknowledged: 0,
        upgrade_after: number(7),
        is_transfer: words[8].parse().unwrap(),
        fault: None,
    };
    let opened = open_sized(workload.kind, Path::new(words[9]), workload.sizes).unwrap();
    let interval = Duration::from_millis(20);
    let store = start(
        opened.backend,
        workload.durability,
        interval,
        Faults::default(),
    )
    .unwrap();
    if workload.is_transfer {
        for number in number(6)..=u64::MAX {
            let batch = workload.batch(number);
            eventually(|| store.apply(&batch).is_ok());
            println!("synced {number}");
        }
    }
    let (permits, free) = mpsc::channel();
    (0..IN_FLIGHT).for_each(|_| permits.send(()).unwrap());
    for (count, number) in (0..).zip(number(6)..) {
        free.recv().unwrap();
        if count == workload.upgrade_after {
            let store = store.clone();
            // Compactions also rewrite and delete files while the power may fail.
            std::thread::spawn(move || {
                store.upgrade_layout().unwrap();
                loop {
                    store.compact().unwrap();
                }
            });
        }
        let permits = permits.clone();
        let sync = workload.durability != Durability::Always && number % 50 == 0;
        let is_synced = sync || workload.durability == Durability::Always;
        let done = Box::new(move |result: Result<(), Error>| {
            result.unwrap();
            if is_synced {
                println!("synced {number}");
            }
            permits.send(()).unwrap();
        });
        let batch = workload.batch(number);
        store.submit(Job { batch, sync, done });
    }
}
