//! The storage interface that the rest of a node uses.
//!
//! Reads go directly to the engine. Every write is a job. Jobs are applied in submission order,
//! whichever thread submits them, and each reports its result exactly once. The simulator's disk
//! implements the same trait.
//!
//! - [`direct`]: the store for volatile engines, without a writer thread.
//! - [`commit`]: the store for disk engines, with group commit.
//! - `backoff`: how often group commit waits for more writes.
//! - `disk_latency`: slow disk detection.

pub(crate) mod backoff;
pub mod commit;
pub mod direct;
pub(crate) mod disk_latency;

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;

use crate::backend::discard::Discard;
use crate::backend::layout::{Compacted, Layout};
use crate::backend::page::Direction;
use crate::backend::span::{Span, SpanRequest};
use crate::backend::{Backend, Batch, Scan, Stats, take_page};
use crate::error::Error;
use crate::faults::Faults;
use crate::fetch::{Fetcher, ReadStats};
use crate::integrity::loss::Losses;
use crate::integrity::scrub::ScrubStep;
use crate::memory_limits::{MemoryLimits, MemoryUse};
use crate::problem::Problem;
use crate::store::commit::Writer;
use crate::store::direct::Direct;

#[doc(hidden)]
pub use crate::compat::store_names::*;

/// A callback for a job's result. It runs on the thread that executed the job, so it must be short
/// and must not wait for other jobs.
pub type Done = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// A callback that receives a snapshot scan.
pub type Snapshot = Box<dyn FnOnce(Result<Scan, Error>) + Send>;

/// Receives the results of several writes in one call.
pub trait Listener: Send + Sync {
    /// Called with writes that completed together, in submission order. Runs on the thread that
    /// executed them, like [`Done`].
    fn landed(&self, results: Vec<WriteResult>);
}

/// Identifies a write whose result goes to a [`Listener`].
pub struct WriteTicket {
    /// The listener. If it has been dropped, the result is discarded.
    pub by: Weak<dyn Listener>,
    /// The listener's ID for the source of the write.
    pub of: u64,
    /// The write's sequence number within that source.
    pub number: u64,
}

/// The result of an awaited write.
pub struct WriteResult {
    /// Copied from [`WriteTicket::of`].
    pub of: u64,
    /// Copied from [`WriteTicket::number`].
    pub number: u64,
    /// Whether the write succeeded.
    pub result: Result<(), Error>,
}

impl WriteTicket {
    /// Delivers the result of this write alone to the listener.
    pub fn tell(self, result: Result<(), Error>) {
        if let Some(listener) = self.by.upgrade() {
            let WriteTicket { of, number, .. } = self;
            let write_result = WriteResult { of, number, result };
            listener.landed(vec![write_result]);
        }
    }
}

/// A batch to write, with its completion callback.
pub struct Job {
    /// The changes. An empty batch completes after all earlier jobs.
    pub batch: Batch,
    /// Whether this job and all earlier ones must be synced before it completes.
    pub sync: bool,
    /// Called with the result.
    pub done: Done,
}

