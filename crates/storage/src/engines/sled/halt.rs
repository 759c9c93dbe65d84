//! Halts sled after a failed write, so that no thread waits for its log forever.
//!
//! Once sled's *global error* is set, it writes nothing more, and its flushes fail instead of
//! waiting. It mishandles that error in two ways:
//!
//! - A failed blob write does not set it, and leaves a log buffer that is never written. Every later
//!   flush blocks, including the one that closes the database and releases its file lock.
//! - Some failed log writes set it, but do not wake the threads that wait for them.
//!
//! sled has no function that sets the error. However, databases that are opened from clones of one
//! configuration share it. This module therefore opens a temporary database whose log is a FIFO, to
//! which positioned writes always fail.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::stat::Mode;
use parking_lot::Mutex;

use crate::error::Error;

/// Interval between checks of sled's global error, and between attempts to set it.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The smallest cache that sled accepts.
const MIN_CACHE_BYTES: u64 = 256;

/// Records the first failure of a database, and halts the database. If that has not succeeded when
/// the watchdog is dropped, its thread keeps trying, and closes the database afterwards.
pub(super) struct Watchdog {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    database: sled::Db,
    failure: OnceLock<Error>,
    is_closing: AtomicBool,
    /// Serializes halts, because opening the temporary database clears the global error.
    halting: Mutex<()>,
}

impl Watchdog {
    pub(super) fn start(database: &sled::Db) -> io::Result<Watchdog> {
        let shared = Arc::new(Shared {
            database: database.clone(),
            failure: OnceLock::new(),
            is_closing: AtomicBool::new(false),
            halting: Mutex::default(),
        });
        let thread_shared = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("rkv-sled-watch".to_owned())
            .spawn(move || thread_shared.watch())?;
        Ok(Watchdog {
            shared,
            thread: Some(thread),
        })
    }

    /// Returns the first failure, if there was one.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.shared.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Records a failure and halts the database. If it cannot be halted now, the thread retries.
    pub(super) fn fail(&self, error: &Error) {
        if self.shared.failure.set(error.clone()).is_ok()
            && let Err(error) = self.shared.halt()
        {
            tracing::warn!(
                target: "rkv_storage::sled",
                %error, "failed to halt sled, so it cannot be reopened yet; retrying"
            );
        }
    }

    /// Returns whether sled has stopped writing for good.
    pub(super) fn is_halted(&self) -> bool {
        let _halting = self.shared.halting.lock();
        self.shared.has_global_error()
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.shared.is_closing.store(true, Ordering::Release);
        let is_halt_pending = self.check().is_err() && !self.is_halted();
        if let Some(thread) = self.thread.take().filter(|_| !is_halt_pending) {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn has_global_error(&self) -> bool {
        self.database.context.global_error().is_err()
    }

    /// Runs until the database is halted, or closes without having failed.
    fn watch(&self) {
        loop {
            let is_closing = self.is_closing.load(Ordering::Acquire);
            let is_done = match self.failure.get().is_some() || self.has_global_error() {
                true => self.halt().is_ok(),
                false => is_closing,
            };
            if is_done {
                return;
            }
            std::thread::park_timeout(CHECK_INTERVAL);
        }
    }

    /// Sets the global error, and wakes the threads that wait for the log.
    fn halt(&self) -> sled::Result<()> {
        let _halting = self.halting.lock();
        if self.has_global_error() {
            self.wake_waiters();
            return Ok(());
        }
        // The usual temporary directory may be on the full disk.
        self.halt_from(Path::new("/dev/shm"))
            .or_else(|_| self.halt_from(&std::env::temp_dir()))
    }

    /// Halts the database by means of a temporary one in `parent`.
    fn halt_from(&self, parent: &Path) -> sled::Result<()> {
        let dir = tempfile::TempDir::with_prefix_in("rkv-sled-halt", parent)?;
        let halted = self.halt_in(dir.path());
        // `TempDir` needs file descriptors to clean up, and the process may have none left.
        let _ = fs::remove_file(dir.path().join("db"));
        let _ = fs::remove_file(dir.path().join("conf"));
        let _ = fs::remove_dir(dir.path().join("blobs"));
        let _ = fs::remove_dir(dir.path());
        halted
    }

    /// Opens the temporary database in the empty directory `dir`, and makes it fail.
    fn halt_in(&self, dir: &Path) -> sled::Result<()> {
        let owner_only = Mode::S_IRUSR | Mode::S_IWUSR;
        nix::unistd::mkfifo(&dir.join("db"), owner_only).map_err(io::Error::from)?;
        // `path` panics on a shared configuration, which `cache_capacity` replaces with a copy.
        let config = sled::Config::clone(&self.database.context).cache_capacity(MIN_CACHE_BYTES);
        let unwritable = config.path(dir).open()?;
        // `Db::flush` takes a process-wide lock, which the waiting threads may block.
        let _ = unwritable.context.pagecache.log.make_stable(0);
        if !self.has_global_error() {
            return Err(io::Error::other("the write to the FIFO did not fail").into());
        }
        // This must precede the drop of `unwritable`, which takes that lock.
        self.wake_waiters();
        Ok(())
    }

    /// A new waiter that finds the global error wakes all others.
    fn wake_waiters(&self) {
        let log = &self.database.context.pagecache.log;
        let _ = log.make_stable(sled::Lsn::MAX);
    }
}
