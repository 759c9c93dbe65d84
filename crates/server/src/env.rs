//! The production environment of a node's state machines.
//!
//! It provides sockets for messages, the system clocks, the channel to the ring driver, and gossip.
//! It performs I/O and makes no decisions. `address_book` has the addresses of the other nodes,
//! and `liveness` tracks which of them are up.

mod address_book;
mod handler_pool;
pub(crate) mod liveness;

use std::collections::BTreeMap;
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use rkv_kv::{Done, Environment};
use rkv_messages::message::{Envelope, Lane, Message};
use rkv_quorum::clock::Clock;
use rkv_ring::cluster::{ClusterMessage, Event, GossipState, Target};
use rkv_ring::discovery::{Contact, Seed, SeedState};
use rkv_ring::{AdminError, Incarnation, NodeName, Ring};
use rkv_storage::DeferredWakeup;
use rkv_vnode::World;
use rkv_wire::handshake::PeerInfo;
use rkv_wire::tcp::TcpTransport;
use rkv_wire::transport::Peer;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::clock::MonotonicClock;
use crate::env::address_book::AddressBook;
use crate::env::handler_pool::HandlerPool;
use crate::env::liveness::Liveness;
use crate::gossip::Gossip;
use crate::membership::forks::ForkGuard;
use crate::raft::Strong;
use crate::shutdown::reason::StopReason;
use crate::task;

/// Timeout for reading the keys that a join would discard.
const JOIN_CHECK_TIMEOUT_MS: u64 = 5_000;

/// The environment of one node.
pub(crate) struct NodeEnv {
    me: NodeName,
    pub(crate) monotonic: MonotonicClock,
    clock: Arc<Clock>,
    transport: Arc<TcpTransport>,
    /// The peer addresses, learned from the ring, gossip and connections.
    peers: ArcSwap<AddressBook>,
    /// The incarnation and the cluster of each node known to gossip.
    clusters: parking_lot::Mutex<BTreeMap<NodeName, (Incarnation, SeedState)>>,
    /// The highest ring version that each node can read, which indicates its program version.
    ring_versions: parking_lot::Mutex<BTreeMap<NodeName, u16>>,
    ring_driver: parking_lot::Mutex<Sender<Event>>,
    /// Weak, so that gossip stops with the node even if this struct outlives it.
    gossip: OnceLock<Weak<Gossip>>,
    /// The Raft keyspaces, once they have started.
    strong: OnceLock<Weak<Strong>>,
    /// The state to publish once gossip has started.
    unpublished: parking_lot::Mutex<Option<GossipState>>,
    stop_reason: watch::Sender<Option<StopReason>>,
    /// The liveness of the other nodes.
    pub(crate) liveness: Liveness,
    pub(crate) forks: ForkGuard,
    runtime: Handle,
    handlers: HandlerPool,
}

impl NodeEnv {
    /// Creates an environment that can send but does not receive yet. `stop_reason` is notified
    /// when the node must stop on its own.
    pub(crate) fn new(
        me: NodeName,
        clock: Arc<Clock>,
        transport: Arc<TcpTransport>,
        ring_driver: Sender<Event>,
        stop_reason: watch::Sender<Option<StopReason>>,
        forks: ForkGuard,
    ) -> NodeEnv {
        NodeEnv {
            me,
            monotonic: MonotonicClock::start(),
            clock,
            transport,
            peers: ArcSwap::default(),
            clusters: parking_lot::Mutex::default(),
            ring_versions: parking_lot::Mutex::default(),
            ring_driver: parking_lot::Mutex::new(ring_driver),
            gossip: OnceLock::new(),
            strong: OnceLock::new(),

            unpublished: parking_lot::Mutex::new(None),
            stop_reason,
            liveness: Liveness::default(),
            forks,
            runtime: Handle::current(),
            handlers: HandlerPool::new(Handle::current()),
        }
    }

    /// Signals that the node must stop.
    pub(crate) fn end(&self, reason: StopReason) {
        self.stop_reason.send_replace(Some(reason));
    }

