//! The interface that every storage engine implements.
//!
//! - `page`: the direction and limit of a range read.
//! - `span`: range reads in bounded steps. `packed` holds the entries of one.
//! - [`discard`]: removal of unused key prefixes.
//! - `ingest`: a sorted stream of writes.
//! - [`layout`]: the versions of the disk layout.
//! - `forward`: implements the methods that a wrapper passes on unchanged.

pub mod discard;
pub(crate) mod forward;
pub(crate) mod ingest;
pub mod layout;
pub(crate) mod packed;
pub(crate) mod page;
pub(crate) mod span;

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::backend::discard::Discard;
use crate::backend::ingest::Ingest;
use crate::backend::layout::{Compacted, Layout};
use crate::backend::page::Direction;
use crate::backend::span::{Span, SpanRequest};
use crate::error::Error;
use crate::fetch::latency::ReadLatency;
use crate::fetch::{Priority, Read};
use crate::integrity::corruption::CorruptionLog;
use crate::integrity::loss::Losses;
use crate::integrity::scrub::ScrubStep;
use crate::key_encoding::after;
use crate::memory_limits::MemoryUse;
use crate::problem::Problem;

pub use crate::backend_kind::{BackendKind, NotABackend};

/// An iterator over entries in key order.
pub type Scan = Box<dyn Iterator<Item = Result<(Bytes, Bytes), Error>> + Send>;

/// A change to one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Sets the key to the value.
    Put(Bytes, Bytes),
    /// Deletes the key.
    Delete(Bytes),
}

impl Op {
    /// Returns the key.
    pub fn key(&self) -> &Bytes {
        match self {
            Op::Put(key, _) | Op::Delete(key) => key,
        }
    }

    /// Returns the size of the key and value in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Op::Put(key, value) => key.len() + value.len(),
            Op::Delete(key) => key.len(),
        }
    }
}

/// Operations that are applied atomically. If several affect the same key, the last one wins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// The operations, in order. Most batches have exactly one.
    pub ops: SmallVec<[Op; 1]>,
    /// Marks a batch that writes only tombstones and similar metadata. It is accepted even when the
    /// store is full; otherwise nothing could be deleted from a full store.
    pub without_values: bool,
}

impl Batch {
    /// Adds a put.
    pub fn put(&mut self, key: Bytes, value: Bytes) {
        self.ops.push(Op::Put(key, value));
    }

    /// Adds a delete.
    pub fn delete(&mut self, key: Bytes) {
        self.ops.push(Op::Delete(key));
    }

    /// Returns whether the batch has no operations.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Returns whether the batch contains at least one put.
    pub fn has_puts(&self) -> bool {
        self.ops.iter().any(|op| matches!(op, Op::Put(..)))
    }

    /// Returns whether a full store rejects this batch.
    pub fn needs_room(&self) -> bool {
        !self.without_values && self.has_puts()
    }

    /// Returns the total size of all keys and values in bytes.
    pub fn bytes(&self) -> usize {
        self.ops.iter().map(Op::bytes).sum()
    }
}

/// Statistics of an engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Approximate size in bytes, on disk or in memory.
    pub bytes: u64,
    /// Approximate number of entries. `None` if counting would require a full scan.
    pub entries: Option<u64>,
    /// Number of times that corrupt data was encountered since the store was opened.
    pub damaged: u64,
    /// `None` unless the engine is an LSM tree.
    pub compaction: Option<CompactionStats>,
}

/// The compactions of an LSM tree since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CompactionStats {
    /// Number of completed compactions. A full compaction may count once per level.
    pub completed: u64,
    /// Their total duration.
    pub duration: std::time::Duration,
    /// Number of runs in level 0 that await compaction.
    pub level0_runs: usize,
}

