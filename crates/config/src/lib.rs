//! The configuration: every key with its meaning and default.
//!
//! One struct, filled once at the start from layers ([`layers`]); each value is checked by its key's kind ([`keys`]), and
//! all of them together in [`Config::load`]. Nothing else in the program reads configuration from the environment: each
//! part gets the settings that it needs.
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

pub mod doors;
pub mod duration;
mod exposure;
pub mod keys;
pub mod layers;
mod meant;
#[cfg(test)]
mod property;
pub mod secret;
pub mod show;
mod strength;
pub mod text;
mod tls;
mod user;

use std::collections::BTreeMap;
use std::path::PathBuf;

use rkv_storage::{BackendKind, Durability};
use serde::{Deserialize, Serialize};

pub use layers::{ConfigError, Loaded, Sources};
pub use secret::Secret;
pub use user::User;

/// All that can be configured. `config/default.toml` shows the same for people.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Who this node is.
    pub node: Node,
    /// Which cluster it belongs to.
    pub cluster: Cluster,
    /// The shape of a ring that this node founds.
    pub ring: Ring,
    /// Where it listens.
    pub listen: Listen,
    /// Where others are told to find it.
    pub advertise: Advertise,
    /// Where and how safely data is kept.
    pub storage: Storage,
    /// What a request that says nothing else gets.
    pub request: Request,
    /// The keyspace `default`.
    pub default: DefaultKeyspace,
    /// The Redis listener.
    pub redis: Redis,
    /// The HTTP listener.
    pub http: Http,
    /// TLS of the listeners for clients.
    pub tls: Tls,
    /// What is refused as too much.
    pub limits: Limits,
    /// Copies on the move.
    pub transfers: Transfers,
    /// This machine's clock.
    pub clock: Clock,
    /// Deleted keys.
    pub delete: Delete,
    /// Log lines.
    pub log: Log,
}

/// `[node]`: who this node is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Node {
    /// Its name, unique in the cluster. Default: that of the folder, for a new one the host name, since one node a machine
    /// is the usual case.
    pub name: String,
    /// The folder of its data and identity, relative to the working directory; locked by its process. Default `data`:
    /// a first try leaves everything in one visible folder.
    pub data_dir: PathBuf,
    /// Its failure domain; rows spread over zones where they can. Default none: all nodes count as one zone.
    pub zone: Option<String>,
    /// Its share of copies relative to the others. Default 1.0: equal machines.
    pub weight: f64,
}

impl Default for Node {
    fn default() -> Node {
        Node {
            name: host_name(),
            data_dir: "data".into(),
            zone: None,
            weight: 1.0,
        }
    }
}

/// `[cluster]`: which cluster this node belongs to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// Its name; nodes founded under different names refuse each other. Default `rkv`.
    pub name: String,
    /// What every node must prove to know, both ways. Default none, which keeps `listen.peer` on loopback.
    pub secret: Option<Secret>,
    /// The file that holds it, so that it shows in no command line or unit file. Default none.
    pub secret_file: Option<PathBuf>,
    /// What a client of the peer listener proves to know; opens requests and the ring, nothing else. Default none:
    /// such clients from loopback only.
    pub client_secret: Option<Secret>,
    /// The file that holds it. Default none.
    pub client_secret_file: Option<PathBuf>,
    /// Peer addresses to try. Of nodes that are alone the first of the list founds, and the others ask it to let them join; a
    /// member uses them only to find its members again. Default empty: nothing joins by itself.
    pub seeds: Vec<String>,
    /// How often a node gossips. Default 100: a killed node is suspected within 2 s, or 5 s in a cluster of more than 32
    /// members.
    pub gossip_interval_ms: u64,
    /// See `rkv start --small-cluster`, which tests have.
    #[serde(skip)]
    pub small: usize,
}

impl Default for Cluster {
    fn default() -> Cluster {
        Cluster {
            name: "rkv".to_owned(),
            secret: None,
            secret_file: None,
            client_secret: None,
            client_secret_file: None,
            seeds: Vec::new(),
            gossip_interval_ms: 100,
            small: rkv_server::gossip::SMALL,
        }
    }
}

/// `[ring]`: read only when a cluster is founded; afterwards the ring's own values hold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Ring {
    /// Q, the number of partitions: a power of two from 8 to 16384. Default 64: spreads evenly over up to a dozen
    /// nodes and keeps plans readable.
    pub partitions: u16,
    /// N, the copies of each partition. Default 3: a quorum survives the loss of any one node.
    pub replicas: u8,
}

