//! Runs a node's groups: delivers their events and carries out their effects.
//!
//! It takes all events that are there and then looks once at what follows: so entries of many commands share a write and a
//! message.
//!
//! There is a thread for that. On a node that is alone whoever asks may do it as well ([`Hand`]), which saves changes of threads: all of it
//! where data is in memory and nothing blocks, in front of a disk what requests need.
//!
//! `inbox` what is to be done · `hand` others than the thread · `scripts` what may take seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering, fence};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, PoisonError, TryLockError, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, GroupReport};
use rkv_raft::{GroupId, StoreId};
use rkv_ring::NodeName;
use rkv_ring::keyspace::ShardChange;
use rkv_scripts::Kill;
use rkv_storage::{Job, Store};
use rkv_types::{EventClasses, KeyEvent};

use crate::event::{AskId, Effect, Event, Failure, View, Writer};
use crate::groups::{Figures, Groups, Leaderless, Leaders};
use crate::job;
use crate::machine::Later;
use crate::request::Parcel;

mod hand;
mod inbox;
mod scripts;

pub use hand::Hand;
use hand::{Hands, Work};
use inbox::Inbox;

/// So many events are taken before it is looked at what follows.
const TOGETHER: usize = 512;

/// In memory a write is made at once, and what follows from it is looked at before other events. So often in a row: then others have their
/// turn.
const IN_A_ROW: usize = 8;

/// In front of a disk whoever asks for so many commands may do the groups' work. For more it pays to have them evaluated while others are
/// written.
const FEW: usize = 4;

/// How long replicas may take until it is known what they hold.
const KEYS_MS: u64 = 2_000;
/// How often it is looked meanwhile.
const KEYS_AGAIN_MS: u64 = 10;

/// How often replicas are counted.
const COUNT_MS: u64 = 250;
/// And where only the time passes.
const COUNT_AT_REST_MS: u64 = 5_000;

/// What the thread needs of the node around it.
pub trait Surroundings: Send + 'static {
    /// Milliseconds by a clock that does not go back.
    fn now_ms(&self) -> u64;
    /// Sends a message, at most once; never blocks.
    fn send(&self, to: &NodeName, message: GroupMessage, body: Bytes);
    /// Runs something beside the groups, until it ends or the node does.
    fn run(&self, later: Later);
    /// Carries out [`Effect::Notify`]; never blocks.
    fn notify(&self, keyspace: &str, events: &[KeyEvent]);
    /// Asks for [`Effect::Begin`].
    fn begin(&self, keyspace: String, group: u32, over: Option<u32>, store: StoreId);
    /// Asks for [`Effect::Shards`].
    fn shards(&self, keyspace: String, change: ShardChange);
}

/// Told once what came of a request.
pub type Done = Box<dyn FnOnce(Result<Bytes, Failure>) + Send>;

/// Told once in which keyspaces there are keys.
type Keys = Box<dyn FnOnce(Vec<String>) + Send>;

enum Order {
    Event(Event),
    /// The wall clock minus the monotonic clock, in milliseconds.
    ClockOffset(u64),
    Keys(Keys),
    End,
}

#[derive(Default)]
struct Shared {
    done: Mutex<BTreeMap<AskId, Done>>,
    last: AtomicU64,
    may_go: AtomicBool,
    may_stop: AtomicBool,
    keys: AtomicI64,
    has_ended: AtomicBool,
    kill: Kill,
    told: Mutex<Told>,
    /// Whoever asks may do the groups' work.
    takes_hands: AtomicBool,
    /// Whoever asks for little may.
    takes_few: AtomicBool,
    /// The thread looks again then.
    sleeps_until: AtomicU64,
}

/// What people are told of the groups here.
#[derive(Debug, Clone, Default)]
pub struct Told {
    /// How many replicas there are.
    pub figures: Figures,
    /// Each of them.
    pub reports: Vec<GroupReport>,
    /// Keyspaces that serve nothing.
    pub leaderless: Vec<Leaderless>,
    /// See [`Groups::stopped`].
    pub stopped: Vec<(Option<String>, crate::Stop)>,
    /// Who answers for which shard.
    pub leaders: Leaders,
}

