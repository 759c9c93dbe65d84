//! The node core, which assembles the components of one node and passes events to them.
//!
//! [`NodeCore`] has no threads or sockets. Its [`Environment`] supplies messages, time and
//! completions: from the network in production, and from a seed in the simulator. Each component
//! owns its state, and holds only the components below it. None refers to the node core.
//!
//! ```text
//! requests                                     peer messages, gossip, ticks
//!    |                                                      |
//!    v                                                      v          events
//! KeyStore  SiblingStore  CounterStore  KeyScanner       NodeCore  ------------> ring driver
//!    CollectionWriter  KeyExpiry  CollectionReader          |      <------------
//!       RecordStore  ServiceRouter  Flusher  KeyCounter     |     effects (`RingIo`)
//!    RangeReader  JoinGate  ClusterQueries  RingRequests <--+
//!             Coordinator  ClockGuard  PeerTracker  KeyspaceCatalog
//!                LocalNode: vnode host and environment
//! ```

use std::sync::{Arc, Weak};

use bytes::Bytes;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::{Answer, Envelope, Message, RequestId, ServiceId};
use rkv_messages::packed::Answers;
use rkv_quorum::clock::{Clock, Drift};
use rkv_ring::cluster::{AdminReply, AdminRequest, ClusterMessage, Event, GossipState, Target};
use rkv_ring::driver::RingIo;
use rkv_ring::plan::AdminError;
use rkv_ring::{NodeName, Partition, Preflist, Ring, RingId, Slot};
use rkv_vnode::host::Delivered;
use rkv_vnode::{Delivery, Host, HostEvents, Router, View};

use crate::clock::ClockGuard;
use crate::cluster::repair::RepairStatus;
use crate::cluster::{
    Caller, ClusterQueries, Flusher, JoinGate, Readiness, ReplicaChangeDriver, RingRequests,
    RoleGate,
};
use crate::collections::{
    CollectionReader, CollectionWriter, Consolidator, CounterStore, SiblingStore,
};
use crate::coordinate::Coordinator;
use crate::expire::KeyExpiry;
use crate::key_store::KeyStore;
use crate::keyspace::{Keyspace, KeyspaceCatalog};
use crate::listing::{KeyCounter, KeyScanner};
use crate::local_node::LocalNode;
use crate::peers::{PeerTracker, is_probe, probe_reply};
use crate::range_read::RangeReader;
use crate::service::ServiceRouter;
use crate::store::RecordStore;

#[doc(hidden)]
pub use crate::compat::node_core_names::*;
pub use crate::environment::{Done, Environment};
pub use crate::limits::NodeLimits;
pub use crate::peers::SenderStatus;

/// The core of one node.
pub struct NodeCore {
    node: Arc<LocalNode>,
    ring_requests: Arc<RingRequests>,
    replica_changes: ReplicaChangeDriver,
    clock: Arc<ClockGuard>,
    peers: Arc<PeerTracker>,
    catalog: Arc<KeyspaceCatalog>,
    coordinator: Arc<Coordinator>,
    queries: Arc<ClusterQueries>,
    join_gate: Arc<JoinGate>,
    readiness: Readiness,
    flusher: Arc<Flusher>,
    records: Arc<RecordStore>,
    keys: Arc<KeyStore>,
    expiry: Arc<KeyExpiry>,
    collection_reader: Arc<CollectionReader>,
    collection_writer: Arc<CollectionWriter>,
    counters: Arc<CounterStore>,
    siblings: Arc<SiblingStore>,
    key_counter: Arc<KeyCounter>,
    scanner: Arc<KeyScanner>,
    services: Arc<ServiceRouter>,
}