    /// Returns this node's name.
    pub(crate) fn me(&self) -> &NodeName {
        &self.me
    }

    /// Spawns a task on the node's runtime.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        task::spawn_on(&self.runtime, task);
    }

    /// Attaches gossip and publishes any pending state.
    pub(crate) fn attach_gossip(&self, gossip: &Arc<Gossip>) {
        self.gossip.get_or_init(|| Arc::downgrade(gossip));
        if let Some(ring_state) = self.unpublished.lock().take() {
            gossip.publish(ring_state);
        }
    }

    /// Attaches the Raft keyspaces.
    pub(crate) fn attach_strong(&self, strong: &Arc<Strong>) {
        self.strong.get_or_init(|| Arc::downgrade(strong));
    }

    /// Returns the Raft keyspaces. `None` before they start and after they are dropped.
    pub(crate) fn strong(&self) -> Option<Arc<Strong>> {
        self.strong.get()?.upgrade()
    }

    fn gossip(&self) -> Option<Arc<Gossip>> {
        self.gossip.get()?.upgrade()
    }

    /// Records the highest ring version that `node` can read.
    pub(crate) fn record_ring_version(&self, node: &NodeName, version: u16) {
        self.ring_versions.lock().insert(node.clone(), version);
    }

    /// Returns whether `node` is known to read rings of `version`.
    pub(crate) fn reads(&self, node: &NodeName, version: u16) -> bool {
        self.ring_versions
            .lock()
            .get(node)
            .is_some_and(|reads| *reads >= version)
    }

    /// Returns whether `node` runs the first release and `message` is unknown to it. It would close
    /// the connection, which fails the requests in flight. Senders check for later additions.
    fn cannot_decode(&self, node: &NodeName, message: &Message) -> bool {
        matches!(message, Message::Raft { .. } | Message::Redis { .. })
            && self.ring_versions.lock().get(node) == Some(&1)
    }

    /// Records the address of `node`.
    pub(crate) fn record_address(&self, node: &NodeName, address: &str) {
        if self.peers.load().is_new(node, address) {
            self.update_peers(|peers| peers.insert(node, address));
        }
    }

    /// Applies the address changes in `ring`.
    pub(crate) fn record_ring_addresses(&self, ring: &Ring) {
        let members = ring.members.iter();
        let ring_addresses =
            members.map(|(name, member)| (name.clone(), member.addresses.peer.clone()));
        let ring_addresses: BTreeMap<_, _> = ring_addresses.collect();
        if *self.peers.load().ring_addresses() != ring_addresses {
            self.update_peers(|peers| peers.set_ring_addresses(ring_addresses.clone()));
        }
    }

    fn update_peers(&self, change: impl Fn(&mut AddressBook)) {
        self.peers.rcu(|peers| {
            let mut peers = AddressBook::clone(peers);
            change(&mut peers);
            peers
        });
    }

    /// Returns the address of `node`.
    pub(crate) fn address_of(&self, node: &NodeName) -> Option<String> {
        let address_book = self.peers.load();
        address_book.get(node).map(|peer| peer.address.clone())
    }

    /// Records the cluster of `node`, and whether it accepts data requests.
    pub(crate) fn record_cluster(
        &self,
        node: &NodeName,
        ring_state: GossipState,
        is_serving: Option<bool>,
    ) {
        let state = SeedState {
            cluster: ring_state.cluster,
            has_peers: ring_state.is_asked,
            is_serving,
        };
        let entry = (ring_state.incarnation, state);
        self.clusters.lock().insert(node.clone(), entry);
    }

    /// Returns the state of `peer`. `None` if gossip has not reported on its incarnation.
    pub(crate) fn seed_state(&self, peer: &PeerInfo) -> Option<SeedState> {
        let clusters = self.clusters.lock();
        let (incarnation, mut state) = *clusters.get(&peer.name)?;
        // Older versions report peers only while a join is staged.
        let mut others = clusters.iter().filter(|(name, _)| **name != peer.name);
        state.has_peers |= others.any(|(_, (_, other))| other.cluster == state.cluster);
        (incarnation == peer.incarnation).then_some(state)
    }

    /// Returns the other nodes that gossip reports as up, whichever cluster they belong to.
    pub(crate) fn gossiped_nodes(&self) -> Vec<Contact> {
        let clusters = self.clusters.lock().clone();
        let live = clusters
            .into_iter()
            .filter(|(name, _)| self.liveness.is_heard(name));
        let contacts = live.filter_map(|(name, (incarnation, state))| {
            Some(Contact {
                seed: Seed::Node {
                    name: name.clone(),
                    incarnation,
                    state: Some(state),
                },
                address: self.address_of(&name)?,
                name,
            })
        });
        contacts.collect()
    }

    /// Returns the peer transport.
    pub(crate) fn transport(&self) -> Arc<TcpTransport> {
        self.transport.clone()
    }

    /// Returns a node that is known at `address`.
    pub(crate) fn node_at(&self, address: &str) -> Option<NodeName> {
        let address_book = self.peers.load();
        let peer = address_book.at(address).next();
        peer.map(|peer| peer.name.clone())
    }

    pub(crate) fn envelope(&self, message: Message) -> Envelope {
        Envelope {
            clock: self.clock.reading(self.wall_ms()),
            message,
        }
    }

    /// Sends the branch of this node's ring to `peer`.
    pub(crate) fn announce_branch(&self, peer: &NodeName) {
        self.send(peer, self.forks.announcement());
    }

    /// Sends a reply on the client's own connection.
    pub(crate) fn reply(&self, client: &PeerInfo, message: Message) {
        self.transport.send(&client.peer(), self.envelope(message));
    }

    /// Sends a message to every client that is connected over TCP.
    pub(crate) fn notify_clients(&self, message: Message) {
        self.transport.send_to_clients(&self.envelope(message));
    }

    /// Sends a message to the node at `address`, connecting first to learn its name if necessary.
    /// If it only shares its name with a known node at another address, the message does not use
    /// that node's connection.
    fn send_to_address(&self, address: String, message: ClusterMessage) {
        let address_book = self.peers.load_full();
        let envelope = self.envelope(Message::Cluster(Box::new(message)));
        // Another node may have taken over the address of one that is down.
        let only = address_book.only_at(&address);
        if let Some(peer) = only.filter(|peer| !self.liveness.is_down(&peer.name)) {
            return self.transport.send(peer, envelope);
        }
        let is_known = address_book.at(&address).next().is_some();
        let transport = self.transport.clone();
        let ring_driver = self.ring_driver.lock().clone();
        task::spawn_on(&self.runtime, async move {
            match transport.connect(&address).await {
                Ok(peer) => {
                    let to = match address_book.get(&peer.name) {
                        // The address is an alias of a node that is connected already.
                        Some(recorded) if transport.reaches(&peer) => recorded.clone(),
                        Some(recorded) if recorded.address != address => Peer {
                            name: peer.life(),
                            address,
                        },
                        _ => Peer {
                            name: peer.name,
                            address,
                        },
                    };
                    transport.send(&to, envelope);
                }
                Err(error) => {
                    // The failure detector has already reported a known node.
                    if !is_known {
                        tracing::warn!(
                            target: "rkv_server::world",
                            address, %error, "failed to connect to a peer address"
                        );
                    }
                    let rejection = match error.is_wrong_secret() {
                        true => Some(AdminError::WrongSecret),
                        false => error.is_nobody().then(|| AdminError::NotReachable {
                            node: address.as_str().into(),
                        }),
                    };
                    if let Some(rejection) = rejection {
                        // Sending fails only during shutdown, when the event no longer matters.
                        let _ = ring_driver.send(Event::TurnedAway {
                            address,
                            refusal: rejection,
                        });
                    }
                }
            }
        });
    }
}

