//! The fjall backend in layout 1: a fjall database.
//!
//! All entries share one fjall keyspace, because with several an idle one would keep old journals
//! alive. The journal is persisted manually: a commit fills its buffer, [`Backend::push`] flushes
//! it to the operating system, and [`Backend::sync`] syncs it.
//!
//! Keys and values are copied on the way in and out. fjall's own byte type stores the first four
//! bytes of a key inline. These are space, service and slot, which decide most memtable
//! comparisons. With [`Bytes`], every comparison would dereference a pointer.
//!
//! fjall's workers flush memtables to disk. fjall keeps accepting writes while no worker is free to
//! seal the active memtable, and when it does stall a write it stalls forever, even if the workers
//! have failed. This module therefore applies backpressure before fjall would, and fails the write
//! if the workers have failed or make no progress.
//!
//! - `journal`: truncates journals that a power failure has torn.
//! - `format`: checks that this version of fjall can read a directory.
//! - `verify`: searches a failed database for a corrupt table.

pub(crate) mod format;
pub(crate) mod journal;
pub(crate) mod verify;

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fjall::{
    AbstractTree as _, Database, Keyspace, KeyspaceCreateOptions, OwnedWriteBatch as WriteBatch,
    PersistMode, Readable,
};
use parking_lot::Mutex;

use crate::backend::discard::Amount;
use crate::backend::layout::Compacted;
use crate::backend::{Backend, Batch, CompactionStats, Op, Scan, Stats};
use crate::disk::files::sync_dir;
use crate::disk::headroom;
use crate::error::Error;
use crate::integrity::loss::{DataLossCallback, fail_on_missing};
use crate::memory_limits::{MemoryLimits, MemoryUse};

/// Maximum total journal size. Each journal is preallocated at 64 MiB, and two full ones are
/// replayed in well under a second.
const JOURNAL_BYTES: u64 = 128 << 20;

/// Memtable size in bytes at which fjall flushes it to a table.
pub const MEMTABLE_BYTES: u64 = crate::memory_limits::MEMTABLE_BYTES;

/// Number of flush and compaction threads. The first never compacts: it requeues compaction
/// requests in a busy loop while all others are occupied. A flush creates work for one compactor,
/// so having two avoids that loop.
const WORKERS: usize = 3;

/// Maximum number of sealed memtables awaiting a flush. fjall stalls at 4, and one write may add
/// two.
const MAX_SEALED: usize = 1;

/// Maximum size of the active memtable while no worker is free to seal it.
const MAX_ACTIVE_BYTES: u64 = 2 * MEMTABLE_BYTES;

/// Maximum number of level-0 runs awaiting compaction. fjall stalls at 30.
pub(crate) const MAX_L0_RUNS: usize = 24;

/// Number of bytes written between checks of the backlog.
const CHECK_EVERY_BYTES: u64 = 1 << 20;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Workers that make no progress for this long are considered stuck.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Garbage up to this many bytes never triggers a major compaction.
const MIN_GARBAGE_BYTES: u64 = 64 << 20;

/// Maximum live data size in bytes for a major compaction, which would stall writes on a larger
/// store. There, fjall's own compaction reclaims space as further writes arrive.
const MAX_COMPACTION_BYTES: u64 = 2 << 30;

/// Minimum time between major compactions.
const COMPACTION_COOLDOWN: Duration = Duration::from_secs(600);

/// A key that sorts after all entries and is never stored.
pub(crate) const PROBE: &[u8] = b"\xffprobe";

/// The fjall engine, without rkv's checksums.
pub struct Fjall {
    entries: Keyspace,
    database: Database,
    /// Bytes written since the backlog was last checked.
    unchecked_bytes: AtomicU64,
    /// Whether a worker is stuck in disk I/O.
    is_stuck: AtomicBool,
    /// Whether a worker has failed and the error was returned to a writer.
    has_failed: AtomicBool,
    compacted_at: Mutex<Option<Instant>>,
    /// Held during a major compaction, which keeps the workers from compacting.
    compacting: Mutex<()>,
}

/// The work pending for fjall's workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Backlog {
    sealed: usize,
    l0_runs: usize,
    is_large: bool,
}

impl Fjall {
    /// Opens or creates the database in `dir`. Fails if synced writes are missing.
    pub fn open(dir: &Path) -> Result<Fjall, Error> {
        Fjall::with_what_is_left(MEMTABLE_BYTES, dir, &fail_on_missing)
    }

