//! The state that all Redis connections share: the node core, configuration, clients, statistics
//! and the memory budget for buffers.

pub(crate) mod client_counts;
pub(crate) mod database_agreement;
pub(crate) mod minority;
pub(crate) mod scope;
pub(crate) mod visible_clients;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_kv::NodeCore;
use rkv_messages::redis::RedisMessage;
use rkv_resp::Limits;
use rkv_ring::keyspace::{DEFAULT_NAME, Rule, is_created_on_first_use};
use rkv_server::{RedisPeers, Strong};
use rkv_types::EventClasses;

use crate::acl::log::AclLog;
use crate::acl::users::credentials::DEFAULT_USER;
use crate::acl::users::{UserReplication, Users};
use crate::clients::client::{Client, NO_SOCKET};
use crate::clients::ids::ClientIds;
use crate::clients::pause::Pause;
use crate::cluster::peers::{Done, Peers};
use crate::commands::{Saves, Snapshots};
use crate::pubsub::PubSub;
use crate::pubsub::cluster::ClusterCounts;
use crate::pubsub::events;
use crate::replication::table::ReplicaTable;
use crate::scripting::cache::ScriptCache;
use crate::scripting::functions::Functions;
use crate::scripting::loaded::LoadedScripts;
use crate::scripting::running::BusyThreshold;
use crate::settings::{RememberedValues, SharedSettings};
use crate::stats::Stats;
use crate::stats::monitor::Monitors;
use crate::stats::slow_log::SlowLog;
use crate::tracking::Tracking;

use crate::net::slow_clients::ClientTimeouts;
use crate::sentinel::Sentinel;
use crate::stats::metrics::RedisMetrics;
use rkv_resp::acl::Account;
use rkv_server::memory_budget::MemoryBudget;
use rkv_tls::gate::TlsGate;

/// Lower bound on the parser's argument size limit. A value within that limit but above the store's
/// gets the store's error and keeps its connection.
const MIN_BULK_BYTES: usize = 1 << 20;
/// The buffer size that a connection may always use. Once all connections together exceed their
/// part of the memory budget, each may buffer only this much output, and larger requests are
/// rejected.
pub(crate) const FREE_BYTES: usize = 64 << 10;
/// Limit on a connection's unread replies while the shared budget is not exhausted.
const OUTPUT_BYTES: usize = 32 << 20;

/// The configuration of the Redis listener.
#[derive(Clone)]
pub struct RedisConfig {
    /// `redis.password`: the password of the user `default`.
    pub password: Option<String>,
    /// `redis.users`, by name. Stored users take precedence.
    pub users: BTreeMap<String, Account>,
    /// Whether `redis.stored_users` is `ignore`.
    pub ignores_stored_users: bool,
    /// Whether `redis.mode` is `standalone`.
    pub is_standalone: bool,
    /// Refers to the front end once it has started.
    pub handle: crate::RedisHandle,
    /// `redis.databases`: the names of the keyspaces that SELECT chooses from.
    pub databases: Vec<String>,
    /// `redis.notify_keyspace_events`
    pub event_classes: EventClasses,
    /// `limits.connections`.
    pub connections: usize,
    /// `limits.memory_bytes`, which applies to the memory backend.
    pub memory_bytes: Option<u64>,
    /// `limits.memory_budget_bytes` and its parts.
    pub memory: MemoryBudget,
    /// `advertise.redis`: the address that is advertised to clients.
    pub announced: String,
    /// Timeouts for clients.
    pub patience: ClientTimeouts,
    /// The TLS acceptor. `None` disables TLS.
    pub door: Option<TlsGate>,
    /// The service for strong keyspaces. `None` if they are unavailable.
    pub strong: Option<Arc<Strong>>,
    /// The link to the Redis listeners of other nodes.
    pub peers: Option<Arc<RedisPeers>>,
    /// The node's Sentinel. `None` unless it is in standalone mode.
    pub sentinel: Option<Arc<Sentinel>>,
    /// The counters that the listener updates for metrics.
    pub figures: RedisMetrics,
}