impl Default for Ring {
    fn default() -> Ring {
        Ring {
            partitions: 64,
            replicas: 3,
        }
    }
}

/// `[listen]`: `host:port` of each listener. Defaults are on loopback: nobody outside gets in before a secret is set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Listen {
    /// The Redis protocol. Default `127.0.0.1:6379`, where Redis clients look.
    pub redis: String,
    /// Other nodes: TCP for data and handoff, UDP on the same number for gossip. Default `127.0.0.1:7379`.
    pub peer: String,
    /// Health, metrics and what the CLI calls. Default `127.0.0.1:8098`, Riak's.
    pub http: String,
}

impl Default for Listen {
    fn default() -> Listen {
        Listen {
            redis: "127.0.0.1:6379".to_owned(),
            peer: "127.0.0.1:7379".to_owned(),
            http: "127.0.0.1:8098".to_owned(),
        }
    }
}

/// `[advertise]`: what others are told, where that differs from [`Listen`] (containers, address translation).
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Advertise {
    /// Default: as `listen.redis`.
    pub redis: Option<String>,
    /// Default: as `listen.peer`.
    pub peer: Option<String>,
    /// Default: as `listen.http`.
    pub http: Option<String>,
}

/// `[storage]`: where and how safely data is kept.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Storage {
    /// The engine. Default `fjall`: durable, and the quickest per synced write.
    #[serde(with = "word")]
    pub backend: BackendKind,
    /// What an acknowledged write survives. Default `batch`: kill -9 of every node at the price of `os`, a power cut
    /// of all replicas' machines within the interval excepted.
    #[serde(with = "word")]
    pub durability: Durability,
    /// How often `batch` syncs. Default 100: ten syncs a second leave a disk free.
    pub sync_interval_ms: u64,
}

impl Default for Storage {
    fn default() -> Storage {
        Storage {
            backend: BackendKind::Fjall,
            durability: Durability::Batch,
            sync_interval_ms: 100,
        }
    }
}

/// `[request]`: what a request that says nothing else gets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Request {
    /// How long a request may take. Default 5000: longer than any detection of a dead node, shorter than a caller's
    /// patience.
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
    /// Copies a request is sent to. Default: `ring.replicas`.
    pub n: Option<u8>,
    /// Answers a read waits for. Default: a majority of n, so that reads see every acknowledged write.
    pub r: Option<u8>,
    /// Copies a write waits for. Default: a majority of n.
    pub w: Option<u8>,
}

/// `[redis]`: the Redis listener.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Redis {
    /// The keyspaces that SELECT 0, 1, ... mean, by name. Default `default` and `strong`.
    pub databases: Vec<String>,
    /// Which events strong keyspaces publish, in Redis's letters. Default none.
    pub notify_keyspace_events: Option<String>,
    /// What AUTH must give. Default none, which keeps `listen.redis` on loopback.
    pub password: Option<Secret>,
    /// The file that holds it. Default none.
    pub password_file: Option<PathBuf>,
    /// Users and their passwords, for AUTH with two words; with a keyspace that is their database 0, and with what they may do. Default
    /// none.
    pub users: BTreeMap<String, User>,
    /// The file that holds them, one `name:password` a line, or `user name rules` as in Redis. Default none.
    pub users_file: Option<PathBuf>,
}

impl Default for Redis {
    fn default() -> Redis {
        Redis {
            databases: vec!["default".to_owned(), "strong".to_owned()],
            notify_keyspace_events: None,
            password: None,
            password_file: None,
            users: BTreeMap::new(),
            users_file: None,
        }
    }
}

/// `[http]`: the HTTP listener.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Http {
    /// The bearer token of everything but `/health/*`. Default none, which keeps `listen.http` on loopback.
    pub token: Option<Secret>,
    /// The file that holds it. Default none.
    pub token_file: Option<PathBuf>,
    /// DNS names accepted in the `Host` header, besides `localhost`, IP literals and the hosts of
    /// `listen.http` and `advertise.http`. Default empty, which with a token accepts every name.
    pub allowed_hosts: Vec<String>,
}

/// `[tls]`: how clients come in over TLS.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    /// The certificate of this node, with those between it and its authority behind it. Default none: no TLS.
    pub cert_file: Option<PathBuf>,
    /// Its private key.
    pub key_file: Option<PathBuf>,
    /// Who signs the certificates of clients. Default none.
    pub ca_file: Option<PathBuf>,
    /// Whether clients must have a certificate, too. Default `no`: they have passwords.
    pub auth_clients: AuthClients,
    /// What the Redis listener speaks. Default `required` with a certificate, else `off`.
    pub redis: Option<Speaks>,
    /// What the HTTP listener speaks. Default as for Redis.
    pub http: Option<Speaks>,
    /// What the peers' listener speaks, and how other nodes are dialled. Default `off`: they encrypt with their secret.
    pub peer: Option<Speaks>,
}

