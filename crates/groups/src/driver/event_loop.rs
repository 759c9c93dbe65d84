//! One turn of the driver: passes events to the groups, executes their effects and publishes their
//! status.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Instant;

use rkv_storage::steps::{Step, StepKind};
use rkv_storage::{Batch, DeferredWakeup, Job, Store, defer_wakeup};

use super::inbox::Inbox;
use super::inline::{self, Suspension, Work};
use super::pool::Pool;
use super::tasks::Tasks;
use super::{Environment, GroupsStatus, Keys, MAX_EVENTS_PER_TURN, Order, Shared, lock};
use crate::event::{Effect, Event, Writer};
use crate::groups::Groups;
use crate::job;

/// An in-memory write is applied inline, and its effects are processed before other events. This is
/// the maximum number of such rounds before other events get a turn.
const MAX_INLINE_WRITE_ROUNDS: usize = 8;

/// The number of callbacks that a thread of the pool takes at a time.
const CALLBACKS_PER_ITEM: usize = 32;

/// How long to wait for replicas to know whether they hold keys.
const KEYS_TIMEOUT_MS: u64 = 2_000;
/// Polling interval during that wait.
const KEYS_POLL_MS: u64 = 10;

/// Interval at which the status is refreshed.
const STATUS_INTERVAL_MS: u64 = 250;
/// The same interval while the groups are idle.
const IDLE_STATUS_INTERVAL_MS: u64 = 5_000;

/// Delivers the result of background work: inline if `work` is given, else to the driver thread.
fn complete(inbox: &Inbox<Order>, work: Option<Arc<dyn Work>>, order: Order) {
    match work {
        Some(work) => {
            if inbox.schedule(|it| it.send_and_begin(order)) {
                work.run_inline();
            }
        }
        None => inbox.send(order),
    }
}

/// The groups, and the state that the driver keeps between its turns.
pub(super) struct EventLoop<S> {
    groups: Groups,
    store: Arc<dyn Store>,
    pub(super) env: S,
    inbox: Arc<Inbox<Order>>,
    shared: Arc<Shared>,
    /// A reference to the enclosing driver state.
    work: Weak<dyn Work>,
    tasks: Arc<Tasks>,
    pool: Pool,
    /// Pending queries for the keyspaces with keys, with their deadlines.
    asked_for_keys: Vec<(u64, Keys)>,
    started: Instant,
    /// When the status was last refreshed.
    counted_at: u64,
    /// Whether nothing has happened since that refresh.
    is_counted: bool,
    /// When the last event other than a clock reading arrived.
    news_at: u64,
    suspension: Suspension,
    /// Held until all effects are executed, so that the writes of all groups share one sync.
    writer_wakeups: Vec<DeferredWakeup>,
    pub(super) is_over: bool,
}

impl<S: Environment> EventLoop<S> {
    pub(super) fn new(
        groups: Groups,
        store: Arc<dyn Store>,
        env: S,
        (inbox, shared, tasks): (Arc<Inbox<Order>>, Arc<Shared>, Arc<Tasks>),
        work: Weak<dyn Work>,
    ) -> EventLoop<S> {
        EventLoop {
            groups,
            pool: Pool::new(&store),
            store,
            env,
            inbox,
            shared,
            work,
            tasks,
            asked_for_keys: Vec::new(),
            started: Instant::now(),
            counted_at: 0,
            is_counted: false,
            news_at: 0,
            suspension: Suspension::default(),
            writer_wakeups: Vec::new(),
            is_over: false,
        }
    }

