//! Drives a node's groups: delivers their events and executes their effects.
//!
//! The driver takes all queued events and then settles the groups once, so that the entries of many
//! commands share one write and one message.
//!
//! It normally runs on a dedicated thread. Waking that thread takes longer than most small events,
//! so the thread that delivers one runs the driver inline instead ([`InlineGuard`]). On a single
//! node with an in-memory store nothing blocks, and the caller does all the work.
//!
//! - `event_loop`: one turn of the driver.
//! - `scheduler`: the queue of pending work, and which thread runs it. `inbox` shares it.
//! - `inline`: execution on the caller's thread, and the events that qualify for it.
//! - `tasks`: user code and large reads, and the watchdog that keeps them from blocking the driver.
//! - `pool`: the threads that help with a turn in which several replicas have much work.
//! - `longest_turn`: a metric.
//! - `workers`: the threads for long requests.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_messages::clock::ClockReading;
use rkv_messages::groups::{GroupMessage, GroupReport};
use rkv_raft::{GroupId, StoreId};
use rkv_ring::NodeName;
use rkv_ring::keyspace::ShardChange;
use rkv_storage::Store;
use rkv_types::{EventClasses, KeyEvent};

use crate::event::{Event, Failure, RequestId, View};
use crate::groups::{Groups, Leaderless, Leaders, ReplicaCounts};
use crate::local_reads::{Acquired, LocalReads};
use crate::machine::SideEffect;
use crate::request::EncodedRequest;
use crate::stats::raft::RaftMetrics;

mod event_loop;
mod inbox;
mod inline;
mod longest_turn;
mod pool;
mod scheduler;
mod tasks;
mod workers;

use event_loop::EventLoop;
use inbox::Inbox;
pub use inline::InlineGuard;
use inline::Work;
use longest_turn::LongestTurn;
use scheduler::Scheduler;
use tasks::{Ran, Tasks};
use workers::Workers;

#[doc(hidden)]
pub use crate::compat::driver_names::*;

/// Maximum number of events that are taken before the groups are settled.
const MAX_EVENTS_PER_TURN: usize = 512;
/// Maximum number of consecutive turns on a caller's thread, whose own clients wait meanwhile.
const MAX_INLINE_TURNS: usize = 8;

/// The services that the driver needs from its node.
pub trait Environment: Send + 'static {
    /// Returns the monotonic time in milliseconds.
    fn now_ms(&self) -> u64;
    /// Sends a message, at most once; never blocks.
    fn send(&self, to: &NodeName, message: GroupMessage, body: Bytes);
    /// Runs a background task until it completes or the node stops.
    fn run(&self, later: SideEffect);
    /// Runs the job of a service's handler on a thread where it may block.
    #[doc(hidden)]
    fn run_handler(&self, job: Box<dyn FnOnce() + Send>) {
        std::thread::spawn(job);
    }
    /// Executes [`Effect::Notify`](crate::Effect::Notify); never blocks.
    fn notify(&self, keyspace: &str, events: &[KeyEvent]);
    /// Executes [`Effect::Begin`](crate::Effect::Begin).
    fn begin(&self, keyspace: String, group: u32, over: Option<u32>, store: StoreId);
    /// Executes [`Effect::Shards`](crate::Effect::Shards).
    fn shards(&self, keyspace: String, change: ShardChange);
}

/// A callback that receives the result of a request.
pub type Done = Box<dyn FnOnce(Result<Bytes, Failure>) + Send>;

/// A callback that receives the names of the keyspaces that hold keys.
type Keys = Box<dyn FnOnce(Vec<String>) + Send>;

#[allow(clippy::large_enum_variant, reason = "nearly every order is an event")]
enum Order {
    Event(Event),
    Keys(Keys),
    Statuses(Box<dyn FnOnce(Vec<crate::ReplicaStatus>) + Send>),
    Cores(usize),
    End,
}

#[derive(Default)]
struct Shared {
    done: Mutex<BTreeMap<RequestId, Done>>,
    last: AtomicU64,
    may_go: AtomicBool,
    may_stop: AtomicBool,
    has_resigned: AtomicBool,
    keys: AtomicI64,
    stats: Arc<crate::LeaderStats>,
    reads: Arc<LocalReads>,
    has_ended: AtomicBool,
    workers: Arc<Workers>,
    subscribers: std::sync::OnceLock<Arc<dyn crate::Subscribers>>,
    status: Mutex<GroupsStatus>,
    /// Whether any caller may run the driver inline.
    allows_inline: AtomicBool,
    /// Whether callers with small events may run it inline.
    allows_small_inline: AtomicBool,
    /// The number of batches that the store has yet to complete.
    pending_writes: AtomicUsize,
    longest_turn: Mutex<LongestTurn>,
    serial_time: Mutex<SerialTime>,
}

