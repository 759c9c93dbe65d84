//! Six nodes in one thread, with a virtual clock and a network that can be partitioned.
//!
//! The nodes 0, 1 and 2 own every key. The others are fallbacks.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;
use rkv_kv::test_node::{memory_store, single_node_ring};
use rkv_kv::{Done, Environment, Keyspace, KvError, KvService, NodeCore, NodeLimits};
use rkv_messages::message::{Envelope, Message};
use rkv_quorum::clock::{Clock, Drift};
use rkv_quorum::policy::Defaults;
use rkv_ring::cluster::{ClusterMessage, Event, GossipState, Target};
use rkv_ring::keyspace::Settings;
use rkv_ring::{KeyspaceChange, Member, NodeName, Ring, Status};
use rkv_storage::Store;
use rkv_vnode::test_ring::SETTINGS;
use rkv_vnode::{BootKind, Host, World};

pub(super) const NODES: usize = 6;
const TICK_MS: u64 = 50;
const TIMEOUT_MS: u64 = 30_000;

#[derive(Default)]
struct Network {
    now_ms: AtomicU64,
    queue: Mutex<VecDeque<(usize, usize, Message)>>,
}

struct NodeWorld(usize, Arc<Network>);

impl World for NodeWorld {
    fn now_ms(&self) -> u64 {
        self.1.now_ms.load(Ordering::Relaxed)
    }

    fn wall_ms(&self) -> u64 {
        1_000_000 + self.now_ms()
    }

    fn send(&self, to: &NodeName, message: Message) {
        let to = to.as_str()[1..].parse().unwrap();
        self.1.queue.lock().push_back((self.0, to, message));
    }
}

impl Environment for NodeWorld {
    fn tell_keeper(&self, _: Event) {}
    fn send_cluster(&self, _: Target, _: ClusterMessage) {}
    fn publish(&self, _: GossipState) {}
    fn adopted(&self, _: &Arc<Ring>) {}
    fn left(&self) {}
    fn warn(&self, _: String) {}
}

fn name(node: usize) -> NodeName {
    format!("n{node}").into()
}

pub(super) struct Cluster {
    network: Arc<Network>,
    ring: Arc<Ring>,
    nodes: Vec<Arc<NodeCore>>,
    /// The nodes on one side of the partition. Empty if there is none.
    side: Vec<usize>,
    /// The nodes that reach no other node.
    isolated: Vec<usize>,
    /// The nodes that stand still. Messages to them wait in their open connections.
    stalled: Vec<usize>,
    boots: u64,
    /// The time at which the nodes will notice the latest change of the network.
    detect_at_ms: Option<u64>,
}

impl Cluster {
    /// Starts a cluster with the keyspace `test`.
    pub(super) fn start(properties: &[(&str, &str)]) -> Cluster {
        let mut ring = single_node_ring("n0", 8);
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
            network: Arc::default(),
            ring: Arc::new(ring),
            nodes: Vec::new(),
            side: Vec::new(),
            isolated: Vec::new(),
            stalled: Vec::new(),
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
        let world = Arc::new(NodeWorld(node, self.network.clone()));
        let settings = rkv_vnode::Settings { boot, ..SETTINGS };
        let (ring, services) = (self.ring.clone(), vec![Arc::new(KvService) as _]);
        let host = Host::open(
            name(node),
            ring,
            services,
            store,
            world.clone(),
            settings,
            kind,
        );
        NodeCore::start(
            host.unwrap(),
            world,
            Arc::new(Clock::new(boot, 500)),
            Drift::new(500),
            Keyspace::default_with(Defaults::default()),
            NodeLimits::default(),
            boot,
        )
    }

    /// Kills a node and restarts it with its data. Its replicas are still catching up on return.
    pub(super) fn restart(&mut self, node: usize) {
        let store = self.nodes[node].host().store().clone();
        self.nodes[node] = self.boot(node, store, BootKind::Intact);
        self.detect();
    }