/// A storage engine. Calls block, keys are opaque bytes in lexicographic order, and ranges are
/// half-open. A read that meets corrupt data fails with [`Error::Corrupt`]; it never skips it.
///
/// Any number of threads may read. A disk engine has a single writer thread, except for
/// [`Backend::apply_at_once`]; the memory engine accepts concurrent writers.
pub trait Backend: Send + Sync + 'static {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Calls `see` with the value of `key`, or with `None` if there is none. Avoids a copy if the
    /// engine can. `see` must not call back into the engine.
    fn look(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        see(self.get(key)?.as_deref());
        Ok(())
    }

    /// Hints that `keys` are about to be accessed. The engine may prefetch their in-memory entries
    /// into the CPU cache, overlapping the cache misses. Has no other effect.
    fn expect(&self, keys: &[&[u8]]) {
        let _ = keys;
    }

    /// Returns whether `key` is in a memtable or a cache of entries.
    #[doc(hidden)]
    fn is_cached(&self, key: &[u8]) -> bool {
        let _ = key;
        false
    }

    /// Brings the data of `read` into the caches, without a lock that writes need. Returns the
    /// size of the entries that were not cached.
    #[doc(hidden)]
    fn fetch(&self, read: &Read, priority: Priority) -> Result<usize, Error> {
        let _ = (read, priority);
        Ok(0)
    }

    /// Returns the memory of the entries that were fetched for requests and not yet used.
    #[doc(hidden)]
    fn awaited_bytes(&self) -> usize {
        0
    }

    /// Returns the waits of the engine's reads, or `None` if they are not measured. It is the same
    /// for as long as the store is open.
    #[doc(hidden)]
    fn read_latency(&self) -> Option<Arc<ReadLatency>> {
        None
    }

    /// Applies `batch` atomically. The changes are visible on return. A scan sees all of them or
    /// none, but concurrent `get` calls may see one before another. The changes may still be
    /// buffered in the process: see [`Backend::push`].
    fn apply(&self, batch: &Batch) -> Result<(), Error>;

    /// Like [`Backend::apply`], for entries that are unlikely to be read soon.
    fn apply_uncached(&self, batch: &Batch) -> Result<(), Error> {
        self.apply(batch)
    }

    /// Applies a sorted stream of writes, and syncs. Not atomic: a crash may leave some of them, but
    /// one after the bulk ranges only with all earlier ones. Until this returns, each read may see
    /// either the old or the new value of a key.
    #[doc(hidden)]
    fn ingest(&self, ingest: Ingest<'_>) -> Result<(), Error> {
        ingest.apply_in_batches(self)
    }

    /// Applies a batch inline on the calling thread, concurrently with the writer thread, if that
    /// needs no disk I/O. `make` builds the batch while other writes are excluded. The changes are
    /// visible on return but may still be buffered: see [`Backend::push`].
    ///
    /// Returns `None`, without calling `make`, if the batch cannot be applied inline.
    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        let _ = make;
        None
    }

    /// Returns whether the engine supports [`Backend::apply_at_once`].
    fn takes_at_once(&self) -> bool {
        false
    }

    /// Like [`Backend::push`], but may run concurrently with the writer thread. Returns `None` if
    /// another thread is pushing or the engine does not support it.
    fn push_at_once(&self) -> Option<Result<(), Error>> {
        None
    }

    /// Returns the engine's generation, which changes whenever a failed engine is reopened. A push
    /// does not cover writes that were applied in an earlier generation.
    fn life(&self) -> u64 {
        0
    }

    /// Flushes all applied writes to the operating system, so that they survive a process crash.
    fn push(&self) -> Result<(), Error>;

    /// Syncs all applied writes to disk, so that they survive a power failure.
    fn sync(&self) -> Result<(), Error>;

    /// Returns a snapshot of the entries in `start..end`, in key order. Later writes are not
    /// visible to it.
    fn scan(&self, start: &[u8], end: &[u8]) -> Scan;

    /// Returns the first entries of `start..end` in key order. The page ends after `entries`
    /// entries or once their size reaches `bytes`, which does not prevent the first entry from
    /// being returned. It is shorter only at the end of the range.
    ///
    /// A page is not a snapshot: each entry is read at some point during the call.
    fn page(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        take_page(self.scan(start, end), entries, bytes)
    }

    /// Like [`Backend::page`], but returns the last entries, in descending order. The default
    /// implementation reads the whole range.
    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let all = self.page(start, end, usize::MAX, usize::MAX)?;
        take_page(all.into_iter().rev().map(Ok), entries, bytes)
    }

    /// Reads the first part of a range into the empty `span`, with a bounded amount of work. Call
    /// it through a [`RangeCursor`](crate::RangeCursor).
    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        let (start, end, limit) = (request.start, request.end, request.limit);
        let page = match request.direction {
            Direction::Forward => self.page(start, end, limit.entries, limit.bytes),
            Direction::Backward => self.page_back(start, end, limit.entries, limit.bytes),
        };
        page.map(|page| span.fill_from(request, page))
    }

    /// Allows reads to omit `key` until its next write, which must not have begun. The caller hides
    /// the stored entry until then, so a cache need not keep passing it on.
    #[doc(hidden)]
    fn mark_shadowed(&self, key: &[u8]) {
        let _ = key;
    }

    /// Returns `false` only if nothing is stored under `key`, not even a corrupt value.
    fn may_contain(&self, key: &[u8]) -> Result<bool, Error> {
        let _ = key;
        Ok(true)
    }

    /// Returns whether `start..end` contains no entries.
    fn is_empty(&self, start: &[u8], end: &[u8]) -> Result<bool, Error> {
        Ok(self.page(start, end, 1, usize::MAX)?.is_empty())
    }

    /// Deletes all entries in `start..end` and returns their number. Not atomic: a crash may leave
    /// some of them.
    fn drop_range(&self, start: &[u8], end: &[u8]) -> Result<u64, Error> {
        drop_by_pages(self, start, end)
    }

    /// Removes the entries of `discard` by the cheapest means, and blocks until they are gone. They
    /// must get no more writes, and may be read until then. Writes applied later are never more
    /// durable than the removal. Not atomic: a crash may leave some of the entries.
    fn discard(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        discard.delete_all(self).map(drop)
    }

    /// Returns whether [`Backend::discard`] may run concurrently with the writer thread.
    fn discards_concurrently(&self) -> bool {
        false
    }

    /// Returns the engine's statistics.
    fn stats(&self) -> Stats;

    /// Returns the memory of caches, memtables and queues. A volatile engine has none.
    fn memory_use(&self) -> MemoryUse {
        MemoryUse::default()
    }

    /// Returns the keys of corrupt values found since the last call. Each key is reported once. If
    /// there are very many, some are omitted.
    fn take_damaged(&self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Returns the record of lost data, or `None` if this engine cannot lose any. It is the same for
    /// as long as the store is open.
    fn losses(&self) -> Option<Arc<Losses>> {
        None
    }

    /// Verifies about `max_bytes` of stored data from `cursor` onwards, bypassing the caches. An
    /// empty cursor starts a pass. Blocks, and runs concurrently with reads and writes.
    fn scrub(&self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error> {
        let _ = (cursor, max_bytes);
        Ok(ScrubStep::default())
    }

    /// Returns whether the engine scrubs and repairs its own files. Otherwise, an
    /// [`Error::Corrupt`] from it is a loss of the whole store.
    #[doc(hidden)]
    fn repairs_in_place(&self) -> bool {
        false
    }

    /// Gives the engine the record in which to report what it loses in a repair.
    #[doc(hidden)]
    fn report_to(&self, corruption: &Arc<CorruptionLog>) {
        let _ = corruption;
    }

    /// Compacts the engine if deleted and overwritten data takes more space than the `live` bytes
    /// of current entries. Runs concurrently with reads and writes. Before compacting, calls
    /// `prepare` so that the layers above can flush their buffered writes.
    fn tidy(&self, live: u64, prepare: &dyn Fn() -> Result<(), Error>) -> Result<(), Error> {
        let _ = (live, prepare);
        Ok(())
    }

    /// Flushes and compacts all data now, and blocks until that is done. Runs concurrently with
    /// reads and writes.
    fn compact(&self) -> Result<Compacted, Error> {
        Ok(Compacted::unchanged(self.stats().bytes))
    }

    /// Returns the layout of the engine's files. Never waits for the disk.
    fn layout(&self) -> Layout {
        Layout::Current
    }

    /// Starts the migration to the current layout, unless it has already started. Earlier versions
    /// can no longer open the directory afterwards. A small store is migrated before this returns,
    /// a larger one in the background, which resumes after a restart.
    fn upgrade_layout(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Returns the engine's current problems. Never waits for the disk.
    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }

    /// Returns the error that a put would get because the store is full, or `None` if there is
    /// space. Cheap to call.
    fn refusal(&self) -> Option<Error> {
        None
    }

    /// Returns whether writes are about to wait for a flush. A caller that can should then delay
    /// large writes, so that small ones continue. Cheap to call.
    fn is_congested(&self) -> bool {
        false
    }

    /// Returns whether the disk has been unresponsive for a minute. It then holds resources that
    /// only a process exit can release.
    fn is_lost(&self) -> bool {
        false
    }

    /// Returns whether all data is lost when the process exits. A volatile engine writes without
    /// I/O, and its push and sync are no-ops.
    fn is_volatile(&self) -> bool {
        false
    }
}

const DROP_PAGE_ENTRIES: usize = 1024;
const DROP_PAGE_BYTES: usize = 4 << 20;

/// Deletes a range page by page and returns the number of entries deleted. Works for any engine.
pub fn drop_by_pages<B: Backend + ?Sized>(
    backend: &B,
    start: &[u8],
    end: &[u8],
) -> Result<u64, Error> {
    let mut dropped = 0;
    loop {
        let page = backend.page(start, end, DROP_PAGE_ENTRIES, DROP_PAGE_BYTES)?;
        if page.is_empty() {
            return Ok(dropped);
        }
        dropped += page.len() as u64;
        let ops = page.into_iter().map(|(key, _)| Op::Delete(key)).collect();
        let deletes = Batch {
            ops,
            ..Batch::default()
        };
        backend.apply(&deletes)?;
    }
}

/// Collects the first entries of a scan, with the limits described at [`Backend::page`].
pub fn take_page(
    scan: impl Iterator<Item = Result<(Bytes, Bytes), Error>>,
    entries: usize,
    bytes: usize,
) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let mut page = Vec::new();
    let mut taken = 0usize;
    for entry in scan.take(entries) {
        let (key, value) = entry?;
        taken = taken.saturating_add(key.len() + value.len());
        page.push((key, value));
        if taken >= bytes {
            break;
        }
    }
    Ok(page)
}

