//! Detects, before a node contacts its cluster, whether another process has the identity in its
//! data directory.
//!
//! This happens when a process is started on a clone of a running node's directory. The cluster
//! would take the clone for a later boot and evict the original. A starting node therefore first
//! dials the last known addresses of its identity, and exits if a process with that identity
//! replies. The same connection informs the original, which raises an alarm.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_ring::Incarnation;
use rkv_wire::handshake::PeerInfo;
use rkv_wire::resolver::Resolver;
use rkv_wire::tcp::{ConnectError, TcpTransport};
use tokio::net::TcpListener;

use crate::env::NodeEnv;
use crate::gossip::is_local;
use crate::shutdown::reason::{CloneDetected, StopReason};

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::twins";

/// How long to wait for an earlier process to exit, or to reply if its address is silent. This is
/// longer than it takes to suspect a paused process.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before an address is dialled again.
const REDIAL_DELAY: Duration = Duration::from_millis(250);
/// How long to wait for the name server before an address is probed instead.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The silence after which a clone is considered gone.
const CLONE_SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of probing an address.
#[derive(Debug, PartialEq, Eq)]
enum ProbeResult {
    /// A process with this identity.
    Twin,
    /// No process, or one with another identity.
    Absent,
    /// No reply. The cause may be a hung process or packet loss.
    Silence,
}

/// The incarnation and boot of the probing process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Start {
    pub(crate) incarnation: Incarnation,
    pub(crate) boot: u64,
}

impl Start {
    /// Returns whether `peer` is another process on this data directory or a clone of it.
    pub(crate) fn is_twin(self, peer: &PeerInfo) -> bool {
        peer.incarnation == self.incarnation && peer.boot != self.boot
    }

    fn judge(self, connected: &Result<PeerInfo, ConnectError>) -> ProbeResult {
        match connected {
            Ok(peer) if self.is_twin(peer) => ProbeResult::Twin,
            Ok(_) => ProbeResult::Absent,
            // It uses another protocol or secret, so this node cannot disturb its cluster.
            Err(ConnectError::Handshake(_) | ConnectError::Frame(_)) => ProbeResult::Absent,
            Err(error) if error.is_refused() => ProbeResult::Absent,
            Err(_) => ProbeResult::Silence,
        }
    }
}

/// Waits until no other process with this identity replies at any of `addresses`. Fails with the
/// address if one still does after the timeout.
///
/// Returns quickly if the addresses are this node's own or refuse connections.
pub(crate) async fn await_exit(
    start: Start,
    name: &str,
    addresses: BTreeSet<String>,
    transport: &TcpTransport,
    listener: &TcpListener,
) -> Result<(), CloneDetected> {
    let mut left = Vec::new();
    for address in addresses {
        if !address.is_empty() && !leads_to(&address, listener).await {
            left.push(address);
        }
    }
    let begun = Instant::now();
    while !left.is_empty() {
        let mut twin = None;
        let mut remaining = Vec::new();
        for address in left {
            // The address may lead back here through a router, so keep answering handshakes.
            let connected = tokio::select! {
                connected = transport.connect(&address) => connected,
                never = transport.introduce(listener) => match never {},
            };
            let result = start.judge(&connected);
            tracing::debug!(
                target: LOG_TARGET,
                address,
                found = ?result,
                "probed for an earlier process of this node"
            );
            match result {
                ProbeResult::Absent => continue,
                ProbeResult::Twin => twin = Some(address.clone()),
                ProbeResult::Silence => {}
            }
            remaining.push(address);
        }
        left = remaining;
        if begun.elapsed() >= EXIT_TIMEOUT {
            let name = name.to_owned();
            return twin.map_or(Ok(()), |address| Err(CloneDetected { name, address }));
        }
        if !left.is_empty() {
            tokio::time::sleep(REDIAL_DELAY).await;
        }
    }
    Ok(())
}

/// Returns whether `address` refers to `listener`, whose port no other process can hold.
async fn leads_to(address: &str, listener: &TcpListener) -> bool {
    let resolved = tokio::time::timeout(LOOKUP_TIMEOUT, Resolver::shared().resolve(address)).await;
    let (Ok(mine), Ok(Ok(resolved))) = (listener.local_addr(), resolved) else {
        return false;
    };
    let is_mine = |it: &SocketAddr| {
        let is_heard = mine.ip().is_unspecified() && is_local(it.ip());
        it.port() == mine.port() && (it.ip() == mine.ip() || is_heard)
    };
    !resolved.is_empty() && resolved.iter().all(is_mine)
}

/// Tracks other processes with this node's identity while the node runs.
#[derive(Debug, Default)]
pub(crate) struct CloneDetector {
    /// When a clone of this node was last heard from.
    clone_heard_at: Arc<Mutex<Option<Instant>>>,
    /// If this process is the clone, when the original was first and last heard from.
    original: Mutex<Option<(Instant, Instant)>>,
}

impl CloneDetector {
    /// Records a clone of this node at `address`. Raises an alarm until the clone goes silent.
    pub(crate) fn record_clone(&self, env: &NodeEnv, node_core: &Arc<NodeCore>, address: &str) {
        *self.clone_heard_at.lock() = Some(Instant::now());
        let problem =
            format!("another process runs on a copy of this node's data directory, at {address}");
        let remedy = "stop that process; the cluster ignores it while this node runs";
        if node_core
            .host()
            .alarms()
            .raise(AlarmKind::Cloned, problem.clone(), remedy)
        {
            tracing::warn!(target: LOG_TARGET, "{problem}; rejecting it");
            env.spawn(forget(
                self.clone_heard_at.clone(),
                Arc::downgrade(node_core),
            ));
        }
    }

    /// Records that this process is a clone of the node at `address`. Stops the process if the
    /// original stays up.
    pub(crate) fn record_original(&self, env: &NodeEnv, address: &str) {
        let now = Instant::now();
        let mut original = self.original.lock();
        let since = match *original {
            Some((since, last)) if now - last < EXIT_TIMEOUT / 2 => since,
            _ => now,
        };
        *original = Some((since, now));
        // Stale gossip about a process that was just killed expires sooner than this.
        if now - since >= EXIT_TIMEOUT {
            env.end(StopReason::IsCopy(CloneDetected {
                name: env.me().to_string(),
                address: address.to_owned(),
            }));
        }
    }
}

/// Clears the alarm once the clone has been silent for long enough.
async fn forget(clone_heard_at: Arc<Mutex<Option<Instant>>>, node_core: Weak<NodeCore>) {
    loop {
        let silent = clone_heard_at
            .lock()
            .map_or(CLONE_SILENCE_TIMEOUT, |at| at.elapsed());
        if silent >= CLONE_SILENCE_TIMEOUT {
            break;
        }
        tokio::time::sleep(CLONE_SILENCE_TIMEOUT - silent).await;
    }
    if let Some(node_core) = node_core.upgrade()
        && node_core.host().alarms().clear(AlarmKind::Cloned)
    {
        tracing::info!(target: LOG_TARGET, "the process on a copy of this node's data directory is gone");
    }
}
