//! Tests custom backends, and that the contract tests find their defects.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::{Bound, ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_storage::{
    BackendKind, Batch, CustomBackend, Direction, Engine, Error, MemoryLimits, Op, OpenError,
    Opened, contract, open_backend,
};

/// The defect of a [`TestEngine`].
#[derive(Debug, Clone, Copy, PartialEq, Default)]
enum Defect {
    #[default]
    None,
    IgnoresDirection,
    IncludesEnd,
    ExcludesStart,
    IgnoresDeletes,
    GetFindsNothing,
    ForgetsOnClose,
    FlushDoesNothing,
    TearsBatches,
    TruncatesLargeValues,
    PanicsOnLongKeys,
}

/// A map with a log of operations, which is written when it is flushed.
#[derive(Default)]
struct TestEngine {
    defect: Defect,
    entries: Mutex<BTreeMap<Bytes, Bytes>>,
    unflushed: Mutex<Vec<u8>>,
    log: Option<File>,
    probe: Arc<Probe>,
}

/// Observes and controls the engines of one backend.
#[derive(Default)]
struct Probe {
    opened: AtomicUsize,
    closed: AtomicUsize,
    fails_once: AtomicBool,
}

impl TestEngine {
    fn open(dir: &Path, defect: Defect, probe: &Arc<Probe>) -> io::Result<TestEngine> {
        let path = dir.join("log");
        let log = File::options().create(true).append(true).open(&path)?;
        let (mut data, mut entries) = (Bytes::from(fs::read(path)?), BTreeMap::new());
        while !data.is_empty() && defect != Defect::ForgetsOnClose {
            let mut field = || {
                let length = u32::from_le_bytes(data.split_to(4)[..].try_into().unwrap());
                (length != u32::MAX).then(|| data.split_to(length as usize))
            };
            match (field().unwrap(), field()) {
                (key, Some(value)) => entries.insert(key, value),
                (key, None) => entries.remove(&key),
            };
        }
        probe.opened.fetch_add(1, Ordering::SeqCst);
        Ok(TestEngine {
            defect,
            entries: Mutex::new(entries),
            unflushed: Mutex::default(),
            log: Some(log),
            probe: Arc::clone(probe),
        })
    }
}

impl Engine for TestEngine {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let value = self.entries.lock().get(key).cloned();
        Ok(value.filter(|_| self.defect != Defect::GetFindsNothing))
    }

    fn range(
        &self,
        keys: Range<&[u8]>,
        direction: Direction,
        visit: &mut dyn FnMut(Bytes, Bytes) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let bounds = match self.defect {
            Defect::IncludesEnd => (Bound::Included(keys.start), Bound::Included(keys.end)),
            Defect::ExcludesStart => (Bound::Excluded(keys.start), Bound::Excluded(keys.end)),
            _ => (Bound::Included(keys.start), Bound::Excluded(keys.end)),
        };
        let entries = self.entries.lock();
        let mut range = entries.range::<[u8], _>(bounds);
        let visit = |(key, value): (&Bytes, &Bytes)| visit(key.clone(), value.clone());
        let _ = match direction == Direction::Forward || self.defect == Defect::IgnoresDirection {
            true => range.try_for_each(visit),
            false => range.rev().try_for_each(visit),
        };
        Ok(())
    }

    fn write(&self, batch: &[Op]) -> io::Result<()> {
        assert!(batch.is_sorted_by(|one, next| one.key() < next.key()));
        assert!(!self.probe.fails_once.swap(false, Ordering::SeqCst), "oops");
        for (n, op) in batch.iter().enumerate() {
            assert!(self.defect != Defect::PanicsOnLongKeys || op.key().len() < 512);
            let value = match op {
                Op::Put(_, value) if self.defect == Defect::TruncatesLargeValues => {
                    Some(value.slice(..value.len().min(1 << 20)))
                }
                Op::Put(_, value) => Some(value.clone()),
                Op::Delete(_) if self.defect == Defect::IgnoresDeletes => continue,
                Op::Delete(_) => None,
            };
            for field in [Some(op.key()), value.as_ref()] {
                let length = field.map_or(u32::MAX, |field| field.len() as u32);
                let mut unflushed = self.unflushed.lock();
                unflushed.extend(length.to_le_bytes());
                unflushed.extend_from_slice(field.map_or(&[], |field| &field[..]));
            }
            match value {
                Some(value) => self.entries.lock().insert(op.key().clone(), value),
                None => self.entries.lock().remove(op.key()),
            };
            if self.defect == Defect::TearsBatches && n == 20 {
                self.sync()?;
            }
        }
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        match self.defect {
            Defect::FlushDoesNothing => Ok(()),
            _ => self.sync(),
        }
    }

    fn sync(&self) -> io::Result<()> {
        let unflushed = std::mem::take(&mut *self.unflushed.lock());
        self.log.as_ref().unwrap().write_all(&unflushed)
    }
}