    /// Like [`Fjall::open`], but reports missing writes to `missing` and, if that returns `Ok`,
    /// recovers all readable data. A newly created database uses memtables of `memtable_bytes`.
    pub fn with_what_is_left(
        memtable_bytes: u64,
        dir: &Path,
        missing: DataLossCallback<'_>,
    ) -> Result<Fjall, Error> {
        let mut limits = MemoryLimits::default();
        limits.sizes.memtable_bytes = memtable_bytes;
        Fjall::open_within(limits, dir, missing)
    }

    /// Like [`Fjall::with_what_is_left`], with the block cache and memtable size of `limits`.
    pub(crate) fn open_within(
        limits: MemoryLimits,
        dir: &Path,
        missing: DataLossCallback<'_>,
    ) -> Result<Fjall, Error> {
        format::check(dir)?;
        remove_unfinished(dir).map_err(|error| Error::from_io(&error))?;
        if dir.exists() {
            journal::truncate_torn(dir, missing)?;
        }
        let classify = |error: fjall::Error| {
            format::version_error(dir, &error).unwrap_or_else(|| convert(&error))
        };
        let database = Database::builder(dir)
            .cache_size(limits.block_cache_bytes)
            .max_journaling_size(JOURNAL_BYTES)
            .worker_threads(WORKERS)
            .manual_journal_persist(true)
            .open()
            .map_err(classify)?;
        let options = || {
            KeyspaceCreateOptions::default()
                .manual_journal_persist(true)
                .max_memtable_size(limits.sizes.memtable_bytes)
        };
        let entries = database.keyspace("entries", options).map_err(classify)?;
        // Recovery may leave an oversized memtable. fjall would seal it on the next write, but our
        // backpressure would block that write first.
        if entries.tree.active_memtable().size() > MEMTABLE_BYTES {
            entries.rotate_memtable().map_err(classify)?;
        }
        // fjall syncs a keyspace's directory but not its parents.
        for directory in [dir.join("keyspaces"), dir.to_owned()] {
            sync_dir(&directory).map_err(|error| Error::from_io(&error))?;
        }
        Ok(Fjall {
            entries,
            database,
            // Recovery may have left a backlog, so check on the first write.
            unchecked_bytes: AtomicU64::new(CHECK_EVERY_BYTES),
            is_stuck: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            compacted_at: Mutex::new(None),
            compacting: Mutex::new(()),
        })
    }

    /// Verifies that the disk is writable by flushing a memtable to a table.
    pub fn probe(&self) -> Result<(), Error> {
        self.throttle(PROBE.len())?;
        self.entries.remove(PROBE).map_err(|e| convert(&e))?;
        self.entries.rotate_memtable().map_err(|e| convert(&e))?;
        self.wait_until(|backlog| backlog.sealed == 0)
    }

    /// Returns whether a major compaction is due: most of the table data is garbage, and there is
    /// enough free space to rewrite the rest.
    fn needs_compaction(&self, live: u64) -> bool {
        let cooled_down = self
            .compacted_at
            .lock()
            .is_none_or(|at| at.elapsed() > COMPACTION_COOLDOWN);
        let garbage = self.entries.disk_space().saturating_sub(live);
        cooled_down && garbage > live + MIN_GARBAGE_BYTES && self.can_rewrite(live)
    }

    /// Returns whether a major compaction of `live` bytes is short enough and fits on the disk.
    fn can_rewrite(&self, live: u64) -> bool {
        live <= MAX_COMPACTION_BYTES && self.has_room(live)
    }

    fn has_room(&self, bytes: u64) -> bool {
        let space = headroom::space(self.entries.path());
        space.is_some_and(|(free, total)| free > bytes + headroom::reserve(total) / 2)
    }

    fn major_compact(&self) -> Result<Compacted, Error> {
        let _compacting = self.compacting.lock();
        self.probe()?;
        let before = self.entries.disk_space();
        self.entries.major_compact().map_err(|e| convert(&e))?;
        // fjall deletes the replaced tables only at the next rotation.
        self.probe()?;
        let after = self.entries.disk_space();
        tracing::info!(target: "rkv_storage::fjall", before, after, "major compaction finished");
        Ok(Compacted {
            before_bytes: before,
            after_bytes: after,
        })
    }