impl World for NodeEnv {
    fn now_ms(&self) -> u64 {
        self.monotonic.now_ms()
    }

    fn now_us(&self) -> u64 {
        self.monotonic.now_us()
    }

    fn wall_ms(&self) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        now.map_or(0, |since| since.as_millis() as u64)
    }

    fn send(&self, to: &NodeName, message: Message) {
        if let Some(peer) = self.peers.load().get(to)
            && !self.cannot_decode(to, &message)
        {
            self.transport.send(peer, self.envelope(message));
        }
    }

    fn defer(&self, work: Box<dyn FnOnce() + Send>) {
        // Outside of a task, nothing says that the thread's runtime is running.
        if tokio::task::try_id().is_some()
            && let Ok(runtime) = Handle::try_current()
        {
            task::spawn_on(&runtime, async {
                tokio::task::yield_now().await;
                work();
            });
        } else {
            work();
        }
    }

    fn resume(&self, work: Box<dyn FnOnce() + Send>) {
        task::spawn_on(&self.runtime, async { work() });
    }

    fn spawn(&self, task: rkv_vnode::Task) {
        self.handlers.spawn(Box::new(|| task.run()));
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.handlers.spawn(work);
    }

    fn spawn_future(&self, future: BoxFuture<'static, ()>, timeout_ms: Option<u64>) {
        let timeout = timeout_ms.map_or(Duration::MAX, Duration::from_millis);
        self.handlers.spawn_future(future, timeout);
    }

    fn wake_writer_soon(&self, wakeup: DeferredWakeup) {
        self.defer(Box::new(|| drop(wakeup)));
    }
}

