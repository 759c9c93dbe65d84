//! The reader threads of a disk store. They start on demand, and exit when they are idle.
//!
//! Requests go first. Background reads get a few threads, and one even while requests wait.
//! The fetches of one priority take turns, so that a large one delays no small one.
//!
//! One thread is woken at a time, and wakes the next before it reads. On a busy host, the threads
//! that finish a read meanwhile take the waiting ones, which saves most wake-ups.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::latency::ReadLatency;
use super::{Fetch, Fetcher, MAX_AWAITED_BYTES, Priority, Read, ReadStats};
use crate::backend::Backend;
use crate::backend::span::{Caching, Span, SpanRequest};
use crate::problem::{Problem, ProblemKind};
use crate::stall_factor;

const MAX_THREADS: usize = 64;
const MAX_BACKGROUND_THREADS: usize = 8;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The memory of the waiting work at which the queue of requests is full.
const MAX_QUEUE_BYTES: usize = 16 << 20;
/// Scans wait while this many background reads are unfinished, so that those for the messages of
/// other nodes end before their senders time out.
const MAX_BACKGROUND_READS: usize = 128;
/// A queue is also full once a fetch has waited this long for its turn.
/// A request may need several turns within its timeout.
const MAX_QUEUE_WAIT: Duration = Duration::from_millis(500);
/// The estimated memory of a read and its request, without their values.
const READ_BYTES: usize = 512;
/// A lookup that takes this long is stalled. A range has no such limit, because it has many blocks.
const STALLED_LOOKUP: Duration = Duration::from_secs(3);
/// Reads that are slow only because they share a disk's bandwidth deliver more than this together.
const MIN_DISK_BYTES_PER_S: f64 = 10e6;
/// How long a closing store waits for the reads in progress, which keep its engine open.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A store's [`Fetcher`].
pub(crate) struct ReaderPool {
    backend: Arc<dyn Backend>,
    latency: Arc<ReadLatency>,
    shared: Arc<Shared>,
}

/// The part that the threads share.
struct Shared {
    backend: Weak<dyn Backend>,
    state: Mutex<State>,
    has_work: Condvar,
    read_ended: Condvar,
    /// The memory of the unfinished fetches, by [`Priority`].
    held_bytes: [AtomicUsize; 2],
    fetched: AtomicU64,
}

#[derive(Default)]
struct State {
    /// The waiting fetches and the number of running reads, by [`Priority`].
    queues: [VecDeque<QueuedFetch>; 2],
    running: [usize; 2],
    /// The running lookups, oldest first.
    lookups: VecDeque<ReadStart>,
    /// The total size of the finished reads that took longer than [`MAX_QUEUE_WAIT`].
    slow_bytes: u64,
    threads: usize,
    /// Whether a thread has been woken or started, and has not looked at the queues yet.
    is_thread_coming: bool,
    is_closed: bool,
}

/// The beginning of a read.
#[derive(Clone, Copy, PartialEq)]
struct ReadStart {
    at: Instant,
    /// The value of [`State::slow_bytes`] then.
    slow_bytes: u64,
    is_lookup: bool,
}

struct QueuedFetch {
    /// The reads that have not started; at least one.
    reads: std::vec::IntoIter<Read>,
    /// When it last joined the end of its queue.
    queued_at: Instant,
    completion: Arc<Completion>,
}

/// The end of a fetch, which its reads share.
struct Completion {
    priority: Priority,
    held_bytes: usize,
    done: Mutex<Box<dyn FnOnce() + Send>>,
}

impl State {
    fn start_next(&mut self) -> Option<(Read, Arc<Completion>)> {
        let [requests, background] = &mut self.queues;
        let mut next = match self.running[Priority::Background as usize] {
            0 => background.pop_front().or_else(|| requests.pop_front()),
            1..MAX_BACKGROUND_THREADS => requests.pop_front().or_else(|| background.pop_front()),
            _ => requests.pop_front(),
        }?;
        let priority = next.completion.priority as usize;
        let started = (next.reads.next()?, Arc::clone(&next.completion));
        self.running[priority] += 1;
        if next.reads.len() > 0 {
            next.queued_at = Instant::now();
            self.queues[priority].push_back(next);
        }
        Some(started)
    }

    fn begin(&mut self, read: &Read, now: Instant) -> ReadStart {
        let start = ReadStart {
            at: now,
            slow_bytes: self.slow_bytes,
            is_lookup: matches!(read, Read::Key(_)),
        };
        self.lookups.extend(start.is_lookup.then_some(start));
        start
    }

