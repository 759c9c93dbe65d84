//! A write-ahead log (WAL) and memtables in front of a disk engine.
//!
//! ```text
//! apply --+--> WAL segment N (push, sync)       WAL segment N-1 --> retired, file reused
//!         +--> active memtable ---- seal ---->  sealed memtable --> flushed to the engine
//!
//! get: active memtable, then sealed memtable, then engine
//! ```
//!
//! A write goes to the current WAL segment (a "log" in the code) and to the active memtable. When
//! either is full, the memtable is sealed and a new segment starts with an empty one. A
//! background thread flushes the sealed memtable to the engine, writing each key once, in slot
//! order. The segment is then retired and its file is reused. Writing directly to the engine's
//! journal and memtable would cost several times as much, mostly for the insert among hundreds of
//! thousands of entries.
//!
//! **Invariant:** every applied write is either synced in the engine or contained in a segment that
//! is not retired. Segments are retired in order, and each is synced before the next one starts.
//! Replaying the remaining segments after a crash therefore yields a prefix of the applied writes
//! that includes all synced ones. If recovery finds otherwise, it first notifies the caller, which
//! may accept the remaining data (see [`DataLossCallback`]).
//!
//! Every failure is permanent, because a file whose sync has failed may report success on the next
//! attempt. Writes are rejected until the WAL is reopened and replayed.
//!
//! - `log`: the segment file format, and its writer.
//! - `replay`: its reader.
//! - `synced`: records the synced length of the newest segments.
//! - `survey`, `recovery`: check and replay the segments after a restart.
//! - `carryover`: restores the visible writes after a failure.
//! - `verify`: checks the segments of an open WAL.
//! - `salvage`: reads the segments despite damage.
//! - `files`: names and reuses the segments' files.
//! - `shared_values`: finds values that a segment already contains.
//! - `number`: tracks which segments the engine contains.
//! - `memtable`: the writes of one segment, in memory.
//! - `value_blocks`: reusable memory for large values.
//! - `layers`: merges memtables and engine for range reads.
//! - `gaps`: ranges that those reads can skip.
//! - `flush`: writes a memtable to the engine.
//! - `sequential`: recognises bulk loads. `streams` finds their key ranges.
//! - `space`: gives disk space back.

mod carryover;
mod files;
mod flush;
mod gaps;
mod layers;
mod log;
mod memtable;
mod number;
mod recovery;
mod replay;
#[cfg(feature = "fjall")]
pub(crate) mod salvage;
mod sequential;
mod shared_values;
mod space;
mod streams;
mod survey;
mod synced;
mod value_blocks;
mod verify;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};

use crate::backend::discard::Discard;
use crate::backend::forward::forward;
use crate::backend::layout::{Compacted, Layout};
use crate::backend::page::{Direction, Page, PageLimit};
use crate::backend::span::{Span, SpanRequest, read_page};
use crate::backend::{Backend, Batch, Op, Scan, Stats};
use crate::disk::headroom;
use crate::error::Error;
use crate::fetch::{Priority, Read};
use crate::integrity::loss::fail_on_missing;
use crate::integrity::scrub::ScrubStep;
use crate::key_encoding::StoreKey;
use crate::memory_limits::MemoryUse;

use files::Name;
use flush::NextSegment;
use layers::MergedScan;
use log::Log;
use memtable::{Memtable, Writes};
use synced::SyncedFile;
use value_blocks::ValueBlocks;

pub(crate) use carryover::Carryover;
#[cfg(feature = "fjall")]
pub(crate) use number::last_flushed;
pub(crate) use survey::Survey;

pub use shared_values::MIN_SHARED_VALUE_BYTES;

#[doc(hidden)]
pub use crate::compat::wal_names::*;
pub use crate::integrity::loss::DataLossCallback;
pub use crate::memory_limits::SEGMENT_BYTES;

/// The log target under which this module was released. Log filters refer to it.
const LOG_TARGET: &str = "rkv_storage::logged";

/// The second segment's file is preallocated once the first segment is 1/8 full, so that a store
/// with few writes needs none.
const PREPARE_FROM: u64 = 8;

