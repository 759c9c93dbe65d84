use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use super::*;
use crate::backend::take_page;
use crate::engines::memory::Memory;
use crate::key_encoding::{Space, StoreKey, after};
use crate::layers::cached::Cached;

#[path = "tests/cost.rs"]
mod cost;
#[path = "tests/faults.rs"]
mod faults;
#[path = "tests/stalls.rs"]
mod stalls;

/// A segment size small enough for a test to fill many segments.
const SMALL: u64 = 4 << 10;

/// An engine that outlives its user, like a disk, and can be made to fail or block.
#[derive(Clone, Default)]
struct Disk(Arc<State>);

#[derive(Default)]
struct State {
    memory: Memory,
    fails: AtomicBool,
    stopped: Mutex<bool>,
    resumed: Condvar,
    batches: AtomicUsize,
    is_upgraded: AtomicBool,
    /// Every key that was ever put or deleted, like the entries of an uncompacted LSM tree.
    written: Mutex<BTreeSet<Bytes>>,
    /// Number of those keys that pages have passed.
    passed: AtomicUsize,
}

impl Disk {
    fn stop(&self, stopped: bool) {
        *self.0.stopped.lock() = stopped;
        self.0.resumed.notify_all();
    }

    fn read(&self, start: &[u8], end: &[u8], direction: Direction, limit: PageLimit) -> Page {
        let page = self.0.memory.page_in(start, end, direction, limit);
        let mut range = Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end);
        if let Some((last, _)) = page.last().filter(|_| limit.is_reached_by(&page)) {
            match direction {
                Direction::Forward => range.end = after(last),
                Direction::Backward => range.start = last.clone(),
            }
        }
        let passed = self.0.written.lock().range(range).count();
        self.0.passed.fetch_add(passed, Ordering::Relaxed);
        page
    }

    fn fail(&self, fails: bool) {
        self.0.fails.store(fails, Ordering::Relaxed);
    }
}

impl Backend for Disk {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.0.memory.get(key)
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        let mut stopped = self.0.stopped.lock();
        while *stopped {
            self.0.resumed.wait(&mut stopped);
        }
        self.0.batches.fetch_add(1, Ordering::Relaxed);
        let keys = batch.ops.iter().map(|op| op.key().clone());
        self.0.written.lock().extend(keys);
        match self.0.fails.load(Ordering::Relaxed) {
            true => Err(Error::Broken("injected failure".to_owned())),
            false => self.0.memory.apply(batch),
        }
    }

    fn push(&self) -> Result<(), Error> {
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        self.0.memory.scan(start, end)
    }

    fn page(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        Ok(self.read(start, end, Direction::Forward, PageLimit { entries, bytes }))
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        Ok(self.read(
            start,
            end,
            Direction::Backward,
            PageLimit { entries, bytes },
        ))
    }

    fn may_contain(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(self.get(key)?.is_some())
    }

    fn layout(&self) -> Layout {
        match self.0.is_upgraded.load(Ordering::Relaxed) {
            true => Layout::Current,
            false => Layout::Released,
        }
    }

    fn stats(&self) -> Stats {
        self.0.memory.stats()
    }
}

fn open(disk: &Disk, dir: &Path) -> Wal<Disk> {
    Wal::with_logs_of(SMALL, disk.clone(), dir).unwrap()
}

fn key(n: u64) -> Bytes {
    let slot = (n * 97 % 200) as u16;
    StoreKey::entry(Space::Data, 1, slot, 0, &n.to_be_bytes())
}

fn put(logged: &Wal<Disk>, n: u64, value: &str) -> Result<(), Error> {
    let mut batch = Batch::default();
    batch.put(key(n), Bytes::from(value.to_owned()));
    logged.apply(&batch)
}

fn random(seed: &mut u64) -> u64 {
    *seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1);
    *seed >> 33
}

fn pages(logged: &Wal<Disk>, start: &[u8], end: &[u8], entries: usize) -> Vec<(Bytes, Bytes)> {
    let mut all: Vec<(Bytes, Bytes)> = Vec::new();
    loop {
        let from = all
            .last()
            .map_or(Bytes::copy_from_slice(start), |(last, _)| after(last));
        let page = logged.page(&from, end, entries, 300).unwrap();
        assert!(page.len() <= entries);
        if page.is_empty() {
            return all;
        }
        all.extend(page);
    }
}

