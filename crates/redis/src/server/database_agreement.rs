//! Rejects clients while this node maps a database number to another keyspace than the majority.
//!
//! Such a node would answer from the wrong keyspace, so existing keys would seem to be missing. A
//! node that has lost its `redis.mode` setting is the usual cause.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::redis::RedisMessage;
use rkv_ring::{DatabaseMapping, NodeName, WITH_DATABASE_CHECK};

use super::Server;
use crate::cluster::has_majority;

/// The interval at which a node sends its databases to its peers.
const INTERVAL: Duration = Duration::from_secs(1);

/// The databases that the peers have last reported.
#[derive(Default)]
pub(crate) struct DatabaseAgreement {
    peers: Mutex<BTreeMap<NodeName, PeerDatabases>>,
    is_outvoted: AtomicBool,
}

/// One report of a peer.
struct PeerDatabases {
    /// The keyspace names, by database number.
    names: Vec<Bytes>,
    /// The mapping of this node's ring at the time. A change outdates the report, because the peer
    /// may have adopted it too.
    ring_mapping: DatabaseMapping,
}

impl DatabaseAgreement {
    /// Returns whether the node must reject clients.
    pub(crate) fn is_outvoted(&self) -> bool {
        self.is_outvoted.load(Ordering::Relaxed)
    }
}

/// Returns the first database number that names different keyspaces. One list may be longer.
fn first_conflict(local: &[String], other: &[Bytes]) -> Option<usize> {
    local
        .iter()
        .zip(other)
        .position(|(local, other)| other != local)
}

impl Server {
    /// Handles a [`RedisMessage::Databases`].
    pub(crate) fn compare_databases(&self, from: &NodeName, databases: &[Bytes]) {
        // A node without a listener has no clients that select databases.
        if self.local.port() == 0 {
            return;
        }
        let copies = databases.iter().map(|it| Bytes::copy_from_slice(it));
        let report = PeerDatabases {
            names: copies.collect(),
            ring_mapping: self.node_core.view().ring().databases,
        };
        (self.database_agreement.peers.lock()).insert(from.clone(), report);
        self.review_databases();
    }

    fn review_databases(&self) {
        let (local, view) = (self.cluster.databases(), self.node_core.view());
        let peers = self.database_agreement.peers.lock();
        let conflict = |node| {
            let is_current = |report: &&PeerDatabases| report.ring_mapping == view.ring().databases;
            let theirs = &peers.get(node).filter(is_current)?.names;
            first_conflict(local, theirs).map(|number| (number, theirs[number].clone()))
        };
        let conflicts = Vec::from_iter(view.ring().electorate().map(conflict));
        let is_outvoted = has_majority(conflicts.iter().map(Option::is_some));
        (self.database_agreement.is_outvoted).store(is_outvoted, Ordering::Relaxed);
        let (host, cause) = (self.node_core.host(), AlarmKind::DatabaseConflict);
        let Some((number, theirs)) = conflicts.into_iter().flatten().find(|_| is_outvoted) else {
            host.alarms().clear(cause);
            return;
        };
        let description = format!(
            "its database {number} is keyspace {}, but other members use {}; it rejects Redis \
             clients",
            local[number],
            String::from_utf8_lossy(&theirs)
        );
        let remedy = "set redis.mode and redis.databases as on the other members, and restart it";
        if host.alarms().raise(cause, description.clone(), remedy) {
            tracing::error!("{description}; {remedy}");
            self.clients.kill_sockets();
        }
    }
}

/// Sends this node's databases to its peers until the server is dropped. After a change, it
/// disconnects the idle clients.
pub(crate) async fn announce(server: Weak<Server>) {
    let mut last_mapping = None;
    while let Some(server) = server.upgrade() {
        let mapping = server.cluster.database_mapping();
        if std::mem::replace(&mut last_mapping, mapping) != mapping {
            for client in server.clients.all() {
                client.kill_unless_mapped_by(server.cluster.database_mapping());
            }
        }
        let databases = server.cluster.databases();
        let body = Vec::from_iter(databases.iter().map(|it| Bytes::from(it.clone())));
        if let Some(peers) = &server.cluster.peers
            && server.local.port() != 0
        {
            for node in peers.supporting(WITH_DATABASE_CHECK) {
                peers.send(&node, RedisMessage::Databases, &body);
            }
        }
        // The members may have changed.
        server.review_databases();
        drop(server);
        tokio::time::sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additional_databases_are_no_conflict() {
        let local = ["a", "b"].map(String::from);
        assert_eq!(first_conflict(&local, &["a".into()]), None);
        let longer = ["a".into(), "b".into(), "c".into()];
        assert_eq!(first_conflict(&local, &longer), None);
        assert_eq!(first_conflict(&local, &["a".into(), "c".into()]), Some(1));
    }
}