/// The WAL is congested once this much of a segment is used while the previous one is being flushed.
const CONGESTED_QUARTERS: u64 = 3;

/// Applied values can refer to the most recent Raft log entries, up to 1/8 of a segment.
const SHARED_FRACTION: u64 = 8;

/// Maximum time that a flush waits for a log truncation to be synced, before it writes the
/// truncated entries to the engine after all.
const MAX_TRUNCATION_WAIT: Duration = Duration::from_millis(10);

/// Maximum time that an inline write waits for a lock. Beyond it, the writer thread is faster.
const MAX_LOCK_WAIT: Duration = Duration::from_micros(100);

/// An engine behind a WAL.
pub struct Wal<B: Backend> {
    shared: Arc<Shared<B>>,
    /// Whether preallocation of the second segment's file has been requested since opening.
    file_requested: AtomicBool,
    /// The current segment. Holding this lock excludes all other writes. A rotation holds it during
    /// its syncs, so nothing that a request thread calls may wait for it.
    log: Mutex<Log>,
    /// Lock it after `log`.
    value_blocks: Mutex<ValueBlocks>,
    /// Estimated memory of the active memtable's entries. Changed only while holding `log`.
    memtable_bytes: AtomicU64,
    /// The same for the memtable that was sealed last.
    sealed_bytes: AtomicU64,
    /// [`Log::bytes`] after the last write, for readers that must not wait for `log`.
    segment_bytes: AtomicU64,
    /// The same for [`Log::memory_bytes`].
    buffer_bytes: AtomicU64,
    /// Held while records are written to the file without holding `log`. Lock it before `log`.
    pushing: Mutex<()>,
    /// Held during each sync, because of two concurrent syncs only one might see an I/O error. Lock
    /// it before the other locks.
    syncing: Mutex<()>,
    /// Updated while holding `syncing`. Lock it last.
    synced_file: Mutex<SyncedFile>,
    /// Receives the memtables if the WAL cannot be closed cleanly.
    carryover: Option<Arc<Carryover>>,
    space: Mutex<space::SpaceWatch>,
    drain: Option<JoinHandle<()>>,
}

/// State shared with the flush thread.
struct Shared<B> {
    engine: B,
    dir: PathBuf,
    log_bytes: u64,
    /// Never wait for `log` or `flush` while holding this lock.
    tables: RwLock<Tables>,
    flush: Mutex<FlushState>,
    flush_changed: Condvar,
    /// Number of WAL syncs that have started.
    syncs_started: AtomicU64,
    /// The number of the first sync that covers all deletes of short-lived keys.
    truncation_sync: AtomicU64,
    /// The number of the last sync that has succeeded.
    last_sync: Mutex<u64>,
    synced: Condvar,
    /// The error that made the WAL reject all further writes.
    failed: Mutex<Option<Error>>,
}

/// Writes that may not be in the engine yet.
struct Tables {
    active: Arc<Memtable>,
    /// The previous segment's memtable, while it is flushed to the engine.
    sealed: Option<Arc<Memtable>>,
}

#[derive(Default)]
struct FlushState {
    /// The segment whose memtable is sealed.
    sealed: Option<Name>,
    /// Whether a file should be preallocated for the next segment.
    wants_file: bool,
    is_closing: bool,
}

impl Tables {
    /// Returns the value of `key`, `Some(None)` for a tombstone, or `None` if no memtable has it.
    fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let sealed = || self.sealed.as_ref()?.get(key);
        self.active.get(key).or_else(sealed)
    }

    /// Returns the memtables, oldest first.
    fn oldest_first(&self) -> impl Iterator<Item = &Memtable> {
        self.sealed
            .iter()
            .chain([&self.active])
            .map(|table| &**table)
    }
}

impl<B> NextSegment for Shared<B> {
    fn has_deleted(&self, key: &[u8]) -> bool {
        // Without a sealed memtable, the active one is being flushed on shutdown.
        let tables = self.tables.read();
        tables.sealed.is_some() && tables.active.has_tombstone(key)
    }

