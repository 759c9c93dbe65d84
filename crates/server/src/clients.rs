//! Admission control for client requests on the peer listener.
//!
//! A node accepts requests only while it is a member and is not shutting down. Each connection has
//! a limit on in-flight requests. Requests beyond it are rejected rather than queued.

pub(crate) mod batch;
pub(crate) mod keyspace_command;
pub(crate) mod keyspace_registry;
pub(crate) mod machine_call;
pub mod plain_values;
pub(crate) mod raft_control;
pub mod redis_tunnel;
pub(crate) mod request;
pub(crate) mod scan;
pub(crate) mod service_call;
pub(crate) mod service_checks;
pub(crate) mod sessions;
pub(crate) mod siblings;
pub(crate) mod strong_command;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use rkv_kv::NodeCore;
use rkv_messages::batch::{BATCH_SERVICE, SCAN_SERVICE};
use rkv_messages::message::{Message, RequestId};
use rkv_messages::request::{Remedy, Reply, Request, STRONG_SERVICE};
use rkv_messages::session;
use rkv_messages::siblings::SIBLINGS_SERVICE;
use rkv_messages::tunnel::TUNNEL_SERVICE;
use rkv_ring::{ClusterId, NodeName};
use rkv_wire::handshake::PeerInfo;

use crate::access::user_gate::UserGate;
use crate::access::users::Users;
use crate::clients::request::{begin, refusal, refused};
use crate::env::RealWorld;

/// Maximum number of in-flight requests per client connection.
pub const MAX_REQUESTS: usize = 1024;
/// Maximum total size of their values. A request of any size is accepted if it is the only one.
pub const MAX_REQUEST_BYTES: usize = 64 * 1024 * 1024;

/// The in-flight requests of all clients of a node.
pub(crate) struct Clients {
    world: Arc<RealWorld>,
    /// The Redis front end replaces them when a user changes at run time.
    users: Arc<ArcSwap<Users>>,
    user_gate: Arc<UserGate>,
    /// Set during shutdown, when clients are redirected to other nodes.
    draining: AtomicBool,
    /// The load of each connection that has requests in flight.
    loads: Mutex<BTreeMap<NodeName, Load>>,
}

/// The in-flight requests of one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Load {
    requests: usize,
    bytes: usize,
}

impl Load {
    fn try_admit(&mut self, bytes: usize) -> bool {
        let fits = self.requests < MAX_REQUESTS
            && (self.requests == 0 || self.bytes + bytes <= MAX_REQUEST_BYTES);
        if fits {
            self.requests += 1;
            self.bytes += bytes;
        }
        fits
    }
}

impl Clients {
    pub(crate) fn new(
        world: Arc<RealWorld>,
        users: Arc<ArcSwap<Users>>,
        user_gate: Arc<UserGate>,
    ) -> Clients {
        Clients {
            world,
            users,
            user_gate,
            draining: AtomicBool::new(false),
            loads: Mutex::default(),
        }
    }

