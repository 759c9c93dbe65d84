//! The Sentinel protocol, with which clients in standalone mode find a working node.
//!
//! It has its own listener, because clients expect a Sentinel and a master to report different
//! modes, and because no application may publish on its channels.
//!
//! ```text
//!  announcements of peers --+                       +--> topology --> replies
//!                           +--> MasterSelector ----+--> events ----> subscribers
//!  ring, liveness, Raft ----+                       +--> announcements to peers
//! ```
//!
//! - `master`: chooses the master
//! - `monitor`: drives that choice, and closes the listeners of a node without a majority
//! - `failover`: moves the master on request, and before a shutdown
//! - `listener`: accepts and drives connections
//! - `session`: executes commands, using `replies` and `subscriptions`
//!
//! `SENTINEL.md` describes the behaviour for users.

mod failover;
mod listener;
mod master;
mod monitor;
mod replies;
mod session;
mod subscriptions;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use rkv_ring::NodeName;
use tokio::net::TcpListener;
use tokio::sync::{broadcast, watch};

use self::master::{MasterSelector, Topology};
use self::subscriptions::Message;
use crate::server::Server;

/// The number of events by which a subscriber may lag before it is disconnected.
const MAX_QUEUED_EVENTS: usize = 1024;

/// The configuration of the Sentinel listener.
#[derive(Debug, Clone)]
pub struct SentinelConfig {
    /// `sentinel.names`: the names under which clients ask for the master.
    pub names: Vec<String>,
    /// `sentinel.auth`: whether clients need a password of the Redis listener.
    pub checks_passwords: bool,
    /// `advertise.sentinel`; empty if there is no listener.
    pub advertised: String,
}

/// A node's part in the Sentinel protocol. It runs within [`serve`](crate::serve).
pub struct Sentinel {
    config: SentinelConfig,
    /// Whether other hosts can reach the listener and log in as the users of the Redis listener.
    pub(crate) has_remote_logins: bool,
    /// The listener, until it is served.
    listener: Mutex<Option<TcpListener>>,
    server: OnceLock<Weak<Server>>,
    selector: Mutex<MasterSelector>,
    topology: watch::Sender<Topology>,
    events: broadcast::Sender<Message>,
    /// Whether this node rejects clients, because it has no majority.
    is_cut_off: watch::Sender<bool>,
    is_stopping: AtomicBool,
    /// Held during a failover that this node coordinates.
    failover: tokio::sync::Mutex<()>,
}

impl Sentinel {
    /// Creates the Sentinel of the node `me`. Without a listener it only announces the node, so
    /// that other Sentinels can name it as the master.
    pub fn new(me: NodeName, config: SentinelConfig, listener: Option<TcpListener>) -> Sentinel {
        let is_local = |it: &TcpListener| it.local_addr().is_ok_and(|it| it.ip().is_loopback());
        Sentinel {
            has_remote_logins: config.checks_passwords && !listener.as_ref().is_none_or(is_local),
            config,
            listener: Mutex::new(listener),
            server: OnceLock::new(),
            selector: Mutex::new(MasterSelector::new(me)),
            topology: watch::Sender::default(),
            events: broadcast::Sender::new(MAX_QUEUED_EVENTS),
            is_cut_off: watch::Sender::default(),
            is_stopping: AtomicBool::new(false),
            failover: tokio::sync::Mutex::default(),
        }
    }
}

/// Runs the server's Sentinel, if it has one. Never completes; dropping the future closes the
/// Sentinel's listener and connections.
pub(crate) async fn run(server: &Arc<Server>) {
    if let Some(sentinel) = &server.config.sentinel {
        let _ = sentinel.server.set(Arc::downgrade(server));
        tokio::join!(
            monitor::run(server, sentinel),
            listener::serve(server, sentinel)
        );
    }
    std::future::pending().await
}
