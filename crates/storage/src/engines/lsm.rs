//! The engine of layout 2: fjall's LSM tree (the `lsm-tree` crate) without fjall's journal.
//!
//! The WAL already holds every write until the engine has synced it. Its memtables are written
//! directly to tables. Other writes go to the tree's own memtable, which [`Backend::sync`] flushes.
//! Large values are stored in blob files, so that they share no block with small ones and
//! compactions do not rewrite them. Filters and indexes are partitioned and read through the block
//! cache, so memory does not grow with the data.
//!
//! **Invariant:** after a crash the tree contains a prefix of the applied batches, including all
//! synced ones.
//!
//! - `flush`: writes the tables of level 0. `writeback` spreads out the syncs of new files.
//! - `compaction`: the background threads. `partial_files` cleans up after an aborted compaction.
//! - `reclaim`: full compactions. `stepwise` and `blobs` have their steps for a disk with little room.
//! - `filter`: the compaction filter, which drops discarded entries.
//! - `garbage`: decides when a full compaction is worth its cost.
//! - `bursts`: decides which compactions can wait during a burst of writes.
//! - `manifest`, `view`: verify and read a closed tree.
//! - `files`, `read`: access to single files, and reads that name a corrupt one.
//! - `span`: range reads that pass a bounded number of tombstones.
//! - `repair`, `scrub`: remove corruption, and search for it. `pinned` restores metadata.

mod blobs;
mod bursts;
mod compaction;
pub(crate) mod files;
mod filter;
mod flush;
mod garbage;
pub(crate) mod manifest;
mod partial_files;
mod pinned;
mod read;
mod reclaim;
mod repair;
mod scrub;
mod span;
mod stepwise;
pub(crate) mod view;
mod writeback;

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use bytes::Bytes;
use lsm_tree::config::{
    BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry, PinningPolicy,
};
use lsm_tree::{
    AbstractTree as _, AnyTree, Cache, CompressionType, Config, DescriptorTable, Guard as _,
    IterGuardImpl, KvSeparationOptions, SeqNo, SequenceNumberCounter,
};
use parking_lot::{Mutex, RwLock};

use crate::backend::discard::{Amount, Discard};
use crate::backend::ingest::Ingest;
use crate::backend::layout::Compacted;
use crate::backend::page::Direction;
use crate::backend::span::{Span, SpanRequest};
use crate::backend::{Backend, Batch, Op, Scan, Stats, take_page};
use crate::disk::files::sync_dir;
use crate::disk::headroom::Headroom;
use crate::engines::fjall::{format, last_ops};
use crate::error::Error;
use crate::integrity::corruption::CorruptionLog;
use crate::integrity::scrub::ScrubStep;
use crate::memory_limits::{MemoryLimits, MemoryUse};

use compaction::Compactions;
use filter::Filters;
use garbage::Usage;
use pinned::Pinned;
use read::Entries;
use repair::Repairs;

/// Values of at least this many bytes are stored in blob files.
const BLOB_BYTES: u32 = 8 << 10;

/// Size of the Bloom filters below level 0.
const FILTER_BITS_PER_KEY: f32 = 10.0;

/// Maximum number of open table and blob files.
const MAX_OPEN_FILES: usize = 512;

/// The subdirectories in which lsm-tree keeps tables and blob files.
const TABLES: &str = "tables";
const BLOBS: &str = "blobs";

/// An LSM tree and its compaction threads.
pub(crate) struct Lsm {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    /// Whether a flush has timed out. The threads may be blocked on the disk too.
    is_stuck: AtomicBool,
}

/// State shared with the compaction threads.
struct Shared {
    tree: AnyTree,
    dir: PathBuf,
    memtable_bytes: u64,
    cache: Arc<Cache>,
    next_seqno: SequenceNumberCounter,
    visible_seqno: SequenceNumberCounter,
    /// Held while the memtable is written or flushed.
    writing: Mutex<()>,
    /// The sequence number of the batch that is being inserted. A scan holds the read lock until it
    /// has pinned its version of the tree.
    inserting: RwLock<Option<SeqNo>>,
    filters: Arc<Filters>,
    compactions: Compactions,
    repairs: Repairs,
    pinned: Pinned,
    scrubbed: Mutex<Option<scrub::PartialHash>>,
    /// Size of the entries that the memtable's tombstones hide.
    unflushed_deleted_bytes: AtomicU64,
    /// Size of the entries deleted by flushes since the last full compaction.
    deleted_bytes: AtomicU64,
    /// Whether the disk was low at the last flush. Replaced entries then count as deleted.
    is_low: AtomicBool,
    /// The highest `live` passed to [`Backend::tidy`] since it last requested a compaction.
    peak_live_bytes: AtomicU64,
    /// The error that made the tree reject all further writes.
    failed: Mutex<Option<Error>>,
    /// Declared last, so that the tree closes first.
    _lock: DirLock,
}