impl NodeCore {
    /// Assembles the node core and starts its vnodes.
    pub fn start(
        host: Arc<Host>,
        env: Arc<dyn Environment>,
        hlc: Arc<Clock>,
        drift: Drift,
        default: Keyspace,
        limits: NodeLimits,
        boot: u64,
    ) -> Arc<NodeCore> {
        let router = Router::new(host.clone(), env.clone());
        let node = LocalNode::new(host, env, limits);
        let coordinator = Coordinator::new(node.me().clone(), router, hlc.clone(), boot);
        let coordinator = Arc::new(coordinator.with_limits(limits));
        let clock = ClockGuard::new(&node, hlc, drift);

        let ring = node.view().ring().clone();
        let catalog = KeyspaceCatalog::new(default, &ring, node.host().fault());
        let (table, joint) = (catalog.table(), coordinator.joint_quorums());
        joint.follow(&table, &table, ring.replicas, node.now_ms());

        let ring_requests = RingRequests::new(&node, &coordinator);
        let queries = ClusterQueries::new(&node, &coordinator);
        let join_gate = JoinGate::new(&node, &catalog, &ring_requests);
        let key_counter = KeyCounter::new(&node, &queries);

        let records = RecordStore::new(&node, &clock, &coordinator, &join_gate);
        let ranges = RangeReader::new(&node, &coordinator);
        let reader = CollectionReader::new(&node, &ranges, &records);
        let expiry = KeyExpiry::new(&node, &clock, &records, &reader);
        let writer =
            CollectionWriter::new(&node, &clock, &records, &reader, &expiry, &ring_requests);
        let consolidator = Consolidator::new(&node, &clock, &records, &reader);
        let siblings = SiblingStore::new(&node, &clock, &records, &reader, &writer, &expiry);

        let node_core = Arc::new(NodeCore {
            keys: KeyStore::new(&node, &clock, &records, &reader, &siblings),
            counters: CounterStore::new(&node, &clock, &records, &reader, &writer, &consolidator),
            scanner: KeyScanner::new(
                &node,
                &coordinator,
                &ranges,
                &join_gate,
                &reader,
                &key_counter,
            ),
            services: ServiceRouter::new(&node, &clock, &coordinator),
            flusher: Flusher::new(
                &node,
                &clock,
                &catalog,
                &join_gate,
                &queries,
                &ring_requests,
            ),
            readiness: Readiness::new(&node, &catalog, &records),
            peers: PeerTracker::new(&node),
            replica_changes: ReplicaChangeDriver::default(),
            collection_reader: reader,
            collection_writer: writer,
            node,
            ring_requests,
            clock,
            catalog,
            coordinator,
            queries,
            join_gate,
            records,
            expiry,
            siblings,
            key_counter,
        });
        node_core.host().start(Arc::new(HostEventForwarder {
            node: Arc::downgrade(&node_core.node),
            coordinator: Arc::downgrade(&node_core.coordinator),
            services: Arc::downgrade(&node_core.services),
            clock: Arc::downgrade(&node_core.clock),
        }));
        node_core
    }

    // ---- components ----

    /// Returns the hybrid logical clock and its agreement with the peers.
    pub fn clock(&self) -> &Arc<ClockGuard> {
        &self.clock
    }

    /// Returns the identity and reachability of the other nodes.
    pub fn peers(&self) -> &Arc<PeerTracker> {
        &self.peers
    }

    /// Returns the eventual keyspaces.
    pub fn catalog(&self) -> &Arc<KeyspaceCatalog> {
        &self.catalog
    }

    /// Returns the coordinator of in-flight requests, which also has the request metrics.
    pub fn coordinator(&self) -> &Arc<Coordinator> {
        &self.coordinator
    }

    /// Returns the local evidence for readiness probes.
    #[doc(hidden)]
    pub fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    /// Returns the queries to all members.
    pub fn queries(&self) -> &Arc<ClusterQueries> {
        &self.queries
    }

    /// Returns the restrictions of a standby or a deposed primary.
    #[doc(hidden)]
    #[inline]
    pub fn role_gate(&self) -> &Arc<RoleGate> {
        self.node.role_gate()
    }

    /// Admits a client's read of a quorum keyspace. A standby needs a complete copy of it.
    #[doc(hidden)]
    pub fn check_mirrored(&self, keyspace: u32, name: &str) -> Result<(), crate::KvError> {
        if !self.role_gate().is_standby() {
            return Ok(());
        }
        match &self.host().view_now().ring().change_log.quorum.pairing {
            Some(pairing) if pairing.links.contains_key(&keyspace) => Ok(()),
            Some(_) => Err(crate::KvError::Copying),
            None => self.role_gate().check_unmirrored_read(name),
        }
    }

    /// Returns the state of a join to another cluster.
    pub fn join_gate(&self) -> &Arc<JoinGate> {
        &self.join_gate
    }

    /// Returns the component that empties keyspaces.
    pub fn flusher(&self) -> &Arc<Flusher> {
        &self.flusher
    }