    /// Runs a major compaction if the entries just `deleted` were a large part of the data.
    pub(crate) fn compact_after(&self, deleted: Amount) -> Result<(), Error> {
        let live = self.entries.disk_space().saturating_sub(deleted.bytes);
        match deleted.bytes > live / 2 && self.can_rewrite(live) {
            true => self.major_compact().map(drop),
            false => Ok(()),
        }
    }

    /// Returns the number of entries, including old versions and tombstones, without disk I/O.
    pub(crate) fn approximate_len(&self) -> u64 {
        self.entries.approximate_len() as u64
    }

    fn backlog(&self) -> Backlog {
        Backlog {
            sealed: self.entries.sealed_memtable_count(),
            l0_runs: self.entries.tree.l0_run_count(),
            is_large: self.entries.tree.active_memtable().size() > MAX_ACTIVE_BYTES,
        }
    }

    /// Applies backpressure: blocks while the workers' backlog is too large.
    fn throttle(&self, bytes: usize) -> Result<(), Error> {
        let unchecked = self
            .unchecked_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
        if unchecked < CHECK_EVERY_BYTES {
            return Ok(());
        }
        self.unchecked_bytes.store(0, Ordering::Relaxed);
        self.wait_until(|backlog| {
            backlog.sealed <= MAX_SEALED && backlog.l0_runs <= MAX_L0_RUNS && !backlog.is_large
        })
    }

    fn wait_until(&self, is_enough: impl Fn(Backlog) -> bool) -> Result<(), Error> {
        let mut seen = self.backlog();
        let mut since = Instant::now();
        while !is_enough(seen) {
            // A push fails if a worker has failed.
            self.push()
                .inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))?;
            if since.elapsed() > STALL_TIMEOUT {
                self.is_stuck.store(true, Ordering::Relaxed);
                let message = "no table could be written to disk for a minute";
                return Err(Error::Broken(format!("fjall: {message}")));
            }
            std::thread::sleep(POLL_INTERVAL);
            let now = self.backlog();
            if now != seen || (now.l0_runs > MAX_L0_RUNS && self.compacting.is_locked()) {
                (seen, since) = (now, Instant::now());
            }
        }
        Ok(())
    }
}