/// A node's groups with their thread.
pub struct Carrier {
    inbox: Arc<Inbox<Order>>,
    shared: Arc<Shared>,
    work: Arc<dyn Work>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Carrier {
    /// Starts the thread.
    pub fn start(
        groups: Groups,
        store: Arc<dyn Store>,
        around: impl Surroundings,
    ) -> std::io::Result<Carrier> {
        let inbox = Arc::new(Inbox::default());
        let shared = Arc::new(Shared::default());
        lock(&shared.told).stopped = groups.stopped();
        let desk = Arc::new_cyclic(|desk: &Weak<Desk<_>>| {
            let run = Run {
                groups,
                store,
                around,
                inbox: inbox.clone(),
                shared: shared.clone(),
                work: desk.clone(),
                jobs: None,
                asked_for_keys: Vec::new(),
                counted_at: 0,
                is_counted: false,
                news_at: 0,
                is_over: false,
            };
            Desk {
                run: Mutex::new(Some(run)),
                inbox: inbox.clone(),
                shared: shared.clone(),
                hands: Hands::default(),
            }
        });
        let thread = std::thread::Builder::new().name("rkv-groups".to_owned());
        let (ended, work) = (Ended(shared.clone()), desk.clone());
        let thread = thread.spawn(move || {
            let _ended = ended;
            work.run();
        })?;
        Ok(Carrier {
            inbox,
            shared,
            work: desk,
            thread: Mutex::new(Some(thread)),
        })
    }

    fn tell(&self, event: Event) {
        self.inbox.send(Order::Event(event));
    }

    /// Another node says something.
    pub fn heard(&self, from: NodeName, message: GroupMessage, body: Bytes) {
        self.tell(Event::Heard {
            from,
            message,
            body,
        });
    }

    /// The ring changed, or who is up.
    pub fn sees(&self, view: View) {
        self.tell(Event::View(view));
    }

    /// What the wall clock shows, if it is to be trusted.
    pub fn clock(&self, unix_ms: Option<u64>) {
        self.tell(Event::Clock(unix_ms));
    }

    /// Reports a trusted wall clock that showed `unix_ms` when [`Surroundings::now_ms`] showed
    /// `at_ms`. Unlike with [`Carrier::clock`], time in the queue does not distort the reading.
    pub fn clock_at(&self, at_ms: u64, unix_ms: u64) {
        let offset = unix_ms.saturating_sub(at_ms);
        self.inbox.send(Order::ClockOffset(offset));
    }

    /// See [`Event::NotifyOf`].
    pub fn notify_of(&self, classes: EventClasses) {
        self.tell(Event::NotifyOf(classes));
    }

    /// Refuses clients' writes from now on, or takes them again.
    pub fn hold_writes(&self, hold: bool) {
        self.tell(Event::HoldWrites(hold));
    }

    /// Tells in which keyspaces this node has keys, or may have some, by all that it was asked before.
    pub fn keyspaces_with_keys(&self, done: impl FnOnce(Vec<String>) + Send + 'static) {
        if self.has_ended() {
            return done(Vec::new());
        }
        self.inbox.send(Order::Keys(Box::new(done)));
    }

    /// The ring cannot list this keyspace's group.
    pub fn cannot_begin(&self, keyspace: String, text: String) {
        self.tell(Event::CannotBegin { keyspace, text });
    }

    /// Asks something of a keyspace. `done` is told the [`Replies`](crate::Replies), on another thread.
    pub fn ask(&self, keyspace: &str, request: Parcel, until_ms: u64, done: Done) -> AskId {
        let (ask, order) = self.asking(keyspace, request, until_ms, done);
        self.inbox.send(order);
        self.give_up_if_over();
        ask
    }

    /// The same for callers that can do the groups' work themselves, soon and after others that are about to ask. With a [`Hand`] nothing
    /// happens until it is used or dropped. `done` may be told on the caller's thread.
    pub fn ask_and_help(
        &self,
        keyspace: &str,
        request: Parcel,
        until_ms: u64,
        done: Done,
    ) -> (AskId, Option<Hand>) {
        let is_short = request.commands <= FEW && !request.is_long;
        let may_help = self.shared.takes_hands.load(Ordering::Relaxed)
            || is_short && self.shared.takes_few.load(Ordering::Relaxed);
        if !may_help {
            return (self.ask(keyspace, request, until_ms, done), None);
        }
        let (ask, order) = self.asking(keyspace, request, until_ms, done);
        self.inbox.leave(order);
        self.give_up_if_over();
        (ask, Hand::new(&self.work))
    }

    fn asking(&self, keyspace: &str, request: Parcel, until_ms: u64, done: Done) -> (AskId, Order) {
        let ask = AskId(self.shared.last.fetch_add(1, Ordering::Relaxed));
        lock(&self.shared.done).insert(ask, done);
        let event = Event::Ask {
            ask,
            keyspace: keyspace.to_owned(),
            request,
            until_ms,
        };
        (ask, Order::Event(event))
    }

    fn give_up_if_over(&self) {
        if self.has_ended() {
            self.shared.give_up();
        }
    }

    /// The client of a request that waits is gone.
    pub fn forget(&self, ask: AskId) {
        self.tell(Event::Forget(ask));
    }

    /// Ends the script that runs on this node; false: none does.
    pub fn kill_script(&self) -> bool {
        self.shared.kill.kill()
    }

    /// How many requests wait.
    pub fn in_flight(&self) -> usize {
        lock(&self.shared.done).len()
    }

    /// This node is about to stop, and its store goes with it: its groups are to let it go before.
    pub fn leave(&self) {
        self.tell(Event::Leave);
    }

    /// Groups that have lost a majority for good may go on from what is left.
    pub fn accept_loss(&self, groups: BTreeSet<GroupId>) {
        self.tell(Event::AcceptLoss(groups));
    }

    /// Whether the ring lets this node go, and all groups have.
    pub fn may_go(&self) -> bool {
        self.shared.may_go.load(Ordering::Acquire)
    }

    /// See [`Groups::may_stop`].
    pub fn may_stop(&self) -> bool {
        self.shared.may_stop.load(Ordering::Acquire)
    }

    /// How many keys the replicas here hold.
    pub fn keys(&self) -> i64 {
        self.shared.keys.load(Ordering::Relaxed)
    }

    /// What people are told, as of the last quarter of a second.
    pub fn told(&self) -> Told {
        lock(&self.shared.told).clone()
    }

    /// Who seems to answer for this slot, as of the last quarter of a second.
    pub fn leader(&self, keyspace: &str, slot: u16) -> Option<NodeName> {
        let told = lock(&self.shared.told);
        let (_, leader) = told.leaders.get(keyspace)?.range(..=slot).next_back()?;
        Some(leader.clone())
    }

    /// Whether the thread has ended.
    pub fn has_ended(&self) -> bool {
        self.shared.has_ended.load(Ordering::Acquire)
    }

    /// Ends the thread, and waits for it. What it wrote is on its way to the store.
    pub fn close(&self) {
        self.inbox.send(Order::End);
        if let Some(thread) = lock(&self.thread).take() {
            // It has said why, if it panicked.
            let _ = thread.join();
        }
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        self.inbox.send(Order::End);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn give_up(&self) {
        let all = std::mem::take(&mut *lock(&self.done));
        for (_, done) in all {
            done(Err(Failure::Unknown));
        }
    }
}

/// Says that the thread has ended, however it did.
struct Ended(Arc<Shared>);

impl Drop for Ended {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Release);
        self.0.give_up();
    }
}