    /// Returns the store of single records, which has the sole-owner path.
    pub fn records(&self) -> &Arc<RecordStore> {
        &self.records
    }

    /// Returns the store for GET, SET and DEL.
    pub fn keys(&self) -> &Arc<KeyStore> {
        &self.keys
    }

    /// Returns the component that changes expiry times.
    pub fn expiry(&self) -> &Arc<KeyExpiry> {
        &self.expiry
    }

    /// Returns the reader of hashes, sets and sorted sets.
    pub fn collection_reader(&self) -> &Arc<CollectionReader> {
        &self.collection_reader
    }

    /// Returns the writer of hashes, sets and sorted sets.
    pub fn collection_writer(&self) -> &Arc<CollectionWriter> {
        &self.collection_writer
    }

    /// Returns the store for INCR and related commands.
    pub fn counters(&self) -> &Arc<CounterStore> {
        &self.counters
    }

    /// Returns the store for keys with siblings.
    pub fn siblings(&self) -> &Arc<SiblingStore> {
        &self.siblings
    }

    /// Returns the key counts of the cluster.
    pub fn key_counter(&self) -> &Arc<KeyCounter> {
        &self.key_counter
    }

    /// Returns the component that lists keys.
    pub fn scanner(&self) -> &Arc<KeyScanner> {
        &self.scanner
    }

    /// Returns the router for the commands of services.
    pub fn services(&self) -> &Arc<ServiceRouter> {
        &self.services
    }

    // ---- this node ----

    /// Returns this node's name.
    pub fn me(&self) -> &NodeName {
        self.node.me()
    }

    /// Returns the vnode host.
    pub fn host(&self) -> &Arc<Host> {
        self.node.host()
    }

    /// Returns the current routing view.
    pub fn view(&self) -> Arc<View> {
        self.node.view()
    }

    /// Returns the slot of `key` and its current preference list.
    pub fn preflist(&self, key: &[u8]) -> (Slot, Arc<Preflist>) {
        self.node.preflist(key)
    }

    /// Returns the size limits and the load threshold.
    pub fn bounds(&self) -> NodeLimits {
        self.node.limits()
    }