fn assert_matches(logged: &Wal<Disk>, model: &BTreeMap<Bytes, Bytes>) {
    let (start, end) = (Bytes::new(), Bytes::from_static(&[9]));
    assert_eq!(pages(logged, &start, &end, usize::MAX).len(), model.len());
    for slots in [0..=199, 20..=90] {
        let (start, end) = StoreKey::range(Space::Data, 1, slots);
        let range = model.range(start.clone()..end.clone());
        let expected: Vec<_> = range.map(|(k, v)| (k.clone(), v.clone())).collect();
        let scanned: Result<Vec<_>, Error> = logged.scan(&start, &end).collect();
        assert_eq!(scanned.unwrap(), expected);
        for entries in [1, 7, usize::MAX] {
            assert_eq!(pages(logged, &start, &end, entries), expected);
        }
        let single_page = logged.page(&start, &end, usize::MAX, usize::MAX).unwrap();
        assert_eq!(single_page, expected);
        assert_eq!(logged.is_empty(&start, &end).unwrap(), expected.is_empty());
    }
    for n in 0..300 {
        assert_eq!(logged.get(&key(n)).unwrap().as_ref(), model.get(&key(n)));
        let mut seen = Vec::new();
        let mut see = |value: Option<&[u8]>| seen.push(value.map(Bytes::copy_from_slice));
        logged.look(&key(n), &mut see).unwrap();
        assert_eq!(seen, [model.get(&key(n)).cloned()]);
    }
}

#[test]
fn reads_return_latest_write_from_any_layer() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let mut seed = 5;
    let mut model = BTreeMap::new();
    for run in 0..rkv_testkit::by_tier(2, 4) {
        let logged = open(&disk, dir.path());
        for round in 0..20 {
            // On every other round, block the flush so that reads see a sealed memtable.
            let stops = round % 2 == 0 && logged.shared.tables.read().sealed.is_none();
            disk.stop(stops);
            let mut left = logged.shared.log_bytes as usize;
            while left > 200 && (!stops || logged.shared.tables.read().sealed.is_none()) {
                let mut batch = Batch::default();
                for _ in 0..random(&mut seed) % 4 {
                    let key = key(random(&mut seed) % 300);
                    if random(&mut seed).is_multiple_of(3) {
                        batch.delete(key.clone());
                        model.remove(&key);
                    } else {
                        let value = Bytes::from(vec![b'v'; random(&mut seed) as usize % 40]);
                        batch.put(key.clone(), value.clone());
                        model.insert(key, value);
                    }
                }
                logged.apply(&batch).unwrap();
                left -= batch.bytes().min(left);
            }
            assert_matches(&logged, &model);
        }
        disk.stop(false);
        if run % 2 == 0 {
            let (start, end) = StoreKey::range(Space::Data, 1, 30..=60);
            let before = model.len();
            model.retain(|key, _| *key < start || *key >= end);
            let dropped = logged.drop_range(&start, &end).unwrap();
            assert_eq!(dropped as usize, before - model.len());
            assert_matches(&logged, &model);
        }
        drop(logged);
        let engine: BTreeMap<_, _> = disk.scan(&[], &[9]).map(Result::unwrap).collect();
        assert_eq!(engine, model, "a clean shutdown flushes everything");
    }
}

/// Verifies this also for entries that exist only in a memtable.
#[test]
fn page_is_short_only_at_end_of_range() {
    let dir = tempfile::tempdir().unwrap();
    let logged = open(&Disk::default(), dir.path());
    let all: BTreeMap<Bytes, Bytes> = (0..300).map(|n| (key(n), key(n))).collect();
    for (at, key) in all.keys().enumerate() {
        let mut batch = Batch::default();
        batch.put(key.clone(), key.clone());
        logged.apply(&batch).unwrap();
        let (first, end) = (all.keys().next().unwrap(), after(key));
        for limit in [1, 7, 128, 1_000] {
            let page = logged.page(first, &end, limit, usize::MAX).unwrap();
            assert_eq!(page.len(), limit.min(at + 1), "of {}", at + 1);
        }
    }
}

