//! The front end's access to the rest of the cluster.
//!
//! - `peers`: requests to the front ends of other nodes.
//! - `databases`: the keyspaces that database numbers select.
//! - `internal_store`: the keyspaces that hold the front end's own state.
//! - `maxmemory`: the memory limits of Raft keyspaces.
//! - `topology`: the ring as cluster clients see it.

mod databases;
pub(crate) mod internal_store;
pub(crate) mod maxmemory;
pub(crate) mod peers;
pub(crate) mod topology;

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::NodeCore;
use rkv_messages::redis::RedisMessage;
use rkv_ring::keyspace::{Rule, is_created_on_first_use};
use rkv_ring::{NodeName, WITH_FUNCTIONS};
use rkv_server::raft::default_timeout_ms;
use rkv_server::raft::redis_masters::RemoteMaster;
use rkv_server::{RedisPeers, Strong};
use rkv_types::EventClasses;
use tokio::runtime::Handle;

use self::maxmemory::FullKeyspaces;
use self::peers::link::NodeLink;
use self::peers::{Done, Peers};

/// The settings that the server's components read. [`RedisConfig`](crate::RedisConfig) describes
/// them, but also has handles to the whole server.
pub(crate) struct ClusterConfig {
    pub(crate) strong: Option<Arc<Strong>>,
    pub(crate) peers: Option<Arc<RedisPeers>>,
    pub(crate) is_standalone: bool,
    pub(crate) ignores_stored_users: bool,
    pub(crate) databases: Option<Vec<String>>,
    pub(crate) default_user_keyspace: Option<String>,
    pub(crate) event_classes: EventClasses,
    pub(crate) announced: String,
}

/// The node's keyspaces and peers, on which the other components of the server build.
pub(crate) struct ClusterAccess {
    pub(crate) node_core: Arc<NodeCore>,
    pub(crate) config: ClusterConfig,
    pub(crate) peers: Option<Arc<Peers>>,
    /// The runtime for timers and for work that must leave the thread of the Raft groups.
    pub(crate) runtime: Handle,
    pub(crate) full_keyspaces: FullKeyspaces,
}

impl ClusterAccess {
    /// Returns the master of the primary cluster, or `None` if this cluster accepts writes.
    pub(crate) fn remote_master(&self) -> Option<RemoteMaster> {
        let strong = self.config.strong.as_ref()?;
        self.is_read_only().then(|| strong.redis_masters().remote())
    }

    /// Returns whether this cluster is a standby or a deposed primary.
    pub(crate) fn is_read_only(&self) -> bool {
        let view = self.node_core.view();
        self.node_core.role_gate().is_read_only(view.ring())
    }

    /// Must be called within a Tokio runtime.
    pub(crate) fn new(node_core: Arc<NodeCore>, config: ClusterConfig) -> ClusterAccess {
        let link = config.peers.clone().map(NodeLink::new);
        ClusterAccess {
            peers: link.map(|link| Arc::new(Peers::new(Arc::new(link)))),
            runtime: Handle::current(),
            full_keyspaces: FullKeyspaces::default(),
            node_core,
            config,
        }
    }

    /// Returns the name if it denotes a Raft keyspace. A built-in one counts even before its
    /// first request creates it.
    pub(crate) fn strong(&self, name: &str) -> Option<Arc<str>> {
        let view = self.node_core.view();
        let keyspace = view.ring().keyspaces.named(name);
        let is_strong = match keyspace {
            Some((_, keyspace)) => keyspace.rule == Rule::Strong,
            None => is_created_on_first_use(name),
        };
        (is_strong && self.config.strong.is_some()).then(|| name.into())
    }

    /// Returns whether a Raft keyspace may have several shards. The keys of a request must then
    /// share a hash slot.
    pub(crate) fn has_shards(&self, name: &str) -> bool {
        let view = self.node_core.view();
        let keyspace = view.ring().keyspaces.named(name);
        keyspace.is_some_and(|(_, keyspace)| keyspace.policy.most() > 1)
    }

    /// Returns the first hash slot of each shard of a keyspace.
    pub(crate) fn shards_of(&self, name: &str) -> Vec<u16> {
        let view = self.node_core.view();
        let keyspace = view.ring().keyspaces.named(name);
        let beside = keyspace.map(|(_, keyspace)| keyspace.shards.beside.keys().copied());
        [0].into_iter()
            .chain(beside.into_iter().flatten())
            .collect()
    }

    /// Returns the deadline of a request to a Raft keyspace that starts now.
    pub(crate) fn until_ms(&self) -> u64 {
        self.node_core.now_ms() + default_timeout_ms(&self.node_core)
    }

    /// Returns the number of key changes that this node has logged as a Raft leader.
    pub(crate) fn key_changes(&self) -> u64 {
        let strong = self.config.strong.as_ref();
        strong.map_or(0, |it| it.stats().counts().changes)
    }

    /// Sends a request to the listeners of all other nodes, if there are any.
    pub(crate) fn query_peers(
        &self,
        message: impl Fn(u64) -> RedisMessage,
        texts: &[Bytes],
        done: Done,
    ) {
        match &self.peers {
            Some(peers) => peers.query_all(message, texts, done),
            None => done(0, Vec::new()),
        }
    }

    /// Returns whether all members support CLIENT PAUSE, CLIENT UNBLOCK and traces of scripts.
    pub(crate) fn all_support_client_control(&self) -> bool {
        let peers = self.config.peers.as_ref();
        peers.is_none_or(|peers| peers.all_support_client_control())
    }

    /// Returns whether the cluster can have functions.
    pub(crate) fn supports_functions(&self) -> bool {
        self.config.strong.is_some() && self.node_core.view().ring().version() >= WITH_FUNCTIONS
    }

    /// Returns whether the cluster supports storing server state beside the function libraries.
    ///
    /// Earlier releases ignore those keys, so storing them does not prevent a rollback.
    pub(crate) fn stores_server_state(&self) -> bool {
        let peers = self.config.peers.as_ref();
        self.supports_functions() && peers.is_some_and(|it| !it.has_member_without_server_state())
    }

    /// Returns whether CONFIG SET stores its values for all nodes.
    pub(crate) fn shares_settings(&self) -> bool {
        self.config.is_standalone && self.stores_server_state()
    }

    /// Returns whether WAIT measures replicas: in standalone mode, unless a member is too old.
    pub(crate) fn measures_replicas(&self) -> bool {
        let is_too_old = |node: &NodeName| {
            let link = self.config.peers.as_ref();
            link.is_some_and(|it| it.supports_queries(node) == Some(false))
        };
        self.config.is_standalone && !self.node_core.view().peers().any(is_too_old)
    }
}

/// Returns whether more than half of some nodes are up.
pub(crate) fn has_majority(is_up: impl Iterator<Item = bool>) -> bool {
    is_up.map(|is_up| if is_up { 1 } else { -1 }).sum::<i64>() > 0
}
