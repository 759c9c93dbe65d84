//! The configuration of a node: every key with its meaning and default.
//!
//! [`Config::load`] fills one struct, validating each value and then the combination. No other part
//! of the program reads configuration from the environment; each component is passed the settings
//! that it needs.
//!
//! In reading order:
//!
//! - [`keys`]: the table of keys and the validation of single values
//! - [`layers`]: merges defaults, file, environment and `--set`
//! - `coerce`, [`duration`], [`text`]: accepted spellings of values, and file encodings
//! - [`url`]: URLs in place of paths
//! - [`backup`]: continuous backup, and the locations of backups
//! - [`secret`], `rotation`, `user`: secrets, their secondary keys, and Redis users
//! - `secret_files`, `user_list`: the files of secrets and users
//! - [`reload`]: the keys that change without a restart
//! - [`listener_auth`], `strength`, `exposure`, `tls`, `certificates`: security checks of the
//!   listeners
//! - `handshake_limits`: the lengths that other nodes accept
//! - `sentinel`: the addresses of the Sentinel listener
//! - `memory`: the defaults that depend on the machine's memory
//! - [`show`]: the output of `rkv config show`
//! - `http_access`: how the command line reaches the configured node
//! - [`redis_conf`]: converts the configuration file of Redis
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

pub mod backup;
#[cfg(feature = "tls")]
mod certificates;
mod coerce;
pub mod duration;
mod exposure;
mod handshake_limits;
#[doc(hidden)]
pub mod http_access;
pub mod keys;
pub mod layers;
pub mod listener_auth;
mod memory;
#[cfg(test)]
mod property;
pub mod redis_conf;
pub mod reload;
mod rotation;
pub mod secret;
mod secret_files;
mod sentinel;
#[cfg(feature = "show")]
pub mod show;
mod strength;
pub mod text;
mod tls;
pub mod url;
mod user;
mod user_list;

use std::collections::BTreeMap;
use std::path::PathBuf;

use rkv_ring::DatabaseMapping;
use rkv_storage::{BackendKind, Durability};
use serde::{Deserialize, Serialize};

pub use coerce::parse_size;
pub use layers::{ConfigError, Loaded, Sources};
pub use secret::Secret;
pub use sentinel::{Sentinel, SentinelAuth};
pub use user::User;

/// The complete configuration. `config/default.toml` documents the same keys for operators.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The identity of this node.
    pub node: Node,
    /// Cluster membership.
    pub cluster: Cluster,
    /// The ring that this node creates if it bootstraps a cluster.
    pub ring: Ring,
    /// The listen addresses.
    pub listen: Listen,
    /// The addresses announced to peers and clients.
    pub advertise: Advertise,
    /// The storage engine and its durability.
    pub storage: Storage,
    /// Defaults for requests.
    pub request: Request,
    /// The keyspace `default`.
    pub default: DefaultKeyspace,
    /// The Redis listener.
    pub redis: Redis,
    /// The Sentinel listener.
    pub sentinel: Sentinel,
    /// The HTTP listener.
    pub http: Http,
    /// TLS for the listeners.
    pub tls: Tls,
    /// Size and connection limits.
    pub limits: Limits,
    /// Transfers of replicas between nodes.
    pub transfers: Transfers,
    /// Handoffs, repairs, deletion and the other work beside requests.
    pub background: Background,
    /// Clock synchronization.
    pub clock: Clock,
    /// Deleted keys.
    pub delete: Delete,
    /// Continuous backup.
    pub backup: backup::Backup,
    /// Logging.
    pub log: Log,
}

