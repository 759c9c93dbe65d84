//! The outgoing connection to one node: dialling, backoff and reconnection.
//!
//! A link consists of a queue and a task. It dials when there is something to send, and backs off
//! exponentially after a failed dial or a lost connection. Messages sent during the backoff are
//! returned as undelivered immediately, so that the sender can try another replica. The backoff
//! ends early if the node connects to us. If the handler asks for it, a lost node is redialled even
//! with nothing to send, because a refused connection quickly shows that it is down.
//!
//! Messages that are queued when a connection is lost are returned as undelivered, so those meant
//! for one boot of a node never reach the next.
//!
//! When the secret is rotated, the link waits until the node has received what was written, and
//! then sends the queued messages on a new connection. The handler sees no failure.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rkv_ring::{Incarnation, NodeName, boot};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::connect_error::ConnectError;
use crate::handshake::{PeerInfo, ProvenKey, Purpose, Role};
use crate::login::STANDBY_USER;
use crate::resolver::Resolver;
use crate::tcp::TcpConfig;
use crate::tcp::connection::{CloseReason, Connection};
use crate::tcp::handshake::{Established, dial};
use crate::tcp::queue::Queue;
use crate::transport::Handler;
use rkv_messages::message::Envelope;

/// The outgoing connection to one node for one purpose.
#[derive(Debug)]
pub(super) struct Link {
    name: NodeName,
    purpose: Purpose,
    pub(super) queue: Queue,
    /// The process that most recently completed a handshake under this node's name.
    latest: Mutex<Option<ProcessId>>,
    appeared: Notify,
    /// The protocol version of the current connection, or 0 without one.
    version: AtomicU16,
    /// Whether to dial although there is nothing to send.
    is_wanted: AtomicBool,
    last_dial: Mutex<DialOutcome>,
}

/// The result of an attempt to connect.
#[derive(Debug, Default, PartialEq, Eq)]
enum DialOutcome {
    /// There was no attempt, or no node answered.
    #[default]
    NoAnswer,
    /// A node answered, but rejected the credentials with this error.
    Rejected(String),
    /// A node answered, but the TLS handshake failed with this error.
    TlsFailed(String),
    Reached(ProcessId),
}

impl DialOutcome {
    fn of(result: &Result<Established, ConnectError>) -> DialOutcome {
        match result {
            Ok(Established { peer, .. }) => DialOutcome::Reached((peer.incarnation, peer.boot)),
            Err(error) if error.is_rejection() => DialOutcome::Rejected(error.to_string()),
            Err(error @ ConnectError::Tls(_)) => DialOutcome::TlsFailed(error.to_string()),
            Err(_) => DialOutcome::NoAnswer,
        }
    }
}

/// The incarnation and boot ID of a node's process.
type ProcessId = (Incarnation, u64);

impl Link {
    pub(super) fn new(name: NodeName, purpose: Purpose, queue_bytes: usize) -> Link {
        Link {
            name,
            purpose,
            queue: Queue::with_limit(queue_bytes),
            latest: Mutex::default(),
            appeared: Notify::new(),
            version: AtomicU16::new(0),
            is_wanted: AtomicBool::new(false),
            last_dial: Mutex::default(),
        }
    }

    /// Returns whether the link is connected to the process of `peer`.
    pub(super) fn reaches(&self, peer: &PeerInfo) -> bool {
        let reached = DialOutcome::Reached((peer.incarnation, peer.boot));
        self.version() != 0 && *self.last_dial.lock() == reached
    }

    pub(super) fn rejection(&self) -> Option<String> {
        match &*self.last_dial.lock() {
            DialOutcome::Rejected(error) | DialOutcome::TlsFailed(error) => Some(error.clone()),
            DialOutcome::NoAnswer | DialOutcome::Reached(_) => None,
        }
    }

    /// Returns whether the node has rejected the credentials of the latest dial.
    pub(super) fn is_login_rejected(&self) -> bool {
        matches!(*self.last_dial.lock(), DialOutcome::Rejected(_))
    }

