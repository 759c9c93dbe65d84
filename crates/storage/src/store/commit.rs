//! Group commit: a single writer thread applies the jobs of all callers.
//!
//! ```text
//! submit -> queue -> take group -> apply in order -> push or sync -> complete jobs
//! ```
//!
//! The writer takes the queued jobs as one group and applies them in order. It then pushes them to
//! the operating system once, syncs once if any job requires it, and completes all of them. All
//! jobs that arrive during one commit therefore share the next system call and fsync. If the sync
//! dominates the commit time, the writer briefly waits for the callers that it has just answered to
//! submit again (see `commit_wait`).

mod queue;
pub(crate) mod wait;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::thread::{JoinHandle, ThreadId};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::backend::discard::Discard;
use crate::backend::forward::forward;
use crate::backend::layout::{Compacted, Layout};
use crate::backend::{Backend, Batch, Scan, Stats};
use crate::error::Error;
use crate::faults::Faults;
use crate::fetch::pool::ReaderPool;
use crate::fetch::{Fetcher, ReadStats};
use crate::integrity::loss::Losses;
use crate::integrity::scrub::ScrubStep;
use crate::memory_limits::MemoryUse;
use crate::problem::Problem;
use crate::steps::{Step, StepKind};
use crate::store::commit::wait::CommitWait;
use crate::store::disk_latency::DiskLatency;
use crate::store::{Done, Durability, Job, Listener, Snapshot, Store, WriteResult, WriteTicket};

use queue::JobQueue;
pub use queue::{DeferredWakeup, defer_wakeup};

#[doc(hidden)]
pub use crate::compat::commit_names::*;
pub use crate::memory_limits::MAX_QUEUE_BYTES;

/// Maximum number of queued jobs. Further jobs fail with [`Error::Busy`].
pub const MAX_QUEUE_JOBS: usize = 65_536;

/// Maximum number of jobs in a group.
pub const MAX_GROUP_JOBS: usize = 1024;

/// A group accepts no more jobs once it has reached this size in bytes.
pub const MAX_GROUP_BYTES: usize = 16 << 20;

/// Maximum size in bytes up to which batches are merged into one engine batch.
const MAX_MERGE_BYTES: usize = 4 << 20;

enum Work {
    Write(Job),
    Repeatable(Batch, Done),
    Awaited(Batch, WriteTicket),
    Drop(Bytes, Bytes, Done),
    Snapshot(Bytes, Bytes, Snapshot),
    Sync(Done),
    /// Persists writes that were applied inline in the given engine generation.
    Land(u64, Done),
}

impl Work {
    fn batch(&self) -> Option<&Batch> {
        match self {
            Work::Write(Job { batch, .. })
            | Work::Repeatable(batch, _)
            | Work::Awaited(batch, _) => Some(batch),
            Work::Drop(..) | Work::Snapshot(..) | Work::Sync(_) | Work::Land(..) => None,
        }
    }

    fn bytes(&self) -> usize {
        self.batch().map_or(0, Batch::bytes)
    }

    /// Returns whether a full store rejects this work.
    fn needs_room(&self) -> bool {
        self.batch().is_some_and(Batch::needs_room)
    }

    /// Returns a completion that reports `error`.
    fn failed(self, error: Error) -> Completion {
        match self {
            Work::Write(job) => Completion::Done(job.done, Err(error)),
            Work::Awaited(_, awaited) => Completion::Awaited(awaited, Err(error)),
            Work::Repeatable(_, done)
            | Work::Drop(_, _, done)
            | Work::Land(_, done)
            | Work::Sync(done) => Completion::Done(done, Err(error)),
            Work::Snapshot(_, _, done) => {
                let done =
                    Box::new(|result: Result<(), Error>| done(result.map(|()| empty_scan())));
                Completion::Done(done, Err(error))
            }
        }
    }

    fn reject(self, error: Error) {
        self.failed(error).deliver(&Ok(()));
    }
}

fn empty_scan() -> Scan {
    Box::new(std::iter::empty())
}

