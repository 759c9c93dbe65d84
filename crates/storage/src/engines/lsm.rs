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
//! Each component uses only those above it, and works without a thread of its own:
//!
//! | component | job | locks |
//! |---|---|---|
//! | `Signals`, `SpaceAccount`, `Suspects` | wake-ups, garbage counts, damaged files | one each |
//! | `Tree` | files and reads | `inserting` |
//! | `TreeWriter` | writes and flushes | `writing` |
//! | `Repairer` | replaces damaged files | `gate` |
//! | `Scrubber` | searches for damage | its partial hash |
//! | `Compactor` | compactions and backpressure | `full`, `upper` |
//!
//! **Lock order:** `full`, `upper`, `gate`, `writing`, `inserting`. None of them is acquired while
//! any other lock of these components is held.
//!
//! - `tree`, `signals`, `space`, `suspects`: the components of those names.
//! - `flush`: writes the tables of level 0. `writeback` spreads out the syncs of new files.
//! - `bulk`, `placement`: the tables of sorted streams, which skip the compactions.
//! - `compaction`: the background threads. `partial_files` cleans up after an aborted compaction.
//! - `reclaim`: full compactions. `stepwise` and `blobs` have their steps for a disk with little room.
//! - `bisect`: cuts a table that is too wide for any step.
//! - `table_builder`, `version`: write a replacement for a table, and exchange it in the open tree.
//! - `filter`: the compaction filter, which drops discarded entries.
//! - `garbage`: decides when a full compaction is worth its cost.
//! - `bursts`: decides which compactions can wait during a burst of writes.
//! - `manifest`, `view`: verify and read a closed tree.
//! - `files`, `read`: access to single files, and reads that name a corrupt one.
//! - `table_list`: lets reads and statistics proceed while a manifest is synced.
//! - `resident_filters`: lets lookups skip most tables of level 0.
//! - `span`: range reads that pass a bounded number of tombstones.
//! - `repair`, `scrub`: remove corruption, and search for it. `pinned` restores metadata.

mod bisect;
mod blobs;
mod bulk;
mod bursts;
mod compaction;
pub(crate) mod files;
mod filter;
mod flush;
mod garbage;
pub(crate) mod manifest;
mod partial_files;
mod pinned;
mod placement;
mod read;
mod reclaim;
mod repair;
mod resident_filters;
mod scrub;
mod signals;
mod space;
mod span;
mod stepwise;
mod suspects;
mod table_builder;
mod table_list;
mod tree;
mod version;
pub(crate) mod view;
mod writeback;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{Builder, JoinHandle};
use std::time::Instant;

use bytes::Bytes;
use lsm_tree::{AbstractTree as _, Cache, Guard as _};

use crate::backend::discard::{Amount, Discard};
use crate::backend::ingest::Ingest;
use crate::backend::layout::Compacted;
use crate::backend::page::Direction;
use crate::backend::span::{Span, SpanRequest};
use crate::backend::{Backend, Batch, Scan, Stats, take_page};
use crate::disk::files::sync_dir;
use crate::engines::fjall::{PROBE, format};
use crate::error::Error;
use crate::integrity::corruption::CorruptionLog;
use crate::integrity::scrub::ScrubStep;
use crate::memory_limits::{MemoryLimits, MemoryUse};

use compaction::Compactor;
use filter::Filters;
use flush::TreeWriter;
use read::Entries;
use repair::Repairer;
use scrub::Scrubber;
use tree::Tree;

/// Values of at least this many bytes are stored in blob files.
const BLOB_BYTES: u32 = 8 << 10;

/// Size of the Bloom filters below level 0.
const FILTER_BITS_PER_KEY: f32 = 10.0;

/// The subdirectories in which lsm-tree keeps tables and blob files.
const TABLES: &str = "tables";
const BLOBS: &str = "blobs";

/// An LSM tree and its compaction threads.
pub(crate) struct Lsm {
    tree: Arc<Tree>,
    writer: Arc<TreeWriter>,
    repairer: Arc<Repairer>,
    compactor: Arc<Compactor>,
    scrubber: Scrubber,
    threads: Vec<JoinHandle<()>>,
}