/// `[node]`: the identity of this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Node {
    /// The node's name, unique in the cluster. Default: the name recorded in the data directory.
    /// For a new directory it is the host name, since one node per host is the usual case.
    pub name: String,
    /// The directory for data and identity, relative to the working directory and locked by the
    /// process. Default `data`, which is easy to find after a first try.
    pub data_dir: PathBuf,
    /// The failure domain. Replicas are spread across zones where possible. Default none: all such
    /// nodes count as one zone.
    pub zone: Option<String>,
    /// The node's share of the replicas, relative to other nodes. Default 1.0, for equal hosts.
    pub weight: f64,
    /// The number of cores for which the thread pools are sized. Default: those that the process
    /// may use. At most one per 16 MiB of the memory budget takes effect.
    pub cores: Option<u16>,
}

impl Node {
    /// Returns [`Node::cores`], or else the detected number.
    #[doc(hidden)]
    pub fn effective_cores(&self) -> usize {
        let detected = || std::thread::available_parallelism().map_or(1, usize::from);
        self.cores.map_or_else(detected, usize::from)
    }
}

impl Default for Node {
    fn default() -> Node {
        Node {
            name: host_name(),
            data_dir: "data".into(),
            zone: None,
            weight: 1.0,
            cores: None,
        }
    }
}

/// `[cluster]`: cluster membership.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// The cluster's name. Nodes bootstrapped with different names reject each other. Default
    /// `rkv`.
    pub name: String,
    /// The shared secret with which nodes authenticate each other. Default none, which restricts
    /// `listen.peer` to loopback.
    pub secret: Option<Secret>,
    /// A file containing `secret`, which keeps it out of command lines and unit files.
    pub secret_file: Option<PathBuf>,
    /// A secret of nodes that is also accepted, during a rotation. Default none.
    pub secondary_secret: Option<Secret>,
    /// A file containing `secondary_secret`.
    pub secondary_secret_file: Option<PathBuf>,
    /// The secret with which clients authenticate to the peer listener. It grants only data
    /// requests and reading the ring. Default none, which admits clients from loopback only.
    pub client_secret: Option<Secret>,
    /// A file containing `client_secret`.
    pub client_secret_file: Option<PathBuf>,
    /// A secret of clients that is also accepted, during a rotation. Default none.
    pub secondary_client_secret: Option<Secret>,
    /// A file containing `secondary_client_secret`.
    pub secondary_client_secret_file: Option<PathBuf>,
    /// The secret that a primary and its standby share. `None` means `secret`.
    pub standby_secret: Option<Secret>,
    /// A file containing `standby_secret`.
    pub standby_secret_file: Option<PathBuf>,
    /// A secret of the other site that is also accepted, during a rotation. Default none.
    pub secondary_standby_secret: Option<Secret>,
    /// A file containing `secondary_standby_secret`.
    pub secondary_standby_secret_file: Option<PathBuf>,
    /// Peer addresses for discovery. Among new nodes, the first in the list bootstraps the cluster
    /// and the others request to join it. A member uses them only to rediscover the other members.
    /// Default empty: no node joins automatically.
    pub seeds: Vec<String>,
    /// The number of empty nodes that form a new cluster without a command, once all seeds are
    /// among them. Default none: an operator commits the joins.
    pub expect: Option<u16>,
    /// The gossip interval. Default 100: a killed node is suspected within 2 s, or within 5 s in a
    /// cluster of more than 32 members.
    pub gossip_interval_ms: u64,
    /// The largest cluster that uses the gossip protocol for small clusters. Tests set it with `rkv
    /// start --small-cluster`.
    #[serde(skip)]
    pub small: usize,
}

impl Default for Cluster {
    fn default() -> Cluster {
        Cluster {
            name: "rkv".to_owned(),
            secret: None,
            secret_file: None,
            secondary_secret: None,
            secondary_secret_file: None,
            client_secret: None,
            client_secret_file: None,
            secondary_client_secret: None,
            secondary_client_secret_file: None,
            standby_secret: None,
            standby_secret_file: None,
            secondary_standby_secret: None,
            secondary_standby_secret_file: None,
            seeds: Vec::new(),
            expect: None,
            gossip_interval_ms: 100,
            small: rkv_server::gossip::MAX_CHITCHAT_MEMBERS,
        }
    }
}

