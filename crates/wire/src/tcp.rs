//! The TCP transport.
//!
//! A node dials each peer once per lane, when it first has something to send, and sends only on
//! connections that it dialled. Simultaneous dials therefore need no tie-break, and the order on a
//! lane is that of one socket. Clients cannot be dialled: their replies use the connection that
//! they opened.
//!
//! ```text
//! send -> Queue -> Link (dials, backs off) -> Connection ==TCP==> Inbound -> Connection -> Handler
//! ```
//!
//! Raft's heartbeats, votes and acknowledgements share the requests lane while it has no backlog.
//! Otherwise they use a third connection, so that large values cannot cause an election. It is
//! dialled with the first such message, because a handshake on a congested link takes too long.
//!
//! Sending a message takes one queue lock and needs no task or allocation. Messages that are ready
//! at the same time are batched into one write. `send_time` tells their receiver how old they are.

mod close_notice;
mod connection;
mod dial;
mod encrypted;
mod handshake;
mod inbound;
mod link;
mod peer_logins;
mod queue;
mod rejected_nodes;
mod send_time;
mod stream;
#[cfg_attr(not(feature = "tls"), path = "tcp/no_tls.rs")]
mod tls;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rkv_ring::NodeName;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

pub use self::inbound::{MAX_CLIENT_CONNECTIONS, MAX_HANDSHAKES, MAX_PEER_CONNECTIONS};
pub use self::queue::{MAX_BATCH_BYTES, MAX_BATCH_MESSAGES, MAX_QUEUE_BYTES, MAX_QUEUE_MESSAGES};
pub use self::tls::Tls;
pub use crate::connect_error::ConnectError;

use self::inbound::Inbound;
use self::link::Link;
use crate::faults::FaultSwitch;
use crate::handshake::{Identity, PeerInfo, Purpose, Secrets};
use crate::listener_logins::ListenerLogins;
use crate::local::{Attachment, LocalListener};
use crate::transport::{Handler, Peer};
use rkv_messages::message::{Envelope, Lane, Message};

#[doc(hidden)]
pub use crate::compat::tcp_names::*;

/// The first protocol version that accepts [`Purpose::Control`].
const MIN_CONTROL_VERSION: u16 = 3;

/// Timeouts and intervals of the transport.
#[derive(Debug, Clone)]
pub struct Timings {
    /// Timeout of the TCP connect. Default: 1 s; anything slower suggests that packets are dropped.
    pub connect: Duration,
    /// Timeout of the handshake on an outgoing connection. Default: 2 s. The kernel of a paused
    /// node still accepts connections.
    pub dial_handshake: Duration,
    /// Timeout of the handshake on an incoming connection. Default: 5 s, which tolerates a busy
    /// host but limits slowloris attacks.
    pub accept_handshake: Duration,
    /// The heartbeat interval. Default: 1 s.
    pub beat: Duration,
    /// Number of heartbeat intervals without incoming data after which the connection is closed.
    /// Default: 3.
    pub silent_beats: u32,
    /// Number of heartbeat intervals without progress of a pending write after which the connection
    /// is closed. Default: 10.
    pub stuck_beats: u32,
    /// The initial reconnect backoff. Default: 20 ms.
    pub backoff_start: Duration,
    /// The maximum reconnect backoff. Default: 500 ms, well below the 2 s that gossip takes to
    /// detect a dead node.
    pub backoff_most: Duration,
}

impl Timings {
    /// Multiplies the times for which a peer may be silent, for tests on a busy host.
    #[doc(hidden)]
    pub fn with_stall_factor(self, factor: u32) -> Timings {
        Timings {
            connect: self.connect * factor,
            dial_handshake: self.dial_handshake * factor,
            accept_handshake: self.accept_handshake * factor,
            silent_beats: self.silent_beats * factor,
            stuck_beats: self.stuck_beats * factor,
            ..self
        }
    }
}

impl Default for Timings {
    fn default() -> Timings {
        Timings {
            connect: Duration::from_secs(1),
            dial_handshake: Duration::from_secs(2),
            accept_handshake: Duration::from_secs(5),
            beat: Duration::from_secs(1),
            silent_beats: 3,
            stuck_beats: 10,
            backoff_start: Duration::from_millis(20),
            backoff_most: Duration::from_millis(500),
        }
    }
}