/// The elapsed time of the driver that more cores would not shorten, since it started.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default)]
pub struct SerialTime {
    /// Its turns and tasks, apart from concurrent rounds.
    pub driver: Duration,
    /// The longest step of each concurrent round.
    pub barrier: Duration,
}

/// The status of this node's groups, for operators.
#[derive(Debug, Clone, Default)]
pub struct GroupsStatus {
    /// Replica counts.
    pub figures: ReplicaCounts,
    /// Elections and commit latency.
    pub metrics: RaftMetrics,
    /// A report for each replica.
    pub reports: Vec<GroupReport>,
    /// Shards without a reachable leader.
    pub leaderless: Vec<Leaderless>,
    /// See [`Groups::stopped`].
    pub stopped: Vec<(Option<String>, crate::Stop)>,
    /// See [`Groups::comparisons`].
    pub comparisons: Vec<crate::Comparison>,
    /// See [`Groups::scrubs`].
    pub scrubs: Vec<crate::ShardScrub>,
    /// The known leader of each shard.
    pub leaders: Leaders,
    /// See [`Groups::rebuild_status`].
    pub rebuild: crate::RebuildStatus,
    /// See [`Groups::repeated_snapshots`].
    #[doc(hidden)]
    pub repeated_snapshots: Vec<(String, rkv_ring::NodeName)>,
}

