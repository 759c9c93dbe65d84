//! Rejects users until the node knows which of them the cluster has changed or revoked.

use parking_lot::RwLock;
use rkv_ring::{ClusterId, Ring};

/// Closed after a start or a join, until the Redis front end has loaded the cluster's stored users.
#[derive(Debug, Default)]
pub struct UserGate {
    /// The cluster whose users the node enforces.
    cluster: RwLock<Option<ClusterId>>,
}

impl UserGate {
    /// Returns whether the node may admit users, given its current ring.
    ///
    /// A ring without the keyspace of the users opens the gate. It stays open when that keyspace is
    /// created, so the first change of a user interrupts no client.
    pub fn is_open(&self, ring: &Ring) -> bool {
        let cluster = ring.id().cluster;
        if *self.cluster.read() == Some(cluster) {
            return true;
        }
        let is_open = !ring.keyspaces.has_users();
        if is_open {
            self.open(cluster);
        }
        is_open
    }

    /// Records that the node enforces the stored users of `cluster`.
    pub fn open(&self, cluster: ClusterId) {
        *self.cluster.write() = Some(cluster);
    }
}