    /// Redirects all further requests to other nodes.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Release);
        if let Some(tunnels) = self.world.tunnel_handler() {
            tunnels.drain();
        }
    }

    /// Checks a client's request, then dispatches or rejects it.
    pub(crate) fn request(
        self: &Arc<Self>,
        node_core: &Arc<NodeCore>,
        from: &PeerInfo,
        id: RequestId,
        within_ms: u32,
        (cluster, request, body): (Option<ClusterId>, Request, Bytes),
    ) {
        let ring = node_core.view().id();
        let reply = {
            let (world, from) = (self.world.clone(), from.clone());
            move |reply: Reply, body: Bytes| {
                let message = Message::Reply {
                    id,
                    ring,
                    reply: Box::new(reply),
                    body,
                };
                world.reply(&from, message);
            }
        };
        // An open tunnel has been admitted, and has at most one request in flight.
        if let Some(command) = redis_tunnel::continuation(&request) {
            let (call, done) = ((&command[..], body), Box::new(reply));
            return redis_tunnel::begin(node_core, &self.world, from, call, within_ms, done);
        }
        if self.draining.load(Ordering::Acquire) {
            let text = "this node is shutting down; use another node";
            let draining = refusal(Remedy::Elsewhere, "refused", "draining", text);
            return reply(draining, Bytes::new());
        }
        if cluster.is_some_and(|cluster| cluster != ring.cluster) {
            let text = "this node belongs to a different cluster; use another node";
            let other = refusal(Remedy::Elsewhere, "refused", "other_cluster", text);
            return reply(other, Bytes::new());
        }
        if from.user.is_some() && !self.user_gate.is_open(node_core.view().ring()) {
            let text = "this node has not loaded the stored users yet; use another node";
            let loading = refusal(Remedy::Elsewhere, "refused", "loading_users", text);
            return reply(loading, Bytes::new());
        }
        let (session, request) = session::unwrap(request);
        let is_raft_machine = |name: &str| machine_call::is_raft_machine(node_core, name);
        if let Some(user) = &from.user
            && let Err(text) = self
                .users
                .load()
                .authorize(user, &request, &body, is_raft_machine)
        {
            let denied = refusal(Remedy::Yours, "refused", "no_permission", text);
            return reply(denied, Bytes::new());
        }
        // This includes requests for the ring, which would bind the client to the wrong cluster.
        // An in-process client is bound to this node instead, and follows it into its cluster.
        if let Err(error) = node_core.check_joined()
            && !(matches!(request, Request::Ring) && from.is_local_client())
        {
            return reply(refused(&error), Bytes::new());
        }
        if let Some(no) = session.and_then(|_| sessions::rejection(node_core, &request, &body)) {
            return reply(no, Bytes::new());
        }
        let bytes = body.len();
        if !self.try_admit(&from.name, bytes) {
            let text = format!(
                "this connection has more than {MAX_REQUESTS} requests or {MAX_REQUEST_BYTES} \
                 bytes in flight"
            );
            return reply(refusal(Remedy::Again, "busy", "busy", text), Bytes::new());
        }
        let (clients, name) = (self.clone(), from.name.clone());
        let done = Box::new(move |answer, value| {
            clients.done(&name, bytes);
            reply(answer, value);
        });
        match request {
            Request::Custom {
                service,
                key,
                command,
            } if service == STRONG_SERVICE => {
                if let Some(args) = keyspace_command::read(&body) {
                    let call = (command, args);
                    return keyspace_command::begin(node_core, &self.world, call, done);
                }
                let call = (command, key, body);
                strong_command::begin(
                    node_core,
                    self.world.strong(),
                    call,
                    session,
                    within_ms,
                    done,
                );
            }
            Request::Custom {
                service, command, ..
            } if service == BATCH_SERVICE => {
                let authorize = |request: &Request| match &from.user {
                    Some(user) => self
                        .users
                        .load()
                        .authorize(user, request, &Bytes::new(), |_| false),
                    None => Ok(()),
                };
                let (strong, call) = (self.world.strong(), (command, body));
                batch::begin(node_core, strong, call, authorize, within_ms, done);
            }
            Request::Custom {
                service, command, ..
            } if service == SCAN_SERVICE => {
                scan::begin(node_core, self.world.strong(), &command, within_ms, done);
            }
            Request::Custom {
                service, command, ..
            } if service == TUNNEL_SERVICE => {
                redis_tunnel::begin(
                    node_core,
                    &self.world,
                    from,
                    (&command, body),
                    within_ms,
                    done,
                );
            }
            Request::Custom {
                service,
                key,
                command,
            } if service == SIBLINGS_SERVICE => {
                siblings::begin(node_core, (key, command, body), within_ms, done);
            }
            Request::Custom {
                service,
                key,
                command,
            } if machine_call::is_raft_machine(node_core, &service) => {
                let call = (
                    service,
                    key,
                    if command.is_empty() { body } else { command },
                );
                machine_call::begin(
                    node_core,
                    self.world.strong(),
                    call,
                    session,
                    within_ms,
                    done,
                );
            }
            request if plain_values::is_strong_value_request(node_core, &request) => {
                let call = (request, body);
                plain_values::begin_in(
                    node_core,
                    self.world.strong(),
                    call,
                    session,
                    within_ms,
                    done,
                );
            }
            request => begin(node_core, request, body, within_ms, done),
        }
    }

    fn try_admit(&self, client: &NodeName, bytes: usize) -> bool {
        let mut loads = self.loads.lock();
        loads.entry(client.clone()).or_default().try_admit(bytes)
    }

    fn done(&self, client: &NodeName, bytes: usize) {
        let mut loads = self.loads.lock();
        if let Some(load) = loads.get_mut(client) {
            load.requests -= 1;
            load.bytes -= bytes;
            if load.requests == 0 {
                loads.remove(client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_flight_requests_per_connection_are_bounded() {
        let mut load = Load::default();
        assert!((0..MAX_REQUESTS).all(|_| load.try_admit(1)));
        assert!(!load.try_admit(1));
        let mut load = Load::default();
        assert!(
            load.try_admit(MAX_REQUEST_BYTES + 1),
            "a single oversized request must be accepted"
        );
        assert!(!load.try_admit(0));
        let mut load = Load::default();
        assert!(load.try_admit(MAX_REQUEST_BYTES) && load.try_admit(0) && !load.try_admit(1));
    }
}