    /// Records the end of a read of `bytes`.
    fn finish(&mut self, priority: Priority, start: ReadStart, bytes: usize, now: Instant) {
        self.running[priority as usize] -= 1;
        if let Some(index) = self.lookups.iter().position(|it| *it == start) {
            self.lookups.remove(index);
        }
        if now.saturating_duration_since(start.at) > MAX_QUEUE_WAIT {
            self.slow_bytes += bytes as u64;
        }
    }

    /// Returns how long the oldest lookup has waited, if it is stalled. The time that a healthy disk
    /// needs for the other slow reads does not count, because overload is not a fault of the disk.
    fn stalled_for(&self, now: Instant) -> Option<Duration> {
        let oldest = self.lookups.front()?;
        let waited = now.saturating_duration_since(oldest.at);
        let busy_s = (self.slow_bytes - oldest.slow_bytes) as f64 / MIN_DISK_BYTES_PER_S;
        let limit = stall_factor::scale(STALLED_LOOKUP) + Duration::from_secs_f64(busy_s);
        (waited >= limit).then_some(waited)
    }

    /// Returns whether another thread could start a read.
    fn has_startable(&self) -> bool {
        let [requests, background] = &self.queues;
        let has_background_thread =
            self.running[Priority::Background as usize] < MAX_BACKGROUND_THREADS;
        !requests.is_empty() || (!background.is_empty() && has_background_thread)
    }
}

impl Shared {
    /// Returns the size of the entries that were read from the engine.
    fn fetch(&self, read: &Read, priority: Priority) -> usize {
        let Some(backend) = self.backend.upgrade() else {
            return 0;
        };
        // The read that follows reports the error.
        let bytes = backend.fetch(read, priority).unwrap_or(0);
        self.fetched.fetch_add(1, Relaxed);
        bytes
    }

    /// Ends a fetch, unless another of its reads is unfinished.
    fn complete(&self, completion: Arc<Completion>) {
        if let Some(completion) = Arc::into_inner(completion) {
            self.held_bytes[completion.priority as usize].fetch_sub(completion.held_bytes, Relaxed);
            // A panic has been reported, and must not cost the pool a thread.
            let _ = catch_unwind(AssertUnwindSafe(completion.done.into_inner()));
        }
    }

    /// Ensures that a thread will take the next read.
    fn summon_thread(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.is_thread_coming || !state.has_startable() {
            return;
        }
        state.is_thread_coming = self.has_work.notify_one();
        if state.is_thread_coming || state.threads == MAX_THREADS {
            return;
        }
        state.is_thread_coming = true;
        state.threads += 1;
        drop(state);
        let shared = Arc::clone(self);
        let thread = std::thread::Builder::new().name("rkv-reader".to_owned());
        if let Err(error) = thread.spawn(move || shared.run_thread()) {
            tracing::debug!(%error, "failed to start a reader thread; fewer reads will overlap");
            let mut state = self.state.lock();
            state.is_thread_coming = false;
            state.threads -= 1;
            if state.threads == 0 {
                drop(state);
                self.abandon_queued();
            }
        }
    }

    fn run_thread(self: Arc<Self>) {
        let mut state = self.state.lock();
        state.is_thread_coming = false;
        let mut is_idle = false;
        loop {
            if let Some((read, completion)) = state.start_next() {
                let (start, priority) = (state.begin(&read, Instant::now()), completion.priority);
                self.summon_thread(state);
                let bytes = self.fetch(&read, priority);
                (self.state.lock()).finish(priority, start, bytes, Instant::now());
                self.read_ended.notify_all();
                self.complete(completion);
                (state, is_idle) = (self.state.lock(), false);
            } else if is_idle || state.is_closed {
                state.threads -= 1;
                return;
            } else {
                is_idle = self.has_work.wait_for(&mut state, IDLE_TIMEOUT).timed_out();
                state.is_thread_coming = false;
            }
        }
    }

    /// Ends the waiting fetches without their reads.
    fn abandon_queued(&self) {
        let queues = std::mem::take(&mut self.state.lock().queues);
        for queued in queues.into_iter().flatten() {
            self.complete(queued.completion);
        }
    }
}

impl ReaderPool {
    pub(crate) fn new(backend: Arc<dyn Backend>) -> ReaderPool {
        ReaderPool {
            latency: backend.read_latency().unwrap_or_default(),
            shared: Arc::new(Shared {
                backend: Arc::downgrade(&backend),
                state: Mutex::default(),
                has_work: Condvar::new(),
                read_ended: Condvar::new(),
                held_bytes: Default::default(),
                fetched: AtomicU64::new(0),
            }),
            backend,
        }
    }