    fn is_truncation_synced(&self) -> bool {
        let sync = self.truncation_sync.load(Ordering::SeqCst);
        let mut last_sync = self.last_sync.lock();
        (self.synced).wait_while_for(&mut last_sync, |last| *last < sync, MAX_TRUNCATION_WAIT);
        *last_sync >= sync
    }
}

impl<B: Backend> Shared<B> {
    fn check(&self) -> Result<(), Error> {
        self.failed.lock().clone().map_or(Ok(()), Err)
    }

    /// Rejects all further writes and returns the error that they will get.
    fn fail(&self, error: &Error) -> Error {
        let failure = Error::Broken(error.reason());
        let failed = self.failed.lock().get_or_insert(failure).clone();
        // Take the lock so that a thread between its check and its wait cannot miss the
        // notification.
        let _flush = self.flush.lock();
        self.flush_changed.notify_all();
        failed
    }

    fn fail_io(&self, error: &io::Error) -> Error {
        self.fail(&Error::Broken(format!("{}: {error}", self.dir.display())))
    }

    /// Flushes a memtable to the engine, syncs the engine and retires the segment.
    fn flush_table(&self, table: &Memtable, log: Name) -> Result<(), Error> {
        flush::flush(table, self, &self.engine)?;
        files::retire(&self.dir, log).map_err(|error| Error::from_io(&error))
    }

    /// Preallocates the next segment's file, unless that would leave too little space for puts.
    fn prepare(&self) {
        let has_room = |(free, total)| free >= self.log_bytes + 2 * headroom::reserve(total);
        if !headroom::space(&self.dir).is_some_and(has_room) {
            return;
        }
        let should_continue = || {
            let flush = self.flush.lock();
            flush.sealed.is_none() && !flush.is_closing
        };
        if let Err(error) = files::prepare(&self.dir, self.log_bytes, should_continue) {
            tracing::warn!(target: LOG_TARGET, %error, "failed to preallocate the next WAL segment; its syncs will be slower");
        }
    }

    /// Flushes sealed memtables to the engine until shutdown or the first failure.
    fn drain(&self) {
        loop {
            let sealed = {
                let mut flush = self.flush.lock();
                loop {
                    let sealed = flush.sealed;
                    if sealed.is_some() {
                        break sealed;
                    }
                    if flush.is_closing {
                        return;
                    }
                    if std::mem::take(&mut flush.wants_file) {
                        break None;
                    }
                    self.flush_changed.wait(&mut flush);
                }
            };
            let Some(name) = sealed else {
                self.prepare();
                continue;
            };
            let table = self.tables.read().sealed.clone();
            let flush_table = || table.map_or(Ok(()), |table| self.flush_table(&table, name));
            let flushed = catch_unwind(AssertUnwindSafe(flush_table))
                .unwrap_or_else(|_| Err(Error::Broken("the engine panicked".to_owned())));
            if let Err(error) = flushed {
                tracing::error!(target: LOG_TARGET, %error, "failed to flush the memtable to the engine; rejecting writes");
                self.fail(&error);
                return;
            }
            let emptied = self.tables.write().sealed.take();
            self.flush.lock().sealed = None;
            self.flush_changed.notify_all();
            drop(emptied);
        }
    }

    /// Waits until the sealed memtable, if any, has been flushed.
    fn wait_for_flush(&self) -> Result<(), Error> {
        let mut flush = self.flush.lock();
        while flush.sealed.is_some() {
            self.check()?;
            self.flush_changed.wait(&mut flush);
        }
        self.check()
    }
}

impl<B: Backend> Wal<B> {
    /// Opens the WAL in `dir` and replays it into `engine`. Fails if synced writes are missing.
    pub fn open(engine: B, dir: &Path) -> Result<Wal<B>, Error> {
        Wal::with_logs_of(SEGMENT_BYTES, engine, dir)
    }