/// The configuration of a [`TcpTransport`].
#[derive(Debug, Clone)]
pub struct TcpConfig {
    /// The identity of this end.
    pub identity: Identity,
    /// The secrets with which it authenticates.
    pub secrets: Secrets,
    /// The TLS settings, or `None` to disable TLS.
    pub tls: Option<Tls>,
    /// Timeouts and intervals of the transport.
    pub timings: Timings,
    /// The injected link faults.
    pub faults: Arc<FaultSwitch>,
}

/// The links to every node that this transport has sent to.
type Links = BTreeMap<NodeName, PeerLinks>;

#[derive(Debug, Clone)]
struct PeerLinks {
    requests: Arc<Link>,
    bulk: Arc<Link>,
    control: Arc<Link>,
}

impl PeerLinks {
    fn new(name: &NodeName, queue_bytes: usize) -> PeerLinks {
        let link = |purpose| Arc::new(Link::new(name.clone(), purpose, queue_bytes));
        PeerLinks {
            requests: link(Purpose::Requests),
            bulk: link(Purpose::Bulk),
            control: link(Purpose::Control),
        }
    }

    fn all(&self) -> [&Arc<Link>; 3] {
        [&self.requests, &self.bulk, &self.control]
    }

    fn link_for(&self, to: &Peer, message: &Message) -> &Arc<Link> {
        let is_control = matches!(message, Message::Raft { message, .. } if message.is_control());
        let can_bypass = is_control
            && self.requests.version() >= MIN_CONTROL_VERSION
            && self.control.ensure_connected(&to.address);
        match message.lane() {
            Lane::Requests if can_bypass && self.requests.queue.has_backlog() => &self.control,
            Lane::Requests => &self.requests,
            Lane::Bulk => &self.bulk,
        }
    }

    fn appeared(&self, peer: &PeerInfo) {
        self.all().into_iter().for_each(|link| link.appeared(peer));
    }
}

/// Sends and receives messages over TCP.
///
/// [`close`](TcpTransport::close) shuts it down gracefully, and [`abort`](TcpTransport::abort)
/// immediately. Dropping it cancels its tasks without waiting for them.
pub struct TcpTransport {
    config: Arc<TcpConfig>,
    links: Arc<ArcSwap<Links>>,
    inbound: Arc<Inbound>,
    local: OnceLock<LocalListener>,
    queue_bytes: usize,
    closing: watch::Sender<bool>,
    /// `None` before the start and after shutdown. The lock also serialises the creation of links.
    running: Mutex<Option<Running>>,
}

struct Running {
    handler: Arc<dyn Handler>,
    runtime: Handle,
    tasks: JoinSet<()>,
    local: Option<Attachment>,
}

impl Running {
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn_on(task, &self.runtime);
    }
}

impl TcpTransport {
    /// Creates a transport, which is inactive until [`start`](Self::start).
    pub fn new(config: TcpConfig) -> TcpTransport {
        TcpTransport::with_queue_limit(config, MAX_QUEUE_BYTES)
    }

    /// Like [`new`](Self::new), but each connection to a peer queues up to `queue_bytes`.
    pub fn with_queue_limit(config: TcpConfig, queue_bytes: usize) -> TcpTransport {
        let config = Arc::new(config);
        let links = Arc::new(ArcSwap::default());
        TcpTransport {
            inbound: Arc::new(Inbound::new(config.clone(), links.clone())),
            local: OnceLock::new(),
            config,
            links,
            queue_bytes,
            closing: watch::Sender::new(false),
            running: Mutex::new(None),
        }
    }

    /// Accepts at most `limit` concurrent handshakes, if that is below [`MAX_HANDSHAKES`].
    #[doc(hidden)]
    pub fn with_handshake_limit(self, limit: usize) -> TcpTransport {
        self.inbound.limit_handshakes(limit);
        self
    }

    /// Starts the transport on the current runtime, delivering incoming messages to `handler`.
    /// Messages sent before this are dropped. Without a listener, as on a client, it only dials.
    pub fn start(&self, listener: Option<TcpListener>, handler: Arc<dyn Handler>) {
        let mut running = Running {
            handler: handler.clone(),
            runtime: Handle::current(),
            tasks: JoinSet::new(),
            local: None,
        };
        if let Some(listener) = listener {
            let inbound = self.inbound.clone();
            running.spawn(inbound.serve(listener, handler, self.closing.subscribe()));
        }
        *self.running.lock() = Some(running);
    }