/// Interleaves reads with writes and flushes, so that remembered gaps meet later changes.
#[test]
fn random_pages_match_ordered_map() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let cached = Cached::with_capacity(disk.clone(), 48 << 10);
    let wal = Wal::with_logs_of(1 << 30, cached, dir.path()).unwrap();
    let key = |n: u64| {
        Bytes::from(
            [
                &[1, 2, 0, (n / 200) as u8, 0, 0, 0, 0],
                &n.to_be_bytes()[..],
            ]
            .concat(),
        )
    };
    let (mut seed, mut model) = (3, BTreeMap::new());
    let mut below = |bound: u64| random(&mut seed) % bound;
    for step in 0..rkv_testkit::by_tier(1_200, 12_000u64) {
        if step % 150 == 0 {
            disk.stop(false);
            wal.shared.wait_for_flush().unwrap();
            // Every other memtable stays sealed until the next rotation.
            disk.stop(step % 300 == 0);
            wal.seal(&mut wal.log.lock()).unwrap();
        }
        let (first, deletes) = (below(600), below(2) == 0);
        let mut batch = Batch::default();
        let length = [1, 1, 3, 60][below(4) as usize];
        for key in (first..first + length).map(key) {
            if deletes {
                model.remove(&key);
                batch.delete(key);
            } else {
                model.insert(key.clone(), Bytes::from(step.to_string()));
                batch.put(key, Bytes::from(step.to_string()));
            }
        }
        wal.apply(&batch).unwrap();
        let first = below(660);
        let (start, end) = (key(first), key(first + below(700)));
        let entries = [0, 1, 2, 30, usize::MAX][below(5) as usize];
        let bytes = [0, 100, usize::MAX, usize::MAX][below(4) as usize];
        let range = model.range(start.clone()..end.clone());
        let range = range.map(|(key, value)| Ok((key.clone(), value.clone())));
        let cached_page = |direction| {
            let (limit, caching) = (PageLimit { entries, bytes }, crate::Caching::Fill);
            read_page((&start, &end), direction, limit, |request, span| {
                wal.read_span(SpanRequest { caching, ..request }, span)
            })
        };
        let (found, expected) = match below(4) {
            2 => (
                cached_page(Direction::Forward),
                take_page(range, entries, bytes),
            ),
            3 => (
                cached_page(Direction::Backward),
                take_page(range.rev(), entries, bytes),
            ),
            0 => (
                wal.page(&start, &end, entries, bytes),
                take_page(range, entries, bytes),
            ),
            _ => (
                wal.page_back(&start, &end, entries, bytes),
                take_page(range.rev(), entries, bytes),
            ),
        };
        if found != expected {
            // A blocked flush would hang the WAL's destructor.
            disk.stop(false);
            assert_eq!(found, expected, "step {step}");
        }
    }
    disk.stop(false);
    drop(wal);
    let engine: BTreeMap<_, _> = disk.scan(&[], &[9]).map(Result::unwrap).collect();
    assert_eq!(engine, model);
}

#[test]
fn concurrent_reads_never_see_overwritten_engine_value() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    put(&open(&disk, dir.path()), 1, "old").unwrap();
    let wal = Wal::with_logs_of(1 << 30, disk, dir.path()).unwrap();
    put(&wal, 1, "new").unwrap();
    let (key, end) = (key(1), after(&key(1)));
    let mut delete = Batch::default();
    delete.delete(key.clone());
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for _ in 0..20_000 {
                wal.apply(&delete).unwrap();
                put(&wal, 1, "new").unwrap();
            }
        });
        while !writer.is_finished() {
            let page = wal.page(&key, &end, 1, usize::MAX).unwrap();
            let values = page.into_iter().map(|(_, value)| value);
            assert!(
                values
                    .chain(wal.get(&key).unwrap())
                    .all(|value| value == "new")
            );
        }
    });
}

#[test]
fn scan_is_a_snapshot_across_segment_rotation() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let logged = open(&disk, dir.path());
    for n in 0..50 {
        put(&logged, n, "before").unwrap();
    }
    let (start, end) = StoreKey::range(Space::Data, 1, 0..=16383);
    let scan = logged.scan(&start, &end);
    for n in 0..300 {
        put(&logged, n, "after").unwrap();
    }
    let seen: Vec<_> = scan.map(Result::unwrap).collect();
    assert_eq!(seen.len(), 50);
    assert!(seen.iter().all(|(_, value)| value == "before"));
}

/// Copies the WAL files as a crash at this moment would leave them. No flush may be running.
fn crash(from: &Path) -> tempfile::TempDir {
    let to = tempfile::tempdir().unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        // The flush thread may rename a draft at any time, and opening the WAL deletes it anyway.
        if entry.file_name() != "0.draft" {
            std::fs::copy(entry.path(), to.path().join(entry.file_name())).unwrap();
        }
    }
    to
}

#[test]
fn pushed_writes_survive_crash_at_any_point() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::default();
    let logged = open(&disk, dir.path());
    let mut seed = 9;
    for crash_at in (0..60u64).step_by(rkv_testkit::by_tier(7, 1)) {
        // Block the engine, so that the WAL and the engine are copied at the same point.
        let stopped = crash_at % 3 == 0;
        if stopped {
            logged.shared.wait_for_flush().unwrap();
            disk.stop(true);
        }
        let mut model = BTreeMap::new();
        while model.len() < 40 {
            let n = random(&mut seed) % 300;
            put(&logged, n, &crash_at.to_string()).unwrap();
            model.insert(key(n), crash_at.to_string());
            if stopped && logged.shared.tables.read().sealed.is_some() {
                break;
            }
        }
        logged.push().unwrap();
        if !stopped {
            logged.shared.wait_for_flush().unwrap();
        }
        let left = crash(dir.path());
        let engine = Disk::default();
        let all = disk.0.memory.collect(&[], &[0xff; 9]);
        let ops = all.into_iter().map(|(k, v)| Op::Put(k, v));
        let batch = Batch {
            ops: ops.collect(),
            ..Batch::default()
        };
        engine.0.memory.apply(&batch).unwrap();
        let again = open(&engine, left.path());
        for (key, value) in &model {
            assert_eq!(again.get(key).unwrap().unwrap(), *value.as_bytes());
        }
        let now: Vec<_> = logged.scan(&[], &[9]).map(Result::unwrap).collect();
        let then: Vec<_> = again.scan(&[], &[9]).map(Result::unwrap).collect();
        assert_eq!(then, now);
        disk.stop(false);
    }
}