/// A node's local key-value storage.
pub trait Store: Send + Sync + 'static {
    /// Returns the value of `key` as of the jobs applied so far.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// See [`Backend::look`].
    fn look(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        see(self.get(key)?.as_deref());
        Ok(())
    }

    /// Returns the first entries of `start..end`. See [`Backend::page`].
    fn page(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error>;

    /// Returns the last entries of `start..end`. See [`Backend::page_back`].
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

    /// See [`Backend::read_span`].
    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        let (start, end, limit) = (request.start, request.end, request.limit);
        let page = match request.direction {
            Direction::Forward => self.page(start, end, limit.entries, limit.bytes),
            Direction::Backward => self.page_back(start, end, limit.entries, limit.bytes),
        };
        page.map(|page| span.fill_from(request, page))
    }

    /// Returns whether `start..end` contains no entries.
    fn is_empty(&self, start: &[u8], end: &[u8]) -> Result<bool, Error> {
        Ok(self.page(start, end, 1, usize::MAX)?.is_empty())
    }

    /// Returns the means to fetch entries before they are read, or `None` while reads are fast.
    #[doc(hidden)]
    fn fetcher(&self) -> Option<&dyn Fetcher> {
        None
    }

    /// Returns the statistics of the reads that needed the disk.
    #[doc(hidden)]
    fn read_stats(&self) -> ReadStats {
        ReadStats::default()
    }

    /// Queues a job. Never blocks: if the queue is full, the job fails immediately with
    /// [`Error::Busy`].
    fn submit(&self, job: Job);

    /// Queues a batch that requests no sync. Its result is delivered to a [`Listener`] together
    /// with those of other writes.
    fn submit_awaited(&self, batch: Batch, awaited: WriteTicket) {
        self.submit(Job {
            batch,
            sync: false,
            done: Box::new(move |result| awaited.tell(result)),
        });
    }

    /// Queues a batch that can be reconstructed from synced data. At every durability level it
    /// completes once it would survive a process crash, without waiting for a sync.
    fn submit_repeatable(&self, batch: Batch, done: Done) {
        let sync = false;
        self.submit(Job { batch, sync, done });
    }

    /// Queues the opening of a scan, which sees exactly the jobs submitted before it.
    fn snapshot(&self, start: Bytes, end: Bytes, done: Snapshot);

    /// Queues the deletion of a range. Not atomic: a crash may leave some of the entries.
    fn drop_range(&self, start: Bytes, end: Bytes, done: Done);

    /// Starts [`Backend::discard`] in the background; poll [`Discard::result`] for its end. Returns
    /// `false` if this store cannot, in which case the caller must delete the entries itself.
    fn discard(&self, discard: &Arc<Discard>) -> bool {
        let _ = discard;
        false
    }

    /// Queues a sync. When it completes, all earlier jobs survive a power failure.
    fn sync(&self, done: Done);

    /// Applies a batch after all queued jobs and waits for the result. A volatile store applies it
    /// inline. On the writer thread, that is inside a [`Done`] callback, fails with [`Error::Busy`]
    /// and applies nothing.
    fn apply(&self, batch: &Batch) -> Result<(), Error>;

    /// Deletes a range after all queued jobs and waits for the result, like [`Store::apply`].
    fn drop_now(&self, start: &[u8], end: &[u8]) -> Result<(), Error>;

    /// Returns whether the store currently supports [`Store::apply_at_once`].
    fn takes_at_once(&self) -> bool {
        false
    }

    /// Applies a batch inline; see [`Backend::apply_at_once`]. The write must not be acknowledged
    /// before [`Store::land`] or [`Store::land_at_once`] has succeeded.
    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        let _ = make;
        None
    }

    /// Returns the engine's generation. See [`Backend::life`].
    fn life(&self) -> u64 {
        0
    }

    /// Makes inline writes as durable as the durability level requires, on the calling thread.
    /// `life` is the [`Store::life`] from before those writes; fails if it has changed. Returns
    /// `None` if this would be slow, in which case the caller must use [`Store::land`].
    fn land_at_once(&self, life: u64) -> Option<Result<(), Error>> {
        let _ = life;
        None
    }

    /// Like [`Store::land_at_once`], but asynchronous: calls `done` with the result.
    fn land(&self, life: u64, done: Done) {
        let _ = life;
        self.sync(done);
    }

    /// See [`Backend::expect`].
    fn expect(&self, keys: &[&[u8]]) {
        let _ = keys;
    }

    /// See [`Backend::take_damaged`].
    fn take_damaged(&self) -> Vec<Bytes> {
        Vec::new()
    }

    /// See [`Backend::losses`].
    fn losses(&self) -> Option<Arc<Losses>> {
        None
    }

    /// See [`Backend::scrub`].
    fn scrub(&self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error> {
        let _ = (cursor, max_bytes);
        Ok(ScrubStep::default())
    }

    /// Returns the engine's statistics.
    fn stats(&self) -> Stats;

    /// Returns the memory of caches, memtables and queues. A volatile engine has none.
    fn memory_use(&self) -> MemoryUse {
        MemoryUse::default()
    }

    /// Starts a background compaction if there is enough garbage. `live` is the total size of all
    /// current entries in bytes. Returns immediately.
    fn tidy(&self, live: u64) {
        let _ = live;
    }

    /// See [`Backend::compact`]. May block for minutes, so call it on a dedicated thread.
    fn compact(&self) -> Result<Compacted, Error> {
        Ok(Compacted::unchanged(self.stats().bytes))
    }

    /// See [`Backend::layout`].
    fn layout(&self) -> Layout {
        Layout::Current
    }

    /// See [`Backend::upgrade_layout`]. The first call syncs a few files; later ones do nothing.
    fn upgrade_layout(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Returns the store's current problems, at most one of each kind. Never waits for the disk.
    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }

    /// Returns the error that a put would get because the store is full, or `None` if there is
    /// space. Lets callers reject a write early.
    fn refusal(&self) -> Option<Error> {
        None
    }

    /// See [`Backend::is_congested`].
    fn is_congested(&self) -> bool {
        false
    }

    /// See [`Backend::is_lost`].
    fn is_lost(&self) -> bool {
        false
    }

    /// Returns whether all data is lost when the process exits. A volatile store completes each job
    /// before the call that submits it returns.
    fn is_volatile(&self) -> bool;

    /// Returns the total time that its writer thread has taken to write jobs, apart from syncs.
    #[doc(hidden)]
    fn write_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// Returns whether the store accepts no more jobs, because it was closed or the writer
    /// panicked.
    fn has_ended(&self) -> bool {
        false
    }

    /// Executes the queued jobs, syncs, and rejects further jobs. The engine itself closes when its
    /// last handle is dropped.
    fn close(&self) -> Result<(), Error>;
}