impl Tls {
    /// What holds for a listener that was told `speaks`.
    pub fn speaks(&self, speaks: Option<Speaks>) -> Speaks {
        speaks.unwrap_or(match self.cert_file {
            Some(_) => Speaks::Required,
            None => Speaks::Off,
        })
    }
}

/// Whether clients must have a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuthClients {
    /// They are not asked for one.
    #[default]
    No,
    /// Without one there is no connection.
    Yes,
}

/// What a listener speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Speaks {
    /// No TLS.
    Off,
    /// TLS, and without it as well: while clients change over.
    Optional,
    /// TLS only.
    Required,
}

/// `[limits]`: what is refused as too much.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// The longest key. Default 65536: keys live in every index.
    pub key_bytes: u32,
    /// The largest value. Default 8388608: one value must not hold up a connection for long.
    pub value_bytes: u32,
    /// What `storage.backend = "memory"` holds at most. Default three quarters of what the machine or container has: the
    /// system ends a node that takes all, and with it goes what it held.
    pub memory_bytes: Option<u64>,
    /// Clients connected at once. Default 10000, as in Redis.
    pub connections: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            key_bytes: 65_536,
            value_bytes: 8_388_608,
            memory_bytes: None,
            connections: 10_000,
        }
    }
}

/// `[transfers]`: copies on the move.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Transfers {
    /// Transfers at once, in and out each. Default 2: requests come first.
    pub limit: u32,
    /// Bytes a second that this node sends in transfers. Default none: as fast as the receiver takes them.
    pub bytes_per_s: Option<u64>,
    /// How long a node keeps a copy that it has handed over. Default 10: more than any request still under way.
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

/// `[clock]`: this machine's clock.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Clock {
    /// A node further than this from its peers' median does not coordinate. Default 500: far beyond NTP, far below
    /// what people notice.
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
    /// How long a tombstone is kept at least, and how long a node may be away and still be drained. Default 86400: a
    /// day.
    pub grace_s: u64,
}

impl Default for Delete {
    fn default() -> Delete {
        Delete { grace_s: 86_400 }
    }
}

/// `[log]`: log lines, on stderr.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    /// `text` for people (default) or `json` for machines.
    pub format: LogFormat,
    /// `error`, `warn`, `info`, `debug`, `trace`, or filters such as `info,rkv_wire=debug`. Default `info`: a line an
    /// event, none a request.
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

/// How a log line looks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    Text,
    /// For machines: an object a line.
    Json,
}

impl Config {
    /// The configuration that `sources` amount to, with the origin of each value; or all that is wrong with it.
    pub fn load(sources: &Sources) -> Result<Loaded, ConfigError> {
        layers::load(sources)
    }

    /// What is wrong between keys, each of which is right alone; naming the keys.
    fn contradictions(&self) -> Vec<String> {
        let mut found = Vec::new();
        let (n, key) = match self.default.n {
            Some(n) => (n, "default.n"),
            None => (self.ring.replicas, "ring.replicas"),
        };
        if n > self.ring.replicas {
            found.push(format!(
                "default.n must be from 1 to ring.replicas ({}), not {n}",
                self.ring.replicas
            ));
        }
        for (name, asked) in [("default.r", self.default.r), ("default.w", self.default.w)] {
            if let Some(asked) = asked.filter(|asked| *asked > n) {
                found.push(format!("{name} must be from 1 to {key} ({n}), not {asked}"));
            }
        }
        found.extend(self.tls.contradiction());
        let listen = &self.listen;
        let listeners = [
            ("listen.redis", &listen.redis),
            ("listen.peer", &listen.peer),
            ("listen.http", &listen.http),
        ];
        for (i, (key, address)) in listeners.iter().enumerate() {
            for (other, taken) in &listeners[..i] {
                if doors::are_one(address, taken) {
                    found.push(format!(
                        "{key} and {other} are both {address}: give each listener a port of its own"
                    ));
                }
            }
        }
        found
    }
}

/// The machine's name as far as a node may be called so, else `node`.
fn host_name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    let name = name.to_string_lossy().into_owned();
    match keys::node_name(&name) {
        Ok(()) => name,
        Err(_) => "node".to_owned(),
    }
}

/// Enums of other crates that are written as one word.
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