    /// Processes orders and executes their effects. Returns the number of requests.
    pub(super) fn turn(&mut self, orders: VecDeque<Order>) -> usize {
        let _step = Step::begin(StepKind::RaftTurn, None);
        // Read after the orders, so that no request is evaluated at a time before it was sent.
        let now = self.env.now_ms();
        let began = self.started.elapsed();
        let recorder = &self.groups.activity.recorder;
        recorder.set_time(began.as_micros() as u64);
        let mut requests = 0;
        let is_news = |order: &Order| {
            !matches!(
                order,
                Order::Event(Event::Clock(_) | Event::ClockReading(_))
            )
        };
        if orders.iter().any(is_news) {
            self.news_at = now;
        }
        self.is_counted &= orders.is_empty();
        for order in orders {
            match order {
                Order::Event(event) => {
                    requests += usize::from(matches!(event, Event::Ask { .. }));
                    self.groups.take(now, event);
                }
                Order::Keys(done) => self.asked_for_keys.push((now + KEYS_TIMEOUT_MS, done)),
                Order::Statuses(done) => done(self.groups.glances().collect()),
                Order::Cores(cores) => self.pool.max_helpers = cores.saturating_sub(1),
                Order::End => self.is_over = true,
            }
        }
        self.settle(now);
        self.report_keys(now);
        let (groups, shared) = (&self.groups, &self.shared);
        shared.may_go.store(groups.may_go(), Ordering::Release);
        let may_stop = groups.may_stop(now);
        shared.may_stop.store(may_stop, Ordering::Release);
        let has_resigned = groups.has_resigned();
        shared.has_resigned.store(has_resigned, Ordering::Release);
        shared.keys.store(groups.keys(), Ordering::Relaxed);
        let never_blocks = groups.is_alone() && self.store.is_volatile();
        shared.allows_inline.store(never_blocks, Ordering::Relaxed);
        if !self.is_counted && now >= self.counts_at() {
            (self.counted_at, self.is_counted) = (now, true);
            shared.reads.mark_reported();
            *lock(&shared.status) = GroupsStatus {
                figures: groups.figures(),
                metrics: *groups.activity.recorder.metrics(),
                reports: groups.reports(),
                leaderless: groups.leaderless(now),
                stopped: groups.stopped(),
                comparisons: groups.comparisons(),
                scrubs: groups.scrubs(now),
                leaders: groups.leaders(),
                rebuild: groups.rebuild_status(),
                repeated_snapshots: groups.repeated_snapshots(),
            };
        }
        self.record_turn(now);
        let (elapsed, rounds) = (self.started.elapsed() - began, take(&mut self.pool.usage));
        let mut serial = lock(&self.shared.serial_time);
        serial.driver += elapsed.saturating_sub(rounds.elapsed);
        serial.barrier += rounds.longest;
        requests
    }

    /// Records the duration of the turn that is ending.
    fn record_turn(&mut self, started_at: u64) {
        let (shared, ended_at) = (&self.shared, self.env.now_ms());
        if ended_at > started_at {
            lock(&shared.longest_turn).record(ended_at, ended_at - started_at);
        }
        let is_suspended = self.suspension.after_turn(started_at, ended_at);
        (shared.allows_small_inline).store(!is_suspended, Ordering::Relaxed);
    }

    /// Takes the queued orders if they may all run inline. Timers may read a lot from disk, so they
    /// are left to the driver thread too.
    pub(super) fn take_inline_orders(&self) -> Option<VecDeque<Order>> {
        let allows_timers = self.shared.allows_inline.load(Ordering::Relaxed);
        if !allows_timers && self.groups.due() <= self.env.now_ms() {
            return None;
        }
        let may_run = |order: &Order| self.shared.may_run_inline(order);
        self.inbox
            .schedule(|it| it.take_if_all(MAX_EVENTS_PER_TURN, may_run))
    }

    /// Returns when the status is next due for a refresh.
    fn counts_at(&self) -> u64 {
        let has_rested = self.groups.rest() && self.counted_at > self.news_at + STATUS_INTERVAL_MS;
        let pause = if has_rested {
            IDLE_STATUS_INTERVAL_MS
        } else {
            STATUS_INTERVAL_MS
        };
        self.counted_at + pause
    }

    /// Returns when the driver must wake up even if no order arrives.
    pub(super) fn wakes_at(&self, now: u64) -> u64 {
        let counts_at = (!self.is_counted).then(|| self.counts_at());
        let has_asked = !self.asked_for_keys.is_empty();
        let asks_at = has_asked.then_some(now + KEYS_POLL_MS);
        let due = self.groups.due();
        counts_at.into_iter().chain(asks_at).fold(due, u64::min)
    }

    /// Settles the groups and executes their effects.
    fn settle(&mut self, now: u64) {
        let mut effects = Vec::new();
        for left in (0..MAX_INLINE_WRITE_ROUNDS).rev() {
            self.groups
                .settle_with(now, &mut effects, Some(&mut self.pool));
            let (helpers, mut results) = (self.pool.usage.helpers, Vec::<Vec<_>>::new());
            let mut has_written = false;
            for effect in effects.drain(..) {
                match effect {
                    Effect::Write { by, batch, .. } if left > 0 && self.store.is_volatile() => {
                        let result = self.store.apply(&batch);
                        self.groups.take(now, Event::Written { by, result });
                        has_written = true;
                    }
                    Effect::Answer { ask, result } if helpers > 0 => match results.last_mut() {
                        Some(last) if last.len() < CALLBACKS_PER_ITEM => last.push((ask, result)),
                        _ => {
                            let mut item = Vec::with_capacity(CALLBACKS_PER_ITEM);
                            item.push((ask, result));
                            results.push(item);
                        }
                    },
                    effect => self.execute(effect),
                }
            }
            self.writer_wakeups.clear();
            if !results.is_empty() {
                let shared = self.shared.clone();
                self.pool.for_each(results, helpers, move |it| {
                    shared.complete_all(it.drain(..))
                });
            }
            if !has_written {
                return;
            }
        }
    }