#[test]
fn writes_are_rejected_after_failure_until_reopened() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let logged = open(&disk, dir.path());
    disk.fail(true);
    let mut taken = 0;
    let rejected = loop {
        match put(&logged, taken, "v").and_then(|()| logged.sync()) {
            Ok(()) => taken += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(rejected, Error::Broken("injected failure".to_owned()));
    assert_eq!(put(&logged, 1_000, "v"), Err(rejected.clone()));
    assert_eq!(
        (logged.push(), logged.sync()),
        (Err(rejected.clone()), Err(rejected))
    );
    drop(logged);
    assert!(Wal::with_logs_of(SMALL, disk.clone(), dir.path()).is_err());
    disk.fail(false);
    let again = open(&disk, dir.path());
    for n in 0..taken {
        assert_eq!(again.get(&key(n)).unwrap(), Some(Bytes::from("v")), "{n}");
    }
    assert_eq!(again.get(&key(1_000)).unwrap(), None);
}

#[test]
#[ignore = "system tier: slow"]
fn repeated_writes_to_a_key_are_flushed_once_per_segment() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let logged = open(&disk, dir.path());
    for _ in 0..10 * SMALL {
        put(&logged, 1, "v").unwrap();
    }
    drop(logged);
    let logs = 10 * SMALL as usize * 64 / SMALL as usize;
    assert!(disk.0.batches.load(Ordering::Relaxed) <= logs);
    let files = std::fs::read_dir(dir.path()).unwrap().count();
    assert_eq!(files, 2, "one spare file and `synced` remain");
}

fn log_of(dir: &Path, number: u64) -> PathBuf {
    let mut files = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap());
    let is_it = |file: &std::fs::DirEntry| {
        let name = file.file_name().into_string().unwrap();
        name.starts_with(&format!("{number}.")) && name.ends_with(".log")
    };
    files.find(is_it).expect("the segment exists").path()
}

#[test]
fn corrupt_segment_fails_open() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let logged = open(&disk, dir.path());
    put(&logged, 1, "acknowledged").unwrap();
    logged.sync().unwrap();
    put(&logged, 2, "behind").unwrap();
    logged.push().unwrap();
    let left = crash(dir.path());
    let log = log_of(left.path(), 1);
    let mut bytes = std::fs::read(&log).unwrap();
    bytes[30] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    let opened = Wal::with_logs_of(SMALL, Disk::default(), left.path());
    let error = opened.err().expect("the segment is corrupt");
    assert!(matches!(error, Error::Corrupt(_)), "{error}");
    assert!(error.to_string().contains("segment 1"), "{error}");
}

/// Without preallocation, each sync of the second segment would take twice as long.
#[test]
fn second_segment_uses_preallocated_file() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    std::fs::write(dir.path().join("0.draft"), "a crash left it").unwrap();
    let logged = open(&disk, dir.path());
    assert!(!dir.path().join("0.draft").exists());
    put(&logged, 0, "little").unwrap();
    logged.push().unwrap();
    assert_eq!(
        files::next_number(dir.path()).unwrap(),
        2,
        "only the first segment exists"
    );
    let spare = dir.path().join("0.spare");
    let prepared = || spare.metadata().is_ok_and(|file| file.len() == SMALL);
    let ends = Instant::now() + Duration::from_secs(20);
    for n in 0..10 {
        put(&logged, n, &"v".repeat(100)).unwrap();
    }
    while !prepared() {
        assert!(Instant::now() < ends, "no file was prepared");
        std::thread::yield_now();
    }
    let mut n = 0;
    while spare.exists() {
        n += 1;
        put(&logged, n % 10, "v").unwrap();
    }
    let second = log_of(dir.path(), 2);
    assert_eq!(second.metadata().unwrap().len(), SMALL);
    logged.sync().unwrap();
    logged.shared.wait_for_flush().unwrap();
    let left = crash(dir.path());
    let again = open(&disk, left.path());
    assert_eq!(again.get(&key(n % 10)).unwrap(), Some(Bytes::from("v")));
}
