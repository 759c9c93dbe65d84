//! Finds out, before a node says anything, whether another process runs with the identity of its data folder.
//!
//! That happens when the folder of a running node was copied and the copy is started. Taken for a later start of that node,
//! the copy would push it out of its cluster. So whoever starts later first dials the addresses at which an earlier
//! process of the same identity was reached last, and ends if one answers there. The earlier process is told by the same call, and
//! shows it as a trouble.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rkv_kv::Engine;
use rkv_messages::trouble::Cause;
use rkv_ring::Incarnation;
use rkv_wire::handshake::PeerInfo;
use rkv_wire::tcp::{ConnectError, TcpTransport};
use tokio::net::TcpListener;

use crate::node::Ending;
use crate::world::RealWorld;

/// How long an earlier process is given to end, or to answer if its address is silent: longer than a paused process is
/// taken for alive.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long to wait before an address is dialled again.
const AGAIN: Duration = Duration::from_millis(250);
/// After so long without a sign of a copy it is taken for gone.
const FORGOTTEN: Duration = Duration::from_secs(10);

/// Another process with the identity of this node's folder.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name} runs already, at {address}, and this data folder is a copy of its folder. This process ends, and {name} goes on \
     undisturbed. If this folder is to be {name} from now on, stop the one at {address} and start this one again. To try a restore, start \
     copies of all members in a network of their own, where the members' addresses lead to the copies"
)]
pub struct Twin {
    /// The node's name.
    pub name: String,
    /// Where it answers.
    pub address: String,
}

/// What was found at an address.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// A process with this identity.
    Twin,
    /// Nobody, or somebody else.
    Nobody,
    /// No answer, which may also come from a process that hangs or a network that drops.
    Silence,
}

/// Which start of which folder is asking.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Start {
    pub(crate) incarnation: Incarnation,
    pub(crate) boot: u64,
}

impl Start {
    /// Whether `peer` is another process on this folder or a copy of it.
    pub(crate) fn is_twin(self, peer: &PeerInfo) -> bool {
        peer.incarnation == self.incarnation && peer.boot != self.boot
    }

    fn judge(self, answer: &Result<PeerInfo, ConnectError>) -> Found {
        match answer {
            Ok(peer) if self.is_twin(peer) => Found::Twin,
            Ok(_) => Found::Nobody,
            // It speaks something else, or holds another secret: no word of this node will reach its cluster.
            Err(ConnectError::Handshake(_) | ConnectError::Frame(_)) => Found::Nobody,
            Err(error) if error.is_refused() => Found::Nobody,
            Err(_) => Found::Silence,
        }
    }
}

/// Returns when no other process of this identity answers at any of `addresses`, or fails with where one does. Quick where
/// these are this node's own, or nobody listens there.
pub(crate) async fn outlive(
    start: Start,
    name: &str,
    addresses: BTreeSet<String>,
    transport: &TcpTransport,
    listener: &TcpListener,
) -> Result<(), Twin> {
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
            // An address may lead back here through a router: then this node itself has to answer.
            let answer = tokio::select! {
                answer = transport.connect(&address) => answer,
                never = transport.introduce(listener) => match never {},
            };
            let found = start.judge(&answer);
            tracing::debug!(
                address,
                ?found,
                "looked for an earlier process of this node"
            );
            match found {
                Found::Nobody => continue,
                Found::Twin => twin = Some(address.clone()),
                Found::Silence => {}
            }
            remaining.push(address);
        }
        left = remaining;
        if begun.elapsed() >= PATIENCE {
            let name = name.to_owned();
            return twin.map_or(Ok(()), |address| Err(Twin { name, address }));
        }
        if !left.is_empty() {
            tokio::time::sleep(AGAIN).await;
        }
    }
    Ok(())
}

/// Whether `address` is that of `listener`, whose port nobody else can have.
async fn leads_to(address: &str, listener: &TcpListener) -> bool {
    let (Ok(mine), Ok(found)) = (
        listener.local_addr(),
        tokio::net::lookup_host(address).await,
    ) else {
        return false;
    };
    let found: Vec<SocketAddr> = found.collect();
    let is_mine = |it: &SocketAddr| {
        let is_heard = mine.ip().is_unspecified() && is_local(it.ip());
        it.port() == mine.port() && (it.ip() == mine.ip() || is_heard)
    };
    !found.is_empty() && found.iter().all(is_mine)
}

/// Whether this machine has that address.
fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// What is heard of other processes with this node's identity while it runs.
#[derive(Debug, Default)]
pub(crate) struct Twins {
    /// When a copy of this node was heard last.
    copy: Arc<Mutex<Option<Instant>>>,
    /// Since when, and when last, the node that this one is a copy of was heard.
    original: Mutex<Option<(Instant, Instant)>>,
}

impl Twins {
    /// A process on a copy of this node's folder was heard, at `address`: shown as a trouble until it is silent.
    pub(crate) fn is_heard(&self, world: &RealWorld, engine: &Arc<Engine>, address: &str) {
        *self.copy.lock() = Some(Instant::now());
        let what =
            format!("another process runs on a copy of this node's data folder, at {address}");
        let remedy = "stop that process; it is not heard in the cluster while this node runs";
        if engine.host().troubled(Cause::Cloned, what.clone(), remedy) {
            tracing::warn!("{what}; it is refused");
            world.spawn(forget(self.copy.clone(), Arc::downgrade(engine)));
        }
    }

    /// The node that this process is a copy of was heard, at `address`. When that lasts, this process ends.
    pub(crate) fn outlives(&self, world: &RealWorld, address: &str) {
        let now = Instant::now();
        let mut original = self.original.lock();
        let since = match *original {
            Some((since, last)) if now - last < PATIENCE / 2 => since,
            _ => now,
        };
        *original = Some((since, now));
        // What gossip says of a process that was killed just now does not last as long.
        if now - since >= PATIENCE {
            world.end(Ending::IsCopy(Twin {
                name: world.me().to_string(),
                address: address.to_owned(),
            }));
        }
    }
}

/// Ends the trouble when nothing was heard of the copy for long.
async fn forget(copy: Arc<Mutex<Option<Instant>>>, engine: Weak<Engine>) {
    loop {
        let silent = copy.lock().map_or(FORGOTTEN, |at| at.elapsed());
        if silent >= FORGOTTEN {
            break;
        }
        tokio::time::sleep(FORGOTTEN - silent).await;
    }
    if let Some(engine) = engine.upgrade()
        && engine.host().recovered(Cause::Cloned)
    {
        tracing::info!("the copy of this node's data folder is silent");
    }
}
