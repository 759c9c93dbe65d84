//! The components that all Redis connections share, and the admission of clients.
//!
//! - `buffers`: the memory budget for requests and replies.
//! - `scope`: the server together with the keyspace of a request.
//! - `minority`, `database_agreement`: the conditions under which the node rejects clients.
//! - `visible_clients`, `client_counts`: find and count the connections of all nodes.

pub(crate) mod buffers;
pub(crate) mod client_counts;
pub(crate) mod database_agreement;
pub(crate) mod minority;
pub(crate) mod scope;
pub(crate) mod visible_clients;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_kv::NodeCore;
use rkv_resp::acl::hex;
use rkv_resp::{Limits, Spec};
use rkv_scripts::Flags;
use rkv_wire::client_sockets::SocketPermit;
use rkv_wire::listener_logins::ListenerLogins;
use tokio::sync::Semaphore;
use xxhash_rust::xxh3::xxh3_64;

use self::buffers::{BufferShare, FREE_BYTES, OUTPUT_BYTES};
use self::database_agreement::DatabaseAgreement;
use crate::acl::log::AclLog;
use crate::acl::users::{UserChanges, UserReplication, Users};
use crate::clients::Clients;
use crate::clients::client::{Client, NO_SOCKET};
use crate::clients::pause::Pause;
use crate::cluster::ClusterAccess;
use crate::cluster::topology::Snapshots;
use crate::config::RedisConfig;
use crate::pubsub::cluster::ClusterPubSub;
use crate::pubsub::events::KeyspaceEvents;
use crate::replication::table::ReplicaTable;
use crate::scripting::cache::ScriptCache;
use crate::scripting::functions::Functions;
use crate::scripting::loaded::LoadedScripts;
use crate::scripting::running::RunningScripts;
use crate::settings::{RememberedValues, SharedSettings, is_loggable};
use crate::stats::Stats;
use crate::stats::keyspaces::ActivityBaseline;
use crate::stats::monitor::Monitors;
use crate::stats::slow_log::SlowLog;
use crate::tracking::Tracking;

/// Lower bound on the parser's argument size limit. A value within that limit but above the store's
/// gets the store's error and keeps its connection.
const MIN_BULK_BYTES: usize = 1 << 20;

/// One listener and its connections.
pub(crate) struct Server {
    pub(crate) node_core: Arc<NodeCore>,
    pub(crate) config: Arc<RedisConfig>,
    pub(crate) local: SocketAddr,
    /// The size of a connection without its buffers.
    pub(crate) connection_bytes: usize,
    /// 40 random hexadecimal digits, generated at startup.
    pub(crate) run_id: String,
    pub(crate) started: Instant,
    pub(crate) clients: Arc<Clients>,
    pub(crate) pause: Arc<Pause>,
    /// Limits the number of large pages that the reads of collections have in memory.
    pub(crate) page_permits: Semaphore,

    pub(crate) cluster: Arc<ClusterAccess>,
    /// The ring as reported to cluster clients.
    pub(crate) snapshots: Snapshots,
    pub(crate) replicas: ReplicaTable,
    pub(crate) database_agreement: DatabaseAgreement,

    pub(crate) users: Arc<Users>,
    pub(crate) user_replication: Arc<UserReplication>,
    pub(crate) acl_log: AclLog,
    /// Shared with the Sentinel listener, which accepts the same passwords.
    pub(crate) logins: ListenerLogins,

    pub(crate) pubsub: Arc<ClusterPubSub>,
    pub(crate) events: Arc<KeyspaceEvents>,
    pub(crate) tracking: Arc<Tracking>,

    pub(crate) scripts: Arc<ScriptCache>,
    pub(crate) loaded_scripts: Arc<LoadedScripts>,
    pub(crate) functions: Arc<Functions>,
    pub(crate) running_scripts: RunningScripts,

    pub(crate) remembered: RememberedValues,
    pub(crate) shared_settings: SharedSettings,