/// The store for a disk engine. Reads go directly to the engine, and jobs to the writer thread.
pub struct Writer {
    job_queue: Arc<JobQueue>,
    backend: Arc<dyn Backend>,
    faults: Faults,
    latency: Arc<DiskLatency>,
    thread: Mutex<Option<JoinHandle<Result<(), Error>>>>,
    thread_id: ThreadId,
    readers: ReaderPool,
    /// The most recent compaction thread.
    compaction: Mutex<Option<JoinHandle<()>>>,
    /// The most recent removal and its thread. `None` if the engine cannot run one concurrently.
    discarding: Option<Mutex<Option<Discarding>>>,
    durability: Durability,
    takes_at_once: bool,
    inline: Arc<InlineState>,
}

type Discarding = (Arc<Discard>, JoinHandle<()>);

/// State shared between the writer thread and threads that write inline.
#[derive(Default)]
struct InlineState {
    /// Whether the writer has been notified of inline writes that need a sync.
    is_notified: AtomicBool,
    /// Whether the last push was slow. If so, the writer does all pushes until one is fast again.
    is_slow: AtomicBool,
}

/// A push that takes longer is too slow to run on a caller's thread.
const MAX_INLINE_PUSH: Duration = Duration::from_millis(1);

impl Writer {
    /// Starts the writer thread for `backend`. Fails if the thread cannot be spawned.
    pub fn start(
        backend: Arc<dyn Backend>,
        durability: Durability,
        sync_interval: Duration,
        faults: Faults,
    ) -> Result<Writer, Error> {
        let job_queue = Arc::new(JobQueue::default());
        let latency = Arc::new(DiskLatency::default());
        let inline = Arc::new(InlineState::default());
        let takes_at_once = backend.takes_at_once();
        let mut committer = Committer {
            job_queue: Arc::clone(&job_queue),
            backend: Arc::clone(&backend),
            faults: faults.clone(),
            latency: Arc::clone(&latency),
            durability,
            sync_interval,
            // Writes of a previous process may not have reached the disk yet.
            unsynced_since: Some(Instant::now()),
            owes_sync: false,
            was_full: false,
            synced_in: None,
            commit_wait: CommitWait::default(),
            inline: Arc::clone(&inline),
        };
        let thread = std::thread::Builder::new()
            .name("rkv-storage".to_owned())
            .spawn(move || committer.run())
            .map_err(|error| {
                Error::Broken(format!("failed to start the writer thread: {error}"))
            })?;
        Ok(Writer {
            readers: ReaderPool::new(Arc::clone(&backend)),
            discarding: backend.discards_concurrently().then(Mutex::default),
            job_queue,
            backend,
            faults,
            latency,
            thread_id: thread.thread().id(),
            thread: Mutex::new(Some(thread)),
            compaction: Mutex::new(None),
            durability,
            takes_at_once,
            inline,
        })
    }

    /// Sets the limit on the total size of queued jobs in bytes.
    pub(crate) fn limit_queue(&self, bytes: usize) {
        self.job_queue.limit(bytes);
    }

    /// Submits a job and blocks until it completes. Fails with [`Error::Busy`] on the writer
    /// thread, where a completion callback would deadlock waiting for itself.
    fn wait(&self, submit: impl FnOnce(Done)) -> Result<(), Error> {
        if std::thread::current().id() == self.thread_id {
            return Err(Error::Busy);
        }
        let (sender, receiver) = mpsc::channel();
        submit(Box::new(move |result| {
            // Fails only if the caller is gone.
            let _ = sender.send(result);
        }));
        receiver.recv().unwrap_or(Err(Error::Closed))
    }
}

impl Store for Writer {
    forward! {
        [backend]
        get, page, page_back, expect, life, compact, layout, upgrade_layout, take_damaged, losses,
        look, read_span, scrub, stats, is_congested, is_lost, is_volatile
    }

    fn fetcher(&self) -> Option<&dyn Fetcher> {
        self.readers.is_needed().then_some(&self.readers)
    }

    fn read_stats(&self) -> ReadStats {
        self.readers.stats()
    }