/// The driver: a node's groups and the thread that runs them.
pub struct Driver {
    inbox: Arc<Inbox<Order>>,
    shared: Arc<Shared>,
    work: Arc<dyn Work>,
    /// The watchdog, which exits after the last driver thread.
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Driver {
    /// Starts the thread.
    pub fn start(
        groups: Groups,
        store: Arc<dyn Store>,
        env: impl Environment,
    ) -> std::io::Result<Driver> {
        let inbox = Arc::new(Inbox::default());
        let shared = Arc::new(Shared {
            stats: groups.activity.stats.clone(),
            reads: groups.local_reads().clone(),
            ..Shared::default()
        });
        lock(&shared.status).stopped = groups.stopped();
        let completed = inbox.clone();
        let tasks = Arc::new(Tasks::new(move |event| completed.send(Order::Event(event))));
        let driver = Arc::new_cyclic(|driver: &Weak<DriverState<_>>| {
            let parts = (inbox.clone(), shared.clone(), tasks.clone());
            let run = EventLoop::new(groups, store, env, parts, driver.clone());
            DriverState {
                run: Mutex::new(Some(run)),
                inbox: inbox.clone(),
                tasks: tasks.clone(),
                shared: shared.clone(),
            }
        });
        driver.spawn(0)?;
        let watchdog = std::thread::Builder::new().name("rkv-watchdog".to_owned());
        let (exit_guard, work) = (Ended(shared.clone()), driver.clone());
        let thread = watchdog.spawn(move || {
            let _exit_guard = exit_guard;
            tasks.watch(|thread| work.spawn(thread));
        });
        let thread = thread.inspect_err(|_| inbox.send(Order::End))?;
        Ok(Driver {
            inbox,
            shared,
            work: driver,
            thread: Mutex::new(Some(thread)),
        })
    }

    fn tell(&self, event: Event) {
        self.inbox.send(Order::Event(event));
    }

    /// Delivers a message from another node.
    pub fn heard(&self, from: NodeName, message: GroupMessage, body: Bytes) {
        self.tell(Event::Heard {
            from,
            message,
            body,
        });
    }

    /// Like [`Driver::heard`], for callers that can run the driver inline soon. See
    /// [`Driver::ask_and_help`].
    pub fn deliver_inline(
        &self,
        from: NodeName,
        message: GroupMessage,
        body: Bytes,
    ) -> Option<InlineGuard> {
        self.queue_inline(Order::Event(Event::Heard {
            from,
            message,
            body,
        }))
    }

    /// Queues an order for the holder of a guard if it qualifies, and otherwise for the thread.
    fn queue_inline(&self, order: Order) -> Option<InlineGuard> {
        if !self.shared.may_run_inline(&order) {
            self.inbox.send(order);
            return None;
        }
        InlineGuard::queue(&self.work, order)
    }

    /// Reports a change of the ring or of node liveness.
    pub fn sees(&self, view: View) {
        self.shared.reads.expect_settings();
        crate::log_names::record(&view.groups);
        self.tell(Event::View(view));
    }

    /// Reports the wall clock; `None` if it cannot be trusted.
    pub fn clock(&self, unix_ms: Option<u64>) {
        self.tell(Event::Clock(unix_ms));
    }

    /// Reports a trusted wall clock that showed `unix_ms` when [`Environment::now_ms`] showed
    /// `at_ms`. Unlike with [`Driver::clock`], time in the queue does not distort the reading.
    pub fn clock_at(&self, at_ms: u64, unix_ms: u64) {
        self.clock_reading(ClockReading::agreed(at_ms, unix_ms));
    }

    /// See [`Event::ClockReading`].
    pub fn clock_reading(&self, reading: ClockReading) {
        self.tell(Event::ClockReading(reading));
    }

    /// See [`Event::CorrectTime`].
    pub fn correct_time(&self, to: NodeName, group: GroupId) {
        self.tell(Event::CorrectTime { to, group });
    }

    /// See [`Event::SilentPeers`].
    pub fn silent_peers(&self, nodes: BTreeSet<NodeName>) {
        self.tell(Event::SilentPeers(nodes));
    }

    /// Returns whether a shard of `keyspace` is among [`GroupsStatus::leaderless`].
    pub fn is_unserved(&self, keyspace: &str) -> bool {
        let status = lock(&self.shared.status);
        status.leaderless.iter().any(|it| it.keyspace == keyspace)
    }

    /// See [`Event::NotifyOf`].
    pub fn notify_of(&self, classes: EventClasses) {
        self.shared.reads.expect_settings();
        self.tell(Event::NotifyOf(classes));
    }

    /// See [`Event::WakeService`].
    #[doc(hidden)]
    pub fn wake_service(&self, keyspace: &str, slot: u16) {
        let keyspace = keyspace.to_owned();
        self.tell(Event::WakeService { keyspace, slot });
    }

    /// See [`Event::TrimBatch`].
    pub fn set_trim_batch(&self, entries: u64) {
        self.tell(Event::TrimBatch(entries));
    }

    /// See [`Event::ChangeLogSpace`].
    pub fn set_change_log_space(&self, max_bytes: u64, is_low: bool) {
        self.tell(Event::ChangeLogSpace { max_bytes, is_low });
    }

    /// See [`Event::Scrub`].
    pub fn scrub(&self, request: crate::ScrubRequest) {
        self.tell(Event::Scrub(request));
    }

    /// See [`Event::CompareStates`].
    pub fn compare_states(&self, request: u64) {
        self.tell(Event::CompareStates(request));
    }

    /// Returns the recent [`GroupsStatus::rebuild`], and whether all shards have a reachable
    /// leader.
    pub fn rebuild_status(&self) -> (crate::RebuildStatus, bool) {
        let status = lock(&self.shared.status);
        (status.rebuild.clone(), status.leaderless.is_empty())
    }

    /// See [`Event::AwaitsRebuild`].
    pub fn set_awaits_rebuild(&self, awaits_rebuild: bool) {
        self.tell(Event::AwaitsRebuild(awaits_rebuild));
    }

    /// See [`Event::MeasureShards`].
    #[doc(hidden)]
    pub fn measure_shards(&self, is_on: bool) {
        self.tell(Event::MeasureShards(is_on));
    }

    /// Starts or stops rejecting client writes.
    pub fn hold_writes(&self, hold: bool) {
        self.tell(Event::HoldWrites(hold));
    }

    /// Calls `done` with the keyspaces in which this node has or may have keys, including the
    /// effect of all earlier requests.
    pub fn keyspaces_with_keys(&self, done: impl FnOnce(Vec<String>) + Send + 'static) {
        if self.has_ended() {
            return done(Vec::new());
        }
        self.inbox.send(Order::Keys(Box::new(done)));
    }

    /// Calls `done` with the current status of each replica, on the driver thread. If that thread
    /// exits first, `done` is never called.
    pub fn replica_statuses(&self, done: impl FnOnce(Vec<crate::ReplicaStatus>) + Send + 'static) {
        if !self.has_ended() {
            self.inbox.send(Order::Statuses(Box::new(done)));
        }
    }

    /// Reports that the ring cannot list this keyspace's group. See [`Event::CannotBegin`].
    pub fn cannot_begin(&self, keyspace: String, text: String) {
        self.tell(Event::CannotBegin { keyspace, text });
    }

    /// Submits a request to a keyspace. `done` is called with the encoded
    /// [`Replies`](crate::Replies) on another thread.
    pub fn ask(
        &self,
        keyspace: &str,
        request: EncodedRequest,
        until_ms: u64,
        done: Done,
    ) -> RequestId {
        let (request_id, order) = self.pending(keyspace, request, until_ms, done);
        self.inbox.send(order);
        self.give_up_if_over();
        request_id
    }

    /// Like [`Driver::ask`], for callers that can run the driver inline soon, after any other
    /// requests that they are about to submit. If an [`InlineGuard`] is returned, nothing happens
    /// until it is used or dropped. `done` may be called on the caller's thread.
    pub fn ask_and_help(
        &self,
        keyspace: &str,
        request: EncodedRequest,
        until_ms: u64,
        done: Done,
    ) -> (RequestId, Option<InlineGuard>) {
        let (request_id, order) = self.pending(keyspace, request, until_ms, done);
        let guard = self.queue_inline(order);
        self.give_up_if_over();
        (request_id, guard)
    }

    /// Starts a read on this thread; see [`LocalReads::acquire`]. If it waits for a round, that may
    /// depend on the guard, as in [`Driver::ask_and_help`].
    #[doc(hidden)]
    pub fn acquire_read(
        &self,
        now_ms: u64,
        keyspace: &str,
        request: &EncodedRequest,
    ) -> Option<(Acquired, Option<InlineGuard>)> {
        let acquired = self.shared.reads.acquire(now_ms, keyspace, request)?;
        let round = match &acquired {
            Acquired::Ready(_) => None,
            Acquired::Waiting(wait) => wait.round_to_start(),
        };
        let start = |_| self.queue_inline(Order::Event(Event::LocalReads { round }));
        Some((acquired, round.and_then(start)))
    }

    /// Makes the next status reflect the reads that other threads have served.
    #[doc(hidden)]
    pub fn report_local_read(&self) {
        if self.shared.reads.mark_unreported() {
            self.tell(Event::LocalReads { round: None });
        }
    }

    fn pending(
        &self,
        keyspace: &str,
        request: EncodedRequest,
        until_ms: u64,
        done: Done,
    ) -> (RequestId, Order) {
        let request_id = RequestId(self.shared.last.fetch_add(1, Ordering::Relaxed));
        lock(&self.shared.done).insert(request_id, done);
        let event = Event::Ask {
            ask: request_id,
            keyspace: keyspace.to_owned(),
            request,
            until_ms,
        };
        (request_id, Order::Event(event))
    }

    fn give_up_if_over(&self) {
        if self.has_ended() {
            self.shared.give_up();
        }
    }

    /// Cancels a blocked request whose client has disconnected.
    pub fn forget(&self, request_id: RequestId) {
        self.tell(Event::Forget(request_id));
    }

    /// Drops the callback of a request, which then no longer counts as in flight. The request may
    /// still be executed.
    pub fn detach(&self, request_id: RequestId) {
        let done = lock(&self.shared.done).remove(&request_id);
        // The callback's destructor must run without the lock.
        drop(done);
    }

    /// See [`Event::Unblock`].
    pub fn unblock(&self, request_id: RequestId) {
        self.tell(Event::Unblock(request_id));
    }

    /// Aborts the longest-running script on this node. Returns `false` if there is none.
    pub fn kill_script(&self) -> bool {
        self.shared.workers.kill_script()
    }

    /// Like [`Driver::kill_script`], but only for a function, or only for a script.
    pub fn kill_running(&self, is_function: bool) -> bool {
        self.shared.workers.kill_running(is_function)
    }

    /// Returns the scripts and functions that run on this node's workers.
    pub fn running_scripts(&self) -> Vec<crate::RunningScript> {
        self.shared.workers.running_scripts()
    }

    /// Lets scripts run commands about the node. Only the first call has an effect.
    pub fn serve_scripts(&self, node: Arc<dyn crate::ScriptNode>) {
        let _ = self.shared.workers.node.set(node);
    }

    /// Connects the leaders on this node to Pub/Sub. Only the first call has an effect.
    pub fn serve_subscribers(&self, subscribers: Arc<dyn crate::Subscribers>) {
        if self.shared.subscribers.set(subscribers.clone()).is_ok() {
            self.tell(Event::Subscribers(subscribers));
        }
    }

    /// Lowers the number of threads that evaluate long requests. Each may use the memory of one.
    pub fn limit_workers(&self, threads: usize) {
        self.shared.workers.limit(threads);
    }

    /// Sets the number of threads that may settle replicas concurrently. Initially it is 1.
    #[doc(hidden)]
    pub fn set_cores(&self, cores: usize) {
        self.inbox.send(Order::Cores(cores));
    }

    /// Returns the time for which all groups have waited for a single thread.
    #[doc(hidden)]
    pub fn serial_time(&self) -> SerialTime {
        *lock(&self.shared.serial_time)
    }

    /// Returns the number of pending requests.
    pub fn in_flight(&self) -> usize {
        lock(&self.shared.done).len()
    }

    /// Asks the groups to remove this node, because it is about to stop and lose its store.
    pub fn leave(&self) {
        self.tell(Event::Leave);
    }

    /// See [`Event::Resign`].
    #[doc(hidden)]
    pub fn resign(&self) {
        self.tell(Event::Resign);
    }

    /// See [`Groups::has_resigned`].
    #[doc(hidden)]
    pub fn has_resigned(&self) -> bool {
        self.shared.has_resigned.load(Ordering::Acquire)
    }

    /// See [`Event::Shutdown`]. [`Driver::close`] waits up to 2 seconds for the callbacks.
    pub fn announce_shutdown(&self) {
        self.tell(Event::Shutdown);
    }

    /// Allows groups that have permanently lost their majority to recover from a surviving replica.
    pub fn accept_loss(&self, groups: BTreeSet<GroupId>) {
        self.tell(Event::AcceptLoss(groups));
    }

    /// See [`Event::Elect`].
    pub fn elect(&self, to: NodeName, group: GroupId, candidate: NodeName, term: u64) {
        self.tell(Event::Elect {
            to,
            group,
            candidate,
            term,
        });
    }

    /// Returns whether the ring and all groups have released this node.
    pub fn may_go(&self) -> bool {
        self.shared.may_go.load(Ordering::Acquire)
    }

    /// See [`Groups::may_stop`].
    pub fn may_stop(&self) -> bool {
        self.shared.may_stop.load(Ordering::Acquire)
    }

    /// Returns the statistics of the commands that this node has evaluated.
    pub fn stats(&self) -> &crate::LeaderStats {
        &self.shared.stats
    }

    /// Returns the number of keys in the local replicas.
    pub fn keys(&self) -> i64 {
        self.shared.keys.load(Ordering::Relaxed)
    }

    /// Returns the status, which lags by at most 250 ms.
    pub fn told(&self) -> GroupsStatus {
        lock(&self.shared.status).clone()
    }

    /// Returns [`GroupsStatus::metrics`].
    pub fn metrics(&self) -> RaftMetrics {
        lock(&self.shared.status).metrics
    }

    /// Returns the longest turn of the last one to two minutes. All groups of the node wait during
    /// a turn. `now_ms` is the time of [`Environment::now_ms`].
    pub fn longest_turn(&self, now_ms: u64) -> Duration {
        Duration::from_millis(lock(&self.shared.longest_turn).get(now_ms))
    }

    /// Returns the presumed leader for a slot. The information lags by at most 250 ms.
    pub fn leader(&self, keyspace: &str, slot: u16) -> Option<NodeName> {
        let status = lock(&self.shared.status);
        let (_, leader) = status.leaders.get(keyspace)?.range(..=slot).next_back()?;
        Some(leader.clone())
    }

    /// Returns the term of the local replica of `group`, and whether it is the leader. The
    /// information lags by at most 250 ms.
    pub fn term(&self, group: GroupId) -> Option<(u64, bool)> {
        let status = lock(&self.shared.status);
        let report = status.reports.iter().find(|it| it.group == group)?;
        Some((report.raft.as_ref()?.term, report.led.is_some()))
    }

    /// Returns whether the driver thread has exited.
    pub fn has_ended(&self) -> bool {
        self.shared.has_ended.load(Ordering::Acquire)
    }

    /// Stops the driver thread and joins it. Its writes have been submitted to the store.
    pub fn close(&self) {
        self.inbox.send(Order::End);
        if let Some(thread) = lock(&self.thread).take() {
            // A panic has already been reported.
            let _ = thread.join();
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.inbox.send(Order::End);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn may_run_inline(&self, order: &Order) -> bool {
        self.allows_inline.load(Ordering::Relaxed)
            || self.allows_small_inline.load(Ordering::Relaxed)
                && matches!(order, Order::Event(event) if inline::is_small(event))
    }

    /// Calls the callbacks of completed requests.
    fn complete_all(&self, results: impl Iterator<Item = (RequestId, Result<Bytes, Failure>)>) {
        let mut done = lock(&self.done);
        let calls = Vec::from_iter(results.filter_map(|(id, it)| Some((done.remove(&id)?, it))));
        drop(done);
        calls.into_iter().for_each(|(done, result)| done(result));
    }

    fn give_up(&self) {
        let all = std::mem::take(&mut *lock(&self.done));
        for (_, done) in all {
            done(Err(Failure::Unknown));
        }
    }
}

/// Marks the driver thread as exited when dropped, also after a panic.
struct Ended(Arc<Shared>);

impl Drop for Ended {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Release);
        self.0.reads.revoke_all();
        self.0.workers.close();
        self.0.give_up();
    }
}

/// The state shared by the driver thread and inline callers.
struct DriverState<S> {
    /// `None` after shutdown. Only the thread that has the turn locks it.
    run: Mutex<Option<EventLoop<S>>>,
    inbox: Arc<Inbox<Order>>,
    tasks: Arc<Tasks>,
    shared: Arc<Shared>,
}

impl<S: Environment> DriverState<S> {
    /// Starts the driver thread with this number.
    fn spawn(self: &Arc<Self>, number: u64) -> std::io::Result<()> {
        let state = self.clone();
        let run = move || {
            // A panic has already been reported, and has poisoned the lock.
            let _ = catch_unwind(AssertUnwindSafe(|| state.run(number)));
            state.tasks.thread_exited(number);
        };
        let thread = std::thread::Builder::new().name("rkv-groups".to_owned());
        thread.spawn(run).map(drop)
    }