/// The groups, for whoever does their work next.
struct Desk<S> {
    /// None: they are over.
    run: Mutex<Option<Run<S>>>,
    inbox: Arc<Inbox<Order>>,
    shared: Arc<Shared>,
    hands: Hands,
}

impl<S: Surroundings> Desk<S> {
    /// The thread.
    fn run(&self) {
        // After a panic, which has said why, what is there may be half of something.
        while let Ok(mut desk) = self.run.lock() {
            let Some(run) = desk.as_mut() else {
                return;
            };
            rkv_yielding::came(run.turn());
            if run.is_over {
                *desk = None;
                return;
            }
            let now = run.around.now_ms();
            let wakes_at = run.wakes_at(now);
            let sleeps_until = &self.shared.sleeps_until;
            sleeps_until.store(wakes_at, Ordering::Relaxed);
            drop(desk);
            // Whoever found the groups taken has left an order before.
            fence(Ordering::SeqCst);
            if self.inbox.is_empty() {
                rkv_yielding::let_others_go();
                let wait = Duration::from_millis(wakes_at.saturating_sub(now));
                self.inbox.wait(wait);
            }
        }
    }
}

impl<S: Surroundings> Work for Desk<S> {
    fn help(&self) {
        while !self.inbox.is_empty() {
            fence(Ordering::SeqCst);
            let mut desk = match self.run.try_lock() {
                Ok(desk) => desk,
                // Who has them looks again behind that.
                Err(TryLockError::WouldBlock) => return,
                Err(TryLockError::Poisoned(_)) => return self.call(),
            };
            let Some(run) = desk.as_mut() else {
                return;
            };
            if !run.may_be_helped() {
                drop(desk);
                return self.call();
            }
            run.turn();
            let wakes_at = run.wakes_at(run.around.now_ms());
            let is_due = wakes_at < self.shared.sleeps_until.load(Ordering::Relaxed);
            if run.is_over || is_due {
                drop(desk);
                return self.call();
            }
            drop(desk);
            fence(Ordering::SeqCst);
        }
    }