impl Default for RedisConfig {
    fn default() -> RedisConfig {
        RedisConfig {
            password: None,
            users: BTreeMap::new(),
            ignores_stored_users: false,
            is_standalone: false,
            handle: crate::RedisHandle::default(),
            databases: vec!["default".to_owned()],
            event_classes: EventClasses::default(),
            connections: 10_000,
            memory_bytes: None,
            memory: MemoryBudget::default(),
            announced: String::new(),
            patience: ClientTimeouts::default(),
            door: None,
            strong: None,
            peers: None,
            sentinel: None,
            figures: RedisMetrics::default(),
        }
    }
}

impl RedisConfig {
    /// Returns the keyspace that database `index` maps to for `user`.
    pub(crate) fn database(&self, index: usize, user: &str) -> Option<&str> {
        let user = self.users.get(user).filter(|_| index == 0);
        let own = user.and_then(|user| user.keyspace.as_ref());
        own.or_else(|| self.databases.get(index))
            .map(String::as_str)
    }

    /// Returns `redis.mode`, as INFO and HELLO report it.
    pub(crate) fn mode(&self) -> &'static str {
        match self.is_standalone {
            true => "standalone",
            false => "cluster",
        }
    }

    /// Returns the initial keyspace of a connection.
    pub(crate) fn first_database(&self) -> &str {
        self.database(0, DEFAULT_USER).unwrap_or(DEFAULT_NAME)
    }
}

/// One listener and its connections.
pub(crate) struct Server {
    pub(crate) node_core: Arc<NodeCore>,
    pub(crate) config: RedisConfig,
    pub(crate) local: SocketAddr,
    /// 40 random hexadecimal digits, generated at startup.
    pub(crate) run_id: String,
    pub(crate) started: Instant,
    pub(crate) stats: Arc<Stats>,
    pub(crate) hot_keys: Mutex<rkv_groups::HotKeys>,
    pub(crate) remembered: RememberedValues,
    pub(crate) shared_settings: SharedSettings,
    pub(crate) activity_baseline: crate::stats::keyspaces::ActivityBaseline,
    pub(crate) full_keyspaces: crate::cluster::maxmemory::FullKeyspaces,
    pub(crate) saves: Mutex<Saves>,
    /// The parameter `timeout` in seconds; 0 if idle clients stay connected.
    idle_timeout_s: AtomicU64,
    pub(crate) slow_log: Arc<SlowLog>,
    pub(crate) users: Users,
    pub(crate) user_replication: UserReplication,
    pub(crate) acl_log: AclLog,
    /// The ring as reported to cluster clients.
    pub(crate) snapshots: Snapshots,
    /// Pub/Sub subscriptions.
    pub(crate) messages: PubSub,
    pub(crate) cluster_counts: ClusterCounts,
    pub(crate) database_agreement: crate::server::database_agreement::DatabaseAgreement,
    pub(crate) events: events::Setting,
    pub(crate) tracking: Tracking,
    pub(crate) monitors: Monitors,
    pub(crate) pause: Pause,
    pub(crate) replicas: ReplicaTable,
    /// The runtime for timers and for work that must leave the thread of the Raft groups.
    pub(crate) runtime: tokio::runtime::Handle,
    /// Whether a Rust client has ever asked for keyspace events.
    pub(crate) has_named_events: AtomicBool,
    pub(crate) scripts: ScriptCache,
    pub(crate) loaded_scripts: LoadedScripts,
    pub(crate) functions: Functions,
    pub(crate) busy_threshold: BusyThreshold,
    pub(crate) peers: Option<Peers>,
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
    client_ids: ClientIds,
    is_stopping: AtomicBool,
}

