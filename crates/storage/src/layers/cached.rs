//! The caches in front of a disk engine.
//!
//! Every write first reads the current value, which takes a disk engine several microseconds even
//! if its blocks are in memory. A range read takes longer still. An entry's checksum is verified
//! when the engine returns it, not on cache hits. The caches are dropped with their engine, because
//! a reopened engine may have lost writes that its predecessor accepted. They are invalidated after
//! damaged data was removed from the engine.
//!
//! - `entries`: the entry cache, for point reads. `entry_table` is its data structure.
//! - `intervals`: the interval cache, for spans and for point reads that miss the entry cache. Pages,
//!   scans and scrubs bypass it. `interval_map` is its data structure.
//! - `retained`: the results of fetches, which the interval cache keeps until they are used.

mod entries;
mod entry_table;
mod interval_map;
mod intervals;
mod retained;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use crate::backend::discard::Discard;
use crate::backend::forward::forward;
use crate::backend::ingest::Ingest;
use crate::backend::layout::{Compacted, Layout};
use crate::backend::page::{Direction, Page, PageLimit};
use crate::backend::span::{Caching, Span, SpanRequest, boundary_after, read_page};
use crate::backend::{Backend, Batch, Op, Scan, Stats, drop_by_pages};
use crate::error::Error;
use crate::fetch::latency::{ReadLatency, Reader};
use crate::fetch::{Priority, Read};
use crate::integrity::corruption::CorruptionLog;
use crate::integrity::scrub::ScrubStep;
use crate::key_encoding::StoreKey;
use crate::memory_limits::{CACHE_BYTES, MemoryUse};

use entries::{EntryCache, Miss};
use entry_table::CachedEntry;
use interval_map::Change;
use intervals::IntervalCache;
use retained::EngineRead;

/// The interval cache gets up to 1/3 of the capacity, and the entry cache the remainder.
const INTERVAL_SHARE: u64 = 3;

/// An engine with caches of recently used entries and key intervals.
pub struct Cached<B> {
    engine: B,
    capacity: u64,
    entries: EntryCache,
    intervals: IntervalCache,
    corruption: Arc<CorruptionLog>,
    /// The value of [`CorruptionLog::removals`] when the intervals were last cleared.
    purged_removals: AtomicU64,
    latency: Arc<ReadLatency>,
}

impl<B: Backend> Cached<B> {
    /// Wraps `engine` with empty caches.
    pub fn new(engine: B) -> Cached<B> {
        Cached::with_capacity(engine, CACHE_BYTES)
    }

    /// Wraps `engine` with empty caches of `bytes` in total, including overhead.
    pub fn with_capacity(engine: B, bytes: u64) -> Cached<B> {
        Cached {
            engine,
            capacity: bytes,
            entries: EntryCache::new(bytes),
            intervals: IntervalCache::new(bytes / INTERVAL_SHARE),
            corruption: Arc::default(),
            purged_removals: AtomicU64::new(0),
            latency: Arc::default(),
        }
    }

    /// Makes the caches forget the entries that are lost in the removals of `corruption`.
    pub(crate) fn following(self, corruption: &Arc<CorruptionLog>) -> Cached<B> {
        let corruption = Arc::clone(corruption);
        Cached { corruption, ..self }
    }

    /// Records the waits of the engine's reads in `latency`.
    pub(crate) fn measured_by(self, latency: &Arc<ReadLatency>) -> Cached<B> {
        let latency = Arc::clone(latency);
        Cached { latency, ..self }
    }

    /// Returns the interval cache, without the intervals from before the last removal.
    fn current_intervals(&self) -> &IntervalCache {
        let removals = self.corruption.removals();
        if self.purged_removals.load(Ordering::Acquire) < removals {
            self.intervals.clear();
            self.purged_removals.fetch_max(removals, Ordering::Release);
        }
        &self.intervals
    }