    fn call(&self) {
        self.inbox.call();
    }

    fn hands(&self) -> &Hands {
        &self.hands
    }
}

struct Run<S> {
    groups: Groups,
    store: Arc<dyn Store>,
    around: S,
    inbox: Arc<Inbox<Order>>,
    shared: Arc<Shared>,
    /// Where it lies itself.
    work: Weak<dyn Work>,
    /// The thread that runs scripts, once there was one.
    jobs: Option<Sender<(Writer, Box<job::Job>)>>,
    /// Who waits to know where there are keys, and until when.
    asked_for_keys: Vec<(u64, Keys)>,
    /// When replicas were counted last.
    counted_at: u64,
    /// Nothing has happened since.
    is_counted: bool,
    /// When something came that was not the time.
    news_at: u64,
    is_over: bool,
}

impl<S: Surroundings> Run<S> {
    /// Takes what has come and carries out what follows. Says how many requests there were.
    fn turn(&mut self) -> usize {
        let orders = self.inbox.take(TOGETHER);
        // Read after the orders, so that no request is evaluated at a time before it was sent.
        let now = self.around.now_ms();
        let mut asked = 0;
        let is_news =
            |order: &Order| !matches!(order, Order::Event(Event::Clock(_)) | Order::ClockOffset(_));
        if orders.iter().any(is_news) {
            self.news_at = now;
        }
        self.is_counted &= orders.is_empty();
        for order in orders {
            match order {
                Order::Event(event) => {
                    asked += usize::from(matches!(event, Event::Ask { .. }));
                    self.groups.take(now, event);
                }
                Order::ClockOffset(ms) => self.groups.take(now, Event::Clock(Some(now + ms))),
                Order::Keys(done) => self.asked_for_keys.push((now + KEYS_MS, done)),
                Order::End => self.is_over = true,
            }
        }
        self.settle(now);
        self.tell_keys(now);
        let (groups, shared) = (&self.groups, &self.shared);
        shared.may_go.store(groups.may_go(), Ordering::Release);
        let may_stop = groups.may_stop(now);
        shared.may_stop.store(may_stop, Ordering::Release);
        shared.keys.store(groups.keys(), Ordering::Relaxed);
        let (is_alone, is_volatile) = (groups.is_alone(), self.store.is_volatile());
        let (takes_hands, takes_few) = (is_alone && is_volatile, is_alone && !is_volatile);
        shared.takes_hands.store(takes_hands, Ordering::Relaxed);
        shared.takes_few.store(takes_few, Ordering::Relaxed);
        if !self.is_counted && now >= self.counts_at() {
            (self.counted_at, self.is_counted) = (now, true);
            *lock(&shared.told) = Told {
                figures: groups.figures(),
                reports: groups.reports(),
                leaderless: groups.leaderless(now),
                stopped: groups.stopped(),
                leaders: groups.leaders(),
            };
        }
        asked
    }

