//! Keeps a store usable when the disk fills up or the engine fails.
//!
//! Engines treat a failed write as fatal: fjall then rejects all writes, and sled all reads as
//! well. Puts are therefore rejected before the disk is full and resume when there is space. The
//! reserve leaves room for deletes and compaction. If the engine fails anyway, a background thread
//! closes and reopens it. Meanwhile reads and writes fail immediately, so that coordinators use
//! other replicas. An engine that turns out to be corrupt stays closed.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};

use crate::backend::discard::Discard;
use crate::backend::forward::forward;
use crate::backend::layout::{Compacted, Layout};
use crate::backend::{Backend, Batch, Scan, Stats};
use crate::disk::headroom::{Headroom, reserve};
use crate::disk::watch::DirWatch;
use crate::error::Error;
use crate::integrity::scrub::ScrubStep;
use crate::memory_limits::MemoryUse;
use crate::problem::Problem;

#[doc(hidden)]
pub use crate::compat::reopen_names::*;
pub use crate::disk::headroom::RESERVE_BYTES;

/// The log target under which this module was released. Log filters refer to it.
const LOG_TARGET: &str = "rkv_storage::healing";

/// Interval between free space checks during writes. A check also runs after every
/// [`CHECK_EVERY_BYTES`] written, or after [`CHECKS_PER_RESERVE`] parts of a small reserve.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

const CHECK_EVERY_BYTES: u64 = 4 << 20;
const CHECKS_PER_RESERVE: u64 = 32;

/// Interval between free space checks while idle.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum delay between attempts to reopen the engine. Doubles after each failed attempt.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);

const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);

/// Timeout for closing and reopening the engine. After it the disk counts as unresponsive, and only
/// a process restart can recover.
pub const REOPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the free and total bytes of the disk. `None` means unknown and is treated as enough
/// space.
pub type DiskSpaceFn = Box<dyn Fn() -> Option<(u64, u64)> + Send + Sync>;

/// Opens the engine. The argument is true if it replaces an engine that failed. A reopen is not
/// attempted again after [`Error::Corrupt`].
pub type Opener = Box<dyn Fn(bool) -> Result<Box<dyn Backend>, Error> + Send + Sync>;

/// An engine that is reopened when it fails.
pub struct Reopening {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

/// State shared with the reopen thread.
struct Shared {
    /// `None` during a reopen. Write-locked only while the engine is broken, and readers never
    /// block on it.
    engine: RwLock<Option<Box<dyn Backend>>>,
    opener: Opener,
    space: DiskSpaceFn,
    is_broken: AtomicBool,
    /// Incremented on each reopen, under the write lock of `engine`.
    generation: AtomicU64,
    /// Generation that received the first write since the last push; 0 if none. A push in another
    /// generation does not cover that write.
    unpushed: AtomicU64,
    failure: Mutex<Failure>,
    /// Notified when the engine fails and on shutdown.
    failed: Condvar,
    /// Locked during a free space check.
    space_check: Mutex<SpaceCheck>,
    /// Free and total bytes, if the last check found the disk full.
    full: Mutex<Option<(u64, u64)>>,
    /// Whether `full` is set, for lock-free reads on hot paths.
    is_full: AtomicBool,
    /// Bytes written inline since the last free space check.
    inline_bytes: AtomicU64,
    /// The bytes that may be written between two checks.
    check_every_bytes: AtomicU64,
    /// The store's directory, which also has the ballast.
    dir: OnceLock<DirWatch>,
}

#[derive(Default)]
struct Failure {
    /// Why the engine failed or could not be reopened.
    cause: String,
    /// When the current reopen started.
    reopening_since: Option<Instant>,
    is_closing: bool,
}

#[derive(Default)]
struct SpaceCheck {
    checked_at: Option<Instant>,
    written: u64,
}

/// A read guard on the current engine.
struct EngineGuard<'a> {
    engine: MappedRwLockReadGuard<'a, Box<dyn Backend>>,
    generation: u64,
}