/// `[ring]`: read only when a cluster is bootstrapped. Afterwards the values in the ring apply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Ring {
    /// Q, the number of partitions: a power of two from 8 to 16384. Default 64, which spreads
    /// evenly over up to a dozen nodes and keeps plans readable.
    pub partitions: u16,
    /// N, the number of replicas per partition. Default 3: a quorum survives the loss of any one
    /// node.
    pub replicas: u8,
    /// The data format, 1 or 2. Default 2. Versions that lack format 2 can join only a cluster in
    /// format 1.
    pub format: u8,
}

impl Default for Ring {
    fn default() -> Ring {
        Ring {
            partitions: 64,
            replicas: 3,
            format: 2,
        }
    }
}

/// `[listen]`: the `host:port` of each listener. The defaults are loopback addresses, so that a
/// node without secrets is not exposed. An empty address disables the Redis or HTTP listener.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Listen {
    /// The Redis protocol. Default `127.0.0.1:6379`, Redis's default port.
    pub redis: String,
    /// The path of a Unix socket for the Redis protocol, in addition to `redis`. Default none.
    pub redis_socket: Option<PathBuf>,
    /// The local users who may connect to that socket. Default `owner`.
    pub redis_socket_access: SocketAccess,
    /// The Sentinel protocol in standalone mode, or `off`. See [`Config::sentinel_address`] for the
    /// default.
    pub sentinel: Option<String>,
    /// Other nodes: TCP for data and handoff, UDP on the same port for gossip. Default
    /// `127.0.0.1:7379`.
    pub peer: String,
    /// Health checks, metrics and the API of the CLI. Default `127.0.0.1:8098`, Riak's default
    /// port.
    pub http: String,
}

impl Default for Listen {
    fn default() -> Listen {
        Listen {
            redis: "127.0.0.1:6379".to_owned(),
            redis_socket: None,
            redis_socket_access: SocketAccess::Owner,
            sentinel: None,
            peer: "127.0.0.1:7379".to_owned(),
            http: "127.0.0.1:8098".to_owned(),
        }
    }
}

/// The local users who may connect to a Unix socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SocketAccess {
    /// The user that runs the node: mode 600.
    Owner,
    /// That user and the socket's group: mode 660.
    Group,
    /// Every user: mode 666.
    All,
}

/// `[advertise]`: the addresses announced to peers and clients, if they differ from [`Listen`], as
/// in containers or behind NAT.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Advertise {
    /// Default: as `listen.redis`.
    pub redis: Option<String>,
    /// See [`Config::advertised_sentinel`] for the default.
    pub sentinel: Option<String>,
    /// Default: as `listen.peer`.
    pub peer: Option<String>,
    /// Default: as `listen.http`.
    pub http: Option<String>,
}

/// `[storage]`: the storage engine and its durability.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Storage {
    /// The engine. Default `fjall`, which is durable and has the fastest synced writes.
    #[serde(with = "word")]
    pub backend: BackendKind,
    /// The failures that an acknowledged write survives. Default `batch`, which is as fast as `os`.
    /// It loses a write only if all its replicas lose power within one sync interval.
    #[serde(with = "word")]
    pub durability: Durability,
    /// The sync interval of `batch`. Default 100: ten syncs per second put little load on a disk.
    pub sync_interval_ms: u64,
    /// The interval between the starts of scrubs. Default one week; 0 disables periodic scrubs.
    pub scrub_interval_s: u64,
    /// The rate of a periodic scrub. Default 2 MiB, which reads 1.2 TB in a week.
    pub scrub_bytes_per_s: u64,
}

impl Default for Storage {
    fn default() -> Storage {
        Storage {
            backend: BackendKind::Fjall,
            durability: Durability::default(),
            sync_interval_ms: 100,
            scrub_interval_s: 604_800,
            scrub_bytes_per_s: 2 << 20,
        }
    }
}