    /// The main loop of a driver thread. Returns at shutdown, or when the thread was replaced.
    fn run(&self, number: u64) {
        // A new thread has no reading of the clock, so it begins with a turn.
        let mut clock = (0, Instant::now());
        self.inbox.schedule(Scheduler::request_thread);
        loop {
            self.inbox.await_turn(clock);
            // After a panic the state may be inconsistent.
            let Ok(mut driver) = self.run.lock() else {
                return;
            };
            let Some(run) = driver.as_mut() else {
                return;
            };
            let orders = self
                .inbox
                .schedule(|it| it.take_if_all(MAX_EVENTS_PER_TURN, |_| true));
            rkv_yielding::came(run.turn(orders.unwrap_or_default()));
            if run.is_over {
                *driver = None;
                return;
            }
            clock = (run.env.now_ms(), Instant::now());
            let due = run.wakes_at(clock.0);
            drop(driver);
            let is_idle = self.inbox.schedule(|it| {
                it.end_turn(due);
                it.is_empty()
            });
            match self.tasks.run_queued(number) {
                Ran::Nothing if is_idle => rkv_yielding::yield_before_park(),
                Ran::Nothing => {}
                Ran::Tasks => lock(&self.shared.serial_time).driver += clock.1.elapsed(),
                Ran::Replaced => return,
            }
        }
    }