    pub(crate) stats: Arc<Stats>,
    pub(crate) slow_log: Arc<SlowLog>,
    pub(crate) monitors: Arc<Monitors>,
    pub(crate) hot_keys: Mutex<rkv_groups::HotKeys>,
    pub(crate) activity_baseline: ActivityBaseline,
    pub(crate) saves: Mutex<Saves>,
}

impl Server {
    pub(crate) fn new(
        node_core: Arc<NodeCore>,
        config: RedisConfig,
        local: SocketAddr,
        connection_bytes: usize,
    ) -> Server {
        let mut id = [0; 20];
        // The ID only distinguishes runs of the server, so the time is an adequate fallback.
        if getrandom::fill(&mut id).is_err() {
            id[..8].copy_from_slice(&node_core.wall_ms().to_be_bytes());
        }
        let sentinel = config.sentinel.as_ref();
        let is_local = local.ip().is_loopback() && !sentinel.is_some_and(|it| it.has_remote_logins);
        let (run_id, seed, config) = (hex(&id), xxh3_64(&id), Arc::new(config));
        let cluster = Arc::new(ClusterAccess::new(node_core.clone(), config.cluster()));
        let scripts = Arc::<ScriptCache>::default();
        let users = Arc::new(config.initial_users(is_local));
        let stats = config.figures.stats.clone();
        let clients = Clients::new(stats.clone(), config.memory.client_buffer_bytes);
        clients.set_limit(config.connections);
        let functions = Arc::new(Functions::new(cluster.clone()));
        let pubsub = Arc::new(ClusterPubSub::new(cluster.peers.clone(), seed));
        let user_replication = UserReplication::new(
            cluster.clone(),
            clients.clone(),
            users.clone(),
            stats.clone(),
        );
        let events = KeyspaceEvents::new(cluster.clone(), pubsub.clone(), users.clone());
        let tracking = Tracking::new(cluster.clone(), clients.clone(), users.clone(), seed);
        let pause = Pause::new(cluster.clone(), clients.clone(), functions.clone());
        Server {
            started: Instant::now(),
            pause: Arc::new(pause),
            page_permits: Semaphore::new(config.memory.collection_pages),
            snapshots: Snapshots::new(cluster.clone(), local),
            replicas: ReplicaTable::new(cluster.clone(), run_id.clone()),
            database_agreement: DatabaseAgreement::default(),
            user_replication: Arc::new(user_replication),
            acl_log: AclLog::default(),
            logins: ListenerLogins::new("listen.redis"),
            events: Arc::new(events),
            tracking: Arc::new(tracking),
            loaded_scripts: Arc::new(LoadedScripts::new(cluster.clone(), scripts.clone())),
            running_scripts: RunningScripts::new(cluster.clone()),
            remembered: RememberedValues::default(),
            shared_settings: SharedSettings::default(),
            slow_log: config.figures.slow_log.clone(),
            monitors: Arc::new(Monitors::new(is_loggable)),
            hot_keys: Mutex::default(),
            activity_baseline: ActivityBaseline::default(),
            saves: Saves::since(node_core.wall_ms()),
            node_core,
            config,
            local,
            connection_bytes,
            run_id,
            clients,
            cluster,
            users,
            pubsub,
            scripts,
            functions,
            stats,
        }
    }

    /// Applies the users, their passwords and the connection limit of `config`.
    pub(crate) fn reconfigure(&self, config: &RedisConfig) -> UserChanges {
        let changes = self.user_replication.reconfigure(config.configured_users());
        self.clients.set_limit(config.connections);
        self.clients.wake_all();
        config.report_unknown_commands(&self.config.custom_commands, &self.node_core);
        changes
    }

