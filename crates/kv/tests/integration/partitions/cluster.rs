//! Six nodes in one thread, with a virtual clock and a network that can be partitioned.
//!
//! The nodes 0, 1 and 2 own every key. The others are fallbacks.

use std::sync::{Arc, mpsc};

use rkv_kv::test_node::{
    InTransit, TestNetwork, memory_store, open_host, single_node_ring, start_on,
};
use rkv_kv::{Done, Keyspace, KvError, NodeCore, NodeLimits};
use rkv_messages::message::{Envelope, Message};
use rkv_quorum::clock::Clock;
use rkv_ring::cluster::GossipState;
use rkv_ring::keyspace::Settings;
use rkv_ring::{KeyspaceChange, Member, NodeName, Ring, Status};
use rkv_storage::Store;
use rkv_vnode::BootKind;

pub(super) const NODES: usize = 6;
const TICK_MS: u64 = 50;
const TIMEOUT_MS: u64 = 30_000;

fn index(name: &NodeName) -> usize {
    name.as_str()[1..].parse().unwrap()
}

fn name(node: usize) -> NodeName {
    format!("n{node}").into()
}

pub(super) struct Cluster {
    network: Arc<TestNetwork>,
    ring: Arc<Ring>,
    nodes: Vec<Arc<NodeCore>>,
    /// The nodes on one side of the partition. Empty if there is none.
    side: Vec<usize>,
    /// The nodes that reach no other node.
    isolated: Vec<usize>,
    /// The nodes that stand still. Messages to them wait in their open connections.
    stalled: Vec<usize>,
    is_dropped: fn(&Message) -> bool,
    boots: u64,
    /// The time at which the nodes will notice the latest change of the network.
    detect_at_ms: Option<u64>,
}

impl Cluster {
    /// Starts a cluster with the keyspace `test`.
    pub(super) fn start(properties: &[(&str, &str)]) -> Cluster {
        Cluster::start_with(properties, true)
    }

    /// Like [`Cluster::start`], with `quorum=sloppy` unless `properties` have another.
    pub(super) fn sloppy(properties: &[(&str, &str)]) -> Cluster {
        Cluster::sloppy_with(properties, true)
    }

    /// Like [`Cluster::sloppy`]. Unless `is_upgraded` is set, the ring has no optional feature.
    pub(super) fn sloppy_with(properties: &[(&str, &str)], is_upgraded: bool) -> Cluster {
        Cluster::start_with(&[&[("quorum", "sloppy")], properties].concat(), is_upgraded)
    }

    fn start_with(properties: &[(&str, &str)], is_upgraded: bool) -> Cluster {
        let mut ring = single_node_ring("n0", 8);
        if is_upgraded {
            ring = ring.with_current_features();
        }
        for node in 1..NODES {
            let member = Member::for_test(node as u128 + 1, Status::Valid);
            ring.members.insert(name(node), member);
        }
        ring.rows.fill([0, 1, 2].map(name).to_vec());
        let change = KeyspaceChange::Create {
            name: "test".to_owned(),
            settings: Settings::of(properties),
        };
        ring.keyspaces = ring.keyspaces.after(&change, 3).unwrap();
        let mut cluster = Cluster {
            network: TestNetwork::with_virtual_time(),
            ring: Arc::new(ring),
            nodes: Vec::new(),
            side: Vec::new(),
            isolated: Vec::new(),
            stalled: Vec::new(),
            is_dropped: |_| false,
            boots: 0,
            detect_at_ms: None,
        };
        for node in 0..NODES {
            let node = cluster.boot(node, memory_store(), BootKind::Founded);
            cluster.nodes.push(node);
        }
        cluster.partition(&[]);
        cluster
    }

    fn boot(&mut self, node: usize, store: Arc<dyn Store>, kind: BootKind) -> Arc<NodeCore> {
        self.boots += 1;
        let boot = self.boots << 20;
        let env = Arc::new(self.network.attach(name(node)));
        let host = open_host(
            (name(node), boot),
            self.ring.clone(),
            store,
            env.clone(),
            kind,
        );
        let clock = Arc::new(Clock::new(boot, 500));
        start_on(host, boot, env, clock, NodeLimits::default())
    }

    /// Kills a node and restarts it with its data. Its replicas are still catching up on return.
    pub(super) fn restart(&mut self, node: usize) {
        let store = self.nodes[node].host().store().clone();
        self.nodes[node] = self.boot(node, store, BootKind::Intact);
        self.detect();
    }

