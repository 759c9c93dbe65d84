//! The node core, which connects the state machines of one node.
//!
//! [`NodeCore`] owns the vnode host, the request coordinator and the hybrid logical clock (HLC),
//! and exchanges events with the ring driver. It has no threads or sockets. Its environment
//! supplies messages, time and completions: from the network in production, and from a seed in the
//! simulator.
//!
//! ```text
//! client requests   peer messages   gossip   ticks
//!        |                |           |        |
//!        v                v           v        v
//! +-----------------------------------------------+  events
//! | Engine:  Coordinator <--> Host (vnodes)       | -------> ring driver
//! +-----------------------------------------------+ <------- (`RingIo`)
//!                         |                          effects
//!                         v
//!                   Surroundings
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use rkv_messages::alarm::AlarmKind;
use rkv_messages::clock::ClockReading;
use rkv_messages::message::{Answer, Envelope, Message, Report, RequestId};
use rkv_quorum::clock::{Clock, Drift, Timestamp};
use rkv_ring::cluster::{AdminReply, AdminRequest, ClusterMessage, Event, GossipState, Target};
use rkv_ring::driver::RingIo;
use rkv_ring::keyspace::DEFAULT_NAME;
use rkv_ring::plan::AdminError;
use rkv_ring::{Incarnation, Keyspaces, NodeName, Partition, Ring, RingId, boot};
use rkv_vnode::{Fault, Host, HostEvents, Router, View, World};

use crate::clock::majority::MajorityClock;
use crate::cluster::flush::Flush;
use crate::cluster::gather::Gatherer;
use crate::cluster::joining::Joining;
use crate::cluster::repair::RepairStatus;
use crate::cluster::replica_change::ReplicaChangeDriver;
use crate::cluster::ring_requests::AdminRequests;
use crate::collections::CounterQueues;
use crate::coordinate::{Coordinator, Now};
use crate::error::KvError;
use crate::keyspace::{Keyspace, KeyspaceTable};
use crate::listing::key_count::KeyCountCache;
use crate::metrics::{Metrics, Op, RequestResult};
use crate::peers::health::SharedHealthMonitor;
use crate::peers::newcomers::Newcomers;
use crate::peers::round_trips::{self, PROBE_ID};
use crate::peers::untried::Untried;

#[doc(hidden)]
pub use crate::compat::node_core_names::*;

/// The services that the node core needs from its environment, in addition to [`World`].
pub trait Environment: World {
    /// Queues an event for the ring driver. The event must not be processed within this call.
    fn tell_keeper(&self, event: Event);
    /// Sends a ring protocol message. The target need not be a member.
    fn send_cluster(&self, to: Target, message: ClusterMessage);
    /// Publishes this node's state by gossip.
    fn publish(&self, facts: GossipState);
    /// Called when a ring is adopted. The members and their addresses may have changed.
    fn adopted(&self, ring: &Arc<Ring>);
    /// Called when this node has been removed from the cluster and should shut down.
    fn left(&self);
    /// Called when a process started from this node's data directory, or from a clone of it, has
    /// taken over its identity. The node must stop. If `may_return` is set, it may rejoin with a
    /// new incarnation.
    fn superseded(&self, may_return: bool) {
        let _ = may_return;
        self.left();
    }
    /// Starts or stops rejecting writes to strong keyspaces.
    fn hold_strong_writes(&self, hold: bool) {
        let _ = hold;
    }
    /// Starts or stops rejecting all requests to strong keyspaces; see [`NodeCore::awaits_join`].
    fn reject_strong_requests(&self, reject: bool) {
        let _ = reject;
    }
    /// Calls `done` with the strong keyspaces in which this node has keys, taking all previously
    /// accepted writes into account.
    fn strong_keys(&self, done: Done<Vec<String>>) {
        done(Vec::new());
    }
    /// Logs a warning.
    fn warn(&self, text: String);
}

