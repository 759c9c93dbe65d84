//! The sockets, clocks and threads that a real node gives its state machines.
//!
//! Sockets for messages, the system's clocks, a thread for the ring's keeper, gossip for what others are told. It carries
//! and decides nothing.

use std::collections::BTreeMap;
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use rkv_kv::{Done, Surroundings};
use rkv_messages::message::{Envelope, Message};
use rkv_quorum::clock::Clock;
use rkv_ring::cluster::{ClusterMessage, Event, Facts, Target};
use rkv_ring::{ClusterId, NodeName, Refusal, Ring};
use rkv_vnode::World;
use rkv_wire::handshake::PeerInfo;
use rkv_wire::tcp::TcpTransport;
use rkv_wire::transport::Peer;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::address_book::AddressBook;
use crate::gossip::Chat;
use crate::node::Ending;
use crate::presence::Presence;
use crate::strong::Strong;
use crate::twins::Twins;

/// Time does not begin at 0: one before the start must be expressible.
const BEFORE_START_US: u64 = 10_000_000;

/// The world of one node.
pub(crate) struct RealWorld {
    me: NodeName,
    started: Instant,
    clock: Arc<Clock>,
    transport: Arc<TcpTransport>,
    /// Where each node is reached: from the ring, gossip and connections.
    peers: ArcSwap<AddressBook>,
    /// The cluster of each node that gossip has spoken of.
    clusters: parking_lot::Mutex<BTreeMap<NodeName, (ClusterId, bool)>>,
    /// The latest version of the ring that each node reads, as it says itself: it tells how old its program is.
    reads: parking_lot::Mutex<BTreeMap<NodeName, u16>>,
    keeper: parking_lot::Mutex<Sender<Event>>,
    /// Gossip ends with the node, however long this lives.
    gossip: OnceLock<Weak<Chat>>,
    /// The strong keyspaces, once they are there.
    strong: OnceLock<Weak<Strong>>,
    /// What is to be published, until gossip is there.
    facts: parking_lot::Mutex<Option<Facts>>,
    ending: watch::Sender<Option<Ending>>,
    /// Who is there.
    pub(crate) presence: Presence,
    /// Other processes with this node's identity.
    pub(crate) twins: Twins,
    runtime: Handle,
}

impl RealWorld {
    /// A world that can speak and not yet hear; `ending` is told when this node is to end by itself.
    pub(crate) fn new(
        me: NodeName,
        clock: Arc<Clock>,
        transport: Arc<TcpTransport>,
        keeper: Sender<Event>,
        ending: watch::Sender<Option<Ending>>,
    ) -> RealWorld {
        RealWorld {
            me,
            started: Instant::now(),
            clock,
            transport,
            peers: ArcSwap::default(),
            clusters: parking_lot::Mutex::default(),
            reads: parking_lot::Mutex::default(),
            keeper: parking_lot::Mutex::new(keeper),
            gossip: OnceLock::new(),
            strong: OnceLock::new(),
            facts: parking_lot::Mutex::new(None),
            ending,
            presence: Presence::default(),
            twins: Twins::default(),
            runtime: Handle::current(),
        }
    }

    /// This node is to end.
    pub(crate) fn end(&self, why: Ending) {
        self.ending.send_replace(Some(why));
    }

    /// This node's name.
    pub(crate) fn me(&self) -> &NodeName {
        &self.me
    }

    /// Runs a task beside the node.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// From now on `gossip` tells others what this node publishes.
    pub(crate) fn gossip_is(&self, gossip: &Arc<Chat>) {
        self.gossip.get_or_init(|| Arc::downgrade(gossip));
        if let Some(facts) = self.facts.lock().take() {
            gossip.publish(facts);
        }
    }

    /// From now on `strong` serves strong keyspaces.
    pub(crate) fn strong_is(&self, strong: &Arc<Strong>) {
        self.strong.get_or_init(|| Arc::downgrade(strong));
    }

    /// The strong keyspaces of this node.
    pub(crate) fn strong(&self) -> Option<Arc<Strong>> {
        self.strong.get()?.upgrade()
    }

    fn gossip(&self) -> Option<Arc<Chat>> {
        self.gossip.get()?.upgrade()
    }

    /// `node` reads rings up to this version.
    pub(crate) fn heard_reads(&self, node: &NodeName, version: u16) {
        self.reads.lock().insert(node.clone(), version);
    }

    /// Whether the program of `node` knows the messages that came with strong keyspaces.
    pub(crate) fn reads_new_messages(&self, node: &NodeName) -> bool {
        self.reads(node, 2)
    }

    /// Whether its program is known to read this version.
    pub(crate) fn reads(&self, node: &NodeName, version: u16) -> bool {
        self.reads
            .lock()
            .get(node)
            .is_some_and(|reads| *reads >= version)
    }

    /// `node` is reached at `address`.
    pub(crate) fn heard_address(&self, node: &NodeName, address: &str) {
        if self.peers.load().is_new(node, address) {
            self.update_peers(|peers| peers.insert(node, address));
        }
    }

    /// Takes over the addresses that `ring` has changed.
    pub(crate) fn listed_addresses(&self, ring: &Ring) {
        let members = ring.members.iter();
        let listed = members.map(|(name, member)| (name.clone(), member.addresses.peer.clone()));
        let listed: BTreeMap<_, _> = listed.collect();
        if *self.peers.load().listed() != listed {
            self.update_peers(|peers| peers.set_listed(listed.clone()));
        }
    }

    fn update_peers(&self, change: impl Fn(&mut AddressBook)) {
        self.peers.rcu(|peers| {
            let mut peers = AddressBook::clone(peers);
            change(&mut peers);
            peers
        });
    }

