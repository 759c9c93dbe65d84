//! The connected clients, as other connections and the node see them.
//!
//! - `client`: the shared state of one client. `ids` numbers the clients.
//! - `mailbox`: messages from other connections.
//! - `held_output`: the output that a client has not read. `output_limit` limits that of all.
//! - `blocking_keys`: the keys that a client is blocked on.
//! - `unblock`, `pause`: CLIENT UNBLOCK and CLIENT PAUSE.

pub(crate) mod blocking_keys;
pub(crate) mod client;
pub(crate) mod held_output;
mod ids;
pub(crate) mod mailbox;
pub(crate) mod output_limit;
pub(crate) mod pause;
pub(crate) mod unblock;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use self::client::Client;
use self::ids::ClientIds;
use self::output_limit::OutputLimit;
use crate::cluster::ClusterAccess;
use crate::stats::Stats;

/// The clients of one node.
pub(crate) struct Clients {
    by_id: Mutex<BTreeMap<u64, Arc<Client>>>,
    ids: ClientIds,
    /// `limits.connections`
    limit: AtomicUsize,
    output_limit: Arc<OutputLimit>,
    /// The parameter `timeout` in seconds; 0 if idle clients stay connected.
    idle_timeout_s: AtomicU64,
    is_stopping: AtomicBool,
}

impl Clients {
    /// `budget_bytes` is the `client_buffers` part of the memory budget.
    pub(crate) fn new(stats: Arc<Stats>, budget_bytes: usize) -> Arc<Clients> {
        Arc::new_cyclic(|clients| Clients {
            by_id: Mutex::default(),
            ids: ClientIds::default(),
            limit: AtomicUsize::new(usize::MAX),
            output_limit: Arc::new(OutputLimit::new(clients.clone(), stats, budget_bytes)),
            idle_timeout_s: AtomicU64::new(0),
            is_stopping: AtomicBool::new(false),
        })
    }

    /// Returns a client that has no connection, and is not listed.
    pub(crate) fn unlisted(&self, addr: SocketAddr) -> Client {
        Client::with_output_limit(0, addr, client::NO_SOCKET, self.output_limit.clone())
    }

    /// Returns the maximum number of connections.
    pub(crate) fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Sets the maximum number of connections. Those that exceed it stay open.
    pub(crate) fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    /// Adds a client. Returns `None` at the connection limit.
    pub(crate) fn register(
        &self,
        cluster: &ClusterAccess,
        addr: SocketAddr,
        fd: i32,
    ) -> Option<Arc<Client>> {
        let mut by_id = self.by_id.lock();
        if by_id.len() >= self.limit() {
            return None;
        }
        let id = match cluster.config.is_standalone {
            true => {
                let (view, wall_ms) = (cluster.node_core.view(), cluster.node_core.wall_ms());
                (self.ids).next_in_cluster(wall_ms, view.me(), view.ring().members.keys())
            }
            false => self.ids.next_local(),
        };
        let output_limit = self.output_limit.clone();
        let mut client = Client::with_output_limit(id, addr, fd, output_limit);
        client.database_mapping = cluster.database_mapping();
        let client = Arc::new(client);
        by_id.insert(id, client.clone());
        Some(client)
    }

    /// Removes a client whose connection has released its output.
    pub(crate) fn remove(&self, id: u64) {
        let Some(client) = self.get(id) else {
            return;
        };
        drop(client.take_mailbox());
        self.by_id.lock().remove(&id);
        if client.is_killed() {
            self.output_limit.enforce_after_release();
        }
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