    /// Uses a caller's turn for `work`, which returns `None` to hand over to the driver thread.
    /// Returns whether the caller has the next turn too.
    fn inline_turn(&self, work: impl FnOnce(&mut EventLoop<S>) -> Option<()>) -> bool {
        let turn = || {
            let mut driver = self.run.lock().ok()?;
            let run = driver.as_mut()?;
            work(run)?;
            // User code may block, so it never runs on a caller's thread.
            (!run.is_over && !self.tasks.has_queued()).then(|| run.wakes_at(run.env.now_ms()))
        };
        // A panic has already been reported. It has poisoned the lock, which ends the driver.
        let due = catch_unwind(AssertUnwindSafe(turn)).unwrap_or(None);
        self.inbox.schedule(|it| it.end_inline(due))
    }
}

impl<S: Environment> Work for DriverState<S> {
    fn inbox(&self) -> &Inbox<Order> {
        &self.inbox
    }

    fn run_inline(&self) {
        let turn = |run: &mut EventLoop<S>| {
            run.turn(run.take_inline_orders()?);
            Some(())
        };
        if (0..MAX_INLINE_TURNS).all(|_| self.inline_turn(turn)) {
            self.inbox.schedule(|it| it.end_inline(None));
        }
    }
}

#[cfg(test)]
mod blocking_tests;
#[cfg(test)]
mod tests;