/// The lock on a tree's directory.
struct DirLock(File);

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing is not enough while a process that has just been forked shares the descriptor.
        let _ = self.0.unlock();
    }
}

fn convert(error: lsm_tree::Error) -> Error {
    match error {
        lsm_tree::Error::Io(io) => Error::from_io(&io),
        error => Error::Corrupt(error.to_string()),
    }
}

fn configure(config: Config, cache: Arc<Cache>) -> Config {
    let bloom = |bits| FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(bits));
    let blobs = KvSeparationOptions::default()
        .separation_threshold(BLOB_BYTES)
        // No compaction rewrites blob files: see `blobs`.
        .age_cutoff(0.0);
    let (none, lz4) = (CompressionType::None, CompressionType::Lz4);
    config
        .use_cache(cache)
        .use_descriptor_table(Some(Arc::new(DescriptorTable::new(MAX_OPEN_FILES))))
        .with_kv_separation(Some(blobs))
        // Every compaction compresses. Otherwise its output could exceed its input, and the disk.
        .data_block_compression_policy(CompressionPolicy::new([none, lz4]))
        .filter_policy(FilterPolicy::new([bloom(16.0), bloom(FILTER_BITS_PER_KEY)]))
        // Also on level 0, because a table keeps its pinned blocks when it moves down unchanged.
        .filter_block_partitioning_policy(PinningPolicy::all(true))
        .index_block_partitioning_policy(PinningPolicy::all(true))
        .filter_block_pinning_policy(PinningPolicy::all(false))
        .index_block_pinning_policy(PinningPolicy::all(false))
}

impl Lsm {
    /// Creates a tree in the new directory `dir`.
    pub(crate) fn create(dir: &Path, limits: MemoryLimits) -> Result<Lsm, Error> {
        std::fs::create_dir(dir).map_err(|error| Error::from_io(&error))?;
        let lsm = Lsm::start(dir, limits)?;
        sync_dir(dir).map_err(|error| Error::from_io(&error))?;
        Ok(lsm)
    }

    /// Opens the existing tree in `dir`.
    pub(crate) fn open(dir: &Path, limits: MemoryLimits) -> Result<Lsm, Error> {
        // Without this file, lsm-tree would start an empty tree.
        let current = dir.join("current").try_exists();
        if !current.map_err(|error| Error::from_io(&error))? {
            return Err(Error::Corrupt("the tree has lost its manifest".to_owned()));
        }
        format::check_tree(dir, dir)?;
        Lsm::start(dir, limits)
    }