/// Cleans up after a crash during database creation, which fjall cannot recover from. fjall writes
/// `version` last and creates keyspaces after that, so a directory that has neither has never held
/// data.
fn remove_unfinished(dir: &Path) -> io::Result<()> {
    let is_made = std::fs::metadata(dir.join("version")).is_ok_and(|version| version.len() > 0);
    let mut keyspaces = std::fs::read_dir(dir.join("keyspaces"))
        .into_iter()
        .flatten();
    if is_made || keyspaces.next().is_some() {
        return Ok(());
    }
    for file in ["version", "0.jnl"] {
        match std::fs::remove_file(dir.join(file)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the last operation on each key, in key order. All operations of a batch share one
/// sequence number, so the tree cannot order two on the same key. Sorting also speeds up the
/// memtable inserts.
pub(crate) fn last_ops(batch: &Batch) -> Vec<&Op> {
    let mut latest: Vec<&Op> = batch.ops.iter().rev().collect();
    latest.sort_by_key(|op| op.key());
    latest.dedup_by_key(|op| op.key());
    latest
}

fn convert(error: &fjall::Error) -> Error {
    use fjall::Error as E;
    match error {
        E::Io(io) | E::Storage(fjall::LsmError::Io(io)) => Error::from_io(io),
        E::Poisoned => Error::Broken("fjall could not write to the disk".to_owned()),
        E::Locked => Error::Broken("fjall: the directory is locked by another process".to_owned()),
        E::Storage(_)
        | E::JournalRecovery(_)
        | E::InvalidTrailer
        | E::InvalidTag(_)
        | E::InvalidVersion(None)
        | E::Decompress(_)
        | E::Unrecoverable => Error::Corrupt(error.to_string()),
        _ => Error::Broken(error.to_string()),
    }
}

impl Backend for Fjall {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = self.entries.get(key).map_err(|e| convert(&e))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.throttle(batch.bytes())?;
        let latest = last_ops(batch);
        let mut changes = WriteBatch::with_capacity(self.database.clone(), latest.len());
        for op in latest {
            match op {
                Op::Put(key, value) => {
                    changes.insert(&self.entries, &**key, &**value);
                }
                Op::Delete(key) => changes.remove(&self.entries, &**key),
            }
        }
        changes.commit().map_err(|e| convert(&e))
    }

    fn push(&self) -> Result<(), Error> {
        self.database
            .persist(PersistMode::Buffer)
            .map_err(|e| convert(&e))
    }

    fn sync(&self) -> Result<(), Error> {
        self.database
            .persist(PersistMode::SyncData)
            .map_err(|e| convert(&e))
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        // Iterating over the keyspace directly would also show later writes.
        let snapshot = self.database.snapshot();
        let range = snapshot.range(&self.entries, start..end);
        Box::new(range.map(|entry| {
            let (key, value) = entry.into_inner().map_err(|e| convert(&e))?;
            Ok((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)))
        }))
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        if start >= end {
            return Ok(Vec::new());
        }
        let range = self.database.snapshot().range(&self.entries, start..end);
        let copies = range.rev().map(|entry| {
            let (key, value) = entry.into_inner().map_err(|e| convert(&e))?;
            Ok((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)))
        });
        crate::backend::take_page(copies, entries, bytes)
    }

    fn may_contain(&self, key: &[u8]) -> Result<bool, Error> {
        self.entries.contains_key(key).map_err(|e| convert(&e))
    }

    fn tidy(&self, live: u64, prepare: &dyn Fn() -> Result<(), Error>) -> Result<(), Error> {
        if !self.needs_compaction(live) {
            return Ok(());
        }
        *self.compacted_at.lock() = Some(Instant::now());
        prepare()?;
        self.major_compact().map(drop)
    }

    fn compact(&self) -> Result<Compacted, Error> {
        self.probe()?;
        // Each tombstone is assumed to hide one entry.
        let entries = self.approximate_len().max(1);
        let live_entries = entries.saturating_sub(2 * self.entries.tree.tombstone_count());
        match self.has_room(self.entries.disk_space() / entries * live_entries) {
            true => self.major_compact(),
            false => Err(Error::Full),
        }
    }

    fn memory_use(&self) -> MemoryUse {
        MemoryUse {
            block_cache_bytes: self.database.cache_size(),
            memtables_bytes: self.database.write_buffer_size(),
            ..MemoryUse::default()
        }
    }

    fn stats(&self) -> Stats {
        Stats {
            // `Database::disk_space` would count a journal's preallocated 64 MiB. The memtables
            // hold the entries that are only in the journals.
            bytes: self.entries.disk_space() + self.database.write_buffer_size(),
            entries: Some(self.approximate_len()),
            damaged: 0,
            compaction: Some(CompactionStats {
                completed: self.database.compactions_completed() as u64,
                duration: self.database.time_compacting(),
                level0_runs: self.entries.tree.l0_run_count(),
            }),
        }
    }
}

impl Drop for Fjall {
    fn drop(&mut self) {
        if self.is_stuck.load(Ordering::Relaxed) {
            // Dropping the database would wait for the stuck worker. The directory stays locked
            // until the process exits.
            std::mem::forget(self.database.clone());
            return;
        }
        // A clean shutdown must not lose writes that were applied but not pushed.
        if let Err(error) = self.sync()
            && !self.has_failed.load(Ordering::Relaxed)
        {
            tracing::error!(
                target: "rkv_storage::fjall",
                %error, "failed to sync on close; the last writes may not be on disk"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Verifies that a node that was killed while its disk was slow can start again.
    #[test]
    #[ignore = "system tier: slow"]
    fn accepts_writes_after_recovering_large_journal() {
        let directory = tempfile::tempdir().unwrap();
        let open =
            || Fjall::with_what_is_left(1 << 30, directory.path(), &fail_on_missing).unwrap();
        let write = |fjall: &Fjall, range: std::ops::Range<u64>| {
            let mut batch = Batch::default();
            for key in range {
                let value = Bytes::from(vec![7; 1 << 20]);
                batch.put(Bytes::copy_from_slice(&key.to_be_bytes()), value);
            }
            fjall.apply(&batch)
        };
        let fjall = open();
        write(&fjall, 0..MAX_ACTIVE_BYTES / (1 << 20) + 2).unwrap();
        drop(fjall);
        let fjall = open();
        write(&fjall, 0..1).unwrap();
        let stored = fjall.scan(b"", b"\xff");
        assert_eq!(stored.count() as u64, MAX_ACTIVE_BYTES / (1 << 20) + 2);
    }
}
