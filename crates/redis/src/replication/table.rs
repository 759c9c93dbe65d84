//! The replicas that ROLE, INFO and Sentinel list.
//!
//! Each node adds its progress to the announcement that it sends every second, so no reply waits for
//! another node. An offset counts log entries: the master's is the sum of the commit indexes of all
//! databases, and a replica's is lower by the number of entries that it lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_ring::NodeName;
use rkv_server::ShardPlacement;

use super::progress::Progress;
use crate::cluster::ClusterAccess;

/// A node is no longer listed if it has not announced itself for this long.
const EXPIRY_MS: u64 = 3_000;

/// The latest announcement of each other node.
pub(crate) struct ReplicaTable {
    cluster: Arc<ClusterAccess>,
    run_id: String,
    announcements: Mutex<BTreeMap<NodeName, Announced>>,
}

#[derive(Clone)]
struct Announced {
    at_ms: u64,
    address: String,
    run_id: String,
    progress: Progress,
}

/// A live node with a working replica of database 0.
#[derive(Debug)]
pub(crate) struct ListedReplica {
    node: NodeName,
    /// The advertised address of its Redis listener.
    pub(crate) address: String,
    pub(crate) run_id: String,
    pub(crate) offset: u64,
    /// The seconds since its last announcement.
    pub(crate) lag_s: u64,
}

/// The replication status in Redis's terms. It is empty in cluster mode.
#[derive(Debug, Default)]
pub(crate) struct ReplicationStatus {
    /// The master's offset.
    pub(crate) offset: u64,
    pub(crate) replicas: Vec<ListedReplica>,
}

impl ReplicaTable {
    pub(crate) fn new(cluster: Arc<ClusterAccess>, run_id: String) -> ReplicaTable {
        ReplicaTable {
            cluster,
            run_id,
            announcements: Mutex::default(),
        }
    }

    /// Records the body of a Sentinel announcement. That of an older version has no progress.
    pub(crate) fn record(&self, now_ms: u64, from: &NodeName, texts: &[Bytes]) {
        let mut all = self.announcements.lock();
        all.retain(|node, it| node != from && now_ms < it.at_ms + EXPIRY_MS);
        if let [address, _, run_id, progress, ..] = texts {
            let announced = Announced {
                at_ms: now_ms,
                address: String::from_utf8_lossy(address).into_owned(),
                run_id: String::from_utf8_lossy(run_id).into_owned(),
                progress: Progress::decode(progress),
            };
            all.insert(from.clone(), announced);
        }
    }

    /// Returns the status with this node as the master. It lists as many replicas as WAIT can count.
    pub(crate) fn status_of_this_node(&self) -> ReplicationStatus {
        let mut status = self.status_of_all_nodes();
        let position = |node: &NodeName| status.replicas.iter().position(|it| it.node == *node);
        // Without a replica of its own, this node stands for the leader.
        let leader = || {
            let strong = self.cluster.config.strong.as_ref()?;
            position(&strong.presumed_leader(self.cluster.first_database(), 0)?)
        };
        let master = position(self.cluster.node_core.me())
            .or_else(leader)
            .unwrap_or(0);
        if !status.replicas.is_empty() {
            status.replicas.remove(master);
        }
        status
    }

    /// Returns the status with the node at this Redis address as the master.
    pub(crate) fn status_of_master(&self, address: &str) -> ReplicationStatus {
        let mut status = self.status_of_all_nodes();
        status.replicas.retain(|it| it.address != address);
        status
    }

    fn status_of_all_nodes(&self) -> ReplicationStatus {
        if !self.cluster.config.is_standalone {
            return ReplicationStatus::default();
        }
        let (view, now_ms) = (
            self.cluster.node_core.view(),
            self.cluster.node_core.now_ms(),
        );
        let mut nodes = self.announcements.lock().clone();
        nodes.retain(|node, it| now_ms < it.at_ms + EXPIRY_MS && !self.cluster.is_down(node));
        let local = Announced {
            at_ms: now_ms,
            address: self.cluster.config.announced.clone(),
            run_id: self.run_id.clone(),
            progress: Progress::reported(&self.cluster),
        };
        nodes.insert(view.me().clone(), local);

        let databases = BTreeSet::from_iter(self.cluster.databases());
        let shards = databases
            .iter()
            .flat_map(|it| ShardPlacement::all(&view, it));
        let mut offset = 0;
        let mut missing_entries = BTreeMap::<NodeName, u64>::new();
        for shard in shards {
            let index_of = |it: &Announced| it.progress.index(shard.group);
            let committed = nodes.values().map(index_of).max().unwrap_or(0);
            offset += committed;
            for node in &shard.nodes {
                let missing = committed - nodes.get(node).map_or(0, index_of);
                *missing_entries.entry(node.clone()).or_default() += missing;
            }
        }

        let first = ShardPlacement::first(&view, self.cluster.first_database());
        let max_replicas = match &first {
            Some(shard) => {
                let is_host = |node: &NodeName| shard.nodes.contains(node);
                nodes.retain(|node, it| is_host(node) && it.progress.index(shard.group) > 0);
                shard.nodes.len()
            }
            None => view.ring().replicas.into(),
        };
        let to_replica = |(node, it): (NodeName, Announced)| ListedReplica {
            offset: offset - missing_entries.get(&node).unwrap_or(&0),
            lag_s: now_ms.saturating_sub(it.at_ms) / 1_000,
            address: it.address,
            run_id: it.run_id,
            node,
        };
        let replicas = nodes
            .into_iter()
            .take(max_replicas)
            .map(to_replica)
            .collect();
        ReplicationStatus { offset, replicas }
    }
}