    /// Restarts `nodes` as after a power failure. Those in `emptied` have lost all their data.
    pub(super) fn cut_power(&mut self, nodes: &[usize], emptied: &[usize]) {
        for node in nodes {
            let store = match emptied.contains(node) {
                true => memory_store(),
                false => self.nodes[*node].host().store().clone(),
            };
            self.nodes[*node] = self.boot(*node, store, BootKind::Lossy);
        }
        self.detect();
    }

    /// Tells all other nodes the highest ring version that `node` supports.
    pub(super) fn gossip_version(&self, node: usize, version: u16) {
        let state = GossipState {
            incarnation: self.ring.members[&name(node)].incarnation,
            boot: self.boots << 20,
            cluster: self.ring.cluster,
            lineage: self.ring.lineage,
            epoch: self.ring.epoch,
            digest: self.ring.digest(),
            reads: version,
            is_asked: true,
        };
        for other in (0..NODES).filter(|other| *other != node) {
            self.nodes[other].observe_gossip(&name(node), state);
        }
    }

    /// Tells all nodes that all others run this release.
    pub(super) fn gossip_current_versions(&self) {
        (0..NODES).for_each(|node| self.gossip_version(node, rkv_ring::RING_VERSION));
    }

    /// Drops the messages that satisfy `is_dropped`, until the next call.
    pub(super) fn drop_messages(&mut self, is_dropped: fn(&Message) -> bool) {
        self.is_dropped = is_dropped;
    }

    /// Separates `side` from the other nodes, and lets all nodes notice.
    pub(super) fn partition(&mut self, side: &[usize]) {
        self.side = side.to_vec();
        self.update_links();
        self.detect();
        self.pass(TICK_MS);
    }

    /// Like [`Cluster::partition`], but requests hang for a second until the nodes notice.
    pub(super) fn partition_silently(&mut self, side: &[usize]) {
        self.side = side.to_vec();
        self.update_links();
        self.detect_at_ms = Some(self.network.now_ms() + 1_000);
    }

    /// Cuts all links of `nodes` until the next call, regardless of any partition.
    pub(super) fn isolate(&mut self, nodes: &[usize]) {
        self.isolated = nodes.to_vec();
        self.update_links();
        self.detect();
    }

    /// Isolates `nodes` and closes their connections.
    pub(super) fn disconnect(&mut self, nodes: &[usize]) {
        self.isolate(nodes);
        for (node, gone) in (self.nodes.iter()).flat_map(|it| nodes.iter().map(move |at| (it, at)))
        {
            node.connection_lost(&name(*gone));
            node.unreachable(&name(*gone), &[]);
        }
    }

    /// Stops `nodes` and resumes all others. The failure detector notices after a second.
    pub(super) fn stall(&mut self, nodes: &[usize]) {
        self.stalled = nodes.to_vec();
        self.detect_at_ms = Some(self.network.now_ms() + 1_000);
    }

    /// Ends the partition and waits until all hints are delivered.
    pub(super) fn heal(&mut self) {
        self.partition(&[]);
        self.pass(3_000);
        let is_busy = |node: &Arc<NodeCore>| !node.host().is_empty();
        assert!(!self.nodes[3..].iter().any(is_busy), "hints remain");
    }

    /// Flushes the keyspace on the side that does not contain the nodes given to
    /// [`Cluster::partition`]. The others learn of it in [`Cluster::spread_ring`].
    pub(super) fn flush(&mut self) {
        self.pass(TICK_MS);
        let mut ring = (*self.ring).clone();
        let (keyspace, _) = ring.keyspaces.named("test").unwrap();
        ring.keyspaces
            .raise(keyspace, self.nodes[0].clock().reading());
        ring.epoch.0 += 1;
        self.ring = Arc::new(ring);
        for node in (0..NODES).filter(|node| !self.side.contains(node)) {
            self.nodes[node].host().adopt(self.ring.clone());
        }
        self.pass(TICK_MS);
    }

    /// Gives the ring the features of a new cluster.
    pub(super) fn upgrade(&mut self) {
        let mut ring = (*self.ring).clone().with_current_features();
        ring.epoch.0 += 1;
        self.ring = Arc::new(ring);
        self.spread_ring();
        self.pass(TICK_MS);
    }