    fn evaluate(&mut self, by: Writer, job: Box<job::Job>) {
        let (inbox, work) = (self.inbox.clone(), self.work.clone());
        let shared = self.shared.clone();
        let done = move |event| {
            let is_inline = shared.allows_inline.load(Ordering::Relaxed);
            let order = Order::Event(event);
            complete(&inbox, work.upgrade().filter(|_| is_inline), order);
        };
        if let Err(job) = self.shared.workers.submit((by, job), done) {
            let (number, requests) = job.size();
            let worked = Box::new(job::Job::failed(number, requests));
            let event = Event::Worked { by, worked };
            self.inbox.send(Order::Event(event));
        }
    }

    /// Submits a batch. The store's thread handles the completion of a small one inline, unless it
    /// has other batches of the groups to write or to complete.
    fn write(&mut self, by: Writer, batch: Batch, sync: bool) {
        let (inbox, work, shared) = (self.inbox.clone(), self.work.clone(), self.shared.clone());
        let is_small = batch.bytes() <= inline::MAX_BYTES;
        shared.pending_writes.fetch_add(1, Ordering::Relaxed);
        let done = Box::new(move |result| {
            let order = Order::Event(Event::Written { by, result });
            let is_last = shared.pending_writes.fetch_sub(1, Ordering::Relaxed) == 1;
            let is_inline = is_small && is_last && shared.may_run_inline(&order);
            complete(&inbox, work.upgrade().filter(|_| is_inline), order);
        });
        let wakeup = defer_wakeup(|| match sync {
            true => self.store.submit(Job { batch, sync, done }),
            // The write can be repeated from the Raft log.
            false => self.store.submit_repeatable(batch, done),
        });
        self.writer_wakeups.extend(wakeup);
    }

    fn report_keys(&mut self, now: u64) {
        if self.asked_for_keys.is_empty() {
            return;
        }
        let keyspaces = self.groups.keyspaces_with_keys();
        let is_over = |(until, _): &mut (u64, Keys)| keyspaces.is_some() || now >= *until;
        for (_, done) in self.asked_for_keys.extract_if(.., is_over) {
            let unknown = || vec!["unknown: this node does not lead all its groups".to_owned()];
            done(keyspaces.clone().unwrap_or_else(unknown));
        }
    }

    fn execute(&mut self, effect: Effect) {
        match effect {
            Effect::Evaluate { by, mut job } => {
                job.subscribers = self.shared.subscribers.get().cloned();
                self.evaluate(by, job);
            }
            Effect::Write { by, batch, sync } => self.write(by, Arc::unwrap_or_clone(batch), sync),
            Effect::Snapshot { by, to, range } => {
                let inbox = self.inbox.clone();
                let done = Box::new(move |entries| {
                    inbox.send(Order::Event(Event::Opened { by, to, entries }));
                });
                self.store.snapshot(range.0, range.1, done);
            }
            Effect::DropRange(from, to) => {
                // Anything left over is dropped at the next boot.
                self.store.drop_range(from, to, Box::new(|_| {}));
            }
            Effect::Notify { keyspace, events } => self.env.notify(&keyspace, &events),
            Effect::Publish(message) => {
                if let Some(subscribers) = self.shared.subscribers.get() {
                    subscribers.publish(message);
                }
            }
            Effect::AfterDelivery(event) => {
                let inbox = self.inbox.clone();
                let done: Box<dyn FnOnce() + Send> = Box::new(move || {
                    inbox.send(Order::Event(*event));
                });
                match self.shared.subscribers.get() {
                    Some(subscribers) => subscribers.after_delivery(done),
                    None => done(),
                }
            }
            Effect::Task(task) if task.is_handler => {
                self.env.run_handler(self.tasks.handler_work(task))
            }
            Effect::Task(task) => self.tasks.submit(task, &*self.store),
            Effect::Run(later) => self.env.run(later),
            Effect::Send { to, message, body } => self.env.send(&to, message, body),
            Effect::Answer { ask, result } => {
                let done = lock(&self.shared.done).remove(&ask);
                if let Some(done) = done {
                    done(result);
                }
            }
            Effect::Begin {
                keyspace,
                group,
                over,
                store,
            } => self.env.begin(keyspace, group, over, store),
            Effect::Shards { keyspace, change } => self.env.shards(keyspace, change),
        }
    }
}