    /// Returns whether reads are slow.
    #[inline]
    pub(crate) fn is_needed(&self) -> bool {
        self.latency.is_slow()
    }

    /// Returns a problem while a lookup is stalled.
    pub(crate) fn problem(&self, now: Instant) -> Option<Problem> {
        let waited = self.shared.state.lock().stalled_for(now)?;
        Some(Problem {
            kind: ProblemKind::DiskSlow,
            what: format!(
                "the disk is slow: a read has waited for {} s",
                waited.as_secs()
            ),
        })
    }

    pub(crate) fn stats(&self) -> ReadStats {
        let state = self.shared.state.lock();
        ReadStats {
            fetched: self.shared.fetched.load(Relaxed),
            blocking: self.latency.blocking_reads(),
            queued: state
                .queues
                .iter()
                .flatten()
                .map(|fetch| fetch.reads.len() as u64)
                .sum(),
        }
    }

    /// Ends the waiting fetches, and waits for the reads in progress.
    pub(crate) fn close(&self) {
        let shared = &self.shared;
        shared.state.lock().is_closed = true;
        shared.has_work.notify_all();
        shared.abandon_queued();
        let is_reading = |state: &mut State| state.running != [0, 0];
        (shared.read_ended).wait_while_for(&mut shared.state.lock(), is_reading, CLOSE_TIMEOUT);
    }
}

impl Fetcher for ReaderPool {
    fn is_cached(&self, key: &[u8]) -> bool {
        self.backend.is_cached(key)
    }

    fn read_cached_span(&self, mut request: SpanRequest<'_>, span: &mut Span) -> bool {
        if request.caching == Caching::Bypass {
            return false;
        }
        request.caching = Caching::Only;
        let result = self.backend.read_span(request, span);
        result.inspect_err(|_| span.clear()).is_ok()
    }

    fn is_full(&self, priority: Priority) -> bool {
        let max_bytes = match priority {
            Priority::Request => MAX_QUEUE_BYTES,
            Priority::Background => MAX_BACKGROUND_READS * READ_BYTES,
        };
        let state = self.shared.state.lock();
        let first = state.queues[priority as usize].front();
        let waited = first.map(|first| first.queued_at.elapsed());
        drop(state);
        waited > Some(stall_factor::scale(MAX_QUEUE_WAIT))
            || self.shared.held_bytes[priority as usize].load(Relaxed) >= max_bytes
            || (priority == Priority::Request && self.backend.awaited_bytes() >= MAX_AWAITED_BYTES)
    }

    fn is_stalled(&self) -> bool {
        self.problem(Instant::now()).is_some()
    }

    fn submit(&self, fetch: Fetch) {
        let (shared, count) = (&self.shared, fetch.reads.len());
        let mut state = shared.state.lock();
        if state.is_closed || count == 0 {
            drop(state);
            return (fetch.done)();
        }
        let held_bytes = match fetch.priority {
            Priority::Request => count * READ_BYTES + fetch.held_bytes,
            Priority::Background => count * READ_BYTES,
        };
        shared.held_bytes[fetch.priority as usize].fetch_add(held_bytes, Relaxed);
        let completion = Arc::new(Completion {
            priority: fetch.priority,
            held_bytes,
            done: Mutex::new(fetch.done),
        });
        state.queues[fetch.priority as usize].push_back(QueuedFetch {
            reads: fetch.reads.into_iter(),
            queued_at: Instant::now(),
            completion,
        });
        shared.summon_thread(state);
    }

    fn fetch_now(&self, read: &Read) {
        self.shared.fetch(read, Priority::Request);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};

    use bytes::Bytes;

    use super::*;
    use crate::backend::forward::forward;
    use crate::engines::memory::Memory;
    use crate::layers::cached::Cached;
    use crate::{Batch, Error, Scan, Stats};

    /// An engine whose lookups wait at a barrier.
    struct Gated {
        engine: Memory,
        barrier: Arc<Barrier>,
    }