impl Environment for NodeEnv {
    fn yield_to_others(&self, work: Box<dyn FnOnce() + Send>) {
        self.spawn(async {
            // A new task would run next on this thread, before any socket is polled.
            tokio::task::yield_now().await;
            work();
        });
    }

    fn send_delay_ms(&self, to: &NodeName, lane: Lane) -> u64 {
        self.transport.send_delay(to, lane).as_millis() as u64
    }

    fn tell_keeper(&self, event: Event) {
        // A node may leave only after its Raft groups have removed it too.
        if matches!(event, Event::Drained) && self.strong().is_some_and(|it| !it.may_go()) {
            return;
        }
        // Sending fails only during shutdown, when the event no longer matters.
        let _ = self.ring_driver.lock().send(event);
    }

    fn send_cluster(&self, to: Target, message: ClusterMessage) {
        match to {
            Target::Node(name) => self.send(&name, Message::Cluster(Box::new(message))),
            Target::Address(address) => self.send_to_address(address, message),
        }
    }

    fn publish(&self, ring_state: GossipState) {
        match self.gossip() {
            Some(gossip) => gossip.publish(ring_state),
            None => *self.unpublished.lock() = Some(ring_state),
        }
    }

    fn adopted(&self, ring: &Arc<Ring>) {
        self.forks.adopt(ring);
        self.record_ring_addresses(ring);
        if let Some(strong) = self.strong() {
            strong.adopt(ring, crate::standby::is_standby(ring));
        }
        if let Some(gossip) = self.gossip() {
            gossip.ring_is(&self.me, ring);
        }
        tracing::info!(
            target: "rkv_server::world",
            epoch = ring.epoch.0,
            handoffs = ring.moves.len(),
            "adopted a new ring"
        );
    }

    fn hold_strong_writes(&self, hold: bool) {
        if let Some(strong) = self.strong() {
            strong.hold_writes(hold);
        }
    }

    fn reject_strong_requests(&self, reject: bool) {
        if let Some(strong) = self.strong() {
            strong.gateway().set_awaits_join(reject);
        }
    }

    fn strong_keys(&self, done: Done<Vec<String>>) {
        match self.strong() {
            Some(strong) => strong.keyspaces_with_keys(self.now_ms() + JOIN_CHECK_TIMEOUT_MS, done),
            None => done(Vec::new()),
        }
    }

    fn left(&self) {
        self.end(StopReason::LetGo);
    }

    fn superseded(&self, may_return: bool) {
        self.end(StopReason::Superseded { may_return });
    }

    fn warn(&self, text: String) {
        tracing::warn!(target: "rkv_server::world", "{text}");
    }
}
