//! Damages the files of a tree with several levels, and compares its contents with a model.

mod cases;

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use lsm_tree::AbstractTree as _;
use lsm_tree::compaction::PullDown;
use rkv_testkit::eventually;
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::backend::{Backend, Batch, Op};
use crate::engines::lsm::compaction::Compactor;
use crate::engines::lsm::files::TreeFile;
use crate::engines::lsm::{BLOBS, Lsm, TABLES};
use crate::error::Error;
use crate::integrity::loss::{LossExtent, Losses, Owner};
use crate::layers::cached::Cached;
use crate::layers::checksum::{Checksummed, CorruptionLog};
use crate::layers::fence::Fenced;
use crate::memory_limits::MemoryLimits;
use crate::open::checksummed_and_cached;

const KEYS: u64 = 1_200;

const END: &[u8] = &[0xff, 0xff];

type Model = BTreeMap<Bytes, Bytes>;

fn random(seed: u64, number: u64) -> u64 {
    xxh3_64_with_seed(&number.to_le_bytes(), seed)
}

fn key(number: u64) -> Bytes {
    [&[1, 1][..], &number.to_be_bytes()].concat().into()
}

/// Returns a value of which half compresses.
fn value(seed: u64, bytes: u64) -> Bytes {
    let words = (0..bytes / 8).map(|at| random(seed, at.min(bytes / 16)));
    words.flat_map(u64::to_le_bytes).collect()
}

fn overwrite(path: &Path, offset: u64, change: impl Fn(&mut [u8]), length: usize) {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset).unwrap();
    change(&mut bytes);
    file.write_all_at(&bytes, offset).unwrap();
}

fn flip(path: &Path, offset: u64, bit: u64) {
    overwrite(path, offset, |bytes| bytes[0] ^= 1 << (bit % 8), 1);
}

/// An open tree with the layers that handle corruption.
struct Open {
    backend: Fenced<Cached<Checksummed<Lsm>>>,
    compactor: Weak<Compactor>,
    losses: Arc<Losses>,
}

impl Open {
    fn new(dir: &Path, open: fn(&Path, MemoryLimits) -> Result<Lsm, Error>) -> Result<Open, Error> {
        let (limits, corruption) = (MemoryLimits::default(), CorruptionLog::open(dir)?);
        let lsm = open(&dir.join("lsm"), limits)?;
        let compactor = Arc::downgrade(&lsm.compactor);
        corruption.losses().set_repairable(true);
        Ok(Open {
            backend: Fenced::new(
                checksummed_and_cached(lsm, &corruption, limits),
                &corruption,
            )?,
            compactor,
            losses: Arc::clone(corruption.losses()),
        })
    }
}

/// A store, the data that it should have, and the ranges whose loss its owners have acknowledged.
struct Subject {
    open: Option<Open>,
    model: Model,
    acknowledged: Vec<Range<Bytes>>,
    root: TempDir,
}

