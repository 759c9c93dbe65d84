//! What all Redis connections share: engine, configuration, clients, figures, and the memory for their buffers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_kv::Engine;
use rkv_messages::redis::RedisMessage;
use rkv_resp::Limits;
use rkv_ring::keyspace::{DEFAULT_NAME, Rule, STRONG_NAME};
use rkv_server::{RedisPeers, Strong};
use rkv_types::EventClasses;

use super::acl_log::AclLog;
use super::client::Client;
use super::commands::Snapshots;
use super::credentials::DEFAULT_USER;
use super::events;
use super::messages::Messages;
use super::peers::{Done, Peers};
use super::scripts::Library;
use super::slow_log::SlowLog;
use super::stats::Stats;

use super::metrics::RedisFigures;
use super::pace::Patience;
use rkv_resp::acl::Account;
use rkv_tls::gate::TlsGate;

/// What a single argument may measure beyond the largest value: such a value gets the store's error and keeps its
/// connection.
const MIN_BULK_BYTES: usize = 1 << 20;
/// What all connections' buffers may hold together. Beyond, each is held to [`FREE_BYTES`] of replies, and a request
/// that is larger is refused.
const BUFFER_BYTES: usize = 1 << 30;
/// What a connection may always hold.
pub(crate) const FREE_BYTES: usize = 64 << 10;
/// What a connection may hold of replies that its client does not read, while there is room.
const OUTPUT_BYTES: usize = 32 << 20;

/// What the listener looks at of the configuration.
#[derive(Clone)]
pub struct RedisConfig {
    /// `redis.password`: that of the user `default`.
    pub password: Option<String>,
    /// `redis.users`, by name.
    pub users: BTreeMap<String, Account>,
    /// `redis.databases`: the names of the keyspaces that SELECT chooses from.
    pub databases: Vec<String>,
    /// `redis.notify_keyspace_events`
    pub event_classes: EventClasses,
    /// `limits.connections`.
    pub connections: usize,
    /// `advertise.redis`: what clients are told.
    pub announced: String,
    /// How long a client may take.
    pub patience: Patience,
    /// How clients come in over TLS; none: they do not.
    pub door: Option<TlsGate>,
    /// What serves strong keyspaces; none: nothing does.
    pub strong: Option<Arc<Strong>>,
    /// The Redis listeners of other nodes.
    pub peers: Option<Arc<RedisPeers>>,
    /// What is counted, for whoever reads it elsewhere.
    pub figures: RedisFigures,
}

impl Default for RedisConfig {
    fn default() -> RedisConfig {
        RedisConfig {
            password: None,
            users: BTreeMap::new(),
            databases: vec!["default".to_owned()],
            event_classes: EventClasses::default(),
            connections: 10_000,
            announced: String::new(),
            patience: Patience::default(),
            door: None,
            strong: None,
            peers: None,
            figures: RedisFigures::default(),
        }
    }
}

impl RedisConfig {
    /// The keyspace of a database, for who has proved to be `user`.
    pub(crate) fn database(&self, index: usize, user: &str) -> Option<&str> {
        let user = self.users.get(user).filter(|_| index == 0);
        let own = user.and_then(|user| user.keyspace.as_ref());
        own.or_else(|| self.databases.get(index))
            .map(String::as_str)
    }

    /// Where a connection begins.
    pub(crate) fn first_database(&self) -> &str {
        self.database(0, DEFAULT_USER).unwrap_or(DEFAULT_NAME)
    }
}

/// One listener and its connections.
pub(crate) struct Server {
    pub(crate) engine: Arc<Engine>,
    pub(crate) config: RedisConfig,
    pub(crate) local: SocketAddr,
    /// 40 hexadecimal digits, drawn at each start.
    pub(crate) run_id: String,
    pub(crate) started: Instant,
    pub(crate) stats: Arc<Stats>,
    pub(crate) slow_log: SlowLog,
    pub(crate) acl_log: AclLog,
    /// The ring as cluster clients are told it.
    pub(crate) snapshots: Snapshots,
    /// Who listens to what.
    pub(crate) messages: Messages,
    pub(crate) events: events::Setting,
    pub(crate) scripts: Library,
    pub(crate) peers: Option<Peers>,
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
    next_id: AtomicU64,
    buffered: AtomicUsize,
    is_stopping: AtomicBool,
}