    /// Also serves the in-process clients of `listener`, until the transport shuts down. Only the
    /// first call after [`start`](Self::start) has an effect.
    pub fn serve_local(&self, listener: &LocalListener) {
        if let Some(running) = self.running.lock().as_mut()
            && self.local.set(listener.clone()).is_ok()
        {
            running.local = Some(listener.attach(&self.config.identity, running.handler.clone()));
        }
    }

    /// Returns the identity of the node at `address`. Used for seeds and joins, where only the
    /// address is known.
    ///
    /// The connection is closed after the handshake; a later [`send`](TcpTransport::send) dials a
    /// new one.
    pub async fn connect(&self, address: &str) -> Result<PeerInfo, ConnectError> {
        self.probe(address, address).await
    }

    /// Like [`connect`](Self::connect), but to one of the addresses of the host name in `address`.
    #[doc(hidden)]
    pub async fn connect_at(
        &self,
        address: &str,
        resolved: SocketAddr,
    ) -> Result<PeerInfo, ConnectError> {
        self.probe(address, &resolved.to_string()).await
    }

    async fn probe(&self, address: &str, route: &str) -> Result<PeerInfo, ConnectError> {
        let peer = handshake::dial(&self.config, address, route, Purpose::Probe)
            .await?
            .peer;
        if let Some(peer_links) = self.links.load().get(&peer.name) {
            peer_links.appeared(&peer);
        }
        Ok(peer)
    }

    /// Completes the handshake of each connection to `listener` and then closes it, so that others
    /// can identify this node before its [start](Self::start). Never returns.
    pub async fn introduce(&self, listener: &TcpListener) -> Infallible {
        let mut handshakes = JoinSet::new();
        loop {
            match listener.accept().await {
                Ok((stream, from)) => {
                    handshakes.spawn(self.inbound.clone().introduce(stream, from));
                }
                Err(_) => tokio::time::sleep(self.config.timings.backoff_start).await,
            }
            while handshakes.try_join_next().is_some() {}
        }
    }

    /// Queues a message for every connected client, except those in this process.
    pub fn send_to_clients(&self, envelope: &Envelope) {
        for queue in self.inbound.clients() {
            queue.push("", envelope.clone(), None);
        }
    }

    /// Returns whether any client is connected.
    pub fn has_clients(&self) -> bool {
        self.inbound.has_clients()
    }

    /// Returns whether the connection for the name of `peer` leads to that very process. A second
    /// connection to it, under another name, would replace that one.
    #[doc(hidden)]
    pub fn reaches(&self, peer: &PeerInfo) -> bool {
        let links = self.links.load();
        (links.get(&peer.name)).is_some_and(|links| links.requests.reaches(peer))
    }

    /// Returns the error of the latest attempt to connect to `node`, if that node answered but the
    /// secrets or the TLS settings did not match.
    #[doc(hidden)]
    pub fn rejection_by(&self, node: &NodeName) -> Option<String> {
        self.links.load().get(node)?.requests.rejection()
    }

    /// Like [`rejection_by`](Self::rejection_by), but only if the credentials did not match.
    #[doc(hidden)]
    pub fn login_rejection_by(&self, node: &NodeName) -> Option<String> {
        let links = self.links.load();
        let link = &links.get(node)?.requests;
        link.rejection().filter(|_| link.is_login_rejected())
    }

    /// Returns the reason why this node has just rejected a dialler that claimed to be `node`.
    #[doc(hidden)]
    pub fn rejection_of(&self, node: &NodeName) -> Option<String> {
        self.inbound.logins.rejection_of(node)
    }

    /// Returns the logins of the listener.
    #[doc(hidden)]
    pub fn logins(&self) -> &ListenerLogins {
        &self.inbound.logins.listener
    }

    /// Returns the keys in force.
    #[doc(hidden)]
    pub fn secrets(&self) -> &Secrets {
        &self.config.secrets
    }

    /// Like [`connect`](Self::connect), but proves `secrets` instead of the keys in force.
    #[doc(hidden)]
    pub async fn try_secrets(&self, address: &str, secrets: &Secrets) -> Result<(), ConnectError> {
        let config = TcpConfig {
            secrets: secrets.clone(),
            ..TcpConfig::clone(&self.config)
        };
        let result = handshake::dial(&config, address, address, Purpose::Probe).await;
        result.map(drop)
    }

