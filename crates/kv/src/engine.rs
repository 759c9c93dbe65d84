//! Connects the state machines of one node.
//!
//! The engine has the host with its vnodes, the coordinator of requests, the clock that stamps them, and the way to the
//! ring's keeper. It has no thread and no socket: its surroundings bring messages, time and completions, from sockets in a
//! program and from a seed in a simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use rkv_messages::message::{Answer, Envelope, Message, Report, RequestId};
use rkv_messages::trouble::Cause;
use rkv_quorum::clock::{Clock, Drift, Stamp};
use rkv_ring::cluster::{AdminReply, AdminRequest, ClusterMessage, Event, Facts, Target};
use rkv_ring::keeper::Outward;
use rkv_ring::keyspace::DEFAULT_NAME;
use rkv_ring::plan::Refusal;
use rkv_ring::{Incarnation, NodeName, Partition, Ring, RingId, boot};
use rkv_vnode::{Fault, Host, Router, Upward, View, World};

use crate::asked::Asked;
use crate::coordinate::{Coordinator, Now};
use crate::error::KvError;
use crate::figures::Figures;
use crate::flush::Flush;
use crate::gather::Gatherer;
use crate::joining::Joining;
use crate::key_count::Counting;
use crate::keyspace::{Keyspace, KeyspaceTable};
use crate::newcomers::Newcomers;
use crate::parts::Numbers;
use crate::repair::Told;
use crate::untried::Untried;
use crate::vitals::Watching;

/// What the engine asks of the program around it, beyond the [`World`].
pub trait Surroundings: World {
    /// An event for the ring's keeper; it is stepped later, never within this call.
    fn tell_keeper(&self, event: Event);
    /// Sends a message about rings, perhaps to somebody who is no member.
    fn send_cluster(&self, to: Target, message: ClusterMessage);
    /// Gossip this of this node.
    fn publish(&self, facts: Facts);
    /// The members and their addresses may have changed.
    fn adopted(&self, ring: &Arc<Ring>);
    /// The cluster let this node go: finish and stop.
    fn left(&self);
    /// Another process was started from this node's folder or a copy of it, and took its place: stop. The node `may_return` with a new
    /// incarnation.
    fn superseded(&self, may_return: bool) {
        let _ = may_return;
        self.left();
    }
    /// This node takes no writes to strong keyspaces, or takes them again.
    fn hold_strong_writes(&self, hold: bool) {
        let _ = hold;
    }
    /// Starts or stops rejecting all requests to strong keyspaces; see [`Engine::awaits_join`].
    fn reject_strong_requests(&self, reject: bool) {
        let _ = reject;
    }
    /// Tells in which strong keyspaces this node has keys, by all writes that were taken before.
    fn strong_keys(&self, done: Done<Vec<String>>) {
        done(Vec::new());
    }
    /// A line for the log.
    fn warn(&self, text: String);
}

/// What keys and values may measure, and from when on requests are many.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// `limits.key_bytes`.
    pub key_bytes: usize,
    /// `limits.value_bytes`.
    pub value_bytes: usize,
    /// While fewer requests than these are under way at this node a get asks all owners, and has the quickest answers and
    /// all repairs; otherwise only as many as it needs, and the node does more of them.
    pub sparing_from: usize,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            key_bytes: 65_536,
            value_bytes: 8 << 20,
            sparing_from: 2,
        }
    }
}

/// Called once with what came of a request.
pub type Done<T> = Box<dyn FnOnce(T) + Send>;

/// Something that is tried again.
pub(crate) type Later = Box<dyn FnOnce(&Arc<Engine>) + Send>;