/// Size limits for keys and values, and the load threshold for reading from fewer replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLimits {
    /// `limits.key_bytes`.
    pub key_bytes: usize,
    /// `limits.value_bytes`.
    pub value_bytes: usize,
    /// `limits.request_bytes`.
    pub request_bytes: usize,
    /// `limits.request_ms`.
    pub request_ms: u64,
    /// Limit on the total size of the keys and values of in-flight quorum requests.
    pub in_flight_bytes: usize,
    /// Number of in-flight requests from which a get queries only r owners, for higher throughput.
    /// Below it, a get queries all owners, for the lowest latency and complete read repair.
    pub sparing_from: usize,
}

impl Default for NodeLimits {
    fn default() -> NodeLimits {
        NodeLimits {
            key_bytes: 65_536,
            value_bytes: 8 << 20,
            request_bytes: 64 << 20,
            request_ms: 5_000,
            in_flight_bytes: crate::coordinate::MAX_REQUEST_BYTES,
            sparing_from: 2,
        }
    }
}

/// A reading of both clocks that takes longer is repeated.
const MAX_CLOCK_READ_MS: u64 = 2;

/// A callback that is called once with the result of a request.
pub type Done<T> = Box<dyn FnOnce(T) + Send>;

/// A task that is deferred to the next tick.
pub(crate) type DeferredTask = Box<dyn FnOnce(&Arc<NodeCore>) + Send>;

/// The core of one node.
pub struct NodeCore {
    me: NodeName,
    host: Arc<Host>,
    world: Arc<dyn Environment>,
    clock: Arc<Clock>,
    drift: Mutex<Drift>,
    majority_clock: Mutex<MajorityClock>,
    /// Lock-free copy of `drift.may_stamp()`.
    may_stamp: AtomicBool,
    coordinator: Coordinator,
    admin_requests: AdminRequests,
    /// The progress of a join to another cluster.
    joining: Joining,
    /// Members that were admitted recently and have not been seen with the new ring.
    newcomers: Mutex<Newcomers>,
    /// Pending queries for member reports.
    reports: Gatherer<Report>,
    /// Tasks to run on the next tick.
    later: Mutex<Vec<DeferredTask>>,
    /// Flushes that are waiting for a retry or for ring adoption.
    flushes: Mutex<Vec<Flush>>,
    /// The cached key counts, and the callers waiting for new ones.
    counting: Mutex<KeyCountCache>,
    /// Pending queries for anti-entropy status.
    repairs: Gatherer<RepairStatus>,
    /// The latest known incarnation and boot ID of each node.
    boots: RwLock<BTreeMap<NodeName, (Incarnation, u64)>>,
    /// Members whose liveness is still unknown.
    untried: Mutex<Untried>,
    /// The time at which the connection to each node was last lost or refused.
    lost_ms: Mutex<BTreeMap<NodeName, u64>>,
    /// The state behind the health alarms.
    watch: SharedHealthMonitor,
    /// The keyspace `default` according to this node's `default.*` settings.
    default: Keyspace,
    keyspaces: ArcSwap<KeyspaceTable>,
    replica_changes: ReplicaChangeDriver,
    /// Counter increments in progress.
    numbers: CounterQueues,
    bounds: NodeLimits,
    myself: Weak<NodeCore>,
}

/// How to treat a message, given the identity of its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SenderStatus {
    /// Accept it as coming from the named node.
    Itself,
    /// Accept it, but the sender is a different process with the same name: one that wants to join,
    /// or that must learn that it is outdated. Do not attribute its clock or address to the named
    /// node.
    Stranger,
    /// Discard it.
    Not,
}

