//! Three nodes in one process, each of which owns every key. The first one serves Redis clients.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rkv_kv::test_node::TestNetwork;
use rkv_messages::message::Envelope;
use rkv_quorum::clock::Clock;
use rkv_ring::{Member, NodeName, Status};
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;

use super::*;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// The nodes and their network. No timer runs on them, so nothing is repaired in the background.
pub(super) struct ThreeNodes {
    network: Arc<TestNetwork>,
    nodes: Vec<Arc<NodeCore>>,
    /// The faults of each node's store.
    pub(super) disks: [Faults; 3],
    /// While set, messages stay in transit.
    pub(super) is_paused: AtomicBool,
    /// If not `None`, the total length of the debug output of the delivered messages.
    traffic: parking_lot::Mutex<Option<usize>>,
}

impl ThreeNodes {
    /// Starts the nodes, and a listener on the first. Requires a runtime with one thread.
    pub(super) async fn start() -> (Arc<ThreeNodes>, Running) {
        ThreeNodes::start_with(RedisConfig::default()).await
    }

    pub(super) async fn start_with(config: RedisConfig) -> (Arc<ThreeNodes>, Running) {
        let mut ring = ring().with_current_features();
        for (id, name) in (2..).zip(&NAMES[1..]) {
            let member = Member::for_test(id, Status::Valid);
            ring.members.insert((*name).into(), member);
        }
        let create = KeyspaceChange::Create {
            name: "w1".to_owned(),
            settings: keyspace::Settings::of(&[("collections", "true"), ("w", "1")]),
        };
        ring.keyspaces = ring.keyspaces.after(&create, 3).unwrap();
        ring.rows.fill(NAMES.map(NodeName::from).to_vec());
        let (ring, network) = (Arc::new(ring), TestNetwork::with_real_time());
        let disks = <[Faults; 3]>::default();
        let start = |(boot, (name, disk)): (u64, (&str, &Faults))| {
            test_node::start(
                (name.into(), boot),
                ring.clone(),
                Arc::new(Direct::new(Arc::new(Memory::new()), disk.clone())),
                Arc::new(network.attach(name.into())),
                Arc::new(Clock::new(boot, 500)),
                NodeLimits::default(),
            )
        };
        let nodes = Vec::from_iter((1..).zip(NAMES.into_iter().zip(&disks)).map(start));
        for node in &nodes {
            for name in NAMES.iter().filter(|it| **it != node.view().me().as_str()) {
                node.suspect(&(*name).into(), true);
            }
        }
        let dir = tempfile::tempdir().unwrap();
        let running = listen(vec![Handle::current()], nodes[0].clone(), config, dir).await;
        let cluster = Arc::new(ThreeNodes {
            network,
            nodes,
            disks,
            is_paused: AtomicBool::new(false),
            traffic: parking_lot::Mutex::new(None),
        });
        tokio::spawn(cluster.clone().run_network());
        (cluster, running)
    }

    async fn run_network(self: Arc<Self>) {
        let node = |name: &NodeName| {
            let at = NAMES.iter().position(|it| *it == name.as_str());
            &self.nodes[at.unwrap()]
        };
        loop {
            while let Some((from, to, message)) =
                self.network.take(|_| !self.is_paused.load(Relaxed))
            {
                if let Some(traffic) = &mut *self.traffic.lock() {
                    *traffic += format!("{message:?}").len();
                }
                let clock = node(&from).clock().reading();
                node(&to).message(&from, Envelope { clock, message });
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns whether the first node's replica has the string `key` of the keyspace `default`.
    pub(super) fn first_node_stores(&self, key: &str) -> bool {
        let node = &self.nodes[0];
        let keyspace = node.catalog().default_keyspace();
        let (_, store_key) = keyspace.locate(key.as_bytes());
        node.host().store().get(&store_key).unwrap().is_some()
    }

    /// Returns whether the first node coordinates a quorum request.
    pub(super) fn has_request_in_flight(&self) -> bool {
        self.nodes[0].coordinator().in_flight_bytes() > 0
    }

    /// Waits until it does.
    pub(super) async fn request_started(&self) {
        while !self.has_request_in_flight() {
            tokio::task::yield_now().await;
        }
    }

    /// Runs `requests`, and returns a measure of the data that the nodes have exchanged meanwhile.
    pub(super) async fn traffic_of(&self, requests: impl Future<Output = ()>) -> usize {
        *self.traffic.lock() = Some(0);
        requests.await;
        self.traffic.lock().take().unwrap()
    }
}