    fn submit(&self, job: Job) {
        self.job_queue.push(Work::Write(job));
    }

    fn submit_awaited(&self, batch: Batch, awaited: WriteTicket) {
        self.job_queue.push(Work::Awaited(batch, awaited));
    }

    fn submit_repeatable(&self, batch: Batch, done: Done) {
        self.job_queue.push(Work::Repeatable(batch, done));
    }

    fn snapshot(&self, start: Bytes, end: Bytes, done: Snapshot) {
        self.job_queue.push(Work::Snapshot(start, end, done));
    }

    fn drop_range(&self, start: Bytes, end: Bytes, done: Done) {
        self.job_queue.push(Work::Drop(start, end, done));
    }

    fn sync(&self, done: Done) {
        self.job_queue.push(Work::Sync(done));
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.wait(|done| {
            let (batch, sync) = (batch.clone(), false);
            self.submit(Job { batch, sync, done });
        })
    }

    fn takes_at_once(&self) -> bool {
        self.takes_at_once && self.faults.get().is_none()
    }

    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        match self.takes_at_once() {
            true => self.backend.apply_at_once(make),
            false => None,
        }
    }

    fn land_at_once(&self, life: u64) -> Option<Result<(), Error>> {
        if self.durability == Durability::Always || self.inline.is_slow.load(Ordering::Relaxed) {
            return None;
        }
        let began = Instant::now();
        let pushed = self.backend.push_at_once()?;
        if began.elapsed() > MAX_INLINE_PUSH {
            self.inline.is_slow.store(true, Ordering::Relaxed);
        }
        if !self.inline.is_notified.swap(true, Ordering::AcqRel) {
            self.job_queue.push(Work::Land(life, Box::new(|_| {})));
        }
        Some(pushed.and_then(|()| check_generation(&*self.backend, life)))
    }

    fn land(&self, life: u64, done: Done) {
        self.job_queue.push(Work::Land(life, done));
    }

    fn drop_now(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        self.wait(|done| self.drop_range(start, end, done))
    }

    /// Fails the removal with [`Error::Busy`] while another one is running.
    fn discard(&self, discard: &Arc<Discard>) -> bool {
        let Some(mut running) = self.discarding.as_ref().map(Mutex::lock) else {
            return false;
        };
        if self.has_ended()
            || running
                .as_ref()
                .is_some_and(|(it, _)| it.result().is_none())
        {
            discard.finish(Err(Error::Busy));
            return true;
        }
        let (backend, request) = (Arc::clone(&self.backend), Arc::clone(discard));
        let thread = std::thread::Builder::new().name("rkv-discard".to_owned());
        match thread.spawn(move || request.finish(backend.discard(&request))) {
            Ok(thread) => *running = Some((Arc::clone(discard), thread)),
            Err(_) => discard.finish(Err(Error::Busy)),
        }
        true
    }

    fn memory_use(&self) -> MemoryUse {
        let commit_queue_bytes = self.job_queue.bytes() as u64;
        MemoryUse {
            commit_queue_bytes,
            ..self.backend.memory_use()
        }
    }

    fn tidy(&self, live: u64) {
        let mut compaction = self.compaction.lock();
        if compaction.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        let backend = Arc::downgrade(&self.backend);
        let tidy = move || {
            let compacted = backend.upgrade().map(|it| it.tidy(live, &|| Ok(())));
            if let Some(Err(error)) = compacted {
                tracing::debug!(target: "rkv_storage::commit", %error, "compaction failed");
            }
        };
        let thread = std::thread::Builder::new().name("rkv-tidy".to_owned());
        *compaction = thread.spawn(tidy).ok();
    }

    fn write_time(&self) -> Duration {
        self.latency.write_time()
    }

    fn problems(&self) -> Vec<Problem> {
        let injected = self.faults.problem();
        let mut problems: Vec<Problem> = injected.into_iter().collect();
        let now = Instant::now();
        let slow = self
            .latency
            .problem(now)
            .or_else(|| self.readers.problem(now));
        for problem in self.backend.problems().into_iter().chain(slow) {
            if problems.iter().all(|it| it.kind != problem.kind) {
                problems.push(problem);
            }
        }
        problems
    }

    fn refusal(&self) -> Option<Error> {
        self.faults.write_error().or_else(|| self.backend.refusal())
    }

    fn has_ended(&self) -> bool {
        self.job_queue.is_closed()
    }

    fn close(&self) -> Result<(), Error> {
        self.readers.close();
        // The compaction thread holds a reference to the engine.
        let compaction = self.compaction.lock().take();
        let _ = compaction.map(JoinHandle::join);
        self.job_queue.close();
        if let Some((discard, thread)) = self.discarding.as_ref().and_then(|it| it.lock().take()) {
            discard.cancel();
            let _ = thread.join();
        }
        if std::thread::current().id() == self.thread_id {
            return Ok(());
        }
        match self.thread.lock().take().map(JoinHandle::join) {
            None => Ok(()),
            Some(Ok(result)) => result,
            Some(Err(_)) => Err(Error::Broken("the writer panicked".to_owned())),
        }
    }
}