impl Drop for TestEngine {
    fn drop(&mut self) {
        self.probe.closed.fetch_add(1, Ordering::SeqCst);
    }
}

fn backend(name: &str, defect: Defect) -> CustomBackend {
    CustomBackend::new(name, move |dir| {
        TestEngine::open(dir, defect, &Arc::default())
    })
}

fn open(backend: &CustomBackend, dir: &Path) -> Result<Opened, OpenError> {
    let limits = MemoryLimits::default();
    open_backend(BackendKind::Fjall, Some(backend), dir, limits)
}

fn put(key: &'static str) -> Batch {
    let mut batch = Batch::default();
    batch.put(
        Bytes::from_iter([1].into_iter().chain(key.bytes())),
        "v".into(),
    );
    batch
}

#[test]
#[ignore = "system tier: slow"]
fn correct_engines_pass_the_contract() {
    let volatile = CustomBackend::volatile("map", TestEngine::default);
    for backend in [backend("test", Defect::None), volatile] {
        let dir = tempfile::tempdir().unwrap();
        contract::check(&backend, dir.path()).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}

#[test]
#[ignore = "system tier: slow"]
fn contract_finds_each_defect() {
    for (defect, test, reason) in [
        (Defect::IgnoresDirection, "entries_match", "out of order"),
        (Defect::IncludesEnd, "entries_match", "outside the range"),
        (Defect::ExcludesStart, "entries_match", "a scan returned"),
        (Defect::IgnoresDeletes, "entries_match", "a full scan"),
        (Defect::GetFindsNothing, "entries_match", "`get`"),
        (Defect::ForgetsOnClose, "writes_survive", "0 entries"),
        (Defect::FlushDoesNothing, "flushed_writes", "`flush`"),
        (Defect::TearsBatches, "crash_leaves", "part of a batch"),
        (Defect::TruncatesLargeValues, "edge_case", "checksum"),
        (Defect::PanicsOnLongKeys, "edge_case", "panicked"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let found = contract::check(&backend("test", defect), dir.path()).unwrap_err();
        let is_expected = found.test.starts_with(test) && found.reason.contains(reason);
        assert!(is_expected, "{defect:?}: {found}");
    }
}

#[test]
fn directory_opens_only_with_the_backend_that_wrote_it() {
    let (one, other) = (backend("one", Defect::None), backend("other", Defect::None));
    let choices = [
        ("one", Some(&one)),
        ("other", Some(&other)),
        ("fjall", None),
    ];
    for (written_by, custom) in choices {
        let dir = tempfile::tempdir().unwrap();
        let limits = MemoryLimits::default();
        let open = |custom| open_backend(BackendKind::Fjall, custom, dir.path(), limits);
        open(custom).unwrap().backend.apply(&put("a")).unwrap();
        for (name, custom) in choices.into_iter().filter(|it| it.0 != written_by) {
            let Err(OpenError::OtherBackend { holds, wanted, .. }) = open(custom) else {
                panic!("{name} did not reject the data of {written_by}");
            };
            assert_eq!((&*holds, &*wanted), (written_by, name));
        }
        let again = open(custom).unwrap();
        assert!(!again.fresh && again.lost.is_none());
        assert!(again.backend.get(b"\x01a").unwrap().is_some());
    }
}

#[test]
fn invalid_name_or_conflicting_configuration_creates_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    for name in [
        "",
        "fjall",
        "memory",
        "My Log",
        "a\nb",
        "../x",
        &"x".repeat(33),
    ] {
        let error = open(&backend(name, Defect::None), &store).err().unwrap();
        assert!(matches!(error, OpenError::InvalidName(_)), "{error}");
    }
    let (custom, limits) = (backend("test", Defect::None), MemoryLimits::default());
    let error = open_backend(BackendKind::Sled, Some(&custom), &store, limits).err();
    assert!(matches!(error, Some(OpenError::Conflict { .. })));
    assert!(!store.exists());
}

#[test]
fn engine_that_fails_to_open_is_not_quarantined() {
    let dir = tempfile::tempdir().unwrap();
    let (store, working) = (dir.path().join("store"), backend("test", Defect::None));
    let opened = open(&working, &store).unwrap();
    opened.backend.apply(&put("a")).unwrap();
    drop(opened);
    type Open = fn(&Path) -> io::Result<TestEngine>;
    let failures: [(Open, &str); 2] = [
        (|_| Err(io::ErrorKind::InvalidData.into()), "invalid data"),
        (|_| panic!("oops"), "panicked: oops"),
    ];
    for (failing, text) in failures {
        let error = open(&CustomBackend::new("test", failing), &store).err();
        let Some(OpenError::Engine { source, .. }) = error else {
            panic!("{error:?}");
        };
        assert_eq!(source.to_string(), text);
    }
    let opened = open(&working, &store).unwrap();
    assert!(!opened.fresh && opened.lost.is_none());
    assert!(rkv_storage::folders_set_aside(&store).is_empty());
}

#[test]
fn lost_data_is_reported_and_foreign_data_is_rejected() {
    let (dir, custom) = (tempfile::tempdir().unwrap(), backend("test", Defect::None));
    drop(open(&custom, dir.path()).unwrap());
    fs::remove_file(dir.path().join("custom/log")).unwrap();
    let opened = open(&custom, dir.path()).unwrap();
    assert!(opened.fresh && opened.lost.is_some());
    opened.backend.apply(&put("a")).unwrap();
    drop(opened);

    let shared = dir.path().join("custom");
    let ignores_its_directory = CustomBackend::new("test", move |_| {
        TestEngine::open(&shared, Defect::None, &Arc::default())
    });
    let error = open(&ignores_its_directory, &dir.path().join("new")).err();
    assert!(matches!(error, Some(OpenError::Engine { .. })), "{error:?}");
}

#[test]
fn failed_engine_is_dropped_before_it_is_reopened() {
    let (dir, probe) = (tempfile::tempdir().unwrap(), Arc::new(Probe::default()));
    let shared = Arc::clone(&probe);
    let custom = CustomBackend::new("test", move |dir| {
        let opened = shared.opened.load(Ordering::SeqCst);
        assert_eq!(opened, shared.closed.load(Ordering::SeqCst));
        TestEngine::open(dir, Defect::None, &shared)
    });
    let backend = open(&custom, dir.path()).unwrap().backend;
    backend.apply(&put("a")).unwrap();
    backend.push().unwrap();
    let mut scan = backend.scan(&[1], &[2]);
    probe.fails_once.store(true, Ordering::SeqCst);
    let error = backend.apply(&put("b")).unwrap_err();
    assert_eq!(
        error,
        Error::Broken("`write` of test: panicked: oops".into())
    );
    let deadline = Instant::now() + Duration::from_secs(20);
    while backend.apply(&put("b")).is_err() {
        assert!(Instant::now() < deadline, "{:?}", backend.problems());
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(probe.opened.load(Ordering::SeqCst), 2);
    assert_eq!(scan.next(), Some(Err(Error::Closed)));
    assert_eq!(backend.scan(&[1], &[2]).count(), 2);
}

#[test]
fn reopened_engine_does_not_serve_a_user_that_restarts_on_lost_writes() {
    let (dir, probe) = (tempfile::tempdir().unwrap(), Arc::new(Probe::default()));
    let shared = Arc::clone(&probe);
    let custom = CustomBackend::new("test", move |dir| {
        TestEngine::open(dir, Defect::None, &shared)
    });
    let backend = open(&custom, dir.path()).unwrap().backend;
    let losses = backend.losses().unwrap();
    losses.restart_on_unsynced();
    probe.fails_once.store(true, Ordering::SeqCst);
    backend.apply(&put("a")).unwrap_err();
    let deadline = Instant::now() + Duration::from_secs(20);
    while !backend.problems().is_empty() && losses.is_empty() {
        assert!(Instant::now() < deadline, "{:?}", backend.problems());
        std::thread::sleep(Duration::from_millis(5));
    }
    let extent = losses.needs_restart().map(|loss| loss.extent);
    assert_eq!(extent, Some(rkv_storage::LossExtent::Unsynced));
    assert!(backend.get(b"\x01a").is_err());
}