    /// Returns the monotonic time in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.node.now_ms()
    }

    /// Returns the monotonic time in microseconds.
    pub fn now_us(&self) -> u64 {
        self.node.env().now_us()
    }

    /// Returns the Unix time in milliseconds that decides whether a key has expired; see
    /// [`Host::wall_ms`].
    pub fn wall_ms(&self) -> u64 {
        self.node.wall_ms()
    }

    /// Returns whether this node is ready after startup: a majority of the members is known to be
    /// up, and the local replicas have caught up on missed writes. A single node is ready
    /// immediately.
    pub fn has_arrived(&self) -> bool {
        self.readiness.has_arrived()
    }

    // ---- events ----

    /// Handles a message from another node, including its clock reading.
    pub fn message(&self, from: &NodeName, envelope: Envelope) {
        self.clock.observe(from, envelope.clock);
        self.dispatch(from, envelope);
    }

    /// Handles a message whose clock reading has already been passed to [`ClockGuard::observe`].
    pub fn dispatch(&self, from: &NodeName, envelope: Envelope) {
        match envelope.message {
            Message::Cluster(message) => self.node.send_ring_event(Event::Message {
                from: from.clone(),
                message: *message,
            }),
            Message::ReportIs { id, mut report } => {
                report.clock = envelope.clock;
                self.queries.report_received(from, id, *report);
            }
            Message::RepairIs { id, begun, copies } => {
                self.queries
                    .repair_received(from, id, RepairStatus { begun, copies });
            }
            Message::AskHints { id } if is_probe(id) => {
                let reply = probe_reply(id, self.host().history_report(from));
                self.node.env().send(from, reply);
            }
            Message::HintsAre { id, history, .. } if is_probe(id) => {
                self.host().receive_history(from, history);
                let probed_ms = self.peers.probe_replied(from, id);
                self.clock.observe_reply(from, envelope.clock, probed_ms);
            }
            message => self.host().message(from, message),
        }
    }

    /// Handles the state that `node` has published by gossip.
    pub fn observe_gossip(&self, node: &NodeName, state: GossipState) {
        self.peers
            .verify_identity(node, state.incarnation, state.boot);
        self.coordinator.versions().record(node, state.reads);
        self.host().heard_ring(
            node,
            RingId {
                cluster: state.cluster,
                lineage: state.lineage,
                epoch: state.epoch,
            },
        );
        self.node.send_ring_event(Event::Facts {
            node: node.clone(),
            facts: state,
        });
    }

    /// Requests the ring of `node` if it is newer. This is how a node with a cloned or restored
    /// data directory learns that a later boot of it is known.
    pub fn looks_for_ring(&self, node: &NodeName) {
        self.node.send_ring_event(Event::Behind(node.clone()));
    }

    /// Records that the failure detector considers `node` up or down.
    pub fn suspect(&self, node: &NodeName, up: bool) {
        self.peers
            .exclude_untried_review(|| self.set_liveness(node, up));
    }

    fn set_liveness(&self, node: &NodeName, up: bool) {
        if !up {
            self.clock.forget(node);
        }
        self.host().set_liveness(node, up);
        if !up {
            self.coordinator.node_suspected(node, self.node.now_ms());
            self.queries.suspect(node);
        }
        self.node.send_ring_event(if up {
            Event::Up(node.clone())
        } else {
            Event::Down(node.clone())
        });
    }

    /// Handles a delivery failure. The messages in `undelivered` are known not to have been sent.
    pub fn unreachable(&self, node: &NodeName, undelivered: &[Envelope]) {
        let mut requests = Vec::new();
        for envelope in undelivered {
            match &envelope.message {
                Message::Command { id, .. } => requests.push(*id),
                Message::Commands(all) => requests.extend(all.iter().map(|it| it.id)),
                _ => {}
            }
        }
        let now_ms = self.node.now_ms();
        self.coordinator.node_lost(node, &requests, now_ms);
    }

    /// Records that a connection to or from `node` has been established.
    pub fn connected(&self, node: &NodeName) {
        self.peers.connected(node);
        self.coordinator.connection_opened(node);
    }

    /// Records that the connection to `node` was lost or refused. Gossip still decides liveness,
    /// but calls of services try other owners first, and clients are not directed to the node for a
    /// while.
    pub fn connection_lost(&self, node: &NodeName) {
        if self.view().ring().members.contains_key(node) {
            self.peers.connection_lost(node);
            self.coordinator.connection_closed(node);
        }
    }

    /// Submits an operator request to the ring state machine, on this node or on the claimant.
    pub fn admin(&self, request: AdminRequest, done: Done<Result<AdminReply, AdminError>>) {
        self.admin_for(Caller::Node, request, done);
    }

    /// Like [`NodeCore::admin`], and names `caller` in the log.
    #[doc(hidden)]
    pub fn admin_for(
        &self,
        caller: Caller,
        request: AdminRequest,
        done: Done<Result<AdminReply, AdminError>>,
    ) {
        if matches!(request, AdminRequest::Join { .. }) && self.view().ring().members.len() == 1 {
            return self.join_gate.join(caller, request, done);
        }
        self.ring_requests.submit(caller, request, done);
    }

    /// Runs timers and periodic work. Call it about twenty times per second.
    pub fn tick(self: &Arc<Self>) {
        let now_ms = self.node.now_ms();
        if self.clock.detect_step() {
            self.peers.probe_all();
        }
        self.peers
            .review_untried(|node| self.set_liveness(node, false));
        self.peers.review_newcomers(now_ms);
        self.coordinator.tick(now_ms);
        self.node.run_deferred();
        self.clock.review_purging();
        self.host().tick();
        self.peers.probe_due(now_ms, self.coordinator.order());
        self.peers.check_health(now_ms, &self.clock);
        self.readiness.tick();
        self.queries.expire(now_ms);
        self.flusher.tick();
        self.replica_changes
            .tick(now_ms, &self.view(), &self.queries, &self.ring_requests);
        self.ring_requests.fail_overdue(now_ms);
        self.node.send_ring_event(Event::Tick);
        if !self.view().serves() && self.host().is_empty() {
            self.node.send_ring_event(Event::Drained);
        }
    }
}

/// Executes the effects of the ring driver.
impl RingIo for NodeCore {
    fn send(&self, to: Target, message: ClusterMessage) {
        self.node.env().send_cluster(to, message);
    }