impl NodeCore {
    /// Assembles the node core and starts its vnodes.
    pub fn start(
        host: Arc<Host>,
        world: Arc<dyn Environment>,
        clock: Arc<Clock>,
        drift: Drift,
        default: Keyspace,
        bounds: NodeLimits,
        boot: u64,
    ) -> Arc<NodeCore> {
        let me = host.view().me().clone();
        let router = Router::new(host.clone(), world.clone());
        let keyspaces = KeyspaceTable::new(&Keyspaces::default(), &default.defaults);
        let engine = Arc::new_cyclic(|myself| NodeCore {
            coordinator: Coordinator::new(me.clone(), router, clock.clone(), boot)
                .with_max_bytes(bounds.in_flight_bytes),
            me,
            host,
            world,
            clock,
            may_stamp: AtomicBool::new(drift.may_stamp()),
            majority_clock: Mutex::new(MajorityClock::new(drift.max_drift_ms())),
            drift: Mutex::new(drift),
            admin_requests: AdminRequests::default(),
            joining: Joining::default(),
            newcomers: Mutex::default(),
            reports: Gatherer::default(),
            later: Mutex::new(Vec::new()),
            flushes: Mutex::new(Vec::new()),
            counting: Mutex::default(),
            repairs: Gatherer::default(),
            boots: RwLock::default(),
            untried: Mutex::default(),
            lost_ms: Mutex::new(BTreeMap::new()),
            watch: SharedHealthMonitor::default(),
            default,
            keyspaces: ArcSwap::from_pointee(keyspaces),
            replica_changes: ReplicaChangeDriver::default(),
            numbers: CounterQueues::default(),
            bounds,
            myself: myself.clone(),
        });
        engine.install_keyspaces(engine.view().ring(), true);
        engine.host.start(Arc::new(HostEventForwarder {
            engine: Arc::downgrade(&engine),
        }));
        engine
    }

    /// Returns this node's name.
    pub fn me(&self) -> &NodeName {
        &self.me
    }

    /// Returns the vnode host.
    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// Returns the current routing view.
    pub fn view(&self) -> Arc<View> {
        self.host.view()
    }

    /// Returns the keyspace `default` as configured on this node, ignoring its properties in the
    /// ring.
    pub fn default_keyspace(&self) -> &Keyspace {
        &self.default
    }

    /// Returns the named keyspace, or `default` for `None`. Fails if there is no such eventual
    /// keyspace.
    pub fn keyspace(&self, name: Option<&str>) -> Result<Arc<Keyspace>, KvError> {
        let name = name.unwrap_or(DEFAULT_NAME);
        self.keyspaces.load().named(name).cloned()
    }

    /// Returns the keyspace table. It is replaced whenever a keyspace changes.
    pub fn keyspaces(&self) -> Arc<KeyspaceTable> {
        self.keyspaces.load_full()
    }

    /// Returns whether `table` is still the current result of [`NodeCore::keyspaces`].
    pub fn has_keyspaces(&self, table: &Arc<KeyspaceTable>) -> bool {
        Arc::ptr_eq(&self.keyspaces.load(), table)
    }

    fn follow_keyspaces(&self, ring: &Ring) {
        if !self.keyspaces.load().is_of(&ring.keyspaces) {
            self.install_keyspaces(ring, false);
        }
    }

    fn install_keyspaces(&self, ring: &Ring, is_first: bool) {
        let mut listed = ring.keyspaces.clone();
        if self.host.fault() == Fault::NewReplicasCountAtOnce {
            listed
                .0
                .values_mut()
                .for_each(|it| it.replica_change = None);
        }
        let table = Arc::new(KeyspaceTable::new(&listed, &self.default.defaults));
        let before = if is_first {
            table.clone()
        } else {
            self.keyspaces()
        };
        let joint = self.coordinator.joint_quorums();
        joint.follow(&before, &table, ring.replicas, self.now_ms());
        self.keyspaces.store(table);
    }

    /// Returns a weak reference for use in callbacks.
    pub(crate) fn myself(&self) -> &Weak<NodeCore> {
        &self.myself
    }

    pub(crate) fn joining(&self) -> &Joining {
        &self.joining
    }

    pub(crate) fn surroundings(&self) -> &dyn Environment {
        &*self.world
    }

    pub(crate) fn numbers(&self) -> &CounterQueues {
        &self.numbers
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(crate) fn repairs(&self) -> &Gatherer<RepairStatus> {
        &self.repairs
    }

    pub(crate) fn watch(&self) -> &SharedHealthMonitor {
        &self.watch
    }

    /// Logs a warning.
    pub(crate) fn log_warning(&self, text: String) {
        self.world.warn(text);
    }

    /// Sends a message to another node.
    pub(crate) fn send(&self, to: &NodeName, message: Message) {
        self.world.send(to, message);
    }

    /// Returns the size limits and the load threshold.
    pub fn bounds(&self) -> NodeLimits {
        self.bounds
    }

    /// Returns the monotonic time in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.world.now_ms()
    }

