//! An open sled database that fails cleanly, for example on a full disk.
//!
//! **Invariant:** after the first I/O failure, all calls return that error, and the files recover to
//! a prefix of the batches. Reads can fail in this way too, because they split and merge pages.

use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::RwLock;

use super::halt::Watchdog;
use crate::disk::files::remove_all;
use crate::error::{Error, panic_message};

/// How long to wait for the lock of a database that this process has just closed. sled's threads
/// release it late.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// A sled database. Its fields must be dropped in this order.
pub(super) struct Database {
    /// A second handle to sled's data file, for syncing it. fsync covers all writes to the inode.
    log_file: File,
    /// Held exclusively during a batch. Any other call could wait for the batch's log barrier while
    /// it holds a lock of sled that the batch needs.
    batch_lock: RwLock<()>,
    watchdog: Watchdog,
    handle: sled::Db,
    _last_handle: LastHandle,
}

impl Database {
    /// Opens or creates the database in `dir`, with a page cache of `cache_bytes`.
    pub(super) fn open(dir: &Path, cache_bytes: u64) -> Result<Database, Error> {
        let io_error = |error| Error::from_io(&error);
        remove_unfinished_files(dir).map_err(io_error)?;
        // The writer pushes every group, so sled's own flusher would only add fsyncs at random moments.
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(cache_bytes)
            .flush_every_ms(None);
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let handle = loop {
            match config.open() {
                Ok(handle) => break handle,
                Err(error) if is_locked(&error) && Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(5));
                }
                Err(error) => return Err(convert(&error)),
            }
        };
        Ok(Database {
            log_file: File::open(dir.join("db")).map_err(io_error)?,
            batch_lock: RwLock::default(),
            watchdog: Watchdog::start(&handle).map_err(io_error)?,
            _last_handle: LastHandle(Some(handle.clone())),
            handle,
        })
    }

    /// Returns sled's handle, for calls that neither write nor wait for the log.
    pub(super) fn handle(&self) -> &sled::Db {
        &self.handle
    }

    pub(super) fn log_file(&self) -> &File {
        &self.log_file
    }

    /// Runs a call of sled other than a batch, unless the database has failed.
    pub(super) fn run<T>(
        &self,
        call: impl FnOnce(&sled::Db) -> sled::Result<T>,
    ) -> Result<T, Error> {
        let _shared = self.batch_lock.read();
        self.watchdog.check()?;
        call(&self.handle).map_err(|error| self.record(&error))
    }

    /// Writes the buffered part of the log to the data file.
    pub(super) fn flush(&self) -> Result<(), Error> {
        self.run(|handle| handle.flush().map(drop))
    }

    /// Applies `batch`, which has `op_count` operations, to `tree`.
    ///
    /// If a blob write fails, sled cancels the record that makes the batch atomic, and would recover
    /// the earlier operations alone. A reserved record before the batch serves as a barrier: recovery
    /// stops there until the reservation ends, and a halted database never writes it.
    pub(super) fn apply(
        &self,
        tree: &sled::Tree,
        batch: sled::Batch,
        op_count: usize,
    ) -> Result<(), Error> {
        let _exclusive = self.batch_lock.write();
        self.watchdog.check()?;
        let record = |error| self.record(&error);
        if op_count <= 1 {
            return tree.apply_batch(batch).map_err(record);
        }
        // The barrier holds back its whole log buffer, so that must have no page that the batch reads.
        self.handle.flush().map_err(record)?;
        let log = &self.handle.context.pagecache.log;
        let barrier = log.reserve(sled::LogKind::Free, sled::PageId::MAX, &(), &sled::pin());
        let barrier = barrier.map_err(record)?;
        let applied = tree.apply_batch(batch).map_err(record);
        if self.watchdog.check().is_err() && !self.watchdog.is_halted() {
            std::mem::forget(barrier);
            return applied;
        }
        let released = barrier.abort().map(drop).map_err(record);
        applied.and(released)
    }

    /// Halts the database after an I/O failure outside sled.
    pub(super) fn fail(&self, error: &Error) {
        self.watchdog.fail(error);
    }

    /// Converts an error, and halts the database unless the error reports corruption. Intact data
    /// then stays readable.
    fn record(&self, error: &sled::Error) -> Error {
        let error = convert(error);
        if !matches!(error, Error::Broken(_)) {
            return error;
        }
        self.fail(&error);
        // A concurrent call may have failed only because the database was halted.
        self.watchdog.check().err().unwrap_or(error)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // sled syncs when it closes and panics if that fails, but skips the sync if it is halted.
        if self.flush().is_ok()
            && let Err(error) = self.log_file.sync_all()
        {
            self.fail(&Error::Broken(error.to_string()));
        }
    }
}

/// The handle that closes the database. Contains sled's panic if its final sync fails, although the
/// one just before has succeeded.
struct LastHandle(Option<sled::Db>);

impl Drop for LastHandle {
    fn drop(&mut self) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.0 = None)) {
            let error = panic_message(&*panic);
            tracing::warn!(target: "rkv_storage::sled", error, "failed to close sled cleanly");
        }
    }
}

/// Deletes the files that an interrupted open left incomplete, which sled would report as corrupt.
fn remove_unfinished_files(dir: &Path) -> io::Result<()> {
    if !dir.is_dir() {
        return Ok(());
    }
    // sled creates the data file after it has written its configuration.
    if !dir.join("db").try_exists()? {
        remove_all(&dir.join("conf"))?;
    }
    // sled keeps the previous snapshot until it has renamed the new one.
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            remove_all(&entry.path())?;
        }
    }
    Ok(())
}

fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(io) if io.to_string().contains("could not acquire lock"))
}

/// Classifies an error of sled.
pub(super) fn convert(error: &sled::Error) -> Error {
    match error {
        sled::Error::Io(io) => Error::from_io(io),
        sled::Error::Corruption { .. } | sled::Error::ReportableBug(_) => {
            Error::Corrupt(format!("sled: {error}"))
        }
        _ => Error::Broken(format!("sled: {error}")),
    }
}