    /// Like [`Wal::open`], with segments of `log_bytes` instead of [`SEGMENT_BYTES`].
    pub fn with_logs_of(log_bytes: u64, engine: B, dir: &Path) -> Result<Wal<B>, Error> {
        Wal::with_what_is_left(log_bytes, engine, dir, &fail_on_missing)
    }

    /// Like [`Wal::with_logs_of`], but reports missing writes to `missing` and, if that returns
    /// `Ok`, recovers all readable data.
    pub fn with_what_is_left(
        log_bytes: u64,
        engine: B,
        dir: &Path,
        missing: DataLossCallback<'_>,
    ) -> Result<Wal<B>, Error> {
        Wal::recover(log_bytes, engine, dir, None, missing)
    }

    /// Like [`Wal::with_what_is_left`]. `survey` saves reading the files again.
    pub(crate) fn recover(
        log_bytes: u64,
        engine: B,
        dir: &Path,
        survey: Option<Survey>,
        missing: DataLossCallback<'_>,
    ) -> Result<Wal<B>, Error> {
        let (log, synced_file) = recovery::recover(&engine, dir, survey, missing)?;
        let tables = Tables {
            active: Arc::new(Memtable::new()),
            sealed: None,
        };
        let shared = Arc::new(Shared {
            engine,
            dir: dir.to_owned(),
            log_bytes,
            tables: RwLock::new(tables),
            flush: Mutex::default(),
            flush_changed: Condvar::new(),
            syncs_started: AtomicU64::new(0),
            truncation_sync: AtomicU64::new(0),
            last_sync: Mutex::new(0),
            synced: Condvar::new(),
            failed: Mutex::new(None),
        });
        let thread_shared = Arc::clone(&shared);
        let drain = std::thread::Builder::new()
            .name("rkv-drain".to_owned())
            .spawn(move || thread_shared.drain())
            .map_err(|error| Error::from_io(&error))?;
        Ok(Wal {
            shared,
            file_requested: AtomicBool::new(false),
            log: Mutex::new(log),
            value_blocks: Mutex::new(ValueBlocks::new(log_bytes)),
            memtable_bytes: AtomicU64::new(0),
            sealed_bytes: AtomicU64::new(0),
            segment_bytes: AtomicU64::new(0),
            buffer_bytes: AtomicU64::new(0),
            pushing: Mutex::new(()),
            syncing: Mutex::new(()),
            synced_file: Mutex::new(synced_file),
            carryover: None,
            space: Mutex::default(),
            drain: Some(drain),
        })
    }

    /// Returns the size of the segment or the memory of its memtable, whichever is larger.
    fn used_bytes(&self) -> u64 {
        let segment_bytes = self.segment_bytes.load(Ordering::Relaxed);
        segment_bytes.max(self.memtable_bytes.load(Ordering::Relaxed))
    }

    fn is_full(&self, log: &Log, batch: &Batch) -> bool {
        log.bytes() > 0 && self.used_bytes() + batch.bytes() as u64 > self.shared.log_bytes
    }

    /// Prepares the segment for a batch that may write to Raft or change logs. Must precede it.
    fn record_log_writes(&self, log: &mut Log, batch: &Batch) {
        let shared = &self.shared;
        let mut ops = batch
            .ops
            .iter()
            .filter(|op| StoreKey::is_short_lived(op.key()))
            .peekable();
        // Earlier versions cannot read references.
        if ops.peek().is_some()
            && log.max_shared_bytes.is_none()
            && shared.engine.layout() != Layout::Released
        {
            log.max_shared_bytes = Some((shared.log_bytes / SHARED_FRACTION) as usize);
        }
        if ops.any(|op| matches!(op, Op::Delete(_))) {
            // A sync that starts from now on waits for `log`, so it covers this batch.
            let sync = shared.syncs_started.load(Ordering::SeqCst) + 1;
            shared.truncation_sync.store(sync, Ordering::SeqCst);
        }
    }