    /// Where `node` is reached.
    pub(crate) fn address_of(&self, node: &NodeName) -> Option<String> {
        let known = self.peers.load();
        known.get(node).map(|peer| peer.address.clone())
    }

    /// `node` is in that cluster; `is_asked`: its ring lists other nodes.
    pub(crate) fn heard_cluster(&self, node: &NodeName, cluster: ClusterId, is_asked: bool) {
        let told = (cluster, is_asked);
        self.clusters.lock().insert(node.clone(), told);
    }

    /// Whether `node` is in a cluster with another that was heard of, or will be, as it was asked; none: it was not heard of itself.
    pub(crate) fn has_company(&self, node: &NodeName) -> Option<bool> {
        let clusters = self.clusters.lock();
        let (cluster, is_asked) = clusters.get(node)?;
        let mut others = clusters.iter().filter(|(name, _)| *name != node);
        Some(*is_asked || others.any(|(_, (other, _))| other == cluster))
    }

    /// By which peers are reached.
    pub(crate) fn transport(&self) -> Arc<TcpTransport> {
        self.transport.clone()
    }

    /// Who is reached at `address`.
    pub(crate) fn node_at(&self, address: &str) -> Option<NodeName> {
        let known = self.peers.load();
        let found = known.at(address).next();
        found.map(|peer| peer.name.clone())
    }

    fn envelope(&self, message: Message) -> Envelope {
        Envelope {
            clock: self.clock.reading(self.wall_ms()),
            message,
        }
    }

    /// Answers a client, on the connection that it came by.
    pub(crate) fn reply(&self, client: &PeerInfo, message: Message) {
        self.transport.send(&client.peer(), self.envelope(message));
    }

    /// Sends to whoever is at `address`: its name is found out first. What is for a namesake of somebody known does not go
    /// the way to that one.
    fn send_to_address(&self, address: String, message: ClusterMessage) {
        let known = self.peers.load_full();
        let envelope = self.envelope(Message::Cluster(Box::new(message)));
        // Another node may have taken over the address of one that is down.
        let only = known.only_at(&address);
        if let Some(peer) = only.filter(|peer| !self.presence.is_down(&peer.name)) {
            return self.transport.send(peer, envelope);
        }
        let is_known = known.at(&address).next().is_some();
        let transport = self.transport.clone();
        let keeper = self.keeper.lock().clone();
        self.runtime.spawn(async move {
            match transport.connect(&address).await {
                Ok(peer) => {
                    let known = known.get(&peer.name);
                    let name = match known.is_some_and(|known| known.address != address) {
                        true => peer.life(),
                        false => peer.name,
                    };
                    transport.send(&Peer { name, address }, envelope);
                }
                Err(error) => {
                    // The failure detector has already reported a known node.
                    if !is_known {
                        tracing::warn!(address, %error, "cannot reach a peer address");
                    }
                    let refusal = match error.is_wrong_secret() {
                        true => Some(Refusal::WrongSecret),
                        false => error.is_nobody().then(|| Refusal::NotReachable {
                            node: address.as_str().into(),
                        }),
                    };
                    if let Some(refusal) = refusal {
                        // A keeper that is gone is one that stops: nobody waits for it.
                        let _ = keeper.send(Event::TurnedAway { address, refusal });
                    }
                }
            }
        });
    }
}

impl World for RealWorld {
    fn now_ms(&self) -> u64 {
        self.now_us() / 1_000
    }

    fn now_us(&self) -> u64 {
        BEFORE_START_US + self.started.elapsed().as_micros() as u64
    }

    fn wall_ms(&self) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        now.map_or(0, |since| since.as_millis() as u64)
    }

    fn send(&self, to: &NodeName, message: Message) {
        if let Some(peer) = self.peers.load().get(to) {
            self.transport.send(peer, self.envelope(message));
        }
    }
}

impl Surroundings for RealWorld {
    fn tell_keeper(&self, event: Event) {
        // A node may go when its groups have let it go too.
        if matches!(event, Event::Drained) && self.strong().is_some_and(|it| !it.may_go()) {
            return;
        }
        // A keeper that is gone is one that stops: nobody waits for it.
        let _ = self.keeper.lock().send(event);
    }

    fn send_cluster(&self, to: Target, message: ClusterMessage) {
        match to {
            Target::Node(name) => self.send(&name, Message::Cluster(Box::new(message))),
            Target::Address(address) => self.send_to_address(address, message),
        }
    }

    fn publish(&self, facts: Facts) {
        match self.gossip() {
            Some(gossip) => gossip.publish(facts),
            None => *self.facts.lock() = Some(facts),
        }
    }

    fn adopted(&self, ring: &Arc<Ring>) {
        self.listed_addresses(ring);
        if let Some(gossip) = self.gossip() {
            gossip.ring_is(&self.me, ring);
        }
        tracing::info!(
            epoch = ring.epoch.0,
            moves = ring.moves.len(),
            "ring adopted"
        );
    }

    fn hold_strong_writes(&self, hold: bool) {
        if let Some(strong) = self.strong() {
            strong.hold_writes(hold);
        }
    }

    fn reject_strong_requests(&self, reject: bool) {
        if let Some(strong) = self.strong() {
            strong.join_gate.set_closed(reject);
        }
    }

    fn strong_keys(&self, done: Done<Vec<String>>) {
        match self.strong() {
            Some(strong) => strong.keyspaces_with_keys(done),
            None => done(Vec::new()),
        }
    }

    fn left(&self) {
        self.end(Ending::LetGo);
    }

    fn superseded(&self, may_return: bool) {
        self.end(Ending::Superseded { may_return });
    }

    fn warn(&self, text: String) {
        tracing::warn!("{text}");
    }
}