    fn start(dir: &Path, limits: MemoryLimits) -> Result<Lsm, Error> {
        let lock = File::open(dir).map_err(|error| Error::from_io(&error))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::Error(error) => Error::from_io(&error),
            TryLockError::WouldBlock => {
                Error::Broken("fjall: the directory is locked by another process".to_owned())
            }
        })?;
        let filters = Arc::new(Filters::new(dir.to_owned()));
        let (next_seqno, visible_seqno) =
            <(SequenceNumberCounter, SequenceNumberCounter)>::default();
        let cache = Arc::new(Cache::with_capacity_bytes(limits.block_cache_bytes));
        let config = Config::new(dir, next_seqno.clone(), visible_seqno.clone());
        let tree = configure(config, cache.clone())
            .with_compaction_filter_factory(Some(filters.factory()))
            .open()
            .map_err(convert)?;
        let first_seqno = tree.get_highest_persisted_seqno().unwrap_or(0) + 1;
        next_seqno.fetch_max(first_seqno);
        visible_seqno.fetch_max(first_seqno);
        let shared = Arc::new(Shared {
            pinned: Pinned::load(&tree),
            tree,
            dir: dir.to_owned(),
            memtable_bytes: limits.sizes.memtable_bytes,
            cache,
            next_seqno,
            visible_seqno,
            writing: Mutex::new(()),
            inserting: RwLock::new(None),
            filters,
            compactions: Compactions::default(),
            repairs: Repairs::default(),
            scrubbed: Mutex::new(None),
            unflushed_deleted_bytes: AtomicU64::new(0),
            deleted_bytes: AtomicU64::new(0),
            is_low: AtomicBool::new(false),
            peak_live_bytes: AtomicU64::new(0),
            failed: Mutex::new(None),
            _lock: DirLock(lock),
        });
        let mut lsm = Lsm {
            shared,
            threads: Vec::new(),
            is_stuck: AtomicBool::new(false),
        };
        let repairer = repair::spawn(&lsm.shared).map_err(|error| Error::from_io(&error))?;
        lsm.threads.push(repairer);
        compaction::spawn(&lsm.shared, &mut lsm.threads).map_err(|error| Error::from_io(&error))?;
        Ok(lsm)
    }

    /// Verifies that the disk is writable by flushing a table.
    pub(crate) fn probe(&self) -> Result<(), Error> {
        let shared = &self.shared;
        let _writing = shared.writing.lock();
        shared
            .tree
            .remove(crate::engines::fjall::PROBE, shared.next_seqno.next());
        shared.flush()
    }

    /// Returns whether a full compaction is the cheaper way to remove the entries of `discard`.
    /// Reads keys only, and no more than it needs to decide.
    fn should_filter(&self, discard: &Discard) -> Result<bool, Error> {
        let (set, usage) = (&discard.set, self.shared.usage());
        let (mut discarded, mut cursor) = (Amount::default(), Bytes::new());
        while let Some((start, end)) = set.next_range(&cursor) {
            let mut entries = self.shared.range(&start, &set.end());
            let mut reached = lsm_tree::UserKey::from(&start[..]);
            cursor = loop {
                discard.check()?;
                let Some(entry) = entries.next() else {
                    return Ok(false);
                };
                let failure = |error| self.shared.range_failure(error, &reached, &set.end());
                let key = entry.key().map_err(failure)?;
                if *key >= *end {
                    break Bytes::copy_from_slice(&key);
                }
                discarded.entries += 1;
                discarded.bytes += self.shared.size_of(&key).unwrap_or(0);
                if usage.is_worth_filtering(discarded) {
                    return Ok(true);
                }
                reached = key;
            };
        }
        Ok(false)
    }
}

impl Shared {
    fn check(&self) -> Result<(), Error> {
        self.failed.lock().clone().map_or(Ok(()), Err)
    }

    /// Rejects all further writes and returns the error that they will get.
    fn fail(&self, error: &Error) -> Error {
        let failure = Error::Broken(error.reason());
        self.failed.lock().get_or_insert(failure).clone()
    }

    /// Returns a snapshot of `start..end`, which must not be empty.
    fn range(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send> {
        // A compaction advances the visible sequence number, even past an unfinished batch.
        let inserting = self.inserting.read();
        let seqno = inserting.unwrap_or_else(|| self.visible_seqno.get());
        self.tree.range(start..end, seqno, None)
    }

    /// Returns a sequence number that no scan opened from now on is below.
    fn watermark(&self) -> SeqNo {
        let inserting = self.inserting.write();
        inserting.unwrap_or_else(|| self.visible_seqno.get())
    }

    /// Makes the batch with `seqno` visible, and calls `flush` if the memtable is full. The caller
    /// must hold `writing`.
    fn end_batch(
        &self,
        seqno: SeqNo,
        flush: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.visible_seqno.fetch_max(seqno + 1);
        *self.inserting.write() = None;
        match self.tree.active_memtable().size() > self.memtable_bytes {
            true => flush(),
            false => Ok(()),
        }
    }

    /// Forgets all but the current version of the tree, so that replaced files can be deleted. The
    /// caller must hold `writing`.
    fn release_versions(&self) -> lsm_tree::Result<()> {
        let watermark = self.watermark();
        self.tree
            .get_version_history_lock()
            .maintenance(&self.dir, watermark)
    }

    fn usage(&self) -> Usage {
        let version = self.tree.current_version();
        Usage {
            entries: self.tree.approximate_len() as u64,
            tombstones: self.tree.tombstone_count(),
            table_bytes: version.iter_levels().map(|level| level.size()).sum(),
            blob_bytes: version.blob_files.on_disk_size(),
            stale_blob_bytes: self.tree.stale_blob_bytes(),
            deleted_bytes: self.deleted_bytes.load(Ordering::Relaxed),
        }
    }

    fn headroom(&self) -> Headroom {
        Headroom::of(&self.dir, || self.tree.disk_space())
    }

    /// Gives up the store's ballast if less than `bytes` are free. Returns whether it did.
    fn make_room(&self, bytes: u64) -> bool {
        self.headroom().free < bytes && self.dir.parent().is_some_and(crate::disk::ballast::release)
    }
}

impl Backend for Lsm {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.shared.get(key)
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        let shared = &*self.shared;
        shared.throttle()?;
        let _writing = shared.writing.lock();
        let seqno = *shared.inserting.write().insert(shared.next_seqno.next());
        for op in last_ops(batch) {
            let value = match op {
                Op::Put(_, value) => Some(&value[..]),
                Op::Delete(_) => None,
            };
            if shared.prepare_write(op.key(), value.is_none()) {
                shared.pinned.record(op.key(), value);
                match op {
                    Op::Put(key, value) => shared.tree.insert(&**key, &**value, seqno),
                    Op::Delete(key) => shared.tree.remove(&**key, seqno),
                };
            }
        }
        shared.end_batch(seqno, || self.flush_with_timeout())
    }