    /// Makes the link send its next messages on a new connection, without a backoff.
    pub(super) fn reconnect(&self) {
        *self.last_dial.lock() = DialOutcome::NoAnswer;
        self.queue.pause();
        self.appeared.notify_one();
    }

    /// Returns the protocol version of the current connection, or 0 without one.
    pub(super) fn version(&self) -> u16 {
        self.version.load(Ordering::Relaxed)
    }

    /// Returns whether the link is connected, and starts dialling `address` if it is not.
    pub(super) fn ensure_connected(&self, address: &str) -> bool {
        let is_connected = self.version() != 0;
        if !is_connected {
            self.queue.set_address(address);
            self.is_wanted.store(true, Ordering::Relaxed);
            self.queue.wake();
        }
        is_connected
    }

    /// Records that the node has just completed a handshake. This ends a backoff, and closes a
    /// connection to an earlier boot of the node.
    pub(super) fn appeared(&self, peer: &PeerInfo) {
        *self.latest.lock() = Some((peer.incarnation, peer.boot));
        self.appeared.notify_one();
    }

    /// Runs the link until its queue is closed.
    pub(super) async fn run(self: Arc<Link>, config: Arc<TcpConfig>, handler: Arc<dyn Handler>) {
        let mut backoff = Backoff::new(&config);
        let mut should_probe = false;
        loop {
            while !self.queue.has_work() {
                if self.queue.is_closing() {
                    return;
                }
                if std::mem::take(&mut should_probe)
                    || self.is_wanted.swap(false, Ordering::Relaxed)
                {
                    break;
                }
                self.queue.woken().await;
            }
            let address = self.queue.address();
            let key = config.secrets.primary_id(config.identity.role);
            let result = self.dial(&config, &address).await;
            if key != config.secrets.primary_id(config.identity.role) {
                // The result says nothing about the key that has replaced it.
                should_probe = true;
                continue;
            }
            *self.last_dial.lock() = DialOutcome::of(&result);
            let undelivered = match result {
                Ok(established) => {
                    handler.dialled(&address, &established.peer);
                    handler.appeared(&established.peer);
                    let since = Instant::now();
                    let closed = self.run_connection(established, &config, &handler).await;
                    let Some(undelivered) = closed else {
                        should_probe = true;
                        continue;
                    };
                    backoff.on_closed(since.elapsed());
                    undelivered
                }
                Err(error) => {
                    self.log_failure(&error, backoff.is_first());
                    if error.is_refused() {
                        handler.refused(&self.name);
                    }
                    self.queue.drain()
                }
            };
            should_probe = self.purpose == Purpose::Requests && handler.is_missed(&self.name);
            // No request depends on the control connection, and Raft tolerates the loss.
            let is_control = self.purpose == Purpose::Control;
            if !is_control && (!self.queue.is_closing() || !undelivered.is_empty()) {
                handler.unreachable(&self.name, undelivered);
            }
            self.wait(backoff.next(), &handler).await;
        }
    }

    async fn dial(&self, config: &TcpConfig, address: &str) -> Result<Established, ConnectError> {
        if config.faults.rejects(&self.name) {
            return Err(io::Error::from(io::ErrorKind::ConnectionRefused).into());
        }
        if config.faults.drops(&self.name) {
            sleep(config.timings.connect).await;
            return Err(ConnectError::Timeout(config.timings.connect));
        }
        let established = dial(config, address, address, self.purpose).await?;
        let peer = &established.peer;
        if peer.name == self.name || peer.life() == self.name {
            return Ok(established);
        }
        // The name may be stale, and another node may have been given its former address.
        if let Ok(resolved) = established.stream.peer_addr() {
            Resolver::shared().demote(address, resolved);
        }
        Err(ConnectError::WrongName {
            expected: self.name.clone(),
            found: established.peer.name,
        })
    }