/// Fails if the engine was reopened since generation `life`, which loses unpushed writes.
fn check_generation(backend: &dyn Backend, life: u64) -> Result<(), Error> {
    match backend.life() == life {
        true => Ok(()),
        false => Err(Error::Broken(
            "the engine failed before these writes were flushed".to_owned(),
        )),
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(target: "rkv_storage::commit", %error, "failed to close the store");
        }
    }
}

/// The state of the writer thread.
struct Committer {
    job_queue: Arc<JobQueue>,
    backend: Arc<dyn Backend>,
    faults: Faults,
    latency: Arc<DiskLatency>,
    durability: Durability,
    sync_interval: Duration,
    /// When the oldest unsynced write was applied.
    unsynced_since: Option<Instant>,
    /// Set after a background sync failed. The next group then syncs and receives the result.
    owes_sync: bool,
    /// Whether the last batch of values was rejected because the disk was full.
    was_full: bool,
    /// Duration of the current group's sync.
    synced_in: Option<Duration>,
    commit_wait: CommitWait,
    inline: Arc<InlineState>,
}

/// An executed job whose result has not been delivered yet.
enum Completion {
    Done(Done, Result<(), Error>),
    Awaited(WriteTicket, Result<(), Error>),
    /// Receives only the result of the group's push or sync, not that of any batch.
    Synced(Done),
    /// Like `Synced`, but also fails if the engine's generation has changed.
    Landed(u64, Done),
    Snapshot(Snapshot, Scan),
}

impl Completion {
    /// Delivers this job's result. `landed` is the result of the group's push or sync.
    fn deliver(self, landed: &Result<(), Error>) {
        match self {
            Completion::Done(done, result) => done(result.and_then(|()| landed.clone())),
            Completion::Awaited(awaited, result) => {
                awaited.tell(result.and_then(|()| landed.clone()))
            }
            Completion::Synced(done) | Completion::Landed(_, done) => done(landed.clone()),
            Completion::Snapshot(done, scan) => done(Ok(scan)),
        }
    }
}

/// Collects consecutive results for one listener, to deliver them in a single call.
#[derive(Default)]
struct ListenerBatch {
    by: Option<Weak<dyn Listener>>,
    results: Vec<WriteResult>,
}

impl ListenerBatch {
    fn add(&mut self, awaited: WriteTicket, result: Result<(), Error>) {
        let WriteTicket { by, of, number } = awaited;
        if !self.by.as_ref().is_some_and(|to| Weak::ptr_eq(to, &by)) {
            self.deliver();
            self.by = Some(by);
        }
        self.results.push(WriteResult { of, number, result });
    }

    fn deliver(&mut self) {
        let listener = self.by.take().and_then(|by| by.upgrade());
        let results = std::mem::take(&mut self.results);
        if let Some(listener) = listener {
            listener.landed(results);
        }
    }
}