    /// Adds a batch to the segment and the active memtable.
    fn add(&self, log: &mut Log, batch: &Batch) {
        let table = Arc::clone(&self.shared.tables.read().active);
        let first = (log.bytes() == 0).then(|| number::begin(batch, log.name().number, log.before));
        let batch = first.as_ref().unwrap_or(batch);
        self.record_log_writes(log, batch);
        log.add(batch);
        (self.buffer_bytes).store(log.memory_bytes(), Ordering::Relaxed);
        let bytes = self.memtable_bytes.load(Ordering::Relaxed);
        let growth = table.write(&batch.ops, &mut self.value_blocks.lock());
        let bytes = bytes.saturating_add_signed(growth);
        self.memtable_bytes.store(bytes, Ordering::Relaxed);
        self.segment_bytes.store(log.bytes(), Ordering::Relaxed);
        if !self.file_requested.load(Ordering::Relaxed) {
            self.request_file(log);
        }
    }

    /// Flushes all records to the operating system without blocking concurrent writes. The caller
    /// must hold `pushing`.
    fn write_out(&self) -> Result<(), Error> {
        self.shared.check()?;
        let unwritten = self.log.lock().take_unwritten();
        if let Some(mut unwritten) = unwritten {
            unwritten.fill_block();
            let written = unwritten.write();
            written.map_err(|error| self.shared.fail_io(&error))?;
            self.log.lock().recycle(unwritten);
        }
        Ok(())
    }

    /// Requests a preallocated file once enough has been written, because the second segment has no
    /// retired file to reuse.
    fn request_file(&self, log: &Log) {
        let is_due = log.bytes() > self.shared.log_bytes / PREPARE_FROM;
        if is_due && !self.file_requested.swap(true, Ordering::Relaxed) {
            self.shared.flush.lock().wants_file = true;
            self.shared.flush_changed.notify_all();
        }
    }

    /// Seals the active memtable and starts a new segment. First waits for the previous flush.
    fn seal(&self, log: &mut Log) -> Result<(), Error> {
        self.shared.wait_for_flush()?;
        let name = log.name();
        let begin = |log: &mut Log| -> io::Result<Log> {
            log.push()?;
            // Sync before writing to the next segment. Otherwise a crash could keep later writes
            // and lose earlier ones.
            log.file().sync_data()?;
            let mut synced_file = self.synced_file.lock();
            synced_file.advance(log.bytes());
            let next = log.next(&self.shared.dir)?;
            synced_file.rotate(Some(next.name()));
            Ok(next)
        };
        *log = begin(log).map_err(|error| self.shared.fail_io(&error))?;
        // Free blocks use the budget of the second memtable, which is now needed.
        self.value_blocks.lock().shrink();
        let next = Arc::new(self.shared.tables.read().active.successor());
        let sealed_bytes = self.memtable_bytes.swap(0, Ordering::Relaxed);
        self.sealed_bytes.store(sealed_bytes, Ordering::Relaxed);
        self.segment_bytes.store(0, Ordering::Relaxed);
        self.buffer_bytes.store(0, Ordering::Relaxed);
        let mut tables = self.shared.tables.write();
        tables.sealed = Some(std::mem::replace(&mut tables.active, next));
        drop(tables);
        self.shared.flush.lock().sealed = Some(name);
        self.shared.flush_changed.notify_all();
        Ok(())
    }

    /// Flushes all writes applied so far to the engine.
    fn flush_all(&self) -> Result<(), Error> {
        self.shared.wait_for_flush()?;
        let guard = (self.syncing.lock(), self.pushing.lock());
        let mut log = self.log.lock();
        if log.bytes() > 0 {
            self.seal(&mut log)?;
        }
        drop((log, guard));
        self.shared.wait_for_flush()
    }

    /// Flushes everything to the engine on a clean shutdown, leaving no WAL to replay.
    fn finish(&self) -> Result<(), Error> {
        self.sync()?;
        self.shared.wait_for_flush()?;
        let log = self.log.lock();
        self.synced_file.lock().rotate(None);
        let table = Arc::clone(&self.shared.tables.read().active);
        self.shared.flush_table(&table, log.name())
    }
}