/// One node.
pub struct Engine {
    me: NodeName,
    host: Arc<Host>,
    world: Arc<dyn Surroundings>,
    clock: Arc<Clock>,
    drift: Mutex<Drift>,
    /// What `drift` says of that.
    may_stamp: AtomicBool,
    coordinator: Coordinator,
    asked: Asked,
    /// How far this node is on its way into another cluster.
    joining: Joining,
    /// Members that were admitted recently and have not been seen with the new ring.
    newcomers: Mutex<Newcomers>,
    /// Members that were asked for their report.
    reports: Gatherer<Report>,
    /// What is tried again at the next tick.
    later: Mutex<Vec<Later>>,
    /// Flushes that wait.
    flushes: Mutex<Vec<Flush>>,
    /// How many keys there were when they were counted last.
    counting: Mutex<Counting>,
    /// Members that were asked how their copies compare.
    repairs: Gatherer<Told>,
    /// The life of its folder, and the start of it, in which each node was heard of last.
    starts: RwLock<BTreeMap<NodeName, (Incarnation, u64)>>,
    /// Members of which nothing was heard yet.
    untried: Mutex<Untried>,
    /// When the connection to a node was last lost, or refused.
    lost_ms: Mutex<BTreeMap<NodeName, u64>>,
    /// What is wrong between this node and the others.
    watch: Watching,
    /// The keyspace `default` by the node's `default.*`.
    default: Keyspace,
    keyspaces: ArcSwap<KeyspaceTable>,
    /// Numbers that are being counted.
    numbers: Numbers,
    bounds: Bounds,
    myself: Weak<Engine>,
}

/// As whom a node is heard that says something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heard {
    /// As the node of its name.
    Itself,
    /// As somebody else of that name: one who asks to be let in, or is to be told that it is out of date. Its clock and
    /// its address are not that node's.
    Stranger,
    /// Not at all.
    Not,
}

impl Engine {
    /// Puts a node together and starts its vnodes.
    pub fn start(
        host: Arc<Host>,
        world: Arc<dyn Surroundings>,
        clock: Arc<Clock>,
        drift: Drift,
        default: Keyspace,
        bounds: Bounds,
        boot: u64,
    ) -> Arc<Engine> {
        let me = host.view().me().clone();
        let router = Router::new(host.clone(), world.clone());
        let keyspaces = KeyspaceTable::new(&host.view().ring().keyspaces, &default.defaults);
        let engine = Arc::new_cyclic(|myself| Engine {
            coordinator: Coordinator::new(me.clone(), router, clock.clone(), boot),
            me,
            host,
            world,
            clock,
            may_stamp: AtomicBool::new(drift.may_stamp()),
            drift: Mutex::new(drift),
            asked: Asked::default(),
            joining: Joining::default(),
            newcomers: Mutex::default(),
            reports: Gatherer::default(),
            later: Mutex::new(Vec::new()),
            flushes: Mutex::new(Vec::new()),
            counting: Mutex::default(),
            repairs: Gatherer::default(),
            starts: RwLock::default(),
            untried: Mutex::default(),
            lost_ms: Mutex::new(BTreeMap::new()),
            watch: Watching::default(),
            default,
            keyspaces: ArcSwap::from_pointee(keyspaces),
            numbers: Numbers::default(),
            bounds,
            myself: myself.clone(),
        });
        engine.host.start(Arc::new(FromBelow {
            engine: Arc::downgrade(&engine),
        }));
        engine
    }

    /// This node's name.
    pub fn me(&self) -> &NodeName {
        &self.me
    }

    /// Its vnodes.
    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// The view that requests are routed by now.
    pub fn view(&self) -> Arc<View> {
        self.host.view()
    }

    /// The keyspace `default` as this node's configuration has it, whatever the ring says of it.
    pub fn default_keyspace(&self) -> &Keyspace {
        &self.default
    }

    /// The keyspace of this name; none is `default`.
    pub fn keyspace(&self, name: Option<&str>) -> Result<Arc<Keyspace>, KvError> {
        let name = name.unwrap_or(DEFAULT_NAME);
        self.keyspaces.load().named(name).cloned()
    }

    /// All keyspaces: another table as soon as something of them has changed.
    pub fn keyspaces(&self) -> Arc<KeyspaceTable> {
        self.keyspaces.load_full()
    }

    /// Whether `table` is what [`Engine::keyspaces`] gives now.
    pub fn has_keyspaces(&self, table: &Arc<KeyspaceTable>) -> bool {
        Arc::ptr_eq(&self.keyspaces.load(), table)
    }

    fn follow_keyspaces(&self, ring: &Ring) {
        if !self.keyspaces.load().is_of(&ring.keyspaces) {
            let table = KeyspaceTable::new(&ring.keyspaces, &self.default.defaults);
            self.keyspaces.store(Arc::new(table));
        }
    }

    /// Itself, for what is done later.
    pub(crate) fn myself(&self) -> &Weak<Engine> {
        &self.myself
    }