impl Subject {
    fn empty() -> Subject {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("storage")).unwrap();
        Subject {
            open: None,
            model: Model::new(),
            acknowledged: Vec::new(),
            root,
        }
    }

    /// Returns a closed store with tables in levels 6, 5 and 3, and two in level 0. As in a node,
    /// each table begins and ends with metadata if `has_metadata`.
    fn build(seed: u64, has_metadata: bool) -> Subject {
        let mut subject = Subject::empty();
        subject.open = Some(Open::new(&subject.dir(), Lsm::create).unwrap());
        for (round, level) in (0..).zip([6, 5, 3, 0, 0]) {
            let change = |number: u64| {
                let draw = random(seed + round, number);
                match draw % 256 {
                    0..2 => Some(Op::Put(key(number), value(draw, 9_000))),
                    2..24 => Some(Op::Delete(key(number))),
                    share if share < 100 || round == 0 => {
                        Some(Op::Put(key(number), value(draw, 160)))
                    }
                    _ => None,
                }
            };
            let metadata = [&[0, 1][..], &[4, 1], b"\xffrkv-log"].into_iter();
            let metadata = metadata.map(|key| Op::Put(Bytes::from_static(key), value(round, 8)));
            subject.write(
                (0..KEYS)
                    .filter_map(change)
                    .chain(metadata.filter(|_| has_metadata)),
            );
            if level > 0 {
                let tree = &subject.compactor().tree;
                tree.compact(Arc::new(PullDown(0, level)), 0).unwrap();
            }
        }
        subject.reopen().unwrap();
        subject.open = None;
        subject
    }

    /// Returns an open copy of this store's files, as a crash would leave them.
    fn copy(&self) -> Subject {
        let mut copy = Subject::empty();
        for dir in ["", "lsm", "lsm/tables", "lsm/blobs"] {
            fs::create_dir_all(copy.dir().join(dir)).unwrap();
            let entries = fs::read_dir(self.dir().join(dir)).unwrap().flatten();
            for entry in entries.filter(|entry| entry.path().is_file()) {
                fs::copy(entry.path(), copy.dir().join(dir).join(entry.file_name())).unwrap();
            }
        }
        (copy.model, copy.acknowledged) = (self.model.clone(), self.acknowledged.clone());
        copy.reopen().unwrap();
        copy
    }

    fn dir(&self) -> PathBuf {
        self.root.path().join("storage")
    }

    fn reopen(&mut self) -> Result<(), Error> {
        self.open = None;
        crate::engines::lsm::manifest::Manifest::verify(&self.dir().join("lsm"))?;
        self.open = Some(Open::new(&self.dir(), Lsm::open)?);
        Ok(())
    }

    fn backend(&self) -> &dyn Backend {
        &self.open.as_ref().unwrap().backend
    }

    fn losses(&self) -> &Losses {
        &self.open.as_ref().unwrap().losses
    }

    fn compactor(&self) -> Arc<Compactor> {
        self.open.as_ref().unwrap().compactor.upgrade().unwrap()
    }

    /// Returns the paths of the tables, newest first, and then those of the blob files.
    fn paths(&self) -> Vec<PathBuf> {
        let mut files = self.compactor().tree.files();
        files.sort_by_key(|file| matches!(file, TreeFile::Blob(_)).then(|| file.id()));
        files.iter().map(|file| file.path().to_owned()).collect()
    }

    fn write(&mut self, ops: impl Iterator<Item = Op>) {
        let mut batch = Batch::default();
        batch.ops.extend(ops);
        self.backend().apply(&batch).unwrap();
        self.backend().sync().unwrap();
        for op in batch.ops {
            match op {
                Op::Put(key, value) => self.model.insert(key, value),
                Op::Delete(key) => self.model.remove(&key),
            };
        }
    }

    /// Acknowledges all lost ranges, even those whose removal is in progress.
    fn acknowledge(&mut self) {
        for loss in self.losses().unresolved() {
            if let LossExtent::Range(range) = loss.extent {
                self.acknowledged.push(range);
                self.losses().acknowledge(Owner::Vnodes, loss.id);
                self.losses().acknowledge(Owner::Groups, loss.id);
            }
        }
    }

    fn may_be_missing(&self, key: &Bytes) -> bool {
        self.acknowledged.iter().any(|range| range.contains(key))
    }

    /// Reads all data in every way, and checks that each result is right or an error. Returns the
    /// errors. Acknowledges losses as early as possible if `is_eager`.
    fn read_all(&mut self, is_eager: bool) -> Vec<String> {
        let mut errors = Vec::new();
        let mut fail = |error| match error {
            Error::Corrupt(cause) => errors.push(cause),
            error => panic!("{error}"),
        };
        for number in 0..KEYS {
            if is_eager {
                self.acknowledge();
            }
            let key = key(number);
            match self.backend().get(&key) {
                Ok(None) if self.may_be_missing(&key) => {}
                Ok(value) => assert!(value.as_ref() == self.model.get(&key), "key {number}"),
                Err(error) => fail(error),
            }
        }
        // A scan must be right even for a caller that continues after an error.
        let (mut scanned, mut end) = (Vec::new(), Bytes::from_static(END));
        for entry in self.backend().scan(&[], END) {
            scanned.extend(entry.map_err(|error| (fail(error), end = Bytes::new())));
        }
        let last = scanned.last().map(|(key, _)| key.clone());
        self.check_range(Bytes::new()..end.max(last.unwrap_or_default()), scanned);
        for start in (0..KEYS).step_by(100) {
            let (start, end) = (key(start), key(start + 100));
            for page in [Backend::page, Backend::page_back] {
                match page(self.backend(), &start, &end, usize::MAX, usize::MAX) {
                    Ok(page) => self.check_range(start.clone()..end.clone(), page),
                    Err(error) => fail(error),
                }
            }
        }
        errors
    }

    fn check_range(&self, range: Range<Bytes>, entries: Vec<(Bytes, Bytes)>) {
        let entries: Model = entries.into_iter().collect();
        for (key, value) in &entries {
            assert!(self.model.get(key) == Some(value), "{key:?} is outdated");
        }
        for (key, _) in self.model.range(range) {
            let is_explained = entries.contains_key(key) || self.may_be_missing(key);
            assert!(is_explained, "{key:?} is missing");
        }
    }

    /// Runs a pass, and returns its findings.
    fn scrub(&self) -> Vec<String> {
        let (mut cursor, mut corrupt) = (Some(Bytes::new()), Vec::new());
        while let Some(at) = cursor {
            let step = self.backend().scrub(&at, 50_000).unwrap();
            corrupt.extend(step.corrupt);
            cursor = step.next;
        }
        corrupt
    }

    fn wait_for_repairs(&self) {
        eventually(|| self.compactor().tree.suspects.is_empty());
    }

    fn is_store_lost(&self) -> bool {
        self.losses().needs_restart().is_some()
    }

    /// Acknowledges losses until all data is readable or the store is lost.
    fn recover(&mut self) {
        eventually(|| {
            self.wait_for_repairs();
            self.acknowledge();
            self.read_all(false).is_empty() && self.losses().is_empty() || self.is_store_lost()
        });
    }

    /// Checks that no damage is left, also after a compaction and a restart.
    fn check_whole(&mut self) {
        assert_eq!((self.scrub(), self.read_all(false)), (vec![], vec![]));
        self.backend().compact().unwrap();
        self.reopen().unwrap();
        assert_eq!((self.scrub(), self.read_all(false)), (vec![], vec![]));
    }

    fn missing_keys(&self) -> usize {
        self.model.len() - self.backend().scan(&[], END).count()
    }

    fn file_count(&self, subdirectory: &str) -> usize {
        let dir = self.dir().join("lsm").join(subdirectory);
        fs::read_dir(dir).unwrap().count()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    NoLoss,
    Range,
    Store,
    /// The store was reopened before the repair, and the damage is in a part that an open reads.
    FailedOpen,
}

