//! Accepts incoming connections, up to a limit.
//!
//! A connection from another node carries only that node's messages; messages to it use a
//! connection that this node dialled. A client has no listener, so its replies use its own
//! connection.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rkv_ring::{Incarnation, NodeName};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client_sockets::SocketPermit;
use crate::connect_error::ConnectError;
use crate::handshake::{PeerInfo, Purpose, Role};
use crate::tcp::connection::{CloseReason, Connection};
use crate::tcp::handshake::accept;
use crate::tcp::peer_logins::PeerLogins;
use crate::tcp::queue::Queue;
use crate::tcp::{Links, TcpConfig};
use crate::transport::Handler;

/// Maximum number of concurrent incoming handshakes. Each may take up to
/// [`Timings::accept_handshake`].
///
/// [`Timings::accept_handshake`]: crate::tcp::Timings
pub const MAX_HANDSHAKES: usize = 256;
/// Maximum number of incoming connections from nodes.
pub const MAX_PEER_CONNECTIONS: usize = 4096;
/// Maximum number of incoming connections from clients.
pub const MAX_CLIENT_CONNECTIONS: usize = 4096;
/// The pause after a failed `accept`, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The state of all incoming connections.
pub(super) struct Inbound {
    config: Arc<TcpConfig>,
    links: Arc<ArcSwap<Links>>,
    handshakes: Arc<Semaphore>,
    peers: Semaphore,
    clients: Semaphore,
    /// The current connection of each origin.
    turns: Mutex<BTreeMap<Origin, ReadTurn>>,
    /// The reply queue of each connected client.
    reply_queues: ArcSwap<BTreeMap<NodeName, Arc<Queue>>>,
    /// Serialises updates of `reply_queues`.
    changes: Mutex<()>,
    next_number: AtomicU64,
    pub(super) logins: PeerLogins,
}

/// Identifies the source of a connection: one boot of a node, and a purpose. Another boot may be a
/// clone of the node, so its connections do not replace this one's.
type Origin = (NodeName, (Incarnation, u64), Purpose);

/// A connection's right to be read. A newer connection from the same origin replaces the older,
/// which the peer has abandoned. It is read only after the older one has stopped, to keep messages
/// in order.
#[derive(Clone)]
struct ReadTurn {
    number: u64,
    replaced: Arc<Notify>,
    reading: Arc<tokio::sync::Mutex<()>>,
}

impl Inbound {
    pub(super) fn new(config: Arc<TcpConfig>, links: Arc<ArcSwap<Links>>) -> Inbound {
        Inbound {
            config,
            links,
            handshakes: Arc::new(Semaphore::new(MAX_HANDSHAKES)),
            peers: Semaphore::new(MAX_PEER_CONNECTIONS),
            clients: Semaphore::new(MAX_CLIENT_CONNECTIONS),
            turns: Mutex::default(),
            reply_queues: ArcSwap::default(),
            changes: Mutex::default(),
            next_number: AtomicU64::default(),
            logins: PeerLogins::new(),
        }
    }

    /// Lowers the limit on concurrent handshakes. Call it once, before [`Inbound::serve`].
    pub(super) fn limit_handshakes(&self, limit: usize) {
        self.handshakes
            .forget_permits(MAX_HANDSHAKES.saturating_sub(limit));
    }

    /// Returns the reply queue of a client, or `None` if it is not connected.
    pub(super) fn client(&self, name: &NodeName) -> Option<Arc<Queue>> {
        self.reply_queues.load().get(name).cloned()
    }

    /// Returns the reply queues of all connected clients.
    pub(super) fn clients(&self) -> Vec<Arc<Queue>> {
        self.reply_queues.load().values().cloned().collect()
    }

    /// Returns whether any client is connected.
    pub(super) fn has_clients(&self) -> bool {
        !self.reply_queues.load().is_empty()
    }

    /// Accepts connections until `closing` fires, then waits for each to write its queued messages.
    pub(super) async fn serve(
        self: Arc<Inbound>,
        listener: TcpListener,
        handler: Arc<dyn Handler>,
        mut closing: watch::Receiver<bool>,
    ) {
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                _ = closing.changed() => break,
                accepted = listener.accept() => match accepted {
                    Ok((stream, from)) => {
                        let Ok(permit) = self.handshakes.clone().try_acquire_owned() else {
                            tracing::warn!(%from, "rejected incoming connection: too many handshakes in progress");
                            continue;
                        };
                        let (inbound, handler) = (self.clone(), handler.clone());
                        let closing = closing.clone();
                        tasks.spawn(inbound.run_connection(stream, from, permit, handler, closing));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a connection; retrying");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
                Some(_) = tasks.join_next() => {}
            }
        }
        drop(listener);
        while tasks.join_next().await.is_some() {}
    }

    /// Completes the handshake of a connection, and closes it.
    pub(super) async fn introduce(self: Arc<Inbound>, stream: TcpStream, from: SocketAddr) {
        drop(accept(&self.config, stream, from, &self.logins, None).await);
    }

    /// Returns whether `peer` is another process with this node's identity.
    fn is_clone(&self, peer: &PeerInfo) -> bool {
        let me = &self.config.identity;
        let is_same = (&peer.name, peer.incarnation) == (&me.name, me.incarnation);
        peer.role == Role::Peer && is_same && peer.boot != me.boot
    }