impl<B: Backend> Backend for Wal<B> {
    forward!([shared.engine] layout, upgrade_layout, take_damaged, read_latency, awaited_bytes);
    forward!([shared.engine] is_lost);

    fn fetch(&self, read: &Read, priority: Priority) -> Result<usize, Error> {
        let Read::Range(range) = read else {
            return self.shared.engine.fetch(read, priority);
        };
        // The read that follows skips the gaps, such as the consumed head of a queue.
        let mut range = range.clone();
        for table in self.shared.tables.read().oldest_first() {
            if range.start < range.end
                && let Some(trimmed) = table.gaps.lock().trim(&range.start[..]..&range.end[..])
            {
                range.start = Bytes::copy_from_slice(&trimmed.start);
                range.end = Bytes::copy_from_slice(&trimmed.end);
            }
        }
        self.shared.engine.fetch(&Read::Range(range), priority)
    }

    fn is_cached(&self, key: &[u8]) -> bool {
        let is_written = |table: &Memtable| table.look(key, &mut |_| ());
        self.shared.tables.read().oldest_first().any(is_written)
            || self.shared.engine.is_cached(key)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let stored = self.shared.tables.read().get(key);
        match stored {
            Some(value) => Ok(value),
            None => self.shared.engine.get(key),
        }
    }

    fn look(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        let tables = self.shared.tables.read();
        if tables.active.look(key, see) || tables.sealed.iter().any(|it| it.look(key, see)) {
            return Ok(());
        }
        drop(tables);
        self.shared.engine.look(key, see)
    }

    /// Prefetches from the active memtable and the entry cache.
    fn expect(&self, keys: &[&[u8]]) {
        self.shared.tables.read().active.expect(keys);
        self.shared.engine.expect(keys);
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.shared.check()?;
        let mut log = self.log.lock();
        if self.is_full(&log, batch) {
            drop(log);
            // Wait without holding `log`: the previous flush may be slow and must not block
            // readers.
            self.shared.wait_for_flush()?;
            let _guard = (self.syncing.lock(), self.pushing.lock());
            log = self.log.lock();
            if self.is_full(&log, batch) {
                self.seal(&mut log)?;
            }
        }
        self.add(&mut log, batch);
        Ok(())
    }