impl Shared {
    fn engine(&self) -> Result<EngineGuard<'_>, Error> {
        // Only the replacement of a broken engine takes the write lock.
        let guard = match self.is_broken.load(Ordering::Relaxed) {
            true => None,
            false => self.engine.try_read(),
        };
        let engine = guard.and_then(|guard| RwLockReadGuard::try_map(guard, Option::as_ref).ok());
        match engine {
            Some(engine) => Ok(EngineGuard {
                engine,
                generation: self.generation.load(Ordering::Relaxed),
            }),
            None => Err(Error::Broken(self.failure.lock().cause.clone())),
        }
    }

    fn engine_to_write(&self) -> Result<EngineGuard<'_>, Error> {
        let guard = self.engine()?;
        let _ = self.unpushed.compare_exchange(
            0,
            guard.generation,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        Ok(guard)
    }

    fn engine_to_push(&self) -> Result<EngineGuard<'_>, Error> {
        // The caller receives the outcome of these writes, so clear the record.
        let wrote = self.unpushed.swap(0, Ordering::Relaxed);
        let guard = self.engine()?;
        if wrote != 0 && wrote != guard.generation {
            // The current engine is healthy, so do not mark it as failed.
            return Err(Error::Broken(
                "the engine failed before these writes were flushed".to_owned(),
            ));
        }
        Ok(guard)
    }

    /// Runs `call` and marks the engine as failed on [`Error::Broken`]. Engines panic on unexpected
    /// data, so a panic counts as that error.
    fn watch<T>(
        &self,
        guard: EngineGuard<'_>,
        call: impl FnOnce(&dyn Backend) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let result = catch_unwind(AssertUnwindSafe(|| call(&**guard.engine)))
            .unwrap_or_else(|_| Err(Error::Broken("the engine panicked".to_owned())));
        if let Err(Error::Broken(cause)) = &result {
            // The guard is still held, so this cannot mark a replacement engine as failed.
            self.fail(cause);
        }
        result
    }

    fn fail(&self, cause: &str) {
        let mut failure = self.failure.lock();
        if !self.is_broken.swap(true, Ordering::Relaxed) {
            failure.cause = cause.to_owned();
            self.failed.notify_all();
        }
    }

    /// Rejects a batch of values while the disk is nearly full, or the directory is gone.
    fn admit(&self, batch: &Batch) -> Result<(), Error> {
        if !batch.needs_room() {
            return Ok(());
        }
        let mut space_check = self.space_check.lock();
        space_check.written += batch.bytes() as u64 + self.inline_bytes.swap(0, Ordering::Relaxed);
        let is_fresh = space_check
            .checked_at
            .is_some_and(|at| at.elapsed() < CHECK_INTERVAL);
        if !is_fresh || space_check.written >= self.check_every_bytes.load(Ordering::Relaxed) {
            self.check_space(&mut space_check);
        }
        self.write_error().map_or(Ok(()), Err)
    }

    fn write_error(&self) -> Option<Error> {
        let full = || self.is_full().then_some(Error::Full);
        self.dir_error().or_else(full)
    }

    fn dir_error(&self) -> Option<Error> {
        self.dir.get()?.write_error()
    }

    fn check_space(&self, space_check: &mut SpaceCheck) {
        space_check.checked_at = Some(Instant::now());
        space_check.written = 0;
        self.inline_bytes.store(0, Ordering::Relaxed);
        if let Some(dir) = self.dir.get() {
            dir.check();
        }
        let seen = (self.space)();
        if let Some((_, total)) = seen {
            let bytes = CHECK_EVERY_BYTES.min(reserve(total) / CHECKS_PER_RESERVE);
            self.check_every_bytes.store(bytes, Ordering::Relaxed);
        }
        let full = seen.filter(|space| {
            let headroom = Headroom::new(*space, || self.store_bytes());
            headroom.free < headroom.reserve || self.is_full() && headroom.is_full()
        });
        self.is_full.store(full.is_some(), Ordering::Relaxed);
        *self.full.lock() = full;
    }

    fn store_bytes(&self) -> u64 {
        self.engine().map_or(0, |guard| guard.engine.stats().bytes)
    }

    fn grow_ballast(&self) {
        if let Some(dir) = self.dir.get().map(DirWatch::dir)
            && let Err(error) = crate::disk::ballast::grow(dir, || self.store_bytes())
        {
            tracing::debug!(target: LOG_TARGET, %error, "failed to grow the ballast; will retry");
        }
    }

    fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Monitors free space and reopens the engine after failures, until shutdown.
    fn monitor(&self) {
        let mut delay = MIN_RETRY_DELAY;
        let mut last = None;
        loop {
            let mut failure = self.failure.lock();
            while !failure.is_closing && !self.is_broken.load(Ordering::Relaxed) {
                if self
                    .failed
                    .wait_for(&mut failure, IDLE_CHECK_INTERVAL)
                    .timed_out()
                {
                    drop(failure);
                    let mut space_check = self.space_check.lock();
                    if space_check
                        .checked_at
                        .is_none_or(|at| at.elapsed() >= IDLE_CHECK_INTERVAL)
                    {
                        self.check_space(&mut space_check);
                    }
                    drop(space_check);
                    self.grow_ballast();
                    failure = self.failure.lock();
                }
            }
            let again = last.map_or_else(Instant::now, |last: Instant| last + delay);
            while !failure.is_closing && Instant::now() < again {
                self.failed.wait_until(&mut failure, again);
            }
            if failure.is_closing {
                return;
            }
            failure.reopening_since = Some(Instant::now());
            drop(failure);
            delay = match self.reopen() {
                Ok(()) => MIN_RETRY_DELAY,
                Err(error @ Error::Corrupt(_)) => {
                    tracing::error!(target: LOG_TARGET, %error, "failed to reopen the storage engine; giving up");
                    return;
                }
                Err(_) => (delay * 2).min(MAX_RETRY_DELAY),
            };
            last = Some(Instant::now());
        }
    }

    /// Closes the engine, if it is open, and reopens it.
    fn reopen(&self) -> Result<(), Error> {
        // Drop the old engine first, because it holds the directory lock. It may panic again.
        let old = self.engine.write().take();
        let _ = catch_unwind(AssertUnwindSafe(move || drop(old)));
        let opened = (self.opener)(true);
        // Lock `engine` before `failure`, in the same order as the engine's users.
        let mut engine = self.engine.write();
        let mut failure = self.failure.lock();
        failure.reopening_since = None;
        match opened {
            Ok(fresh) => {
                *engine = Some(fresh);
                self.generation.fetch_add(1, Ordering::Relaxed);
                self.is_broken.store(false, Ordering::Relaxed);
                tracing::info!(
                    target: LOG_TARGET,
                    "the storage engine was opened again after a failure: {}",
                    failure.cause
                );
                Ok(())
            }
            Err(error) => {
                failure.cause = error.reason();
                Err(error)
            }
        }
    }

    /// Returns whether the current reopen has timed out.
    fn is_lost(&self) -> bool {
        let since = self.failure.lock().reopening_since;
        since.is_some_and(|since| since.elapsed() > REOPEN_TIMEOUT)
    }
}