    fn adopt(&self, ring: Arc<Ring>) {
        self.peers.await_newcomers(&ring);
        self.node.env().adopted(&ring);
        let (joint, fault) = (self.coordinator.joint_quorums(), self.host().fault());
        self.catalog.update(&ring, fault, |before, table| {
            joint.follow(before, table, ring.replicas, self.now_ms());
        });
        self.host().adopt(ring);
        self.coordinator.rerouted(self.node.now_ms());
    }

    fn answer(&self, id: u64, result: Result<AdminReply, AdminError>) {
        self.ring_requests.complete(id, result);
    }

    fn publish(&self, state: GossipState) {
        self.node.env().publish(state);
    }

    fn left(&self) {
        self.node.env().left();
    }

    fn superseded(&self, may_return: bool) {
        self.node.env().superseded(may_return);
    }

    fn warn(&self, text: String) {
        self.node.env().warn(text);
    }

    fn not_saved(&self, reason: &str) {
        let description = format!("the ring cannot be saved: {reason}");
        let remedy = "free some space on the disk of node.data_dir, or repair it; the node recovers \
             automatically";
        if self
            .host()
            .alarms()
            .raise(AlarmKind::RingNotSaved, description, remedy)
        {
            let text = format!(
                "the ring cannot be saved, so this node does not take part in cluster changes: \
                 {reason}; {remedy}"
            );
            self.node.env().warn(text);
        }
    }

    fn saved_again(&self) {
        if self.host().alarms().clear(AlarmKind::RingNotSaved) {
            let text = "saved the ring; this node takes part in cluster changes again";
            self.node.env().warn(text.to_owned());
        }
    }
}

/// Forwards the vnode host's events. Its references are weak because its targets own the host.
struct HostEventForwarder {
    node: Weak<LocalNode>,
    coordinator: Weak<Coordinator>,
    services: Weak<ServiceRouter>,
    clock: Weak<ClockGuard>,
}

impl HostEventForwarder {
    fn notify_ring_driver(&self, event: Event) {
        if let Some(node) = self.node.upgrade() {
            node.send_ring_event(event);
        }
    }
}

impl HostEvents for HostEventForwarder {
    fn answered(&self, id: RequestId, from: &NodeName, reply: Answer, body: Bytes) {
        if let Some(coordinator) = self.coordinator.upgrade() {
            coordinator.answered(id, from, reply, body, coordinator.now());
        }
    }

    fn answered_batch(&self, from: &NodeName, answers: &Answers) {
        if let Some(coordinator) = self.coordinator.upgrade() {
            coordinator.answered_all(from, &mut answers.iter(), coordinator.now());
        }
    }

    fn move_ready(&self, partition: Partition, attempt: u32, to: &NodeName) {
        let Some(node) = self.node.upgrade() else {
            return;
        };
        let view = node.view();
        let incarnation_of = |name: &NodeName| view.ring().members.get(name).map(|m| m.incarnation);
        if let Some(incarnations) = incarnation_of(node.me()).zip(incarnation_of(to)) {
            node.send_ring_event(Event::MoveReady {
                partition,
                attempt,
                from: node.me().clone(),
                to: to.clone(),
                incarnations,
            });
        }
    }

    fn move_broken(&self, partition: Partition, attempt: u32) {
        self.notify_ring_driver(Event::MoveBroken { partition, attempt });
    }

    fn pull(&self, from: &NodeName) {
        self.notify_ring_driver(Event::Behind(from.clone()));
    }

    fn warn(&self, text: String) {
        if let Some(node) = self.node.upgrade() {
            node.env().warn(text);
        }
    }

    fn is_clock_disputed(&self) -> bool {
        let clock = self.clock.upgrade();
        clock.is_some_and(|clock| clock.check_drift().is_err())
    }

    fn do_members_support(&self, version: u16) -> bool {
        let parts = self.node.upgrade().zip(self.coordinator.upgrade());
        parts.is_some_and(|(node, coordinator)| {
            coordinator.versions().are_at_least(&node.view(), version)
        })
    }

    fn deliver(&self, service: ServiceId, delivery: Delivery, done: Delivered) {
        if let Some(services) = self.services.upgrade() {
            services.deliver(service, delivery, done);
        }
    }

    fn routes_anew(&self) {
        if let Some((node, coordinator)) = self.node.upgrade().zip(self.coordinator.upgrade()) {
            coordinator.rerouted(node.now_ms());
        }
    }
}

#[cfg(test)]
mod tests;