    /// Returns the monotonic time in microseconds.
    pub fn now_us(&self) -> u64 {
        self.world.now_us()
    }

    /// Returns the Unix time in milliseconds that decides whether a key has expired; see
    /// [`Host::wall_ms`].
    pub fn wall_ms(&self) -> u64 {
        self.host.wall_ms()
    }

    /// Returns the number of in-flight requests.
    pub fn in_flight(&self) -> usize {
        self.coordinator.in_flight()
    }

    /// Returns the total size of the keys and values of in-flight requests.
    pub fn in_flight_bytes(&self) -> usize {
        self.coordinator.in_flight_bytes()
    }

    /// Returns the request counts and latencies.
    pub fn figures(&self) -> Metrics {
        self.coordinator.counters().read()
    }

    /// Counts requests that bypass the quorum coordinator, such as those to Raft keyspaces. `us` is
    /// the latency of each in microseconds, or `None` to leave them out of the histograms.
    pub fn count_requests(&self, op: Op, result: RequestResult, count: u64, us: Option<u64>) {
        let counters = self.coordinator.counters();
        counters.ended_many(op, result, count);
        if let Some(us) = us {
            counters.took(op, result, us, count);
        }
    }

    /// Returns the HLC reading to attach to outgoing messages.
    pub fn clock_reading(&self) -> u64 {
        self.clock.reading(self.world.wall_ms())
    }

    /// Returns the next HLC timestamp. It uses the uncorrected wall clock even if the peers
    /// disagree with it: following a majority of wrong clocks would add this node to that majority.
    pub(crate) fn next_stamp(&self) -> Timestamp {
        self.clock.now(self.world.wall_ms())
    }

    /// Returns the median offset of the peers' clocks in milliseconds (positive if they are ahead),
    /// and whether this node's clock agrees with them.
    pub fn drift(&self) -> (i64, bool) {
        let drift = self.drift.lock();
        (drift.median_ms(), drift.may_coordinate())
    }

    /// Returns the Unix time and the majority's evidence for it.
    pub fn majority_time(&self) -> ClockReading {
        let ((now_ms, wall_ms), view) = (self.read_clocks(), self.view());
        if self.host.fault() == Fault::FirstClockTrusted
            && !self.majority_clock.lock().was_confirmed()
        {
            return ClockReading::agreed(now_ms, wall_ms);
        }
        self.majority_clock.lock().read(now_ms, wall_ms, &view)
    }

    /// Returns the monotonic and the wall clock at one instant. A pause between the two readings
    /// would look like a step of the wall clock.
    fn read_clocks(&self) -> (u64, u64) {
        let read = || {
            (
                self.world.now_ms(),
                self.world.wall_ms(),
                self.world.now_ms(),
            )
        };
        let (before_ms, wall_ms, after_ms) = read();
        if after_ms <= before_ms + MAX_CLOCK_READ_MS {
            return (before_ms, wall_ms);
        }
        let (_, wall_ms, after_ms) = read();
        (after_ms, wall_ms)
    }

    /// Tells the vnodes whether they may purge expired values and tombstones.
    fn review_purging(&self) {
        let ((now_ms, wall_ms), view) = (self.read_clocks(), self.view());
        let is_confirmed = self.majority_clock.lock().tick(now_ms, wall_ms, &view);
        self.host.clock_fits(is_confirmed && self.drift().1);
    }

    /// Returns how far the peers' median is ahead of this node's wall clock.
    pub(crate) fn clock_behind_ms(&self) -> i64 {
        self.drift.lock().behind_ms()
    }

    /// Returns whether this node's clock is accurate enough to timestamp writes.
    pub(crate) fn may_stamp(&self) -> bool {
        self.may_stamp.load(Ordering::Acquire)
    }

    fn drifts<T>(&self, how: impl FnOnce(&mut Drift) -> T) -> T {
        let mut drift = self.drift.lock();
        let output = how(&mut drift);
        self.may_stamp.store(drift.may_stamp(), Ordering::Release);
        self.host.correct_clock(drift.correction_ms());
        output
    }