/// `[request]`: defaults for requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Request {
    /// The request timeout. Default 5000: longer than failure detection takes, and shorter than
    /// typical client timeouts.
    pub timeout_ms: u64,
}

impl Default for Request {
    fn default() -> Request {
        Request { timeout_ms: 5000 }
    }
}

/// `[default]`: the keyspace `default`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DefaultKeyspace {
    /// The property `n` of a new keyspace. Default: `ring.replicas`.
    pub n: Option<u8>,
    /// The read quorum. Default: a majority of n, so that read and write quorums overlap.
    pub r: Option<u8>,
    /// The write quorum. Default: a majority of n.
    pub w: Option<u8>,
}

/// `[redis]`: the Redis listener.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Redis {
    /// What kind of Redis server the node presents itself as. Default `cluster`.
    pub mode: RedisMode,
    /// The names of the keyspaces that SELECT 0, 1, ... map to. Default: those that the cluster has
    /// stored, or sixteen Raft keyspaces in standalone mode.
    pub databases: Option<Vec<String>>,
    /// The keyspace events that Raft keyspaces publish, in Redis's flag syntax. Default none.
    pub notify_keyspace_events: Option<String>,
    /// The password for AUTH. Default none, which restricts `listen.redis` to loopback.
    pub password: Option<Secret>,
    /// A file containing `password`.
    pub password_file: Option<PathBuf>,
    /// A password that is also accepted, during a rotation. Default none.
    pub secondary_password: Option<Secret>,
    /// A file containing `secondary_password`.
    pub secondary_password_file: Option<PathBuf>,
    /// Users for `AUTH user password`, each optionally with ACL rules and a keyspace as its
    /// database 0. Default none.
    pub users: BTreeMap<String, User>,
    /// A file of users, with one `name:password` or `user name rules` per line.
    pub users_file: Option<PathBuf>,
    /// Whether the node enforces the users that ACL SETUSER has stored. Default `enforce`.
    pub stored_users: StoredUsers,
}

impl Default for Redis {
    fn default() -> Redis {
        Redis {
            mode: RedisMode::Cluster,
            databases: None,
            notify_keyspace_events: None,
            password: None,
            password_file: None,
            secondary_password: None,
            secondary_password_file: None,
            users: BTreeMap::new(),
            users_file: None,
            stored_users: StoredUsers::Enforce,
        }
    }
}

impl Redis {
    /// Returns whether `redis.mode` is `standalone`.
    pub fn is_standalone(&self) -> bool {
        self.mode == RedisMode::Standalone
    }

    /// Returns the mapping that a cluster stores if this node bootstraps it.
    pub fn initial_mapping(&self) -> DatabaseMapping {
        match self.databases.iter().flatten().next() {
            Some(first) => DatabaseMapping::with_first(first).unwrap_or_default(),
            None => DatabaseMapping::RaftFirst,
        }
    }
}

/// What kind of Redis server a node presents itself as.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RedisMode {
    /// A member of a Redis Cluster.
    Cluster,
    /// A single Redis server with sixteen strongly consistent databases.
    Standalone,
}

/// How a node treats the Redis users that are stored in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoredUsers {
    /// They take precedence over the configured users.
    Enforce,
    /// Only the configured users apply, so that an operator who is locked out can log in.
    Ignore,
}

/// `[http]`: the HTTP listener.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Http {
    /// The bearer token for every route except `/` and `/health/*`. Default none, which restricts
    /// `listen.http` to loopback.
    pub token: Option<Secret>,
    /// A file containing `token`.
    pub token_file: Option<PathBuf>,
    /// A token that is also accepted, during a rotation. Default none.
    pub secondary_token: Option<Secret>,
    /// A file containing `secondary_token`.
    pub secondary_token_file: Option<PathBuf>,
    /// DNS names accepted in the `Host` header, besides `localhost`, IP literals and the hosts of
    /// `listen.http` and `advertise.http`. Default empty, which with a token accepts every name.
    pub allowed_hosts: Vec<String>,
}