/// A group that is being committed.
#[derive(Default)]
struct Group {
    completions: Vec<Completion>,
    merged: Batch,
    merged_bytes: usize,
    merged_has_puts: bool,
    merged_needs_room: bool,
    /// Index in `completions` of the first job in `merged`.
    merged_from: usize,
    applied: bool,
    /// Whether a job requested a sync.
    wants_sync: bool,
    /// Whether the group contains a write that [`Durability::Always`] must sync.
    needs_durability: bool,
}

impl Committer {
    fn run(&mut self) -> Result<(), Error> {
        loop {
            let deadline = match (self.durability, self.unsynced_since) {
                (Durability::Batch, Some(since)) => Some(since + self.sync_interval),
                _ => None,
            };
            // At the other levels a group syncs only on request, so waiting gains nothing.
            let wait = match self.durability {
                Durability::Always => self.commit_wait.wait(Instant::now()),
                Durability::Batch | Durability::Os => None,
            };
            let Some(group) = self.job_queue.take(deadline, wait) else {
                break;
            };
            self.latency.group_started(Instant::now());
            if !group.is_empty() {
                self.commit_wait.group_started(wait, group.len());
                self.commit(group);
            }
            // Check again: the group may have synced, or may be the first since the last sync.
            let is_due = self.durability == Durability::Batch
                && self
                    .unsynced_since
                    .is_some_and(|since| since.elapsed() >= self.sync_interval);
            if is_due && let Err(error) = self.sync() {
                if !self.owes_sync {
                    tracing::error!(
                        target: "rkv_storage::commit",
                        %error, "failed to sync writes; retrying"
                    );
                }
                self.owes_sync = true;
                // Retry after another interval, or with the next group.
                self.unsynced_since = Some(Instant::now());
            }
            self.latency.group_finished(Instant::now());
        }
        self.sync()
    }

    fn commit(&mut self, work: Vec<Work>) {
        let mut group = Group {
            completions: Vec::with_capacity(work.len()),
            ..Group::default()
        };
        let (began, jobs) = (Instant::now(), work.len());
        let has_fault = self.faults.get().is_some();
        let step = Step::begin(StepKind::Commit, None);
        for work in work {
            let fault = match &work {
                Work::Snapshot(..) => Ok(()),
                work if has_fault => self.faults.check(work.needs_room()),
                _ => Ok(()),
            };
            match fault {
                Ok(()) => self.execute(&mut group, work),
                Err(error) => group.completions.push(work.failed(error)),
            }
        }
        self.flush(&mut group);
        drop(step);
        self.synced_in = None;
        let landed = self.persist(&group);
        let synced_in = self.synced_in.unwrap_or_default();
        self.latency
            .add_write_time(began.elapsed().saturating_sub(synced_in));
        let in_flight = (jobs + self.job_queue.len()).min(MAX_GROUP_JOBS);
        let mut listener_batch = ListenerBatch::default();
        for completion in group.completions {
            match completion {
                Completion::Awaited(awaited, result) => {
                    listener_batch.add(awaited, result.and_then(|()| landed.clone()));
                }
                Completion::Landed(life, done) => {
                    listener_batch.deliver();
                    done(
                        landed
                            .clone()
                            .and_then(|()| check_generation(&*self.backend, life)),
                    );
                }
                completion => {
                    // Preserve submission order across all kinds of completion.
                    listener_batch.deliver();
                    completion.deliver(&landed);
                }
            }
        }
        listener_batch.deliver();
        let rest = began.elapsed().saturating_sub(synced_in);
        self.commit_wait.committed(in_flight, synced_in, rest);
    }