    /// Checks whether the wall clock has been stepped. If so, queries the peers, because every
    /// reply carries a clock reading.
    fn check_clock_step(&self, now_ms: u64) {
        let wall_ms = self.world.wall_ms();
        let own = self.clock.reading(wall_ms);
        let is_set = self.drifts(|drift| drift.passes(now_ms, wall_ms, own));
        if self.drifts(Drift::is_left_ahead) {
            self.clock.set_back(wall_ms);
        }
        if is_set {
            self.tell_clock();
        }
    }

    // ---- events ----

    /// Handles a message from another node, including its clock reading.
    pub fn message(&self, from: &NodeName, envelope: Envelope) {
        self.hears_clock(from, envelope.clock);
        self.take_in(from, envelope);
    }

    /// Observes another node's HLC reading, the latest in a batch of messages. A value of 0 is
    /// ignored.
    pub fn hears_clock(&self, from: &NodeName, clock: u64) {
        if clock != 0 {
            let wall_ms = self.world.wall_ms();
            let own = self.clock.reading(wall_ms);
            self.drifts(|drift| drift.observe(from, clock, own, wall_ms));
            self.clock.witness(clock, wall_ms);
            let (now_ms, unix_ms) = (self.world.now_ms(), Timestamp::last_of(clock).wall_ms());
            self.majority_clock.lock().observe(from, now_ms, unix_ms);
        }
    }

    /// Handles a message whose clock reading has already been passed to [`NodeCore::hears_clock`].
    pub fn take_in(&self, from: &NodeName, envelope: Envelope) {
        match envelope.message {
            Message::Cluster(message) => self.world.tell_keeper(Event::Message {
                from: from.clone(),
                message: *message,
            }),
            Message::ReportIs { id, mut report } => {
                report.clock = envelope.clock;
                self.reports.record_reply(from, id, *report);
            }
            Message::RepairIs { id, begun, copies } => {
                self.repairs
                    .record_reply(from, id, RepairStatus { begun, copies });
            }
            Message::AskHints { id: PROBE_ID } => self.send(from, round_trips::probe_reply()),
            Message::HintsAre { id: PROBE_ID, .. } => self.probe_answered(from),
            message => self.host.message(from, message),
        }
    }

    /// Raises or clears the alarm that a join was rejected because a member with this node's name
    /// is up.
    pub fn has_namesake(&self, has: bool) {
        if !has {
            self.host.recovered(AlarmKind::NameTaken);
            return;
        }
        let what = format!("cannot join: a member named {} is up already", self.me);
        let remedy =
            "restart this node with a unique node.name and an empty node.data_dir, then join again";
        self.world.warn(format!("{what}; {remedy}"));
        self.host.troubled(AlarmKind::NameTaken, what, remedy);
    }