impl Reopening {
    /// Opens the engine and starts the thread that reopens it after failures.
    pub fn open(opener: Opener, space: DiskSpaceFn) -> Result<Reopening, Error> {
        let engine = opener(false)?;
        let shared = Arc::new(Shared {
            engine: RwLock::new(Some(engine)),
            opener,
            space,
            is_broken: AtomicBool::new(false),
            generation: AtomicU64::new(1),
            unpushed: AtomicU64::new(0),
            failure: Mutex::default(),
            failed: Condvar::new(),
            space_check: Mutex::default(),
            full: Mutex::default(),
            is_full: AtomicBool::new(false),
            inline_bytes: AtomicU64::new(0),
            check_every_bytes: AtomicU64::new(CHECK_EVERY_BYTES),
            dir: OnceLock::new(),
        });
        let thread_shared = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("rkv-healer".to_owned())
            .spawn(move || thread_shared.monitor())
            .map_err(|error| Error::from_io(&error))?;
        Ok(Reopening {
            shared,
            thread: Some(thread),
        })
    }

    /// Watches the store's directory, and keeps a [`ballast`](crate::disk::ballast) in it.
    pub(crate) fn in_dir(self, dir: &Path) -> Reopening {
        self.shared.dir.get_or_init(|| DirWatch::new(dir));
        self.shared.grow_ballast();
        self
    }
}