    pub(crate) fn joining(&self) -> &Joining {
        &self.joining
    }

    pub(crate) fn surroundings(&self) -> &dyn Surroundings {
        &*self.world
    }

    pub(crate) fn numbers(&self) -> &Numbers {
        &self.numbers
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(crate) fn repairs(&self) -> &Gatherer<Told> {
        &self.repairs
    }

    pub(crate) fn watch(&self) -> &Watching {
        &self.watch
    }

    /// A line for the log.
    pub(crate) fn tell_people(&self, text: String) {
        self.world.warn(text);
    }

    /// Sends a message to another node.
    pub(crate) fn send(&self, to: &NodeName, message: Message) {
        self.world.send(to, message);
    }

    /// What keys and values may measure, and from when on requests are many.
    pub fn bounds(&self) -> Bounds {
        self.bounds
    }

    /// Now, monotonic.
    pub fn now_ms(&self) -> u64 {
        self.world.now_ms()
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.world.now_us()
    }

    /// Unix time, by which it is judged what has ended: see [`Host::wall_ms`].
    pub fn wall_ms(&self) -> u64 {
        self.host.wall_ms()
    }

    /// Requests under way.
    pub fn in_flight(&self) -> usize {
        self.coordinator.in_flight()
    }

    /// How many requests there were, how they ended and how long they took.
    pub fn figures(&self) -> Figures {
        self.coordinator.counters().read()
    }

    /// This node's hybrid time, for the messages that it sends.
    pub fn clock_reading(&self) -> u64 {
        self.clock.reading(self.world.wall_ms())
    }

    /// The next stamp off this node's clock. By its own wall, also where others say that it is off: hybrid time that followed a
    /// majority of wrong clocks would make it one more of them.
    pub(crate) fn next_stamp(&self) -> Stamp {
        self.clock.now(self.world.wall_ms())
    }

    /// How far the peers' clocks are ahead, and whether this node's agrees with them.
    pub fn drift(&self) -> (i64, bool) {
        let drift = self.drift.lock();
        (drift.median_ms(), drift.may_coordinate())
    }

    /// How far the peers' median is ahead of this node's wall clock.
    pub(crate) fn clock_behind_ms(&self) -> i64 {
        self.drift.lock().behind_ms()
    }

    /// Whether this node's clock is fit to stamp writes.
    pub(crate) fn may_stamp(&self) -> bool {
        self.may_stamp.load(Ordering::Acquire)
    }

    fn drifts<T>(&self, how: impl FnOnce(&mut Drift) -> T) -> T {
        let mut drift = self.drift.lock();
        let told = how(&mut drift);
        self.may_stamp.store(drift.may_stamp(), Ordering::Release);
        self.host.correct_clock(drift.correction_ms());
        told
    }

    /// Looks whether this node's wall clock was set. Then its peers are asked for theirs, which every answer bears.
    fn look_at_the_clock(&self, now_ms: u64) {
        let wall_ms = self.world.wall_ms();
        let own = self.clock.reading(wall_ms);
        let is_set = self.drifts(|drift| drift.passes(now_ms, wall_ms, own));
        if self.drifts(Drift::is_left_ahead) {
            self.clock.set_back(wall_ms);
        }
        if is_set {
            for node in self.host.view_now().peers_up() {
                let id = self.coordinator.fresh_id();
                self.world.send(node, Message::AskHints { id });
            }
        }
    }

    // ---- what happens ----------------------------------------------------------------------------------------------

    /// A message came from another node.
    pub fn message(&self, from: &NodeName, envelope: Envelope) {
        self.hears_clock(from, envelope.clock);
        self.take_in(from, envelope);
    }

    /// The hybrid time of another node, the latest of what it said together; 0: it is not to be learnt from.
    pub fn hears_clock(&self, from: &NodeName, clock: u64) {
        if clock != 0 {
            let wall_ms = self.world.wall_ms();
            let own = self.clock.reading(wall_ms);
            self.drifts(|drift| drift.observe(from, clock, own, wall_ms));
            self.clock.witness(clock, wall_ms);
        }
    }

    /// A message of another node, whose clock has been heard.
    pub fn take_in(&self, from: &NodeName, envelope: Envelope) {
        match envelope.message {
            Message::Cluster(message) => self.world.tell_keeper(Event::Message {
                from: from.clone(),
                message: *message,
            }),
            Message::ReportIs { id, mut report } => {
                report.clock = envelope.clock;
                self.reports.came(from, id, *report);
            }
            Message::RepairIs { id, begun, copies } => {
                self.repairs.came(from, id, Told { begun, copies });
            }
            message => self.host.message(from, message),
        }
    }

    /// Notes whether the cluster that this node would join refuses it, since a member of its name is up.
    pub fn has_namesake(&self, has: bool) {
        if !has {
            self.host.recovered(Cause::NameTaken);
            return;
        }
        let what = format!("cannot join: a member named {} is up already", self.me);
        let remedy = "start this node with a node.name of its own, on an empty node.data_dir, and join again";
        self.world.warn(format!("{what}; {remedy}"));
        self.host.troubled(Cause::NameTaken, what, remedy);
    }

    /// Gossip told these facts of `node`.
    pub fn facts(&self, node: &NodeName, facts: Facts) {
        self.is_itself(node, facts.incarnation, facts.boot);
        self.host.heard_ring(
            node,
            RingId {
                cluster: facts.cluster,
                lineage: facts.lineage,
                epoch: facts.epoch,
            },
        );
        self.world.tell_keeper(Event::Facts {
            node: node.clone(),
            facts,
        });
    }

    /// Whether what a node says is listened to, in this life of its folder and this start of it. Entries are taken from members
    /// alone, or from who was removed so lately that nothing it holds can have been deleted and forgotten: by this node's
    /// clock, for the other's may have stood still with it.
    pub fn hears(&self, from: &NodeName, start: (Incarnation, u64), message: &Message) -> Heard {
        let is_other_life = self.is_other_life(from, start.0);
        if !is_other_life && self.is_latest(from, start) {
            return self.hears_itself(from, start.0, message);
        }
        match message {
            Message::Cluster(_) => Heard::Stranger,
            // It waits for that ring, which may list this life.
            Message::Command { ring, .. }
                if is_other_life && ring.supersedes(&self.host.view_now().id()) =>
            {
                Heard::Stranger
            }
            _ => Heard::Not,
        }
    }

    /// The same of one that is the node of its name ([`Engine::is_itself`]).
    pub fn hears_itself(&self, from: &NodeName, life: Incarnation, message: &Message) -> Heard {
        let brings_entries = matches!(
            message,
            Message::Fill { .. } | Message::HandoffItems { .. } | Message::HandoffForward { .. }
        );
        match !brings_entries || self.host.takes_entries_of(from, life) {
            true => Heard::Itself,
            false => Heard::Not,
        }
    }

    /// Whether who calls itself `node`, in this life of its folder and this start of it, is the node of that name: not if
    /// the ring lists that in another life, nor if a later start was heard of (an older state of its disk was put back).
    pub fn is_itself(&self, node: &NodeName, incarnation: Incarnation, number: u64) -> bool {
        !self.is_other_life(node, incarnation) && self.is_latest(node, (incarnation, number))
    }

    fn is_other_life(&self, node: &NodeName, incarnation: Incarnation) -> bool {
        let view = self.host.view_now();
        let member = view.ring().members.get(node);
        member.is_some_and(|member| member.incarnation != incarnation)
    }

    /// Whether no start of that life was heard of which this one cannot have come after; then it is the one heard of last.
    fn is_latest(&self, node: &NodeName, start: (Incarnation, u64)) -> bool {
        if self.starts.read().get(node) == Some(&start) {
            return true;
        }
        let mut starts = self.starts.write();
        let seen = starts.get(node).filter(|(life, _)| *life == start.0);
        let is_outdated = seen.is_some_and(|(_, seen)| boot::is_outdated(start.1, *seen));
        if is_outdated && self.host.fault() != Fault::DeadIdentityReused {
            return false;
        }
        starts.insert(node.clone(), start);
        true
    }

    /// Asks `node` for its ring if that is later. A node whose folder was copied or put back hears by this that a later start of it
    /// is known.
    pub fn looks_for_ring(&self, node: &NodeName) {
        self.world.tell_keeper(Event::Behind(node.clone()));
    }

    /// Gossip suspects `node`, or no longer.
    pub fn suspect(&self, node: &NodeName, up: bool) {
        if !up {
            self.drifts(|drift| drift.forget(node));
        }
        self.host.suspect(node, up);
        if !up {
            self.coordinator.node_lost(node, &[], self.world.now_ms());
            self.reports.suspect(node);
            self.repairs.suspect(node);
        }
        self.world.tell_keeper(if up {
            Event::Up(node.clone())
        } else {
            Event::Down(node.clone())
        });
    }

    /// Whether this node can do what is asked of it since its start: most members are known to be up, and its own copies have
    /// what was written while it was away. A node alone can at once.
    pub fn has_arrived(&self) -> bool {
        self.host.view_now().hears_majority() && self.host.is_caught_up()
    }

    /// Returns the members that a recent ring admitted and that have not shown up with it yet. They
    /// may look unreachable although they are about to rebuild their replicas.
    pub fn awaited_newcomers(&self) -> Vec<NodeName> {
        self.newcomers.lock().names()
    }

    /// The transport could not deliver; `undelivered` are known never to have left.
    pub fn unreachable(&self, node: &NodeName, undelivered: &[Envelope]) {
        let requests: Vec<RequestId> = undelivered
            .iter()
            .filter_map(|envelope| match &envelope.message {
                Message::Command { id, .. } => Some(*id),
                _ => None,
            })
            .collect();
        let now_ms = self.world.now_ms();
        self.coordinator.node_lost(node, &requests, now_ms);
    }

    /// The connection to `node` was lost, or refused: nothing routes by that, for gossip decides who is up; but clients
    /// that ask where to go are not sent there meanwhile.
    pub fn connection_lost(&self, node: &NodeName) {
        if self.view().ring().members.contains_key(node) {
            let now_ms = self.world.now_ms();
            self.lost_ms.lock().insert(node.clone(), now_ms);
            self.connection_failed(node, now_ms);
        }
    }

    /// Nodes to which the connection was lost or refused within the last `within_ms`.
    pub fn lost_lately(&self, within_ms: u64) -> Vec<NodeName> {
        let now_ms = self.world.now_ms();
        let mut lost_ms = self.lost_ms.lock();
        lost_ms.retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < within_ms);
        lost_ms.keys().cloned().collect()
    }