/// `[tls]`: TLS for the listeners.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    /// This node's certificate, followed by any intermediates. Default none, which disables TLS.
    pub cert_file: Option<PathBuf>,
    /// Its private key.
    pub key_file: Option<PathBuf>,
    /// The CA certificates for verifying clients and other nodes. Default none.
    pub ca_file: Option<PathBuf>,
    /// Whether clients need a certificate in addition to their password. Default `no`.
    pub auth_clients: AuthClients,
    /// The TLS mode of the Redis listener. Default `required` with a certificate, otherwise `off`.
    pub redis: Option<TlsMode>,
    /// The TLS mode of the HTTP listener, with the same default.
    pub http: Option<TlsMode>,
    /// The TLS mode of the peer listener and of connections to other nodes. Default `off`, since
    /// nodes encrypt with their secret.
    pub peer: Option<TlsMode>,
}

impl Tls {
    /// Returns the effective TLS mode of a Redis or HTTP listener configured with `speaks`.
    pub fn speaks(&self, speaks: Option<TlsMode>) -> TlsMode {
        speaks.unwrap_or(match self.cert_file {
            Some(_) => TlsMode::Required,
            None => TlsMode::Off,
        })
    }
}

/// Whether clients must have a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuthClients {
    /// No certificate is requested.
    #[default]
    No,
    /// A connection without a valid certificate is rejected.
    Yes,
}

/// The TLS mode of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsMode {
    /// No TLS.
    Off,
    /// Both TLS and plaintext, for migrating clients.
    Optional,
    /// TLS only.
    Required,
}

/// `[limits]`: size and connection limits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// The maximum key size. Default 65536, since keys are stored in every index.
    pub key_bytes: u32,
    /// The maximum value size. Default 8388608: one value must not block a connection for long.
    /// Standalone mode raises it to 64 MiB if the memory budget is at least 768 MiB.
    pub value_bytes: u32,
    /// The maximum size of the writes and replies of one request to a Raft keyspace. See
    /// [`Config::request_bytes`] for the default.
    pub request_bytes: Option<u64>,
    /// The maximum evaluation time of one request to a Raft keyspace. Default 5000, or 60000 in
    /// standalone mode.
    pub request_ms: u64,
    /// The memory for caches, memtables, Raft logs, queues and requests. See
    /// [`Config::memory_budget_bytes`] for the default.
    pub memory_budget_bytes: Option<u64>,
    /// The space for change logs. Default: a tenth of the disk, or of `memory_bytes`.
    pub change_log_bytes: Option<u64>,
    /// The capacity of `storage.backend = "memory"`. See [`Config::memory_bytes`] for the default.
    pub memory_bytes: Option<u64>,
    /// The maximum number of client connections. Default 10000, as in Redis.
    pub connections: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            key_bytes: 65_536,
            value_bytes: 8_388_608,
            request_bytes: None,
            request_ms: 5_000,
            memory_budget_bytes: None,
            change_log_bytes: None,
            memory_bytes: None,
            connections: 10_000,
        }
    }
}

/// `[transfers]`: transfers of replicas between nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Transfers {
    /// The maximum number of concurrent transfers in each direction. Default 2, so that requests
    /// take priority.
    pub limit: u32,
    /// The maximum bytes per second that this node sends in transfers. Default unlimited.
    pub bytes_per_s: Option<u64>,
    /// How long a replica is kept after handoff. Default 10, longer than any request in flight.
    pub grace_s: u64,
}

impl Default for Transfers {
    fn default() -> Transfers {
        Transfers {
            limit: 2,
            bytes_per_s: None,
            grace_s: 10,
        }
    }
}

/// `[background]`: handoffs, repairs, deletion and the other work beside requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Background {
    /// The percentage of one thread's time that it may use even while requests are delayed.
    /// Default 5.
    pub min_share: u8,
}