    /// Handles the state that `node` has published by gossip.
    pub fn facts(&self, node: &NodeName, facts: GossipState) {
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

    /// Decides how to treat a message from a sender with the given incarnation and boot ID.
    ///
    /// Stored entries are accepted only from members, and from nodes that were removed so recently
    /// that no tombstone for their data can have been reaped. This node's clock decides that,
    /// because the sender's clock may have been paused along with the sender.
    pub fn hears(
        &self,
        from: &NodeName,
        start: (Incarnation, u64),
        message: &Message,
    ) -> SenderStatus {
        let is_other_incarnation = self.is_other_incarnation(from, start.0);
        if !is_other_incarnation && self.is_latest(from, start) {
            return self.hears_itself(from, start.0, message);
        }
        match message {
            Message::Cluster(_) => SenderStatus::Stranger,
            // The command waits for its ring, which may list this incarnation.
            Message::Command { ring, .. }
                if is_other_incarnation && ring.supersedes(&self.host.view_now().id()) =>
            {
                SenderStatus::Stranger
            }
            _ => SenderStatus::Not,
        }
    }

    /// Like [`NodeCore::hears`], for a sender that has already passed [`NodeCore::is_itself`].
    pub fn hears_itself(
        &self,
        from: &NodeName,
        incarnation: Incarnation,
        message: &Message,
    ) -> SenderStatus {
        let brings_entries = matches!(
            message,
            Message::Fill { .. } | Message::HandoffItems { .. } | Message::HandoffForward { .. }
        );
        match !brings_entries || self.host.takes_entries_of(from, incarnation) {
            true => SenderStatus::Itself,
            false => SenderStatus::Not,
        }
    }

    /// Returns whether a process with this incarnation and boot ID is the legitimate `node`. It is
    /// not if the ring lists another incarnation, or if a later boot is known, which means that its
    /// disk was restored from an older state.
    pub fn is_itself(&self, node: &NodeName, incarnation: Incarnation, number: u64) -> bool {
        !self.is_other_incarnation(node, incarnation) && self.is_latest(node, (incarnation, number))
    }

    fn is_other_incarnation(&self, node: &NodeName, incarnation: Incarnation) -> bool {
        let view = self.host.view_now();
        let member = view.ring().members.get(node);
        member.is_some_and(|member| member.incarnation != incarnation)
    }

    /// Returns whether this boot can follow the last known boot of the same incarnation. If so,
    /// records it as the latest.
    fn is_latest(&self, node: &NodeName, start: (Incarnation, u64)) -> bool {
        if self.boots.read().get(node) == Some(&start) {
            return true;
        }
        let mut boots = self.boots.write();
        let seen = boots
            .get(node)
            .filter(|(incarnation, _)| *incarnation == start.0);
        let is_outdated = seen.is_some_and(|(_, seen)| boot::is_outdated(start.1, *seen));
        if is_outdated && self.host.fault() != Fault::DeadIdentityReused {
            return false;
        }
        boots.insert(node.clone(), start);
        true
    }

    /// Requests the ring of `node` if it is newer. This is how a node with a cloned or restored
    /// data directory learns that a later boot of it is known.
    pub fn looks_for_ring(&self, node: &NodeName) {
        self.world.tell_keeper(Event::Behind(node.clone()));
    }

    /// Records that the failure detector considers `node` up or down.
    pub fn suspect(&self, node: &NodeName, up: bool) {
        if !up {
            self.drifts(|drift| drift.forget(node));
        }
        self.host.suspect(node, up);
        if !up {
            self.coordinator.node_suspected(node, self.world.now_ms());
            self.reports.suspect(node);
            self.repairs.suspect(node);
        }
        self.world.tell_keeper(if up {
            Event::Up(node.clone())
        } else {
            Event::Down(node.clone())
        });
    }

    /// Returns whether this node is ready after startup: a majority of the members is known to be
    /// up, and the local replicas have caught up on missed writes. A single node is ready
    /// immediately.
    pub fn has_arrived(&self) -> bool {
        self.host.view_now().hears_majority() && self.host.is_caught_up()
    }

    /// Returns the members that a recent ring admitted and that have not shown up with it yet. They
    /// may look unreachable although they are about to rebuild their replicas.
    pub fn awaited_newcomers(&self) -> Vec<NodeName> {
        self.newcomers.lock().names()
    }

    /// Handles a delivery failure. The messages in `undelivered` are known not to have been sent.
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

    /// Records that the connection to `node` was lost or refused. Routing is unaffected, because
    /// gossip decides liveness, but clients are not directed to the node for a while.
    pub fn connection_lost(&self, node: &NodeName) {
        if self.view().ring().members.contains_key(node) {
            let now_ms = self.world.now_ms();
            self.lost_ms.lock().insert(node.clone(), now_ms);
            self.connection_failed(node, now_ms);
        }
    }

    /// Returns the nodes whose connection was lost or refused within the last `within_ms`.
    pub fn lost_lately(&self, within_ms: u64) -> Vec<NodeName> {
        let now_ms = self.world.now_ms();
        let mut lost_ms = self.lost_ms.lock();
        lost_ms.retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < within_ms);
        lost_ms.keys().cloned().collect()
    }