    /// Time passed; to be called some twenty times a second.
    pub fn tick(self: &Arc<Self>) {
        let now_ms = self.world.now_ms();
        self.look_at_the_clock(now_ms);
        let silent = self.untried.lock().tick(&self.view());
        for node in silent {
            self.suspect(&node, false);
        }
        self.newcomers.lock().tick(now_ms, &self.view());
        self.coordinator.tick(now_ms);
        let later = std::mem::take(&mut *self.later.lock());
        later.into_iter().for_each(|run| run(self));
        self.host.clock_fits(self.drift().1);
        self.host.tick();
        self.watch_itself(now_ms);
        self.reports.due(now_ms);
        self.repairs.due(now_ms);
        self.run_flushes();
        self.asked.refuse_late(now_ms);
        self.world.tell_keeper(Event::Tick);
        if !self.view().serves() && self.host.is_drained() {
            self.world.tell_keeper(Event::Drained);
        }
    }

    /// Lets transfers go on that gave way to requests; whether there were any.
    pub fn go_on(&self) -> bool {
        self.host.go_on()
    }

    pub(crate) fn flush_later(&self, flush: Flush) {
        self.flushes.lock().push(flush);
    }

    pub(crate) fn flushes_due(&self) -> Vec<Flush> {
        std::mem::take(&mut *self.flushes.lock())
    }