impl Default for Background {
    fn default() -> Background {
        Background { min_share: 5 }
    }
}

/// `[clock]`: clock synchronization.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Clock {
    /// A node whose clock is further than this from its peers' median does not coordinate writes.
    /// Default 500: far above NTP's error, and below what users notice.
    pub max_drift_ms: u64,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock { max_drift_ms: 500 }
    }
}

/// `[delete]`: deleted keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Delete {
    /// The minimum time that a tombstone is kept, and the longest that a node may be offline and
    /// still hand off its data. Default 86400, one day.
    pub grace_s: u64,
}

impl Default for Delete {
    fn default() -> Delete {
        Delete { grace_s: 86_400 }
    }
}

/// `[log]`: logging, to stderr.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    /// `text` (default) or `json`.
    pub format: LogFormat,
    /// `error`, `warn`, `info`, `debug`, `trace`, or filters such as `info,rkv_wire=debug`. Default
    /// `info`, which logs one line per event and none per request.
    pub level: String,
}

impl Default for Log {
    fn default() -> Log {
        Log {
            format: LogFormat::Text,
            level: "info".to_owned(),
        }
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Config {
    /// Merges `sources` into a configuration with the origin of each value. Fails with all errors
    /// found.
    pub fn load(sources: &Sources) -> Result<Loaded, ConfigError> {
        layers::load(sources)
    }

    /// Like [`load`](Config::load), for a node inside another program. `values` are pairs of key
    /// and value that take precedence over `sources`, and may include secrets. `listen.redis` and
    /// `listen.http` are empty unless they are set.
    pub fn load_embedded(
        sources: &Sources,
        values: &[(String, String)],
    ) -> Result<Loaded, ConfigError> {
        layers::load_embedded(sources, values)
    }

    /// Returns an error message for each conflict between keys that are valid individually.
    fn contradictions(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let (n, key) = match self.default.n {
            Some(n) => (n, "default.n"),
            None => (self.ring.replicas, "ring.replicas"),
        };
        if n > self.ring.replicas {
            problems.push(format!(
                "default.n must be from 1 to ring.replicas ({}), not {n}",
                self.ring.replicas
            ));
        }
        for (name, quorum) in [("default.r", self.default.r), ("default.w", self.default.w)] {
            if let Some(quorum) = quorum.filter(|quorum| *quorum > n) {
                problems.push(format!(
                    "{name} must be from 1 to {key} ({n}), not {quorum}"
                ));
            }
        }
        if self.cluster.expect.is_some_and(|nodes| nodes > 1) && self.cluster.seeds.is_empty() {
            problems.push("cluster.expect needs cluster.seeds: set both".to_owned());
        }
        problems.extend(self.secondaries_without_primary());
        problems.extend(self.handshake_problems());
        problems.extend(self.tls.contradiction());
        problems.extend(self.sentinel_contradiction());
        let listen = &self.listen;
        let sentinel = listen.sentinel.clone().unwrap_or_default();
        let listeners = [
            ("listen.redis", &listen.redis),
            ("listen.peer", &listen.peer),
            ("listen.http", &listen.http),
            ("listen.sentinel", &sentinel),
        ];
        for (i, (key, address)) in listeners.iter().enumerate() {
            for (other, taken) in &listeners[..i] {
                if listener_auth::addresses_conflict(address, taken) {
                    problems.push(format!(
                        "{key} and {other} are both {address}: give each listener its own port"
                    ));
                }
            }
        }
        problems
    }
}

/// Returns the host name if it is a valid node name, and otherwise `node`.
fn host_name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    let name = name.to_string_lossy().into_owned();
    match keys::node_name(&name) {
        Ok(()) => name,
        Err(_) => "node".to_owned(),
    }
}

/// Serde adapter for enums of other crates that implement `Display` and `FromStr`.
mod word {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(crate) fn serialize<T: Display, S: Serializer>(it: &T, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(it)
    }

    pub(crate) fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}