    fn ingest(&self, ingest: Ingest<'_>) -> Result<(), Error> {
        self.shared.yield_to_reclaim();
        self.shared.throttle()?;
        let writing = self.shared.writing.lock();
        self.shared.compactions.extend_burst(bursts::BURST_GAP);
        self.shared.ingest(ingest)?;
        drop(writing);
        self.sync()
    }

    fn push(&self) -> Result<(), Error> {
        self.sync()
    }

    fn sync(&self) -> Result<(), Error> {
        let _writing = self.shared.writing.lock();
        self.flush_with_timeout()?;
        self.shared.compactions.check_garbage();
        self.shared.reject_writes_if_stalled();
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        Box::new(Entries::new(&self.shared, start, end, Direction::Forward))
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
        take_page(
            Entries::new(&self.shared, start, end, Direction::Backward),
            entries,
            bytes,
        )
    }

    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        if self.shared.is_flushed() {
            return self.shared.read_tables(request, span);
        }
        let entries = Entries::new(&self.shared, request.start, request.end, request.direction);
        let page = take_page(entries, request.limit.entries, request.limit.bytes);
        page.map(|page| span.fill_from(request, page))
    }

    fn may_contain(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(self.shared.size_of(key).is_some())
    }

    fn discard(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        self.sync()?;
        if self.should_filter(discard)? {
            match self.shared.compact_all(Some(discard)) {
                // Tombstones remove the rest.
                Ok(()) | Err(Error::Full) => {}
                Err(error) => return Err(error),
            }
        }
        discard.delete_all(self).map(drop)
    }

    /// Covers garbage without tombstones: values that were replaced by smaller ones.
    fn tidy(&self, live: u64, prepare: &dyn Fn() -> Result<(), Error>) -> Result<(), Error> {
        let peak = self
            .shared
            .peak_live_bytes
            .fetch_max(live, Ordering::Relaxed);
        if self.shared.usage().is_much(peak.saturating_sub(live)) {
            self.shared.peak_live_bytes.store(live, Ordering::Relaxed);
            prepare()?;
            self.shared
                .deleted_bytes
                .fetch_max(peak - live, Ordering::Relaxed);
        }
        self.shared
            .retry_if_full(std::time::Instant::now(), prepare)?;
        self.shared.compactions.check_garbage();
        Ok(())
    }

    fn compact(&self) -> Result<Compacted, Error> {
        self.sync()?;
        let usage = self.shared.usage();
        self.shared.compact_all(None)?;
        Ok(Compacted {
            before_bytes: usage.disk_bytes(),
            after_bytes: self.shared.tree.disk_space(),
        })
    }

    fn scrub(&self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error> {
        self.shared.scrub(cursor, max_bytes)
    }

    fn repairs_in_place(&self) -> bool {
        true
    }

    fn report_to(&self, corruption: &Arc<CorruptionLog>) {
        self.shared.repairs.enable(corruption);
    }

    fn memory_use(&self) -> MemoryUse {
        MemoryUse {
            block_cache_bytes: self.shared.cache.size(),
            memtables_bytes: self.shared.tree.active_memtable().size(),
            ..MemoryUse::default()
        }
    }

    fn stats(&self) -> Stats {
        Stats {
            bytes: self.shared.tree.disk_space(),
            entries: Some(self.shared.tree.approximate_len() as u64),
            damaged: 0,
            compaction: Some(self.shared.compaction_stats()),
        }
    }
}

impl Drop for Lsm {
    fn drop(&mut self) {
        if self.shared.check().is_ok()
            && let Err(error) = self.sync()
        {
            tracing::error!(
                target: "rkv_storage::lsm",
                %error, "failed to sync on close; the last writes remain in the WAL"
            );
        }
        self.shared.filters.close();
        self.shared.compactions.close();
        self.shared.repairs.close();
        if *self.is_stuck.get_mut() {
            return;
        }
        // A thread has already logged any failure.
        self.threads
            .drain(..)
            .for_each(|thread| drop(thread.join()));
    }
}

#[cfg(test)]
mod full_disk_tests;
#[cfg(test)]
mod tests;