    fn execute(&mut self, group: &mut Group, work: Work) {
        match work {
            Work::Snapshot(start, end, done) => {
                self.flush(group);
                let scan = self.backend.scan(&start, &end);
                group.completions.push(Completion::Snapshot(done, scan));
                group.merged_from = group.completions.len();
            }
            Work::Write(Job { batch, sync, done }) => {
                self.write(group, batch);
                group.wants_sync |= sync;
                group.needs_durability = true;
                group.completions.push(Completion::Done(done, Ok(())));
            }
            Work::Repeatable(batch, done) => {
                self.write(group, batch);
                group.completions.push(Completion::Done(done, Ok(())));
            }
            Work::Awaited(batch, awaited) => {
                self.write(group, batch);
                group.needs_durability = true;
                group.completions.push(Completion::Awaited(awaited, Ok(())));
            }
            Work::Drop(start, end, done) => {
                self.flush(group);
                let result = self.backend.drop_range(&start, &end).map(|_| ());
                (group.applied, group.needs_durability) = (true, true);
                group.completions.push(Completion::Done(done, result));
                group.merged_from = group.completions.len();
            }
            Work::Sync(done) => {
                group.wants_sync = true;
                group.completions.push(Completion::Synced(done));
            }
            Work::Land(life, done) => {
                (group.applied, group.needs_durability) = (true, true);
                group.completions.push(Completion::Landed(life, done));
            }
        }
    }

    /// Merges `batch` into the group. The caller must push the job's completion afterwards.
    fn write(&mut self, group: &mut Group, batch: Batch) {
        let bytes = batch.bytes();
        let is_large = group.merged_bytes > 0 && group.merged_bytes + bytes > MAX_MERGE_BYTES;
        // A full disk rejects puts but accepts deletes, so the two must not be merged.
        let has_puts = batch.has_puts();
        let needs_room = batch.needs_room();
        // Tombstone writes are separated from values only while the disk is full, because merging
        // them is cheaper otherwise.
        let is_mixed = !group.merged.is_empty()
            && (group.merged_has_puts != has_puts
                || (self.was_full && group.merged_needs_room != needs_room));
        if is_large || (is_mixed && !batch.is_empty()) {
            self.flush(group);
        }
        group.merged_bytes += bytes;
        if group.merged.is_empty() {
            group.merged_has_puts = has_puts;
            group.merged_needs_room = needs_room;
            group.merged = batch;
        } else {
            group.merged_needs_room |= needs_room;
            group.merged.without_values &= batch.without_values;
            group.merged.ops.extend(batch.ops);
        }
    }

    /// Applies the merged batch. If that fails, all jobs in it fail.
    fn flush(&mut self, group: &mut Group) {
        let merged = std::mem::take(&mut group.merged);
        let from = std::mem::replace(&mut group.merged_from, group.completions.len());
        group.merged_bytes = 0;
        if merged.is_empty() {
            return;
        }
        group.applied = true;
        let applied = self.backend.apply(&merged);
        if merged.needs_room() {
            self.was_full = applied == Err(Error::Full);
        }
        if let Err(error) = applied {
            for completion in &mut group.completions[from..] {
                if let Completion::Done(_, result) | Completion::Awaited(_, result) = completion {
                    *result = Err(error.clone());
                }
            }
        }
    }

    /// Pushes the applied writes to the operating system, and syncs them if required.
    fn persist(&mut self, group: &Group) -> Result<(), Error> {
        if group.applied {
            self.unsynced_since.get_or_insert_with(Instant::now);
        }
        let is_due = self.durability == Durability::Always && group.needs_durability;
        if group.wants_sync || self.owes_sync || is_due {
            self.sync()
        } else if group.applied {
            let began = Instant::now();
            let pushed = self.backend.push();
            let is_slow = began.elapsed() > MAX_INLINE_PUSH;
            self.inline.is_slow.store(is_slow, Ordering::Relaxed);
            pushed
        } else {
            Ok(())
        }
    }

    fn sync(&mut self) -> Result<(), Error> {
        if self.unsynced_since.is_some() {
            let began = Instant::now();
            // Inline writes from now on must notify the writer again.
            self.inline.is_notified.swap(false, Ordering::AcqRel);
            self.backend.sync()?;
            self.synced_in = Some(began.elapsed());
            self.unsynced_since = None;
            self.owes_sync = false;
        }
        Ok(())
    }
}

impl Drop for Committer {
    /// Fails all queued jobs, so that none waits forever after the writer exits or panics.
    fn drop(&mut self) {
        self.job_queue.abort();
    }
}
