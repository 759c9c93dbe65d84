//! A store for tests of fetches, which counts the reads that would have waited for a disk.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Fetch, Fetcher, Priority, Read};
use crate::backend::forward::forward;
use crate::backend::page::{Direction, Page, PageLimit};
use crate::backend::span::{Span, SpanRequest, read_page};
use crate::backend::{Batch, Stats};
use crate::engines::memory::Memory;
use crate::error::Error;
use crate::faults::Faults;
use crate::store::direct::Direct;
use crate::store::{Done, Job, Snapshot, Store};

/// A store in memory whose reads are always slow. A key, or the start of a range, is cached once it
/// has been read or fetched. A fetch completes at once.
pub struct ColdStore {
    store: Direct,
    cached: Mutex<HashSet<Bytes>>,
    cold_reads: AtomicUsize,
}

impl ColdStore {
    /// Returns an empty store.
    pub fn new() -> Arc<ColdStore> {
        Arc::new(ColdStore {
            store: Direct::new(Arc::new(Memory::new()), Faults::default()),
            cached: Mutex::default(),
            cold_reads: AtomicUsize::new(0),
        })
    }

    /// Returns the number of uncached reads, apart from fetches, since the last call.
    pub fn take_cold_reads(&self) -> usize {
        self.cold_reads.swap(0, Relaxed)
    }

    /// Empties the cache, and forgets the uncached reads so far.
    pub fn evict_all(&self) {
        self.cached.lock().clear();
        self.take_cold_reads();
    }

    /// Returns whether `position` was not cached before.
    fn cache(&self, position: &[u8]) -> bool {
        self.cached.lock().insert(Bytes::copy_from_slice(position))
    }

    fn record_read(&self, position: &[u8]) {
        let is_cold = self.cache(position);
        self.cold_reads.fetch_add(is_cold.into(), Relaxed);
    }
}

impl Store for ColdStore {
    forward!([store] apply, stats, is_volatile);

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.record_read(key);
        self.store.get(key)
    }

    fn page(&self, start: &[u8], end: &[u8], entries: usize, bytes: usize) -> Result<Page, Error> {
        let limit = PageLimit { entries, bytes };
        read_page((start, end), Direction::Forward, limit, |request, span| {
            self.read_span(request, span)
        })
    }

    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        self.record_read(request.position());
        self.store.read_span(request, span)
    }

    fn fetcher(&self) -> Option<&dyn Fetcher> {
        Some(self)
    }

    fn submit(&self, job: Job) {
        self.store.submit(job);
    }

    fn snapshot(&self, start: Bytes, end: Bytes, done: Snapshot) {
        self.store.snapshot(start, end, done);
    }

    fn drop_range(&self, start: Bytes, end: Bytes, done: Done) {
        self.store.drop_range(start, end, done);
    }

    fn sync(&self, done: Done) {
        self.store.sync(done);
    }

    fn drop_now(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        self.store.drop_now(start, end)
    }

    fn close(&self) -> Result<(), Error> {
        self.store.close()
    }
}

impl Fetcher for ColdStore {
    fn is_cached(&self, key: &[u8]) -> bool {
        self.cached.lock().contains(key)
    }

    fn read_cached_span(&self, request: SpanRequest<'_>, span: &mut Span) -> bool {
        self.is_cached(request.position()) && self.store.read_span(request, span).is_ok()
    }

    fn is_full(&self, _: Priority) -> bool {
        false
    }

    fn submit(&self, fetch: Fetch) {
        fetch.reads.iter().for_each(|read| self.fetch_now(read));
        (fetch.done)();
    }

    fn fetch_now(&self, read: &Read) {
        match read {
            Read::Key(key) => drop(self.cache(key)),
            Read::Range(range) => drop(range.perform(|request, span| {
                self.cache(request.position());
                self.store.read_span(request, span)
            })),
        }
    }
}