impl Server {
    pub(crate) fn new(node_core: Arc<NodeCore>, config: RedisConfig, local: SocketAddr) -> Server {
        let mut id = [0; 20];
        // The ID only distinguishes runs of the server, so the time is an adequate fallback.
        if getrandom::fill(&mut id).is_err() {
            id[..8].copy_from_slice(&node_core.wall_ms().to_be_bytes());
        }
        let sentinel = config.sentinel.as_ref();
        let is_local = local.ip().is_loopback() && !sentinel.is_some_and(|it| it.has_remote_logins);
        Server {
            users: Users::new(&config, is_local),
            user_replication: UserReplication::default(),
            saves: Saves::since(node_core.wall_ms()),
            idle_timeout_s: AtomicU64::new(0),
            node_core,
            stats: config.figures.stats.clone(),
            hot_keys: Mutex::default(),
            slow_log: config.figures.slow_log.clone(),
            messages: PubSub::default(),
            database_agreement: Default::default(),
            cluster_counts: ClusterCounts::new(xxhash_rust::xxh3::xxh3_64(&id)),
            events: events::Setting::default(),
            tracking: Tracking::new(xxhash_rust::xxh3::xxh3_64(&id)),
            monitors: Monitors::default(),
            pause: Pause::default(),
            replicas: ReplicaTable::default(),
            runtime: tokio::runtime::Handle::current(),
            has_named_events: AtomicBool::new(false),
            scripts: ScriptCache::default(),
            loaded_scripts: LoadedScripts::default(),
            functions: Functions::default(),
            busy_threshold: BusyThreshold::default(),
            peers: config.peers.clone().map(Peers::new),
            config,
            local,
            run_id: id.iter().map(|byte| format!("{byte:02x}")).collect(),
            started: Instant::now(),
            remembered: RememberedValues::default(),
            shared_settings: SharedSettings::default(),
            activity_baseline: Default::default(),
            full_keyspaces: Default::default(),
            acl_log: AclLog::default(),
            snapshots: Snapshots::default(),
            clients: Mutex::new(BTreeMap::new()),
            client_ids: ClientIds::default(),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// Sends a request to the listeners of all other nodes, if there are any.
    pub(crate) fn query_peers(
        &self,
        message: impl Fn(u64) -> RedisMessage,
        texts: &[Bytes],
        done: Done,
    ) {
        match &self.peers {
            Some(peers) => peers.ask(message, texts, done),
            None => done(0, Vec::new()),
        }
    }

    /// Returns whether all members support CLIENT PAUSE, CLIENT UNBLOCK and traces of scripts.
    pub(crate) fn all_support_client_control(&self) -> bool {
        let peers = self.config.peers.as_ref();
        peers.is_none_or(|peers| peers.all_support_client_control())
    }

    /// Notifies all connections that the node is shutting down.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        for client in self.clients() {
            client.wake();
        }
    }

    /// Returns whether the node is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Returns the request limits for an authenticated client.
    pub(crate) fn limits(&self) -> Limits {
        let bounds = self.node_core.bounds();
        let max_bulk = bounds
            .value_bytes
            .max(bounds.key_bytes)
            .saturating_mul(2)
            .max(MIN_BULK_BYTES);
        let standard = Limits::default();
        let max_request_bytes = standard.max_request_bytes.max(bounds.request_bytes);
        Limits {
            max_bulk,
            max_request_bytes: max_request_bytes.max(max_bulk.saturating_mul(2)),
            ..standard
        }
    }

    /// Returns the name if it denotes a strong keyspace. A built-in one counts even before its
    /// first request creates it.
    pub(crate) fn strong(&self, name: &str) -> Option<Arc<str>> {
        let view = self.node_core.view();
        let listed = view.ring().keyspaces.named(name);
        let is_strong = match listed {
            Some((_, listed)) => listed.rule == Rule::Strong,
            None => is_created_on_first_use(name),
        };
        (is_strong && self.config.strong.is_some()).then(|| name.into())
    }

    /// Returns whether a strong keyspace may have several shards. The keys of a request must then
    /// share a hash slot.
    pub(crate) fn has_shards(&self, name: &str) -> bool {
        let view = self.node_core.view();
        let listed = view.ring().keyspaces.named(name);
        listed.is_some_and(|(_, listed)| listed.policy.most() > 1)
    }

