//! The connected clients, as other connections and the node see them.
//!
//! - `client`: the shared state of one client. `ids` numbers the clients.
//! - `mailbox`: messages from other connections.
//! - `blocking_keys`: the keys that a client is blocked on.
//! - `unblock`, `pause`: CLIENT UNBLOCK and CLIENT PAUSE.

pub(crate) mod blocking_keys;
pub(crate) mod client;
mod ids;
mod mailbox;
pub(crate) mod pause;
pub(crate) mod unblock;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use self::client::Client;
use self::ids::ClientIds;
use crate::cluster::ClusterAccess;

/// The clients of one node.
#[derive(Default)]
pub(crate) struct Clients {
    by_id: Mutex<BTreeMap<u64, Arc<Client>>>,
    ids: ClientIds,
    /// The parameter `timeout` in seconds; 0 if idle clients stay connected.
    idle_timeout_s: AtomicU64,
    is_stopping: AtomicBool,
}

impl Clients {
    /// Adds a client. Returns `None` at the connection limit.
    pub(crate) fn register(
        &self,
        cluster: &ClusterAccess,
        addr: SocketAddr,
        fd: i32,
    ) -> Option<Arc<Client>> {
        let mut by_id = self.by_id.lock();
        if by_id.len() >= cluster.config.connections {
            return None;
        }
        let id = match cluster.config.is_standalone {
            true => {
                let (view, wall_ms) = (cluster.node_core.view(), cluster.node_core.wall_ms());
                (self.ids).next_in_cluster(wall_ms, view.me(), view.ring().members.keys())
            }
            false => self.ids.next_local(),
        };
        let client = Arc::new(Client::new(id, addr, fd));
        by_id.insert(id, client.clone());
        Some(client)
    }

    pub(crate) fn remove(&self, id: u64) {
        self.by_id.lock().remove(&id);
    }

    /// Makes all connections check the state that they share.
    pub(crate) fn wake_all(&self) {
        self.all().iter().for_each(|client| client.wake());
    }

    /// Disconnects all clients except Rust clients.
    pub(crate) fn kill_sockets(&self) {
        let sockets = self.all().into_iter().filter(|it| it.has_socket());
        sockets.for_each(|it| it.kill());
    }

    /// Returns the number of connected clients.
    pub(crate) fn count(&self) -> usize {
        self.by_id.lock().len()
    }

    /// Returns the connected client with this ID.
    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.by_id.lock().get(&id).cloned()
    }

    /// Returns all connected clients, oldest first.
    pub(crate) fn all(&self) -> Vec<Arc<Client>> {
        self.by_id.lock().values().cloned().collect()
    }

    /// Returns the seconds after which an idle client is disconnected, or 0 for never.
    pub(crate) fn idle_timeout_s(&self) -> u64 {
        self.idle_timeout_s.load(Ordering::Relaxed)
    }

    /// Changes that timeout, also for the clients that are idle now.
    pub(crate) fn set_idle_timeout_s(&self, seconds: u64) {
        self.idle_timeout_s.store(seconds, Ordering::Relaxed);
        self.wake_all();
    }

    /// Notifies all connections that the node is shutting down.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.wake_all();
    }

    /// Returns whether the node is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Returns the hashes of the keys that clients are blocked on, and of those that have a client
    /// that their deletion would unblock.
    pub(crate) fn blocking_keys(&self) -> [BTreeSet<u64>; 2] {
        let (mut all, mut needed) = (BTreeSet::<u64>::new(), BTreeSet::<u64>::new());
        for client in self.all().iter().filter(|client| client.is_blocked()) {
            let keys = &client.info.lock().blocking_keys;
            all.extend(&keys.hashes);
            if keys.needs_key {
                needed.extend(&keys.hashes);
            }
        }
        [all, needed]
    }
}