    /// Takes the memory that the interval cache has reserved from the entry cache.
    fn rebalance(&self) {
        (self.entries).shrink_to(self.capacity - self.intervals.reserved_bytes());
    }

    /// Reads a key that the entry cache lacks, and caches the result.
    fn load(&self, key: &[u8], miss: Miss, reader: Reader) -> Result<Option<Bytes>, Error> {
        let value = match self.current_intervals().get(key) {
            Some(value) => value,
            None => self.latency.measure(reader, || self.engine.get(key))?,
        };
        self.entries.fill(miss, key, value.as_deref());
        Ok(value)
    }

    /// Caches a key, or retains it if the entry cache does not take it. Returns the bytes read.
    fn fetch_key(&self, key: &[u8], priority: Priority) -> Result<usize, Error> {
        let (removals, intervals) = (self.corruption.removals(), self.current_intervals());
        let miss = self.entries.read(key, removals, |_| ()).err();
        let Some(miss) = miss.filter(|_| !intervals.has_retained(key, Direction::Forward)) else {
            return Ok(0);
        };
        let (end, mut bytes) = (boundary_after(key, Direction::Forward), 0);
        intervals.retain(key..&end[..], priority, || {
            let value = self.load(key, miss, Reader::Fetch)?;
            bytes = value.as_ref().map_or(0, Bytes::len);
            let is_cached = self.entries.contains(key, removals);
            Ok((!is_cached).then(|| EngineRead::of_key(key, value.as_deref())))
        })?;
        Ok(bytes)
    }

    /// Reads a span, and retains it unless it was cached. Returns the bytes read from the engine.
    fn fetch_span(
        &self,
        request: SpanRequest<'_>,
        span: &mut Span,
        priority: Priority,
    ) -> Result<usize, Error> {
        let intervals = self.current_intervals();
        if intervals.read_cached(request, span, Some(priority)) {
            return Ok(0);
        }
        intervals.retain(request.start..request.end, priority, || {
            self.load_span(request, span, Reader::Fetch)?;
            Ok(Some(EngineRead::of_span(request, span)))
        })?;
        Ok((0..span.len()).map(|at| span.entries.entry_bytes(at)).sum())
    }

    /// Reads a span that is not cached.
    fn load_span(
        &self,
        request: SpanRequest<'_>,
        span: &mut Span,
        reader: Reader,
    ) -> Result<(), Error> {
        if request.caching == Caching::Bypass {
            return self
                .latency
                .measure(reader, || self.engine.read_span(request, span));
        } else if request.caching == Caching::Only {
            return Err(Error::Busy);
        }
        let read = || self.intervals.read_through(&self.engine, request, span);
        let result = self.latency.measure(reader, read);
        self.rebalance();
        result
    }

    /// Updates the caches after a write to the engine. `removals` is from before that write.
    fn record(&self, key: &[u8], change: Change<'_>, removals: u64) {
        // Intervals first, because the entry cache is filled from them.
        self.intervals.write(key, change);
        self.rebalance();
        let value = match change {
            Change::Put(value) => Some(value),
            Change::Delete | Change::Unknown => None,
        };
        self.entries.write(key, value, removals);
        // A removal may have taken the new value, and a fill may have followed it.
        if self.corruption.removals() != removals {
            self.intervals.write(key, Change::Unknown);
            self.entries.write(key, None, removals);
        }
    }

    fn apply_batch(&self, batch: &Batch, should_cache: bool) -> Result<(), Error> {
        let removals = self.corruption.removals();
        let applied = self.engine.apply(batch);
        for op in &batch.ops {
            let change = match op {
                Op::Put(_, value) if applied.is_ok() && should_cache => Change::Put(value),
                Op::Delete(_) if applied.is_ok() => Change::Delete,
                _ => Change::Unknown,
            };
            self.record(op.key(), change, removals);
        }
        applied
    }
}