    /// Returns the first hash slot of each shard of a keyspace.
    pub(crate) fn shards_of(&self, name: &str) -> Vec<u16> {
        let view = self.node_core.view();
        let listed = view.ring().keyspaces.named(name);
        let beside = listed.map(|(_, listed)| listed.shards.beside.keys().copied());
        [0].into_iter()
            .chain(beside.into_iter().flatten())
            .collect()
    }

    // Connected clients.

    /// Registers a connection until the returned guard is dropped. `None` at the connection limit,
    /// and for a socket while the node is cut off, does not know its users or has the wrong
    /// databases.
    pub(crate) fn admit(self: &Arc<Self>, addr: SocketAddr, fd: i32) -> Option<Admitted> {
        let is_unavailable = fd != NO_SOCKET
            && (self.is_cut_off() || !self.has_users() || self.database_agreement.is_outvoted());
        let mut clients = self.clients.lock();
        if clients.len() >= self.config.connections || is_unavailable {
            self.stats.rejected.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        self.stats.connections.fetch_add(1, Ordering::Relaxed);
        self.stats.open.fetch_add(1, Ordering::Relaxed);
        let id = match self.config.is_standalone {
            true => {
                let (view, wall_ms) = (self.node_core.view(), self.node_core.wall_ms());
                (self.client_ids).next_in_cluster(wall_ms, view.me(), view.ring().members.keys())
            }
            false => self.client_ids.next_local(),
        };
        let client = Arc::new(Client::new(id, addr, fd));
        clients.insert(client.id, client.clone());
        Some(Admitted {
            server: self.clone(),
            client,
            buffered: 0,
        })
    }

    /// Returns the number of connected clients.
    pub(crate) fn connected(&self) -> usize {
        self.clients.lock().len()
    }

    /// Returns the connected client with this ID.
    pub(crate) fn client(&self, id: u64) -> Option<Arc<Client>> {
        self.clients.lock().get(&id).cloned()
    }

    /// Returns all connected clients, oldest first.
    pub(crate) fn clients(&self) -> Vec<Arc<Client>> {
        self.clients.lock().values().cloned().collect()
    }

    /// Returns the seconds after which an idle client is disconnected, or 0 for never.
    pub(crate) fn idle_timeout_s(&self) -> u64 {
        self.idle_timeout_s.load(Ordering::Relaxed)
    }

    /// Changes that timeout, also for the clients that are idle now.
    pub(crate) fn set_idle_timeout_s(&self, seconds: u64) {
        self.idle_timeout_s.store(seconds, Ordering::Relaxed);
        self.clients().iter().for_each(|client| client.wake());
    }

    // Buffer memory.

    /// Returns whether the shared buffer budget is exhausted.
    pub(crate) fn is_over_buffer_budget(&self) -> bool {
        self.stats.buffered.load(Ordering::Relaxed) >= self.config.memory.client_buffer_bytes
    }

    /// Returns the current limit on a connection's buffered replies.
    pub(crate) fn output_bytes(&self) -> usize {
        if self.is_over_buffer_budget() {
            FREE_BYTES
        } else {
            OUTPUT_BYTES
        }
    }
}

/// A registered connection. Dropping it unregisters the client.
pub(crate) struct Admitted {
    pub(crate) server: Arc<Server>,
    pub(crate) client: Arc<Client>,
    buffered: usize,
}

impl Admitted {
    /// Records the size of the connection's buffers. The first [`FREE_BYTES`] are not counted, so
    /// that typical connections never touch the shared counter.
    pub(crate) fn buffers(&mut self, bytes: usize) {
        let bytes = bytes.saturating_sub(FREE_BYTES);
        if bytes != self.buffered {
            let total = &self.server.stats.buffered;
            total.fetch_add(bytes, Ordering::Relaxed);
            total.fetch_sub(self.buffered, Ordering::Relaxed);
            self.buffered = bytes;
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.buffers(0);
        self.client.close();
        self.server.clients.lock().remove(&self.client.id);
        self.server.stats.open.fetch_sub(1, Ordering::Relaxed);
    }
}