impl Drop for Reopening {
    fn drop(&mut self) {
        self.shared.failure.lock().is_closing = true;
        self.shared.failed.notify_all();
        // Joining would block for as long as the disk is unresponsive.
        if !self.shared.is_lost() {
            let _ = self.thread.take().map(JoinHandle::join);
        }
    }
}

impl Reopening {
    /// Calls the engine, which is reopened if the call breaks it.
    fn watched<T>(&self, call: impl FnOnce(&dyn Backend) -> Result<T, Error>) -> Result<T, Error> {
        self.shared.watch(self.shared.engine()?, call)
    }

    /// Calls the engine, or returns the default value while it is unavailable.
    fn or_default<T: Default>(&self, call: impl FnOnce(&dyn Backend) -> T) -> T {
        let guard = self.shared.engine();
        guard.map(|it| call(&**it.engine)).unwrap_or_default()
    }
}

impl Backend for Reopening {
    forward!((watched) get, page, page_back, read_span, compact, upgrade_layout, fetch);
    forward!((or_default) expect, takes_at_once, discards_concurrently, take_damaged);
    forward!((or_default) memory_use, stats, is_congested, is_cached, awaited_bytes, read_latency);

    fn look(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        // A panic of the caller is no failure of the engine.
        let (guard, mut seen) = (self.shared.engine()?, Ok(()));
        let mut contained =
            |value: Option<&[u8]>| seen = catch_unwind(AssertUnwindSafe(|| see(value)));
        let result = (self.shared).watch(guard, |engine| engine.look(key, &mut contained));
        seen.map_or_else(|panic| resume_unwind(panic), |()| result)
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.shared.admit(batch)?;
        let guard = self.shared.engine_to_write()?;
        self.shared.watch(guard, |engine| engine.apply(batch))
    }

