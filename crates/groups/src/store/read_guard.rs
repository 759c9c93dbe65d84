//! Watches all reads of one replica's state for corruption and disk errors.
//!
//! Command handlers turn a read error into an error reply, and a script may even catch it. The
//! guard sits below all of them, on whichever thread they run, so the replica learns of the error
//! before it logs or replies with anything that was computed from it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rkv_storage::fetch::Fetcher;
use rkv_storage::{Batch, Done, Error, Job, Snapshot, Span, SpanRequest, Stats, Store};

/// A store whose reads all fail once one has met corruption.
pub(crate) struct ReadGuard {
    store: Arc<dyn Store>,
    /// Whether another replica can take over. Otherwise only the affected reads fail.
    is_armed: AtomicBool,
    cause: OnceLock<String>,
    /// Whether a read has failed for a reason that leaves the state intact.
    has_failed_read: AtomicBool,
    /// The number of such reads, also while the guard is not armed.
    failed_reads: AtomicU64,
}

impl ReadGuard {
    /// Creates a guard that is not armed.
    pub(crate) fn new(store: Arc<dyn Store>) -> Arc<ReadGuard> {
        Arc::new(ReadGuard {
            store,
            is_armed: AtomicBool::new(false),
            cause: OnceLock::new(),
            has_failed_read: AtomicBool::new(false),
            failed_reads: AtomicU64::new(0),
        })
    }

    /// Returns the store without the guard, for data that is not part of the state.
    pub(crate) fn unguarded(&self) -> Arc<dyn Store> {
        self.store.clone()
    }

    pub(crate) fn set_armed(&self, is_armed: bool) {
        self.is_armed.store(is_armed, Ordering::Relaxed);
    }

    /// Fails all further reads. The first cause is kept.
    pub(crate) fn trip(&self, cause: &str) {
        self.cause.get_or_init(|| cause.to_owned());
    }

    /// Returns why the state is unusable, or `None` if the guard has not tripped.
    pub(crate) fn cause(&self) -> Option<&str> {
        self.cause.get().map(String::as_str)
    }

    /// Returns whether a result that is computed now may stem from a failed read.
    pub(crate) fn is_tainted(&self) -> bool {
        self.cause().is_some() || self.has_failed_read.load(Ordering::Relaxed)
    }

    /// Returns whether the store has failed a read since the last call. The caller must then
    /// abandon all work in progress.
    pub(crate) fn take_failed_read(&self) -> bool {
        let flag = &self.has_failed_read;
        flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Relaxed)
    }

    /// Returns the number of reads that have failed although the state is intact.
    pub(crate) fn failed_reads(&self) -> u64 {
        self.failed_reads.load(Ordering::Relaxed)
    }

    fn watch<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Broken(_)) = &result {
            self.failed_reads.fetch_add(1, Ordering::Relaxed);
        }
        match &result {
            Err(_) if !self.is_armed.load(Ordering::Relaxed) => {}
            Err(Error::Corrupt(cause)) => self.trip(cause),
            Err(Error::Broken(_)) => self.has_failed_read.store(true, Ordering::Relaxed),
            _ => {}
        }
        // Checked after the read: the store's own fence is lifted once the guard has tripped.
        match self.cause() {
            Some(cause) => Err(Error::Corrupt(cause.to_owned())),
            None => result,
        }
    }
}

impl Store for ReadGuard {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.watch(self.store.get(key))
    }

    fn look(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        self.watch(self.store.look(key, see))
    }

    fn page(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.watch(self.store.page(start, end, entries, bytes))
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.watch(self.store.page_back(start, end, entries, bytes))
    }

    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        self.watch(self.store.read_span(request, span))
    }

    fn fetcher(&self) -> Option<&dyn Fetcher> {
        self.store.fetcher()
    }

    fn expect(&self, keys: &[&[u8]]) {
        self.store.expect(keys);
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

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.store.apply(batch)
    }

    fn drop_now(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        self.store.drop_now(start, end)
    }

    fn stats(&self) -> Stats {
        self.store.stats()
    }

    fn is_congested(&self) -> bool {
        self.store.is_congested()
    }

    fn is_volatile(&self) -> bool {
        self.store.is_volatile()
    }

    fn close(&self) -> Result<(), Error> {
        self.store.close()
    }
}