    /// Makes all nodes adopt the latest ring.
    pub(super) fn spread_ring(&mut self) {
        for node in &self.nodes {
            node.host().adopt(self.ring.clone());
        }
    }

    fn update_links(&self) {
        self.network.cut_links(|from, to| {
            let (from, to) = (index(from), index(to));
            let is_isolated = self.isolated.contains(&from) || self.isolated.contains(&to);
            is_isolated || self.side.contains(&from) != self.side.contains(&to)
        });
    }

    fn detect(&mut self) {
        self.detect_at_ms = None;
        for (at, node) in self.nodes.iter().enumerate() {
            for other in (0..NODES).filter(|other| *other != at) {
                let is_up = self.network.is_linked(&name(at), &name(other))
                    && !self.stalled.contains(&other);
                node.suspect(&name(other), is_up);
            }
        }
    }

    pub(super) fn wall_ms(&self) -> u64 {
        self.nodes[0].wall_ms()
    }

    pub(super) fn node(&self, node: usize) -> &Arc<NodeCore> {
        &self.nodes[node]
    }

    /// Advances the clock without a tick.
    pub(super) fn advance(&self, ms: u64) {
        self.network.advance(ms);
    }

    /// See [`TestNetwork::in_one_turn`].
    pub(super) fn in_one_turn<T>(&self, requests: impl FnOnce() -> T) -> T {
        self.network.in_one_turn(requests)
    }

    pub(super) fn deliver(&self) {
        while self.deliver_one() {}
    }

    /// Delivers the oldest message whose recipient runs. Returns whether there was one.
    pub(super) fn deliver_one(&self) -> bool {
        let is_running = |to: &NodeName| !self.stalled.contains(&index(to));
        let message = self.network.take(is_running);
        message.map(|message| self.receive(message)).is_some()
    }

    fn receive(&self, (from, to, message): InTransit) {
        if !(self.is_dropped)(&message) {
            let clock = self.nodes[index(&from)].clock().reading();
            self.nodes[index(&to)].message(&from, Envelope { clock, message });
        }
    }

    /// Loses the messages that are in transit.
    pub(super) fn discard_messages(&self) {
        while self.network.take(|_| true).is_some() {}
    }

    /// Calls `meanwhile`, and delays the messages that are in transit until it has returned.
    pub(super) fn overtake<T>(&mut self, meanwhile: impl FnOnce(&mut Cluster) -> T) -> T {
        let delayed = Vec::from_iter(std::iter::from_fn(|| self.network.take(|_| true)));
        let result = meanwhile(self);
        delayed.into_iter().for_each(|it| self.receive(it));
        result
    }

    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(TICK_MS) {
            self.network.advance(TICK_MS);
            if self
                .detect_at_ms
                .is_some_and(|at_ms| at_ms <= self.network.now_ms())
            {
                self.detect();
            }
            for node in (0..NODES).filter(|node| !self.stalled.contains(node)) {
                self.nodes[node].tick();
            }
            self.deliver();
        }
    }

    /// Starts a request on `node`, and returns the receiver of its result.
    pub(super) fn submit<T: Send + 'static>(
        &self,
        node: usize,
        request: impl FnOnce(&Arc<NodeCore>, &Keyspace, Done<Result<T, KvError>>),
    ) -> mpsc::Receiver<Result<T, KvError>> {
        let (sender, receiver) = mpsc::channel();
        let done = Box::new(move |result| sender.send(result).unwrap());
        let node = &self.nodes[node];
        request(node, &node.catalog().keyspace(Some("test")).unwrap(), done);
        receiver
    }

    /// Runs a request on `node`, and advances the clock until it completes.
    pub(super) fn run<T: Send + 'static>(
        &mut self,
        node: usize,
        request: impl FnOnce(&Arc<NodeCore>, &Keyspace, Done<Result<T, KvError>>),
    ) -> Result<T, KvError> {
        self.network.advance(1);
        let receiver = self.submit(node, request);
        self.finish(&receiver)
    }

    /// Advances the clock until a submitted request completes.
    pub(super) fn finish<T>(&mut self, receiver: &mpsc::Receiver<T>) -> T {
        self.deliver();
        for _ in 0..TIMEOUT_MS / TICK_MS {
            if let Ok(result) = receiver.try_recv() {
                return result;
            }
            self.pass(TICK_MS);
        }
        panic!("the request did not complete");
    }
}
