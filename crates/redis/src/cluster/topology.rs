//! Presents the ring, or the shards of a Raft keyspace, as the hash slots of Redis Cluster.
//!
//! - `snapshot`: the members and slot ranges of one routing view.
//! - `leaders`: finds the leader of each shard.
//! - `replies`: formats a snapshot for the CLUSTER command.

mod leaders;
pub(crate) mod replies;
pub(crate) mod snapshot;

use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;

use self::leaders::ReportedLeaders;
use self::snapshot::Snapshot;
use super::ClusterAccess;

/// How long a node is omitted after the connection to it broke. Gossip determines within this time
/// whether it is down. Clients refresh the topology as soon as a node dies, and would otherwise be
/// sent back to it.
const LOST_MS: u64 = 2_000;

/// Caches the most recent snapshot of the ring, and that of a Raft keyspace.
pub(crate) struct Snapshots {
    cluster: Arc<ClusterAccess>,
    /// This node's address for clients.
    address: String,
    last: ArcSwapOption<Snapshot>,
    last_strong: ArcSwapOption<Snapshot>,
    leaders: ReportedLeaders,
}

impl Snapshots {
    /// `local` is the address of the listener.
    pub(crate) fn new(cluster: Arc<ClusterAccess>, local: SocketAddr) -> Snapshots {
        let address = match cluster.config.announced.is_empty() {
            true => local.to_string(),
            false => cluster.config.announced.clone(),
        };
        Snapshots {
            cluster,
            address,
            last: ArcSwapOption::empty(),
            last_strong: ArcSwapOption::empty(),
            leaders: ReportedLeaders::default(),
        }
    }

    /// Returns the snapshot of the current routing view.
    pub(crate) fn now(&self) -> Arc<Snapshot> {
        let view = self.cluster.node_core.view();
        let lost = self.cluster.node_core.peers().recently_lost(LOST_MS);
        if let Some(last) = self.last.load_full()
            && last.is_of(&view, &lost)
        {
            return last;
        }
        let made = Arc::new(Snapshot::of(view, lost, &self.address));
        self.last.store(Some(made.clone()));
        made
    }

    /// Returns the snapshot of a Raft keyspace's shards.
    pub(crate) fn strong(&self, keyspace: &str) -> Arc<Snapshot> {
        let ring = self.now();
        let shards = self.leaders.shards(&self.cluster, ring.view(), keyspace);
        if let Some(last) = self.last_strong.load_full()
            && last.has_shards(&ring, &shards)
        {
            return last;
        }
        let made = Arc::new(ring.with_shards(shards));
        self.last_strong.store(Some(made.clone()));
        made
    }
}