fn convert(error: lsm_tree::Error) -> Error {
    match error {
        lsm_tree::Error::Io(io) => Error::from_io(&io),
        error => Error::Corrupt(error.to_string()),
    }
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
        let filters = Arc::new(Filters::new(dir.to_owned()));
        let cache = Cache::with_capacity_bytes(limits.block_cache_bytes);
        let tree = Arc::new(Tree::open(dir, cache, &filters)?);
        let writer = Arc::new(TreeWriter::new(tree.clone(), limits.sizes.memtable_bytes));
        let repairer = Arc::new(Repairer::new(tree.clone(), writer.clone(), filters));
        let mut lsm = Lsm {
            tree,
            writer,
            repairer: repairer.clone(),
            compactor: Arc::new(Compactor::new(repairer.clone())),
            scrubber: Scrubber::new(repairer.clone()),
            threads: Vec::new(),
        };
        let failed = |error| Error::from_io(&error);
        let builder = Builder::new().name("rkv-repair".to_owned());
        let thread = builder.spawn(move || repairer.run()).map_err(failed)?;
        lsm.threads.push(thread);
        lsm.compactor.spawn(&mut lsm.threads).map_err(failed)?;
        Ok(lsm)
    }

    /// Verifies that the disk is writable by flushing a table.
    pub(crate) fn probe(&self) -> Result<(), Error> {
        let _writing = self.writer.lock();
        self.tree.remove(PROBE, self.tree.next_seqno.next());
        self.writer.flush()
    }

    /// Returns whether a full compaction is the cheaper way to remove the entries of `discard`.
    /// Reads keys only, and no more than it needs to decide.
    fn should_filter(&self, discard: &Discard) -> Result<bool, Error> {
        let (set, usage) = (&discard.set, self.compactor.usage());
        let (mut discarded, mut cursor) = (Amount::default(), Bytes::new());
        while let Some((start, end)) = set.next_range(&cursor) {
            let mut entries = self.tree.range(&start, &set.end());
            let mut reached = lsm_tree::UserKey::from(&start[..]);
            cursor = loop {
                discard.check()?;
                let Some(entry) = entries.next() else {
                    return Ok(false);
                };
                let failure = |error| self.tree.range_failure(error, &reached, &set.end());
                let key = entry.key().map_err(failure)?;
                if *key >= *end {
                    break Bytes::copy_from_slice(&key);
                }
                discarded.entries += 1;
                discarded.bytes += self.tree.size_of(&key).unwrap_or(0);
                if usage.is_worth_filtering(discarded) {
                    return Ok(true);
                }
                reached = key;
            };
        }
        Ok(false)
    }
}

impl Backend for Lsm {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.tree.get(key)
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.compactor.throttle()?;
        self.writer.apply(batch)
    }

    fn ingest(&self, ingest: Ingest<'_>) -> Result<(), Error> {
        self.compactor.yield_to_reclaim();
        self.compactor.throttle()?;
        let writing = self.writer.lock();
        self.compactor.signals.extend_burst(bursts::BURST_GAP);
        self.writer.ingest(ingest)?;
        drop(writing);
        self.sync()
    }

    fn push(&self) -> Result<(), Error> {
        self.sync()
    }

    fn sync(&self) -> Result<(), Error> {
        let _writing = self.writer.lock();
        self.writer.flush_with_timeout()?;
        self.compactor.signals.check_garbage();
        self.repairer.reject_writes_if_stalled();
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        if start >= end {
            return Box::new(std::iter::empty());
        }
        Box::new(Entries::new(&self.tree, start, end, Direction::Forward))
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
            Entries::new(&self.tree, start, end, Direction::Backward),
            entries,
            bytes,
        )
    }

    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        let tables = self.tree.current_tables.get();
        if tables.is_complete() {
            return self.tree.read_tables(&tables, request, span);
        }
        let entries = Entries::new(&self.tree, request.start, request.end, request.direction);
        let page = take_page(entries, request.limit.entries, request.limit.bytes);
        page.map(|page| span.fill_from(request, page))
    }

    fn may_contain(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(self.tree.size_of(key).is_some())
    }

    fn discard(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        self.sync()?;
        if self.should_filter(discard)? {
            match self.compactor.compact_all(Some(discard)) {
                // Tombstones remove the rest.
                Ok(()) | Err(Error::Full) => {}
                Err(error) => return Err(error),
            }
        }
        discard.delete_all(self).map(drop)
    }

    /// Covers garbage without tombstones: values that were replaced by smaller ones.
    fn tidy(&self, live: u64, prepare: &dyn Fn() -> Result<(), Error>) -> Result<(), Error> {
        let usage = self.compactor.usage();
        self.writer.space.record_live(live, usage, prepare)?;
        self.compactor.retry_if_full(Instant::now(), prepare)?;
        self.compactor.signals.check_garbage();
        Ok(())
    }

    fn compact(&self) -> Result<Compacted, Error> {
        self.sync()?;
        let usage = self.compactor.usage();
        self.compactor.compact_all(None)?;
        Ok(Compacted {
            before_bytes: usage.disk_bytes(),
            after_bytes: self.tree.disk_space(),
        })
    }

    fn scrub(&self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error> {
        self.scrubber.scrub(cursor, max_bytes)
    }

    fn repairs_in_place(&self) -> bool {
        true
    }

    fn report_to(&self, corruption: &Arc<CorruptionLog>) {
        self.tree.suspects.enable(corruption);
    }

    fn memory_use(&self) -> MemoryUse {
        MemoryUse {
            block_cache_bytes: self.tree.tree_config().cache.size(),
            memtables_bytes: self.tree.current_tables.get().memtable.size()
                + self.tree.resident_filters.bytes(),
            ..MemoryUse::default()
        }
    }

    fn stats(&self) -> Stats {
        let tables = self.tree.current_tables.get();
        Stats {
            bytes: tables.disk_bytes,
            entries: Some(tables.entries()),
            damaged: 0,
            compaction: Some(self.compactor.stats()),
        }
    }
}

impl Drop for Lsm {
    fn drop(&mut self) {
        if self.tree.check().is_ok()
            && let Err(error) = self.sync()
        {
            tracing::error!(
                target: "rkv_storage::lsm",
                %error, "failed to sync on close; the last writes remain in the WAL"
            );
        }
        self.compactor.filters.close();
        self.compactor.signals.close();
        self.tree.suspects.close();
        if self.writer.is_stuck.load(Ordering::Relaxed) {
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