    fn takes_at_once(&self) -> bool {
        true
    }

    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        self.shared.check().ok()?;
        let mut log = self.log.try_lock_for(MAX_LOCK_WAIT)?;
        // The first write of a segment and the rotation are left to the writer thread.
        if log.bytes() == 0 || self.used_bytes() >= self.shared.log_bytes {
            return None;
        }
        self.add(&mut log, &make());
        Some(Ok(()))
    }

    fn push_at_once(&self) -> Option<Result<(), Error>> {
        let _guard = self.pushing.try_lock_for(MAX_LOCK_WAIT)?;
        Some(self.write_out())
    }

    fn push(&self) -> Result<(), Error> {
        let _guard = self.pushing.lock();
        self.write_out()
    }

    /// Does not block concurrent writes during the fsync.
    fn sync(&self) -> Result<(), Error> {
        let _guard = self.syncing.lock();
        let number = self.shared.syncs_started.fetch_add(1, Ordering::SeqCst) + 1;
        // Every earlier write is either in this file or in an already synced segment.
        let (file, pushed) = {
            let _guard = self.pushing.lock();
            self.write_out()?;
            let log = self.log.lock();
            (log.file(), log.pushed())
        };
        let synced = file.sync_data();
        synced.map_err(|error| self.shared.fail_io(&error))?;
        // The segment cannot have rotated, because rotation needs `syncing`.
        self.log.lock().synced(pushed);
        self.synced_file.lock().advance(pushed.bytes);
        *self.shared.last_sync.lock() = number;
        self.shared.synced.notify_all();
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        // Holding `log` excludes writes. The memtables shadow any entries that a flush in progress
        // has already written to the engine.
        let _log = self.log.lock();
        let tables = self.shared.tables.read();
        let mut writes = Writes::new();
        for table in tables.oldest_first() {
            table.copy_range(start, end, &mut writes);
        }
        Box::new(MergedScan::new(writes, self.shared.engine.scan(start, end)))
    }

    fn page(&self, start: &[u8], end: &[u8], entries: usize, bytes: usize) -> Result<Page, Error> {
        let limit = PageLimit { entries, bytes };
        read_page((start, end), Direction::Forward, limit, |request, span| {
            self.read_span(request, span)
        })
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        let limit = PageLimit { entries, bytes };
        read_page((start, end), Direction::Backward, limit, |request, span| {
            self.read_span(request, span)
        })
    }

    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        let engine = &self.shared.engine;
        let stored = |request: SpanRequest<'_>, span: &mut Span| engine.read_span(request, span);
        // Hold the lock across all layers, so that an entry that is being flushed is seen in at
        // least one of them.
        let tables = self.shared.tables.read();
        let below_active = |request: SpanRequest<'_>, span: &mut Span| match &tables.sealed {
            Some(sealed) => layers::read_span(sealed, request, span, &stored, &|_| {}),
            None => stored(request, span),
        };
        // The lock also keeps the active memtable from being flushed. The sealed one's writes may
        // have begun.
        let on_shadowed = |key: &[u8]| engine.mark_shadowed(key);
        layers::read_span(&tables.active, request, span, &below_active, &on_shadowed)
    }

    fn tidy(&self, live: u64, prepare: &dyn Fn() -> Result<(), Error>) -> Result<(), Error> {
        // Recent deletes exist only in the memtables, so flush them before compacting.
        let flush_all = || prepare().and_then(|()| self.flush_all());
        self.shared.engine.tidy(live, &flush_all)?;
        self.tidy_segments()
    }

    fn discard(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        self.discard_entries(discard)
    }

    fn discards_concurrently(&self) -> bool {
        true
    }

    fn compact(&self) -> Result<Compacted, Error> {
        self.compact_all()
    }

    fn scrub(&self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error> {
        let mut step = self.shared.engine.scrub(cursor, max_bytes)?;
        if step.next.is_none() {
            let segments = self.verify_segments()?;
            step.read_bytes += segments.read_bytes;
            step.corrupt.extend(segments.corrupt);
        }
        Ok(step)
    }

    fn is_congested(&self) -> bool {
        self.used_bytes() > self.shared.log_bytes / 4 * CONGESTED_QUARTERS
            && self.shared.flush.lock().sealed.is_some()
            && self.shared.check().is_ok()
    }

    fn memory_use(&self) -> MemoryUse {
        let mut used = self.shared.engine.memory_use();
        used.wal_buffer_bytes = self.buffer_bytes.load(Ordering::Relaxed);
        used.memtables_bytes += self.value_blocks.lock().bytes();
        let tables = self.shared.tables.read();
        let sealed = tables.sealed.iter().zip([&self.sealed_bytes]);
        for (table, bytes) in sealed.chain([(&tables.active, &self.memtable_bytes)]) {
            used.memtables_bytes += table.unpooled_bytes(bytes.load(Ordering::Relaxed));
        }
        used
    }

    fn stats(&self) -> Stats {
        let engine = self.shared.engine.stats();
        let in_log = self.segment_bytes.load(Ordering::Relaxed);
        let tables = self.shared.tables.read();
        let in_tables = || -> u64 {
            tables
                .oldest_first()
                .filter_map(|t| t.values.stats().entries)
                .sum()
        };
        Stats {
            bytes: engine.bytes + in_log,
            entries: engine.entries.map(|entries| entries + in_tables()),
            ..engine
        }
    }
}

impl<B: Backend> Drop for Wal<B> {
    fn drop(&mut self) {
        if let Err(error) = self.hand_over_unless(|| self.finish()) {
            tracing::error!(target: LOG_TARGET, %error, "failed to flush on close; the last writes remain in the WAL");
        }
        self.shared.flush.lock().is_closing = true;
        self.shared.flush_changed.notify_all();
        // The thread has already logged any failure.
        let _ = self.drain.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
#[path = "wal/tests.rs"]
mod tests;