    /// Separates `side` from the other nodes, and lets all nodes notice.
    pub(super) fn partition(&mut self, side: &[usize]) {
        self.side = side.to_vec();
        self.detect();
        self.pass(TICK_MS);
    }

    /// Like [`Cluster::partition`], but requests hang for a second until the nodes notice.
    pub(super) fn partition_silently(&mut self, side: &[usize]) {
        self.side = side.to_vec();
        self.detect_at_ms = Some(self.now_ms() + 1_000);
    }

    /// Cuts all links of `nodes` until the next call, regardless of any partition.
    pub(super) fn isolate(&mut self, nodes: &[usize]) {
        self.isolated = nodes.to_vec();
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
        self.detect_at_ms = Some(self.now_ms() + 1_000);
    }

    /// Ends the partition and waits until all hints are delivered.
    pub(super) fn heal(&mut self) {
        self.partition(&[]);
        self.pass(3_000);
        let is_busy = |node: &Arc<NodeCore>| !node.host().is_drained();
        assert!(!self.nodes[3..].iter().any(is_busy), "hints remain");
    }

    /// Flushes the keyspace on the side that does not contain the nodes given to
    /// [`Cluster::partition`]. The others learn of it in [`Cluster::spread_ring`].
    pub(super) fn flush(&mut self) {
        self.pass(TICK_MS);
        let mut ring = (*self.ring).clone();
        let (keyspace, _) = ring.keyspaces.named("test").unwrap();
        ring.keyspaces
            .raise(keyspace, self.nodes[0].clock_reading());
        ring.epoch.0 += 1;
        self.ring = Arc::new(ring);
        for node in (0..NODES).filter(|node| !self.side.contains(node)) {
            self.nodes[node].host().adopt(self.ring.clone());
        }
        self.pass(TICK_MS);
    }

    /// Makes all nodes adopt the latest ring.
    pub(super) fn spread_ring(&mut self) {
        for node in &self.nodes {
            node.host().adopt(self.ring.clone());
        }
    }

    fn is_linked(&self, one: usize, other: usize) -> bool {
        let is_isolated = self.isolated.contains(&one) || self.isolated.contains(&other);
        !is_isolated && self.side.contains(&one) == self.side.contains(&other)
    }

    fn detect(&mut self) {
        self.detect_at_ms = None;
        for (at, node) in self.nodes.iter().enumerate() {
            for other in (0..NODES).filter(|other| *other != at) {
                let is_up = self.is_linked(at, other) && !self.stalled.contains(&other);
                node.suspect(&name(other), is_up);
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.network.now_ms.load(Ordering::Relaxed)
    }

    pub(super) fn wall_ms(&self) -> u64 {
        self.nodes[0].wall_ms()
    }

    fn deliver(&self) {
        while self.deliver_one() {}
    }

    /// Delivers the oldest message whose recipient runs. Returns whether there was one.
    pub(super) fn deliver_one(&self) -> bool {
        let mut queue = self.network.queue.lock();
        let at = queue.iter().position(|it| !self.stalled.contains(&it.1));
        let Some((from, to, message)) = at.and_then(|at| queue.remove(at)) else {
            return false;
        };
        drop(queue);
        if self.is_linked(from, to) {
            let clock = self.nodes[from].clock_reading();
            self.nodes[to].message(&name(from), Envelope { clock, message });
        }
        true
    }

    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(TICK_MS) {
            self.network.now_ms.fetch_add(TICK_MS, Ordering::Relaxed);
            if self
                .detect_at_ms
                .is_some_and(|at_ms| at_ms <= self.now_ms())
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
        request(node, &node.keyspace(Some("test")).unwrap(), done);
        receiver
    }

    /// Runs a request on `node`, and advances the clock until it completes.
    pub(super) fn run<T: Send + 'static>(
        &mut self,
        node: usize,
        request: impl FnOnce(&Arc<NodeCore>, &Keyspace, Done<Result<T, KvError>>),
    ) -> Result<T, KvError> {
        self.network.now_ms.fetch_add(1, Ordering::Relaxed);
        let receiver = self.submit(node, request);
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