    /// Runs the connection until it closes. Returns the messages that were not sent, or `None` if
    /// it was closed to change the secret and they are still queued.
    async fn run_connection(
        &self,
        established: Established,
        config: &TcpConfig,
        handler: &Arc<dyn Handler>,
    ) -> Option<Vec<Envelope>> {
        let process = (established.peer.incarnation, established.peer.boot);
        let is_encrypted = established.is_encrypted();
        tracing::debug!(node = %self.name, lane = ?self.purpose, encrypted = is_encrypted, "connected");
        if let Some(greeting) = handler.greeting() {
            self.queue.push_front(greeting);
        }
        let connection = Connection::new(config, handler, &self.queue);
        self.version
            .store(established.peer.version, Ordering::Relaxed);
        let proven = established.proven.clone();
        let replaced = async {
            tokio::select! {
                reason = self.wait_for_restart(process) => reason,
                reason = self.follow_rotation(config, proven) => reason,
            }
        };
        let (ending, undelivered) = connection.run(established, replaced).await;
        self.version.store(0, Ordering::Relaxed);
        if matches!(ending, CloseReason::Paused) {
            return None;
        }
        if !self.queue.is_closing() {
            tracing::info!(node = %self.name, lane = ?self.purpose, %ending, "connection lost");
        }
        Some(undelivered)
    }

    /// Pauses the queue once `proven` is no longer the primary key, so that the connection closes
    /// cleanly. Completes if it must be closed at once.
    async fn follow_rotation(&self, config: &TcpConfig, proven: Option<ProvenKey>) -> &'static str {
        let Some(proven) = proven else {
            return pending().await;
        };
        let role = config.identity.role;
        config.secrets.superseded(role, &proven).await;
        match &proven {
            ProvenKey::Password(user, _) if &**user == STANDBY_USER => {
                return "its secret has changed";
            }
            // A client first waits for its replies, and then calls `reconnect`.
            _ if role == Role::Client => return pending().await,
            _ => {}
        }
        self.queue.pause();
        config.secrets.retired(&proven).await;
        "its secret was retired"
    }

    /// Completes when a later boot than `process` appears with the same incarnation.
    async fn wait_for_restart(&self, process: ProcessId) -> &'static str {
        loop {
            self.appeared.notified().await;
            let latest = *self.latest.lock();
            if latest.is_some_and(|(incarnation, number)| {
                incarnation == process.0
                    && number != process.1
                    && !boot::is_outdated(number, process.1)
            }) {
                return "the node restarted";
            }
        }
    }

    /// Sleeps for `wait` or until the node appears, returning messages sent meanwhile as
    /// undelivered.
    async fn wait(&self, wait: Duration, handler: &Arc<dyn Handler>) {
        let until = Instant::now() + wait;
        loop {
            tokio::select! {
                // A message sent because the node appeared must not be reported as undelivered.
                biased;
                () = self.appeared.notified() => return,
                () = sleep_until(until) => return,
                () = self.queue.woken() => {
                    let undelivered = self.queue.drain();
                    if !undelivered.is_empty() {
                        handler.unreachable(&self.name, undelivered);
                    }
                    if self.queue.is_closing() {
                        return;
                    }
                }
            }
        }
    }

    /// Logs the first failure as a warning, and repeated ones at debug level.
    fn log_failure(&self, error: &ConnectError, first: bool) {
        let (node, lane, address) = (&self.name, self.purpose, self.queue.address());
        if first {
            tracing::warn!(%node, ?lane, address, %error, "cannot connect");
        } else {
            tracing::debug!(%node, ?lane, address, %error, "still cannot connect");
        }
    }
}

/// The exponential backoff between dials.
struct Backoff {
    start: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    fn new(config: &TcpConfig) -> Backoff {
        let timings = &config.timings;
        Backoff {
            start: timings.backoff_start,
            max: timings.backoff_most,
            next: timings.backoff_start,
        }
    }

    fn is_first(&self) -> bool {
        self.next == self.start
    }

    /// Resets the backoff if the connection lasted at least the maximum backoff.
    fn on_closed(&mut self, time: Duration) {
        if time >= self.max {
            self.next = self.start;
        }
    }

    fn next(&mut self) -> Duration {
        let wait = self.next;
        self.next = (wait * 2).min(self.max);
        wait
    }
}