    /// Makes a client replace its connections to `node`. Replies that are still due are lost, and
    /// the handler is not told.
    #[doc(hidden)]
    pub fn reconnect(&self, node: &NodeName) {
        if let Some(peer_links) = self.links.load().get(node) {
            peer_links
                .all()
                .into_iter()
                .for_each(|link| link.reconnect());
        }
    }

    /// Returns how long the oldest large message for `node` has been queued on `lane`.
    #[doc(hidden)]
    pub fn send_delay(&self, node: &NodeName, lane: Lane) -> Duration {
        match (self.links.load().get(node), lane) {
            (Some(links), Lane::Requests) => links.requests.queue.delay(Instant::now()),
            (Some(links), Lane::Bulk) => links.bulk.queue.delay(Instant::now()),
            (None, _) => Duration::ZERO,
        }
    }

    /// Returns the switch for injecting link faults.
    pub fn faults(&self) -> &Arc<FaultSwitch> {
        &self.config.faults
    }

    /// Shuts down gracefully: stops accepting messages, writes those queued, and waits for the
    /// peers to read them. Aborts the remaining connections after `within`.
    pub async fn close(&self, within: Duration) {
        let Some(mut running) = self.running.lock().take() else {
            return;
        };
        self.closing.send_replace(true);
        for peer_links in self.links.load().values() {
            peer_links
                .all()
                .into_iter()
                .for_each(|link| link.queue.close());
        }
        let all = async { while running.tasks.join_next().await.is_some() {} };
        if timeout(within, all).await.is_err() {
            tracing::warn!(
                "aborting connections that are still busy after {} ms",
                within.as_millis()
            );
            running.tasks.shutdown().await;
        }
    }

    /// Closes all connections immediately, as a crash would. The listener's address is free when
    /// this returns.
    pub async fn abort(&self) {
        let running = self.running.lock().take();
        if let Some(mut running) = running {
            running.tasks.shutdown().await;
        }
    }

    /// Creates the links to a new peer and returns the one for `message`. Returns `None` if the
    /// transport is not running.
    fn new_link(&self, to: &Peer, message: &Message) -> Option<Arc<Link>> {
        let name = &to.name;
        let mut running = self.running.lock();
        let running = running.as_mut()?;
        let links = self.links.load();
        if let Some(peer_links) = links.get(name) {
            return Some(peer_links.link_for(to, message).clone());
        }
        let peer_links = PeerLinks::new(name, self.queue_bytes);
        for link in peer_links.all() {
            let task = Link::run(link.clone(), self.config.clone(), running.handler.clone());
            running.spawn(task);
        }
        let mut more = Links::clone(&links);
        more.insert(name.clone(), peer_links.clone());
        self.links.store(more.into());
        Some(peer_links.link_for(to, message).clone())
    }
}

impl TcpTransport {
    /// Queues a message. Never blocks, and never calls the [`Handler`] before it returns.
    ///
    /// Messages to the same node on the same lane are sent in order, except that Raft control
    /// messages may overtake others. If the node is unreachable or its queue is full, the message
    /// is dropped and reported to the handler.
    pub fn send(&self, to: &Peer, envelope: Envelope) {
        if to.address.is_empty() {
            match self.inbound.client(&to.name) {
                Some(queue) => queue.push("", envelope, None),
                None => {
                    let local = self.local.get();
                    if !local.is_some_and(|local| local.deliver(&to.name, envelope)) {
                        tracing::debug!(to = %to.name, "dropped a reply: the client has disconnected");
                    }
                }
            }
            return;
        }
        let delay = self.config.faults.delay(&to.name);
        if let Some(peer_links) = self.links.load().get(&to.name) {
            return peer_links.link_for(to, &envelope.message).queue.push(
                &to.address,
                envelope,
                delay,
            );
        }
        match self.new_link(to, &envelope.message) {
            Some(link) => link.queue.push(&to.address, envelope, delay),
            None => {
                tracing::debug!(to = %to.name, "dropped a message: the transport is not running")
            }
        }
    }
}

impl fmt::Debug for TcpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpTransport")
            .field("identity", &self.config.identity)
            .finish_non_exhaustive()
    }
}
