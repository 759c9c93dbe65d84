//! Serves the Redis connections that Rust clients tunnel through the peer listener.
//!
//! ```text
//! Rust client --requests--> Tunnels --input--> Pipe --> Connection --> dispatcher
//!             <--replies--          <--output--     <--
//! ```
//!
//! A tunnel is an ordinary [`Connection`] on a [`Pipe`] instead of a socket, so it has the same
//! commands, ACL rules, limits and statistics. [`rkv_messages::tunnel`] describes the protocol.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::request::Remedy;
use rkv_messages::tunnel::{EVENTS_DISABLED, TunnelMode, TunnelRequest};
use rkv_ring::NodeName;
use rkv_ring::keyspace::DEFAULT_NAME;
use rkv_server::access::internal_keyspaces::{denial_text, is_internal};
use rkv_server::clients::redis_tunnel::{TunnelCall, TunnelError, TunnelHandler};
use rkv_server::task;
use tokio::runtime::Handle;

use crate::clients::client::NO_SOCKET;
use crate::connection::Connection;
use crate::custom::CustomCommands;
use crate::net::pipe::{Pipe, closed, rejection};
use crate::server::Server;

/// The interval at which timeouts and the liveness of other nodes are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A tunnel is closed after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum wait for the tunnels to close at shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a tunnel that was blocked. The outcome of its command may take an election.
const BLOCKED_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The name of a client's connection, and the ID of one of its tunnels.
type TunnelKey = (NodeName, u64);

/// The open tunnels of a node. `limits.connections` bounds their number.
pub(crate) struct Tunnels {
    server: Arc<Server>,
    runtime: Handle,
    pipes: Mutex<BTreeMap<TunnelKey, Arc<Pipe>>>,
    next_id: AtomicU64,
    /// How often the set of live peers has changed.
    peer_changes: Arc<AtomicU64>,
    is_draining: AtomicBool,
}

impl Tunnels {
    /// Starts accepting tunnels, which run on the current runtime.
    pub(crate) fn start(server: Arc<Server>) -> Arc<Tunnels> {
        let tunnels = Arc::new(Tunnels {
            runtime: Handle::current(),
            pipes: Mutex::default(),
            // A client may still hold IDs from before a restart.
            next_id: AtomicU64::new(server.node_core.wall_ms() << 20),
            peer_changes: Arc::default(),
            is_draining: AtomicBool::new(false),
            server,
        });
        if let Some(peers) = &tunnels.server.config.peers {
            let handler = Arc::downgrade(&tunnels);
            peers.serve_tunnels(handler);
        }
        tunnels
    }