    pub(crate) fn counting(&self) -> MutexGuard<'_, Counting> {
        self.counting.lock()
    }

    /// Has this done at the next tick.
    pub(crate) fn later(&self, run: Later) {
        self.later.lock().push(run);
    }

    // ---- operators ---------------------------------------------------------------------------------------------------

    /// Asks the ring's machine something, here or at the claimant.
    pub fn admin(&self, request: AdminRequest, done: Done<Result<AdminReply, Refusal>>) {
        if matches!(request, AdminRequest::Join { .. }) && self.view().ring().members.len() == 1 {
            return self.join(request, done);
        }
        self.ask_keeper(request, done);
    }

    pub(crate) fn ask_keeper(
        &self,
        request: AdminRequest,
        done: Done<Result<AdminReply, Refusal>>,
    ) {
        let id = self.coordinator.fresh_id().0;
        self.asked.add(id, self.world.now_ms(), done);
        self.world.tell_keeper(Event::Admin { id, request });
    }

    /// Asks every reachable member for its report; calls `done` when all have answered or time is up.
    pub fn reports(&self, timeout_ms: u64, done: Done<BTreeMap<NodeName, Report>>) {
        let waiting_for: BTreeSet<NodeName> = self.view().peers_up().cloned().collect();
        let own = BTreeMap::from([(self.me.clone(), self.host.report())]);
        let id = self.coordinator.fresh_id();
        let until_ms = self.world.now_ms() + timeout_ms;
        self.reports
            .wait(id, waiting_for.clone(), until_ms, own, done);
        for node in waiting_for {
            self.world.send(&node, Message::AskReport { id });
        }
    }
}