/// Returns the exclusive upper bound of the keys that `page` covers, given the `end` and the limits
/// that it was read with.
pub fn covered(page: &[(Bytes, Bytes)], end: &[u8], entries: usize, bytes: usize) -> Bytes {
    let taken: usize = page
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    match page.last() {
        Some((last, _)) if page.len() >= entries || taken >= bytes => after(last),
        _ => Bytes::copy_from_slice(end),
    }
}

/// Iterates over `from..end` in chunks. Given a start key, `part` returns the next chunk, which may
/// be empty, and the exclusive upper bound of the keys that it covers.
pub fn by_parts(
    mut from: Bytes,
    end: Bytes,
    mut part: impl FnMut(&Bytes) -> Result<(Vec<(Bytes, Bytes)>, Bytes), Error>,
) -> impl Iterator<Item = Result<(Bytes, Bytes), Error>> {
    let mut buffered = Vec::new().into_iter();
    std::iter::from_fn(move || {
        loop {
            if let Some(entry) = buffered.next() {
                return Some(Ok(entry));
            } else if from >= end {
                return None;
            }
            match part(&from) {
                Ok((entries, upto)) => (buffered, from) = (entries.into_iter(), upto),
                Err(error) => {
                    from = end.clone();
                    return Some(Err(error));
                }
            }
        }
    })
}