/// When writes are synced to disk. A job that requests a sync gets one at every level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Durability {
    /// Sync each group of jobs before completing it.
    #[default]
    Always,
    /// Sync periodically.
    Batch,
    /// Leave writeback to the operating system.
    Os,
}

impl Durability {
    /// All levels.
    pub const ALL: [Durability; 3] = [Durability::Always, Durability::Batch, Durability::Os];

    /// Returns the name used in the configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            Durability::Always => "always",
            Durability::Batch => "batch",
            Durability::Os => "os",
        }
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The error for an unknown durability level.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("storage.durability must be `always`, `batch` or `os`, not `{0}`")]
pub struct NotADurability(pub String);

impl FromStr for Durability {
    type Err = NotADurability;
    fn from_str(name: &str) -> Result<Durability, NotADurability> {
        let mut all = Durability::ALL.into_iter();
        all.find(|level| level.as_str() == name)
            .ok_or_else(|| NotADurability(name.to_owned()))
    }
}

/// Creates a store over `backend`: a [`Direct`] if it is volatile, otherwise a [`Writer`].
/// `sync_interval` applies to [`Durability::Batch`].
pub fn start(
    backend: Arc<dyn Backend>,
    durability: Durability,
    sync_interval: Duration,
    faults: Faults,
) -> Result<Arc<dyn Store>, Error> {
    start_within(
        backend,
        durability,
        sync_interval,
        faults,
        MemoryLimits::default(),
    )
}

/// Like [`start`], with the commit queue of `limits`.
pub fn start_within(
    backend: Arc<dyn Backend>,
    durability: Durability,
    sync_interval: Duration,
    faults: Faults,
    limits: MemoryLimits,
) -> Result<Arc<dyn Store>, Error> {
    if backend.is_volatile() {
        return Ok(Arc::new(Direct::new(backend, faults)));
    }
    let writer = Writer::start(backend, durability, sync_interval, faults)?;
    writer.limit_queue(limits.commit_queue_bytes);
    Ok(Arc::new(writer))
}