impl<B: Backend> Backend for Cached<B> {
    forward! {
        [engine]
        push, sync, scan, page_back, may_contain, is_empty, scrub, tidy, compact, layout,
        upgrade_layout, take_damaged, stats, is_volatile, is_lost
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let removals = self.corruption.removals();
        let cached = self.entries.read(key, removals, CachedEntry::owned_value);
        cached.or_else(|miss| self.load(key, miss, Reader::Other))
    }

    fn look(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        let removals = self.corruption.removals();
        let cached = self.entries.read(key, removals, |entry| see(entry.value()));
        cached.or_else(|miss| {
            self.load(key, miss, Reader::Other)
                .map(|value| see(value.as_deref()))
        })
    }

    fn expect(&self, keys: &[&[u8]]) {
        self.entries.prefetch(keys);
    }

    fn is_cached(&self, key: &[u8]) -> bool {
        self.entries.contains(key, self.corruption.removals())
            || self.current_intervals().contains(key)
    }

    fn fetch(&self, read: &Read, priority: Priority) -> Result<usize, Error> {
        match read {
            Read::Key(key) => self.fetch_key(key, priority),
            Read::Range(range) => {
                let bytes = Cell::new(0);
                range.perform(|request, span| {
                    bytes.set(bytes.get() + self.fetch_span(request, span, priority)?);
                    Ok(())
                })?;
                Ok(bytes.get())
            }
        }
    }

    fn awaited_bytes(&self) -> usize {
        self.intervals.awaited_bytes()
    }

    fn page(&self, start: &[u8], end: &[u8], entries: usize, bytes: usize) -> Result<Page, Error> {
        if !self.intervals.has_retained(start, Direction::Forward) {
            return self.engine.page(start, end, entries, bytes);
        }
        let limit = PageLimit { entries, bytes };
        read_page((start, end), Direction::Forward, limit, |request, span| {
            self.read_span(request, span)
        })
    }

    fn read_latency(&self) -> Option<Arc<ReadLatency>> {
        Some(Arc::clone(&self.latency))
    }

    fn mark_shadowed(&self, key: &[u8]) {
        self.intervals.write(key, Change::Delete);
    }

    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        match self.current_intervals().read_cached(request, span, None) {
            true => Ok(()),
            false => self.load_span(request, span, Reader::Other),
        }
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.apply_batch(batch, true)
    }

    fn apply_uncached(&self, batch: &Batch) -> Result<(), Error> {
        self.apply_batch(batch, false)
    }

    fn ingest(&self, ingest: Ingest<'_>) -> Result<(), Error> {
        let removals = self.corruption.removals();
        let ingested = self.engine.ingest(ingest);
        let should_cache = ingested.is_ok() && !ingest.is_bulk_load;
        for (key, value) in (ingest.writes)() {
            let change = match value {
                // Rows are read once, and would displace the entries that clients read.
                Some(_) if StoreKey::is_change_row(&key) => Change::Unknown,
                Some(_) if ingest.is_in_bulk_range(&key) => Change::Unknown,
                Some(value) if should_cache && value.header.is_empty() => Change::Put(value.body),
                None if ingested.is_ok() => Change::Delete,
                _ => Change::Unknown,
            };
            self.record(&key, change, removals);
        }
        ingested
    }

    fn drop_range(&self, start: &[u8], end: &[u8]) -> Result<u64, Error> {
        // Delete page by page to evict the cached entries.
        drop_by_pages(self, start, end)
    }

    fn discard(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        let result = self.engine.discard(discard);
        self.intervals.evict(|key| discard.set.contains(key));
        self.entries.evict(|key| discard.set.contains(key));
        result
    }

    fn memory_use(&self) -> MemoryUse {
        MemoryUse {
            entry_cache_bytes: self.entries.bytes()
                + self.intervals.bytes()
                + self.intervals.retained_bytes(),
            ..self.engine.memory_use()
        }
    }
}

#[cfg(test)]
mod tests;