    /// Declines after a few megabytes, which sends a write through the writer thread and triggers a
    /// free space check.
    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        let shared = &self.shared;
        let check_every_bytes = shared.check_every_bytes.load(Ordering::Relaxed);
        let is_check_due = shared.inline_bytes.load(Ordering::Relaxed) >= check_every_bytes;
        if is_check_due || shared.write_error().is_some() {
            return None;
        }
        let guard = shared.engine().ok()?;
        let mut bytes = 0;
        let mut counted = || {
            let batch = make();
            bytes = batch.bytes() as u64;
            batch
        };
        let applied = shared.watch(guard, |it| it.apply_at_once(&mut counted).transpose());
        shared.inline_bytes.fetch_add(bytes, Ordering::Relaxed);
        applied.transpose()
    }

    fn push_at_once(&self) -> Option<Result<(), Error>> {
        self.watched(|it| it.push_at_once().transpose()).transpose()
    }

    fn life(&self) -> u64 {
        self.shared.generation.load(Ordering::Relaxed)
    }

    fn push(&self) -> Result<(), Error> {
        let guard = self.shared.engine_to_push()?;
        self.shared.watch(guard, |engine| engine.push())
    }

    fn sync(&self) -> Result<(), Error> {
        let guard = self.shared.engine_to_push()?;
        self.shared.watch(guard, |engine| engine.sync())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        match self.shared.engine() {
            Ok(guard) => guard.engine.scan(start, end),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn drop_range(&self, start: &[u8], end: &[u8]) -> Result<u64, Error> {
        let guard = self.shared.engine_to_write()?;
        self.shared
            .watch(guard, |engine| engine.drop_range(start, end))
    }

    fn tidy(&self, live: u64, prepare: &dyn Fn() -> Result<(), Error>) -> Result<(), Error> {
        // A compaction would fail the engine, which could then not be reopened for reads.
        self.shared.dir_error().map_or(Ok(()), Err)?;
        self.watched(|engine| engine.tidy(live, prepare))
    }

    fn discard(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        // A reopen loses unpushed deletes, so push them in the same generation.
        self.watched(|engine| engine.discard(discard).and_then(|()| engine.push()))
    }

    /// Reports [`Layout::Released`] while the engine is being reopened.
    fn layout(&self) -> Layout {
        let guard = self.shared.engine();
        guard.map_or(Layout::Released, |guard| guard.engine.layout())
    }

    fn scrub(&self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error> {
        let guard = self.shared.engine()?;
        // A step that fails has written nothing, so it is no reason to reopen the engine.
        guard.engine.scrub(cursor, max_bytes)
    }

    fn problems(&self) -> Vec<Problem> {
        let full = *self.shared.full.lock();
        let full = full.map(|(free, total)| Problem::disk_full(free, total));
        let failing = self.shared.is_broken.load(Ordering::Relaxed);
        let failing = failing.then(|| Problem::disk_failing(&self.shared.failure.lock().cause));
        let gone = self.shared.dir.get().and_then(DirWatch::problem);
        full.into_iter().chain(failing.or(gone)).collect()
    }

    fn refusal(&self) -> Option<Error> {
        self.shared.write_error()
    }

    fn is_lost(&self) -> bool {
        self.shared.is_lost() || self.or_default(|engine| engine.is_lost())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::memory::Memory;
    use std::sync::Arc;

    fn put(key: &'static str) -> Batch {
        let mut batch = Batch::default();
        batch.put(Bytes::from(key), Bytes::from("v"));
        batch
    }

    #[test]
    fn panic_of_a_reader_does_not_fail_the_engine() {
        let opener: Opener = Box::new(|_| Ok(Box::new(Memory::new())));
        let engine = Reopening::open(opener, Box::new(|| None)).unwrap();
        let read = || engine.look(b"a", &mut |_| panic!("injected panic"));
        assert!(catch_unwind(AssertUnwindSafe(read)).is_err());
        assert!(engine.problems().is_empty() && engine.life() == 1);
    }

    #[test]
    fn full_disk_rejects_puts_until_space_is_freed() {
        let free = Arc::new(AtomicU64::new(1 << 40));
        let seen = Arc::clone(&free);
        let healing = Reopening::open(
            Box::new(|_| Ok(Box::new(Memory::new()))),
            Box::new(move || Some((seen.load(Ordering::Relaxed), 1 << 40))),
        )
        .unwrap();
        healing.apply(&put("a")).unwrap();
        free.store(1 << 20, Ordering::Relaxed);
        let until = |full: bool| {
            while (healing.apply(&put("b")) == Err(Error::Full)) != full {
                std::thread::yield_now();
            }
        };
        until(true);
        assert_eq!(healing.get(b"a").unwrap(), Some(Bytes::from("v")));
        let mut deletes = Batch::default();
        deletes.delete(Bytes::from("a"));
        healing.apply(&deletes).unwrap();
        assert_eq!(healing.get(b"a").unwrap(), None);
        free.store(1 << 40, Ordering::Relaxed);
        until(false);
    }

    /// An engine that fails writes on demand and panics on one key, as a real engine does on a
    /// corrupt page.
    struct Failing(Memory, Arc<AtomicBool>);

    impl Backend for Failing {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
            assert_ne!(key, b"bad");
            self.0.get(key)
        }
        fn apply(&self, batch: &Batch) -> Result<(), Error> {
            match self.1.load(Ordering::Relaxed) {
                true => Err(Error::Broken("no space left on device".into())),
                false => self.0.apply(batch),
            }
        }
        fn push(&self) -> Result<(), Error> {
            Ok(())
        }
        fn sync(&self) -> Result<(), Error> {
            Ok(())
        }
        fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
            self.0.scan(start, end)
        }
        fn stats(&self) -> Stats {
            self.0.stats()
        }
    }

    #[test]
    fn engine_is_reopened_after_panic() {
        let opener: Opener = Box::new(|_| Ok(Box::new(Failing(Memory::new(), Arc::default()))));
        let healing = Reopening::open(opener, Box::new(|| None)).unwrap();
        healing.apply(&put("old")).unwrap();
        assert!(matches!(healing.get(b"bad"), Err(Error::Broken(_))));
        while healing.get(b"k").is_err() {
            std::thread::yield_now();
        }
        // The old entry is gone, which shows that this is a new engine.
        assert_eq!(healing.get(b"old").unwrap(), None);
        healing.apply(&put("k")).unwrap();
        assert_eq!(healing.get(b"k").unwrap(), Some(Bytes::from("v")));
    }

    fn count(count: &Arc<AtomicU64>) -> u64 {
        count.load(Ordering::Relaxed)
    }

    /// Also verifies that later writes do not close the replacement.
    #[test]
    fn failed_engine_is_replaced_once() {
        let (failing, opened) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU64::new(0)),
        );
        let (flag, counter) = (Arc::clone(&failing), Arc::clone(&opened));
        let opener: Opener = Box::new(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            match flag.load(Ordering::Relaxed) {
                true => Err(Error::Broken("still".into())),
                false => Ok(Box::new(Failing(Memory::new(), Arc::clone(&flag)))),
            }
        });
        let healing = Reopening::open(opener, Box::new(|| None)).unwrap();
        healing.apply(&put("a")).unwrap();
        failing.store(true, Ordering::Relaxed);
        assert!(matches!(healing.apply(&put("b")), Err(Error::Broken(_))));
        assert!(healing.push().is_err(), "the write's outcome is unknown");
        assert!(healing.get(b"a").is_err(), "reads fail during a reopen");
        assert_eq!(healing.problems().len(), 1);
        while count(&opened) < 2 {
            std::thread::yield_now();
        }
        failing.store(false, Ordering::Relaxed);
        while healing.get(b"a").is_err() {
            std::thread::yield_now();
        }
        assert_eq!(healing.problems(), []);
        let opened_until_now = count(&opened);
        for _ in 0..10 {
            healing.apply(&put("c")).unwrap();
            healing.push().unwrap();
            healing.sync().unwrap();
        }
        assert_eq!(healing.get(b"c").unwrap(), Some(Bytes::from("v")));
        assert_eq!(count(&opened), opened_until_now);
    }

    /// An engine that blocks on close, as on an unresponsive disk.
    struct Hanging(Failing, Arc<Mutex<()>>);

    impl Backend for Hanging {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
            self.0.get(key)
        }
        fn apply(&self, batch: &Batch) -> Result<(), Error> {
            self.0.apply(batch)
        }
        fn push(&self) -> Result<(), Error> {
            Ok(())
        }
        fn sync(&self) -> Result<(), Error> {
            Ok(())
        }
        fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
            self.0.scan(start, end)
        }
        fn stats(&self) -> Stats {
            self.0.stats()
        }
    }

    impl Drop for Hanging {
        fn drop(&mut self) {
            drop(self.1.lock());
        }
    }

    #[test]
    fn requests_do_not_wait_for_failed_engine_to_close() {
        let disk = Arc::new(Mutex::new(()));
        let engine_disk = Arc::clone(&disk);
        let opener: Opener = Box::new(move |_| {
            let failing = Failing(Memory::new(), Arc::default());
            Ok(Box::new(Hanging(failing, Arc::clone(&engine_disk))))
        });
        let healing = Reopening::open(opener, Box::new(|| None)).unwrap();
        let guard = disk.lock();
        assert!(healing.get(b"bad").is_err());
        while healing.shared.failure.lock().reopening_since.is_none() {
            std::thread::yield_now();
        }
        // These calls would deadlock if they waited for the engine.
        assert!(healing.get(b"k").is_err() && healing.apply(&put("k")).is_err());
        assert!(!healing.is_lost(), "a minute has not passed");
        drop(guard);
        while healing.get(b"k").is_err() {
            std::thread::yield_now();
        }
    }
}