/// What the keeper wishes for, on its way to the engine and out.
impl Outward for Engine {
    fn send(&self, to: Target, message: ClusterMessage) {
        self.world.send_cluster(to, message);
    }

    fn adopt(&self, ring: Arc<Ring>) {
        let (before, now_ms) = (self.view(), self.world.now_ms());
        self.newcomers.lock().adopt(now_ms, before.ring(), &ring);
        self.world.adopted(&ring);
        self.follow_keyspaces(&ring);
        self.host.adopt(ring);
        self.coordinator.rerouted(self.world.now_ms());
    }

    fn answer(&self, id: u64, result: Result<AdminReply, Refusal>) {
        self.asked.answer(id, result);
    }

    fn publish(&self, facts: Facts) {
        self.world.publish(facts);
    }

    fn left(&self) {
        self.world.left();
    }

    fn superseded(&self, may_return: bool) {
        self.world.superseded(may_return);
    }

    fn warn(&self, text: String) {
        self.world.warn(text);
    }

    fn not_saved(&self, why: &str) {
        let what = format!("the ring cannot be saved: {why}");
        let remedy =
            "free some space on the disk of node.data_dir, or mend it: this node goes on by itself";
        if self.host.troubled(Cause::RingNotSaved, what, remedy) {
            let text = format!(
                "the ring cannot be saved, and this node takes no part in changes until it can be: {why}; {remedy}"
            );
            self.world.warn(text);
        }
    }

    fn saved_again(&self) {
        if self.host.recovered(Cause::RingNotSaved) {
            let text = "the ring is saved again, and this node takes part in changes";
            self.world.warn(text.to_owned());
        }
    }
}

/// What the host tells, on its way to the engine.
struct FromBelow {
    engine: Weak<Engine>,
}

impl Upward for FromBelow {
    fn answered(&self, id: RequestId, from: &NodeName, answer: Answer, body: Bytes) {
        if let Some(engine) = self.engine.upgrade() {
            let now = Now::at_us(engine.world.now_us());
            engine.coordinator.answered(id, from, answer, body, now);
        }
    }

    fn move_ready(&self, partition: Partition, attempt: u32, to: &NodeName) {
        if let Some(engine) = self.engine.upgrade() {
            let view = engine.view();
            let life = |node: &NodeName| view.ring().members.get(node).map(|m| m.incarnation);
            if let (Some(mine), Some(theirs)) = (life(&engine.me), life(to)) {
                engine.world.tell_keeper(Event::MoveReady {
                    partition,
                    attempt,
                    from: engine.me.clone(),
                    to: to.clone(),
                    incarnations: (mine, theirs),
                });
            }
        }
    }

    fn move_broken(&self, partition: Partition, attempt: u32) {
        if let Some(engine) = self.engine.upgrade() {
            engine
                .world
                .tell_keeper(Event::MoveBroken { partition, attempt });
        }
    }

    fn pull(&self, from: &NodeName) {
        if let Some(engine) = self.engine.upgrade() {
            engine.world.tell_keeper(Event::Behind(from.clone()));
        }
    }

    fn warn(&self, text: String) {
        if let Some(engine) = self.engine.upgrade() {
            engine.world.warn(text);
        }
    }

    fn routes_anew(&self) {
        if let Some(engine) = self.engine.upgrade() {
            engine.coordinator.rerouted(engine.world.now_ms());
        }
    }
}

#[cfg(test)]
#[path = "hearing_tests.rs"]
mod hearing;

#[cfg(test)]
#[path = "adoption_tests.rs"]
mod adoption;