    /// Runs timers and periodic work. Call it about twenty times per second.
    pub fn tick(self: &Arc<Self>) {
        let now_ms = self.world.now_ms();
        self.check_clock_step(now_ms);
        let silent = self.untried.lock().tick(&self.view());
        for node in silent {
            self.suspect(&node, false);
        }
        self.newcomers.lock().tick(now_ms, &self.view());
        self.coordinator.tick(now_ms);
        let later = std::mem::take(&mut *self.later.lock());
        later.into_iter().for_each(|run| run(self));
        self.review_purging();
        self.host.tick();
        self.probe_peers(now_ms);
        self.check_health(now_ms);
        self.reports.expire(now_ms);
        self.repairs.expire(now_ms);
        self.run_flushes();
        self.replica_changes.tick(self, now_ms);
        self.admin_requests.fail_overdue(now_ms);
        self.world.tell_keeper(Event::Tick);
        if !self.view().serves() && self.host.is_drained() {
            self.world.tell_keeper(Event::Drained);
        }
    }

    /// Resumes transfers that yielded to requests. Returns whether there were any.
    pub fn go_on(&self) -> bool {
        self.host.go_on()
    }

    pub(crate) fn flush_later(&self, flush: Flush) {
        self.flushes.lock().push(flush);
    }

    pub(crate) fn flushes_due(&self) -> Vec<Flush> {
        std::mem::take(&mut *self.flushes.lock())
    }

    pub(crate) fn counting(&self) -> MutexGuard<'_, KeyCountCache> {
        self.counting.lock()
    }

    /// Defers `run` to the next tick.
    pub(crate) fn later(&self, run: DeferredTask) {
        self.later.lock().push(run);
    }

    // ---- operator requests ----

    /// Submits an operator request to the ring state machine, on this node or on the claimant.
    pub fn admin(&self, request: AdminRequest, done: Done<Result<AdminReply, AdminError>>) {
        if matches!(request, AdminRequest::Join { .. }) && self.view().ring().members.len() == 1 {
            return self.join(request, done);
        }
        self.submit_to_ring_driver(request, done);
    }

    pub(crate) fn submit_to_ring_driver(
        &self,
        request: AdminRequest,
        done: Done<Result<AdminReply, AdminError>>,
    ) {
        let id = self.coordinator.fresh_id().0;
        self.admin_requests.add(id, self.world.now_ms(), done);
        self.world.tell_keeper(Event::Admin { id, request });
    }

    /// Requests a report from every reachable member. Calls `done` when all have replied or the
    /// timeout expires.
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

/// Executes the effects of the ring driver.
impl RingIo for NodeCore {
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

    fn answer(&self, id: u64, result: Result<AdminReply, AdminError>) {
        self.admin_requests.answer(id, result);
    }

    fn publish(&self, facts: GossipState) {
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
        let remedy = "free some space on the disk of node.data_dir, or repair it; the node recovers \
             automatically";
        if self.host.troubled(AlarmKind::RingNotSaved, what, remedy) {
            let text = format!(
                "the ring cannot be saved, so this node does not take part in cluster changes: \
                 {why}; {remedy}"
            );
            self.world.warn(text);
        }
    }

    fn saved_again(&self) {
        if self.host.recovered(AlarmKind::RingNotSaved) {
            let text = "saved the ring; this node takes part in cluster changes again";
            self.world.warn(text.to_owned());
        }
    }
}

/// Forwards the vnode host's events to the node core.
struct HostEventForwarder {
    engine: Weak<NodeCore>,
}

impl HostEvents for HostEventForwarder {
    fn answered(&self, id: RequestId, from: &NodeName, answer: Answer, body: Bytes) {
        if let Some(engine) = self.engine.upgrade() {
            let now = Now::at_us(engine.world.now_us());
            engine.coordinator.answered(id, from, answer, body, now);
        }
    }

    fn move_ready(&self, partition: Partition, attempt: u32, to: &NodeName) {
        if let Some(engine) = self.engine.upgrade() {
            let view = engine.view();
            let incarnation_of =
                |node: &NodeName| view.ring().members.get(node).map(|m| m.incarnation);
            if let (Some(mine), Some(theirs)) = (incarnation_of(&engine.me), incarnation_of(to)) {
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
mod identity_tests;

#[cfg(test)]
mod tests;