    impl Backend for Gated {
        forward!([engine] apply, push, sync, scan, stats);

        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
            self.barrier.wait();
            self.engine.get(key)
        }
    }

    fn pool(barrier: &Arc<Barrier>) -> ReaderPool {
        let (engine, barrier) = (Memory::new(), Arc::clone(barrier));
        ReaderPool::new(Arc::new(Cached::new(Gated { engine, barrier })))
    }

    fn submit(pool: &ReaderPool, keys: u8, held_bytes: usize) -> mpsc::Receiver<()> {
        let (sender, done) = mpsc::channel();
        pool.submit(Fetch {
            reads: (0..keys).map(|key| Read::Key(vec![key].into())).collect(),
            priority: Priority::Request,
            held_bytes,
            done: Box::new(move || sender.send(()).unwrap()),
        });
        done
    }

    #[test]
    fn reads_of_a_fetch_overlap_and_fill_the_cache() {
        let pool = pool(&Arc::new(Barrier::new(50)));
        assert!(!pool.is_cached(&[7]));
        submit(&pool, 50, 0).recv().unwrap();
        assert!((0..50).all(|key| pool.is_cached(&[key])));
        assert_eq!((pool.stats().fetched, pool.stats().blocking), (50, 0));
    }

    #[test]
    fn queue_is_full_until_its_fetches_end_and_a_closed_pool_ends_them_at_once() {
        let barrier = Arc::new(Barrier::new(2));
        let pool = pool(&barrier);
        let done = submit(&pool, 1, MAX_QUEUE_BYTES);
        assert!(pool.is_full(Priority::Request) && !pool.is_full(Priority::Background));
        barrier.wait();
        done.recv().unwrap();
        assert!(!pool.is_full(Priority::Request));
        pool.close();
        assert_eq!(submit(&pool, 9, 0).try_recv(), Ok(()));
    }

    #[test]
    fn lookup_that_hangs_is_a_problem_until_it_ends() {
        let barrier = Arc::new(Barrier::new(2));
        let (pool, started) = (pool(&barrier), Instant::now());
        let done = submit(&pool, 1, 0);
        let later_problem = || pool.problem(Instant::now() + STALLED_LOOKUP);
        rkv_testkit::eventually(|| later_problem().is_some());
        assert_eq!(pool.problem(started), None);
        barrier.wait();
        done.recv().unwrap();
        assert_eq!(later_problem(), None);
    }

    #[test]
    fn requests_are_rejected_while_too_many_fetched_values_are_unused() {
        struct Unused {
            engine: Memory,
        }

        impl Backend for Unused {
            forward!([engine] get, apply, push, sync, scan, stats);

            fn awaited_bytes(&self) -> usize {
                MAX_AWAITED_BYTES
            }
        }

        let pool = ReaderPool::new(Arc::new(Unused {
            engine: Memory::new(),
        }));
        assert!(pool.is_full(Priority::Request) && !pool.is_full(Priority::Background));
    }

    #[test]
    fn lookup_is_not_stalled_while_it_competes_with_large_reads() {
        let is_stalled_beside = |bytes, took| {
            let (mut state, started) = (State::default(), Instant::now());
            let read = Read::Key("key".into());
            state.running = [2, 0];
            let other = state.begin(&read, started);
            state.begin(&read, started);
            state.finish(Priority::Request, other, bytes, started + took);
            state.stalled_for(started + 2 * STALLED_LOOKUP).is_some()
        };
        assert!(!is_stalled_beside(100 << 20, STALLED_LOOKUP));
        assert!(is_stalled_beside(1 << 20, STALLED_LOOKUP));
        assert!(is_stalled_beside(100 << 20, Duration::ZERO));
    }

    fn enqueue(state: &mut State, priority: Priority, key: &'static str, reads: usize) {
        state.queues[priority as usize].push_back(QueuedFetch {
            reads: vec![Read::Key(key.into()); reads].into_iter(),
            queued_at: Instant::now(),
            completion: Arc::new(Completion {
                priority,
                held_bytes: 0,
                done: Mutex::new(Box::new(|| ())),
            }),
        });
    }

    #[test]
    fn small_fetch_does_not_wait_for_a_large_one() {
        let mut state = State::default();
        enqueue(&mut state, Priority::Request, "large", 1_000);
        enqueue(&mut state, Priority::Request, "small", 1);
        for key in ["large", "small", "large", "large"] {
            assert_eq!(state.start_next().unwrap().0, Read::Key(key.into()));
        }
    }

    #[test]
    fn background_reads_get_one_thread_before_requests_and_a_few_after_them() {
        let mut state = State::default();
        enqueue(&mut state, Priority::Background, "", 20);
        enqueue(&mut state, Priority::Request, "", 20);
        (0..21).for_each(|_| drop(state.start_next()));
        assert_eq!(state.running, [20, 1]);
        while state.start_next().is_some() {}
        assert_eq!(state.running, [20, MAX_BACKGROUND_THREADS]);
    }
}