    /// Whether what is to be done takes no longer than requests do: what comes with the time, or from the ring, may read much of a disk.
    fn may_be_helped(&self) -> bool {
        let is_of_requests = |order: &Order| {
            matches!(
                order,
                Order::Event(Event::Ask { .. } | Event::Written { .. })
            )
        };
        self.store.is_volatile()
            || self.groups.due() > self.around.now_ms() && self.inbox.has_only(is_of_requests)
    }

    /// When replicas are counted next, if they are.
    fn counts_at(&self) -> u64 {
        let has_rested = self.groups.rest() && self.counted_at > self.news_at + COUNT_MS;
        let pause = if has_rested {
            COUNT_AT_REST_MS
        } else {
            COUNT_MS
        };
        self.counted_at + pause
    }

    /// When something is to be done with no order.
    fn wakes_at(&self, now: u64) -> u64 {
        let counts_at = (!self.is_counted).then(|| self.counts_at());
        let has_asked = !self.asked_for_keys.is_empty();
        let asks_at = has_asked.then_some(now + KEYS_AGAIN_MS);
        let due = self.groups.due();
        counts_at.into_iter().chain(asks_at).fold(due, u64::min)
    }

    /// Carries out what follows.
    fn settle(&mut self, now: u64) {
        let mut effects = Vec::new();
        for left in (0..IN_A_ROW).rev() {
            self.groups.settle(now, &mut effects);
            let mut has_written = false;
            for effect in effects.drain(..) {
                match effect {
                    Effect::Write { by, batch, .. } if left > 0 && self.store.is_volatile() => {
                        let result = self.store.apply(&batch);
                        self.groups.take(now, Event::Written { by, result });
                        has_written = true;
                    }
                    effect => self.carry_out(effect),
                }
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
            let order = Order::Event(event);
            match work.upgrade() {
                Some(work) if shared.takes_hands.load(Ordering::Relaxed) => {
                    inbox.leave(order);
                    work.help();
                }
                _ => inbox.send(order),
            }
        };
        let kill = self.shared.kill.clone();
        let jobs = self.jobs.get_or_insert_with(|| scripts::run(done, kill));
        if let Err(error) = jobs.send((by, job)) {
            // The thread could not begin, or has ended: the next job gets another.
            self.jobs = None;
            let (number, requests) = error.0.1.size();
            let worked = Box::new(job::Job::failed(number, requests));
            let event = Event::Worked { by, worked };
            self.inbox.send(Order::Event(event));
        }
    }

    fn tell_keys(&mut self, now: u64) {
        if self.asked_for_keys.is_empty() {
            return;
        }
        let known = self.groups.keyspaces_with_keys();
        let is_over = |(until, _): &mut (u64, Keys)| known.is_some() || now >= *until;
        for (_, done) in self.asked_for_keys.extract_if(.., is_over) {
            let unknown = || vec!["of which this node knows no leader".to_owned()];
            done(known.clone().unwrap_or_else(unknown));
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Evaluate { by, job } => self.evaluate(by, job),
            Effect::Write { by, batch, sync } => {
                let inbox = self.inbox.clone();
                let done = Box::new(move |result| {
                    inbox.send(Order::Event(Event::Written { by, result }));
                });
                let batch = Arc::unwrap_or_clone(batch);
                match sync {
                    true => self.store.submit(Job { batch, sync, done }),
                    // The log has it.
                    false => self.store.submit_repeatable(batch, done),
                }
            }
            Effect::Snapshot { by, to, range } => {
                let inbox = self.inbox.clone();
                let done = Box::new(move |entries| {
                    inbox.send(Order::Event(Event::Opened { by, to, entries }));
                });
                self.store.snapshot(range.0, range.1, done);
            }
            Effect::DropRange(from, to) => {
                // What is left is dropped at the next start.
                self.store.drop_range(from, to, Box::new(|_| {}));
            }
            Effect::Notify { keyspace, events } => self.around.notify(&keyspace, &events),
            Effect::Run(later) => self.around.run(later),
            Effect::Send { to, message, body } => self.around.send(&to, message, body),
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
            } => self.around.begin(keyspace, group, over, store),
            Effect::Shards { keyspace, change } => self.around.shards(keyspace, change),
        }
    }
}

#[cfg(test)]
mod tests;