/// Flips a bit. `draw` decides what meets the damage first, and at which stage the store restarts.
fn run_case(template: &Subject, file: usize, offset: u64, draw: u64) -> Outcome {
    let mut subject = template.copy();
    let path = subject.paths().swap_remove(file);
    let (finder, restart_stage, is_eager) = (draw % 3, draw / 3 % 5, draw / 15 % 2 == 1);
    println!("{path:?} at {offset}: finder {finder}, restart {restart_stage}, eager {is_eager}");
    flip(&path, offset, draw / 30);
    let restart = |subject: &mut Subject, stage| stage != restart_stage || subject.reopen().is_ok();
    if !restart(&mut subject, 0) {
        return Outcome::FailedOpen;
    }
    match finder {
        0 => drop(subject.read_all(is_eager)),
        1 => (subject.scrub().iter()).for_each(|it| assert!(it.contains(path.to_str().unwrap()))),
        _ => assert!(subject.backend().compact().is_ok() || subject.is_store_lost()),
    }
    if !restart(&mut subject, 1) {
        return Outcome::FailedOpen;
    }
    subject.read_all(is_eager);
    subject.scrub();
    subject.wait_for_repairs();
    if subject.is_store_lost() {
        assert!(path.exists());
        subject.read_all(true);
        return Outcome::Store;
    }
    assert!(restart(&mut subject, 2));
    subject.recover();
    assert!(restart(&mut subject, 3) && !subject.is_store_lost());
    subject.check_whole();
    match subject.acknowledged.is_empty() {
        true => Outcome::NoLoss,
        false => Outcome::Range,
    }
}

/// Damages each file at `positions` places anywhere, and as many in its indexes and footer.
fn run_cases(seed: u64, positions: u64) {
    let template = Subject::build(seed, true);
    let mut outcomes = BTreeMap::<_, u32>::new();
    let subject = template.copy();
    let tables = subject.compactor().tree.tables();
    for (file, path) in subject.paths().iter().enumerate() {
        let length = path.metadata().unwrap().len();
        let (kind, footer) = match tables.get(file) {
            Some(table) => (TABLES, table.metadata.file_size),
            None => (BLOBS, length - 500),
        };
        for case in 0..positions {
            for (part, start) in [("anywhere", 0), ("footer", footer)] {
                let draw = random(seed + start, case * 100 + file as u64);
                let offset = start + random(draw, 0) % (length - start);
                let outcome = run_case(&template, file, offset, draw);
                *outcomes.entry((kind, part, outcome)).or_default() += 1;
            }
        }
    }
    println!("{outcomes:?}");
}

#[test]
#[ignore = "system tier: slow"]
fn flipped_bit_never_causes_a_wrong_read() {
    run_cases(1, 1);
}

#[test]
#[ignore = "takes minutes"]
fn many_flipped_bits_never_cause_a_wrong_read() {
    (2..5).for_each(|seed| run_cases(seed, 25));
}