    /// Enforces timeouts and tracks the live peers, until the tunnels are dropped.
    pub(crate) async fn maintain(tunnels: Weak<Tunnels>) {
        let mut live = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(tunnels) = tunnels.upgrade() else {
                return;
            };
            let now_live = tunnels.server.config.peers.as_ref().map(|it| it.live());
            if live.is_some() && live != now_live {
                tunnels.peer_changes.fetch_add(1, Ordering::Relaxed);
            }
            live = now_live;
            tunnels.check_timeouts(Instant::now());
        }
    }

    fn check_timeouts(&self, now: Instant) {
        let is_draining = self.is_draining.load(Ordering::Relaxed);
        let pipes = self.pipes.lock().clone();
        for (key, pipe) in pipes {
            let client = pipe.client();
            if pipe.expire_request(now) >= IDLE_TIMEOUT {
                self.close(&key);
            } else if is_draining && client.is_blocked() {
                client.drain();
            } else if is_draining && client.is_subscriber() {
                client.kill();
            }
        }
    }

    /// Waits a limited time until all tunnels have closed and their output has been fetched.
    pub(crate) async fn closed(&self) {
        let started = Instant::now();
        while self
            .close_timeout()
            .is_some_and(|it| started.elapsed() < it)
        {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns how long a shutdown waits for the remaining tunnels; `None` if there are none.
    fn close_timeout(&self) -> Option<Duration> {
        let pipes = self.pipes.lock();
        let unfinished = pipes.values().filter(|pipe| !pipe.is_finished());
        let timeouts = unfinished.map(|pipe| match pipe.client().is_draining() {
            true => BLOCKED_CLOSE_TIMEOUT,
            false => CLOSE_TIMEOUT,
        });
        timeouts.max()
    }

    fn open(self: Arc<Self>, call: TunnelCall, keyspace: &str, mode: TunnelMode) {
        let user = call.user.as_deref();
        let is_handler =
            user.is_none() && call.client.as_str().ends_with(CustomCommands::CLIENT_NAME);
        if let Err(error) = self.check_open(user, keyspace, mode, is_handler) {
            return (call.done)(Err(error));
        }
        let Some(admitted) = self
            .server
            .admit(SocketAddr::from(([0, 0, 0, 0], 0)), NO_SOCKET)
        else {
            let text = "max number of clients reached; raise limits.connections";
            return (call.done)(Err(rejection(Remedy::Again, "busy", text)));
        };
        let client = admitted.client.clone();
        if mode == TunnelMode::Events {
            self.server.events.deliver_named_events_to(&client);
        }
        let mut connection = Connection::tunnelled(admitted, user, keyspace);
        if is_handler {
            connection.set_from_handler();
        }
        let key = (call.client, self.next_id.fetch_add(1, Ordering::Relaxed));
        let pipe = Arc::new(Pipe::new(key.1, client, self.peer_changes.clone()));
        self.pipes.lock().insert(key.clone(), pipe.clone());
        if mode == TunnelMode::OneShot {
            connection.set_whole_input(call.input);
            pipe.exchange(Bytes::new(), call.wait, call.done);
        } else {
            let is_empty = call.input.is_empty();
            let wait = if is_empty { Duration::ZERO } else { call.wait };
            pipe.exchange(call.input, wait, call.done);
        }
        let tunnels = Arc::downgrade(&self);
        task::spawn_on(&self.runtime, async move {
            connection.run_tunnel(&pipe).await;
            if let Some(tunnels) = tunnels.upgrade() {
                tunnels.remove_if_finished(&key, &pipe);
            }
        });
    }

    fn check_open(
        &self,
        user: Option<&str>,
        keyspace: &str,
        mode: TunnelMode,
        is_handler: bool,
    ) -> Result<(), TunnelError> {
        let server = &self.server;
        let is_draining = server.config.custom_commands.gate.is_draining();
        if server.clients.is_stopping() || is_draining && !is_handler {
            let text = "this node is shutting down; use another node";
            return Err(rejection(Remedy::Elsewhere, "draining", text));
        }
        if let Some(user) = user.filter(|user| !server.users.serves_rust_clients(user)) {
            let text = format!("NOPERM user '{user}' is unknown or revoked");
            return Err(rejection(Remedy::Yours, "no_permission", text));
        }
        if mode != TunnelMode::Events {
            return Ok(());
        }
        if is_internal(keyspace) {
            let text = denial_text(keyspace);
            return Err(rejection(Remedy::Yours, "no_permission", text));
        }
        if user.is_some_and(|user| !server.users.may_access(user, keyspace)) {
            let text = format!("NOPERM this user has no access to the keyspace '{keyspace}'");
            return Err(rejection(Remedy::Yours, "no_permission", text));
        }
        if server.cluster.strong(keyspace).is_none() {
            let text = format!("'{keyspace}' is not a Raft keyspace, so it has no events");
            return Err(rejection(Remedy::Yours, "not_strong", text));
        }
        if !server.events.classes().is_on() {
            // A node that has just restarted has yet to learn of a CONFIG SET.
            let text = "keyspace events are disabled; set redis.notify_keyspace_events = \"KA\"";
            return Err(rejection(Remedy::Again, EVENTS_DISABLED, text));
        }
        Ok(())
    }

    fn remove_if_finished(&self, key: &TunnelKey, pipe: &Pipe) {
        if pipe.is_finished() {
            self.pipes.lock().remove(key);
        }
    }

    fn close(&self, key: &TunnelKey) {
        let pipe = self.pipes.lock().remove(key);
        if let Some(pipe) = pipe {
            pipe.client().kill();
        }
    }
}

impl TunnelHandler for Tunnels {
    fn request(self: Arc<Self>, call: TunnelCall) {
        match call.request.clone() {
            TunnelRequest::Open { keyspace, mode } => {
                self.open(call, keyspace.as_deref().unwrap_or(DEFAULT_NAME), mode);
            }
            TunnelRequest::Exchange { id } => {
                let key = (call.client, id);
                let Some(pipe) = self.pipes.lock().get(&key).cloned() else {
                    return (call.done)(Err(closed()));
                };
                pipe.exchange(call.input, call.wait, call.done);
                self.remove_if_finished(&key, &pipe);
            }
            TunnelRequest::Close { id } => {
                self.close(&(call.client, id));
                (call.done)(Err(closed()));
            }
        }
    }

    fn disconnected(&self, client: &NodeName) {
        let of_client = (client.clone(), 0)..=(client.clone(), u64::MAX);
        let keys = Vec::from_iter(
            self.pipes
                .lock()
                .range(of_client)
                .map(|(key, _)| key.clone()),
        );
        keys.iter().for_each(|key| self.close(key));
    }

    fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }
}