    /// Returns the line of `client` in CLIENT LIST.
    pub(crate) fn client_line(&self, client: &Client) -> String {
        client.line(self.local, self.connection_bytes)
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

    /// Registers a connection until the returned guard is dropped. `None` at the connection limit,
    /// and for a socket while the node lacks file descriptors, is cut off, does not know its users
    /// or has the wrong databases.
    pub(crate) fn admit(self: &Arc<Self>, addr: SocketAddr, fd: i32) -> Option<Admitted> {
        let socket_permit = (fd != NO_SOCKET).then(SocketPermit::try_acquire).flatten();
        let is_unavailable = fd != NO_SOCKET
            && (socket_permit.is_none()
                || self.is_cut_off()
                || !self.user_replication.has_users()
                || self.database_agreement.is_outvoted());
        let register = || self.clients.register(&self.cluster, addr, fd);
        let Some(client) = (!is_unavailable).then(register).flatten() else {
            self.stats.rejected.fetch_add(1, Ordering::Relaxed);
            return None;
        };
        self.stats.connections.fetch_add(1, Ordering::Relaxed);
        self.stats.open.fetch_add(1, Ordering::Relaxed);
        Some(Admitted {
            server: self.clone(),
            client,
            _socket_permit: socket_permit,
        })
    }

    /// Returns whether the shared buffer budget is exhausted.
    pub(crate) fn is_over_buffer_budget(&self) -> bool {
        self.stats.buffered.load(Ordering::Relaxed) >= self.config.memory.client_buffer_bytes
    }

    /// Returns an empty share of that budget.
    pub(crate) fn buffer_share(&self) -> BufferShare {
        BufferShare::new(self.stats.clone(), self.config.memory.client_buffer_bytes)
    }

    /// Returns the size of unread replies at which a connection starts no further request, and
    /// leaves messages in their queues.
    pub(crate) fn read_ahead_bytes(&self) -> usize {
        let buffered = self.stats.buffered.load(Ordering::Relaxed);
        match buffered >= self.config.memory.client_buffer_bytes / 2 {
            true => FREE_BYTES,
            false => OUTPUT_BYTES,
        }
    }

    /// Returns the current limit on a connection's buffered replies.
    pub(crate) fn output_bytes(&self) -> usize {
        if self.is_over_buffer_budget() {
            FREE_BYTES
        } else {
            OUTPUT_BYTES
        }
    }

    /// Returns whether a command runs a script or a function with the flag `no-writes`. For a
    /// function, the result follows the cached libraries, which may be outdated.
    pub(crate) fn declares_no_writes(&self, spec: &Spec, args: &[Bytes]) -> bool {
        let flags = match (spec.text, args.get(1)) {
            ("eval", Some(source)) => Flags::of_script(source),
            ("evalsha", Some(digest)) => {
                (self.scripts.find(digest)).and_then(|source| Flags::of_script(&source))
            }
            ("fcall", Some(name)) => self.functions.cached(|it| Some(it.function(name)?.1.flags)),
            _ => None,
        };
        flags.is_some_and(|flags| !flags.may_write())
    }
}

/// A registered connection. Dropping it unregisters the client.
pub(crate) struct Admitted {
    pub(crate) server: Arc<Server>,
    pub(crate) client: Arc<Client>,
    /// `None` for a tunnel, which has no socket.
    _socket_permit: Option<SocketPermit>,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.client.close();
        self.server.clients.remove(self.client.id);
        self.server.stats.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The state of this node's saves.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Saves {
    /// The Unix time in seconds at which the last save completed, or the node started.
    pub(crate) last_s: u64,
    /// The value of [`ClusterAccess::key_changes`] when that save started.
    pub(crate) key_changes: u64,
    pub(crate) is_in_background: bool,
    pub(crate) has_failed: bool,
}

impl Saves {
    pub(crate) fn since(wall_ms: u64) -> Mutex<Saves> {
        Mutex::new(Saves {
            last_s: wall_ms / 1_000,
            key_changes: 0,
            is_in_background: false,
            has_failed: false,
        })
    }
}