    /// Runs one incoming connection, starting with its handshake.
    async fn run_connection(
        self: Arc<Inbound>,
        stream: TcpStream,
        from: SocketAddr,
        permit: OwnedSemaphorePermit,
        handler: Arc<dyn Handler>,
        mut closing: watch::Receiver<bool>,
    ) {
        let accepted = accept(&self.config, stream, from, &self.logins, Some(permit));
        let mut established = match accepted.await {
            Ok(established) => established,
            Err(error) => return report_failed_handshake(from, &error, &handler),
        };
        let proven = established.proven.take();
        let _open_login = (proven.as_ref())
            .filter(|proven| self.config.secrets.is_secret(proven))
            .map(|proven| {
                self.logins
                    .record_login(proven, &established.peer, from.ip())
            });
        if self.is_clone(&established.peer) {
            return handler.twin_called(&established.peer, from);
        }
        if established.peer.role == Role::Peer && handler.holds_back(&established.peer) {
            return;
        }
        if established.purpose == Purpose::Probe {
            return;
        }
        let permits = match established.peer.role {
            Role::Peer => self.peers.try_acquire().ok().map(|permit| (permit, None)),
            Role::Client => {
                let permit = self.clients.try_acquire().ok();
                permit.zip(SocketPermit::try_acquire().map(Some))
            }
        };
        let Some(_permits) = permits else {
            tracing::warn!(%from, name = %established.peer.name, "rejected incoming connection: too many connections");
            return;
        };
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let queue = Arc::new(Queue::default());
        match established.peer.role {
            Role::Peer => {
                if let Some(pair) = self.links.load().get(&established.peer.name) {
                    pair.appeared(&established.peer);
                }
                handler.appeared(&established.peer);
            }
            Role::Client => {
                established.peer.name =
                    format!("client-{number}-{}@{from}", established.peer.name).into();
                established.peer.address.clear();
            }
        }
        let registration = Registration::begin(
            &self,
            &established.peer,
            established.purpose,
            number,
            &queue,
        );
        let connection = Connection::new(&self.config, &handler, &queue);
        let _reading = registration.turn.reading.lock().await;
        let role = established.peer.role;
        let retired = async {
            match &proven {
                Some(proven) => self.config.secrets.retired(proven).await,
                None => pending().await,
            }
            if role == Role::Client {
                // The client then knows the outcome of each request that is not still running.
                connection.stop_admitting();
                sleep(self.config.timings.beat).await;
            }
        };
        let replaced = async {
            tokio::select! {
                () = retired => "its secret or password was retired",
                () = registration.turn.replaced.notified() => "the node has reconnected",
                _ = closing.changed() => {
                    connection.close();
                    pending().await
                }
            }
        };
        let peer = established.peer.clone();
        let (ending, undelivered) = connection.run(established, replaced).await;
        match &ending {
            // An authenticated peer violated the protocol, which indicates a bug or faulty
            // hardware.
            CloseReason::Frame(error) => {
                tracing::warn!(%from, name = %peer.name, %error, "closed connection: invalid frame")
            }
            ending => tracing::debug!(%from, name = %peer.name, %ending, "connection closed"),
        }
        if peer.role == Role::Client {
            handler.client_disconnected(&peer.name);
        }
        if peer.role == Role::Client && !undelivered.is_empty() {
            handler.unreachable(&peer.name, undelivered);
        }
    }
}

/// Registers a connection in the tables of [`Inbound`], and unregisters it when dropped.
struct Registration<'a> {
    inbound: &'a Inbound,
    origin: Origin,
    role: Role,
    turn: ReadTurn,
}

impl Registration<'_> {
    fn begin<'a>(
        inbound: &'a Inbound,
        peer: &PeerInfo,
        purpose: Purpose,
        number: u64,
        queue: &Arc<Queue>,
    ) -> Registration<'a> {
        let start = (peer.incarnation, peer.boot);
        let origin = (peer.name.clone(), start, purpose);
        let mut turns = inbound.turns.lock();
        let before = turns.get(&origin);
        if let Some(before) = before {
            before.replaced.notify_one();
        }
        let turn = ReadTurn {
            number,
            replaced: Arc::new(Notify::new()),
            reading: before.map_or_else(Arc::default, |before| before.reading.clone()),
        };
        turns.insert(origin.clone(), turn.clone());
        drop(turns);
        if peer.role == Role::Client {
            inbound.update_reply_queues(|reply_queues| {
                reply_queues.insert(peer.name.clone(), queue.clone())
            });
        }
        Registration {
            inbound,
            origin,
            role: peer.role,
            turn,
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut turns = self.inbound.turns.lock();
        if turns
            .get(&self.origin)
            .is_some_and(|turn| turn.number == self.turn.number)
        {
            turns.remove(&self.origin);
        }
        drop(turns);
        if self.role == Role::Client {
            self.inbound
                .update_reply_queues(|reply_queues| reply_queues.remove(&self.origin.0));
        }
    }
}

impl Inbound {
    fn update_reply_queues<T>(
        &self,
        change: impl FnOnce(&mut BTreeMap<NodeName, Arc<Queue>>) -> T,
    ) {
        let _serialised = self.changes.lock();
        let mut reply_queues = BTreeMap::clone(&self.reply_queues.load());
        change(&mut reply_queues);
        self.reply_queues.store(reply_queues.into());
    }
}

fn report_failed_handshake(from: SocketAddr, error: &ConnectError, handler: &Arc<dyn Handler>) {
    match error {
        ConnectError::Handshake(error) => {
            tracing::warn!(%from, %error, "rejected incoming connection: handshake failed");
            handler.turned_away(&from.to_string(), error);
        }
        ConnectError::Tls(why) => {
            tracing::warn!(%from, why, "rejected incoming connection: TLS handshake failed")
        }
        error => {
            tracing::debug!(%from, %error, "incoming connection did not complete the handshake")
        }
    }
}