impl Server {
    pub(crate) fn new(engine: Arc<Engine>, config: RedisConfig, local: SocketAddr) -> Server {
        let mut id = [0; 20];
        // It only tells one life of the server from another.
        if getrandom::fill(&mut id).is_err() {
            id[..8].copy_from_slice(&engine.wall_ms().to_be_bytes());
        }
        Server {
            engine,
            stats: config.figures.stats.clone(),
            messages: Messages::default(),
            events: events::Setting::default(),
            scripts: Library::default(),
            peers: config.peers.clone().map(Peers::new),
            config,
            local,
            run_id: id.iter().map(|byte| format!("{byte:02x}")).collect(),
            started: Instant::now(),
            slow_log: SlowLog::default(),
            acl_log: AclLog::default(),
            snapshots: Snapshots::default(),
            clients: Mutex::new(BTreeMap::new()),
            next_id: AtomicU64::new(1),
            buffered: AtomicUsize::new(0),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// Ends the script that runs on this node; false: none does.
    pub(crate) fn kill_script(&self) -> bool {
        let strong = self.config.strong.as_ref();
        strong.is_some_and(|strong| strong.kill_script())
    }

    /// Asks the other nodes for the scripts among these that this one lacks, and then goes on.
    pub(crate) fn find_scripts(
        self: &Arc<Self>,
        digests: &[Bytes],
        then: Box<dyn FnOnce() + Send>,
    ) {
        let missing = digests.iter().filter(|it| self.scripts.find(it).is_none());
        let missing: Vec<Bytes> = missing.cloned().collect();
        let Some(peers) = self.peers.as_ref().filter(|_| !missing.is_empty()) else {
            return then();
        };
        let server = self.clone();
        let done = Box::new(move |_, sources: Vec<Bytes>| {
            for source in &sources {
                server.scripts.note(source);
            }
            then();
        });
        peers.find_scripts(&missing, done);
    }

    /// Tells the subscribers of all nodes, and then how many there are.
    pub(crate) fn publish(
        &self,
        is_sharded: bool,
        message: &[Bytes; 2],
        then: impl FnOnce(u64) + Send + 'static,
    ) {
        let [channel, text] = message;
        let here = self.messages.publish(is_sharded, channel, text);
        let done: Done = Box::new(move |there, _| then(here + there));
        let publish = |number| RedisMessage::Publish { number, is_sharded };
        self.ask_peers(publish, message, done);
    }

    /// Asks the listeners of all other nodes, if there may be any.
    pub(crate) fn ask_peers(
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

    /// No connection begins anything more.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        for client in self.clients() {
            client.wake();
        }
    }

    /// Whether the node stops.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// What a client that has proved itself may send.
    pub(crate) fn limits(&self) -> Limits {
        let bounds = self.engine.bounds();
        let max_bulk = bounds
            .value_bytes
            .max(bounds.key_bytes)
            .saturating_mul(2)
            .max(MIN_BULK_BYTES);
        let standard = Limits::default();
        Limits {
            max_bulk,
            max_request_bytes: standard.max_request_bytes.max(max_bulk.saturating_mul(2)),
            ..standard
        }
    }

    /// The strong keyspace of this name. `strong` is one from its first request on.
    pub(crate) fn strong(&self, name: &str) -> Option<Arc<str>> {
        let view = self.engine.view();
        let listed = view.ring().keyspaces.named(name);
        let is_strong = match listed {
            Some((_, listed)) => listed.rule == Rule::Strong,
            None => name == STRONG_NAME,
        };
        (is_strong && self.config.strong.is_some()).then(|| name.into())
    }

    /// Whether a strong keyspace may have several shards: then the keys of one request share a slot.
    pub(crate) fn has_shards(&self, name: &str) -> bool {
        let view = self.engine.view();
        let listed = view.ring().keyspaces.named(name);
        listed.is_some_and(|(_, listed)| listed.policy.most() > 1)
    }

    /// The first slot of each of its shards.
    pub(crate) fn shards_of(&self, name: &str) -> Vec<u16> {
        let view = self.engine.view();
        let listed = view.ring().keyspaces.named(name);
        let beside = listed.map(|(_, listed)| listed.shards.beside.keys().copied());
        [0].into_iter()
            .chain(beside.into_iter().flatten())
            .collect()
    }

    // ---- who is connected --------------------------------------------------------------------------------------------

    /// A new connection, unless there are too many; it counts until what is returned is dropped.
    pub(crate) fn admit(self: &Arc<Self>, addr: SocketAddr, fd: i32) -> Option<Admitted> {
        let mut clients = self.clients.lock();
        if clients.len() >= self.config.connections {
            self.stats.rejected.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        self.stats.connections.fetch_add(1, Ordering::Relaxed);
        self.stats.open.fetch_add(1, Ordering::Relaxed);
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let client = Arc::new(Client::new(id, addr, fd));
        clients.insert(client.id, client.clone());
        Some(Admitted {
            server: self.clone(),
            client,
            buffered: 0,
        })
    }

    /// How many are connected.
    pub(crate) fn connected(&self) -> usize {
        self.clients.lock().len()
    }

    /// All that are connected, the oldest first.
    pub(crate) fn clients(&self) -> Vec<Arc<Client>> {
        self.clients.lock().values().cloned().collect()
    }

    // ---- memory ------------------------------------------------------------------------------------------------------

    /// Whether the buffers of all connections are at their bound.
    pub(crate) fn is_crowded(&self) -> bool {
        self.buffered.load(Ordering::Relaxed) >= BUFFER_BYTES
    }

    /// What a connection may hold of replies now.
    pub(crate) fn output_bytes(&self) -> usize {
        if self.is_crowded() {
            FREE_BYTES
        } else {
            OUTPUT_BYTES
        }
    }
}

/// A place among the connections, given back when dropped.
pub(crate) struct Admitted {
    pub(crate) server: Arc<Server>,
    pub(crate) client: Arc<Client>,
    buffered: usize,
}

impl Admitted {
    /// The connection's buffers hold so much now. What every connection may hold is not counted, so that the usual
    /// connection does not touch what all share.
    pub(crate) fn buffers(&mut self, bytes: usize) {
        let bytes = bytes.saturating_sub(FREE_BYTES);
        if bytes != self.buffered {
            let total = &self.server.buffered;
            total.fetch_add(bytes, Ordering::Relaxed);
            total.fetch_sub(self.buffered, Ordering::Relaxed);
            self.buffered = bytes;
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.buffers(0);
        self.server.clients.lock().remove(&self.client.id);
        self.server.stats.open.fetch_sub(1, Ordering::Relaxed);
    }
}
