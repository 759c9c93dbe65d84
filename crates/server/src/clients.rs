//! Admits and executes the requests of Rust clients, which arrive on the peer listener.
//!
//! A node accepts requests only while it is a member and is not shutting down. Each connection has
//! a limit on in-flight requests. Requests beyond it are rejected rather than queued.
//!
//! Each module decodes one kind of request and encodes its reply:
//!
//! - `quorum`, `siblings`: gets, puts and deletes on quorum keyspaces.
//! - [`plain_values`], `strong_command`: the same on Raft keyspaces, and their Redis commands.
//! - `batch`, `scan`: requests for many keys.
//! - `machine_call`: calls of Raft-backed state machines.
//! - `service_call`, `service_checks`: calls of services and merging machines.
//! - `keyspace_command`, `keyspace_registry`, `raft_control`: the management of keyspaces.
//! - [`redis_tunnel`]: Redis connections, which the front end serves.
//! - `routing_table`, `sessions`: the ring, and the writes that may be retried through any node.
//! - `reach_notices`: tells the clients that this node is cut off.
//! - `timeout`: the time within which a request may be executed.

mod batch;
mod keyspace_command;
mod keyspace_registry;
mod machine_call;
pub mod plain_values;
mod quorum;
mod raft_control;
mod raft_service_call;
pub(crate) mod reach_notices;
pub mod redis_tunnel;
mod routing_table;
mod scan;
mod service_call;
mod service_checks;
mod sessions;
mod siblings;
mod strong_command;
mod timeout;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use rkv_kv::{Caller, NodeCore};
use rkv_messages::batch::{BATCH_SERVICE, SCAN_SERVICE};
use rkv_messages::message::{Message, RequestId};
use rkv_messages::request::{Remedy, Reply, Request, STRONG_SERVICE, keyspace_command_args};
use rkv_messages::service::{CallScope, ServiceOp, VNODES_SERVICE};
use rkv_messages::session::{self, WriteId};
use rkv_messages::siblings::SIBLINGS_SERVICE;
use rkv_messages::tunnel::TUNNEL_SERVICE;
use rkv_resp::acl::Account;
use rkv_ring::{ClusterId, NodeName};
use rkv_wire::handshake::PeerInfo;

use crate::access::user_gate::UserGate;
use crate::access::users::Users;
use crate::clients::raft_service_call::RaftServiceCall;
use crate::clients::redis_tunnel::TunnelHandler;
use crate::env::NodeEnv;
use crate::raft::admission::Admission;
use crate::reply::{self, Done};
use crate::standby::service as standby_service;

pub(crate) use timeout::RequestTimeout;

/// Maximum number of in-flight requests per client connection.
pub const MAX_REQUESTS: usize = 1024;
/// Maximum total size of their values. A request of any size is accepted if it is the only one.
pub const MAX_REQUEST_BYTES: usize = 64 * 1024 * 1024;

/// The in-flight requests of all clients of a node.
pub(crate) struct Clients {
    env: Arc<NodeEnv>,
    /// The Redis front end replaces them when a user changes at run time.
    users: ArcSwap<Users>,
    pub(crate) user_gate: UserGate,
    /// The Redis front end, once it has started.
    pub(crate) tunnels: OnceLock<Weak<dyn TunnelHandler>>,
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
    pub(crate) fn new(env: Arc<NodeEnv>, users: Users) -> Clients {
        Clients {
            env,
            users: ArcSwap::from_pointee(users),
            user_gate: UserGate::default(),
            tunnels: OnceLock::new(),
            draining: AtomicBool::new(false),
            loads: Mutex::default(),
        }
    }

    /// Replaces or removes the account against which the requests of the user `name` are checked.
    pub(crate) fn set_account(&self, name: &str, account: Option<Account>) {
        self.users.rcu(|users| {
            let mut users = Users::clone(users);
            match account.clone() {
                Some(account) => users.accounts.insert(name.to_owned(), account),
                None => users.accounts.remove(name),
            };
            users
        });
    }

    /// Returns the Redis front end, or `None` if none is running.
    pub(crate) fn tunnel_handler(&self) -> Option<Arc<dyn TunnelHandler>> {
        self.tunnels.get()?.upgrade()
    }

    /// Redirects all further requests to other nodes.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Release);
        if let Some(tunnels) = self.tunnel_handler() {
            tunnels.drain();
        }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Checks a client's request, then dispatches or rejects it.
    pub(crate) fn request(
        self: &Arc<Self>,
        node_core: &Arc<NodeCore>,
        from: &PeerInfo,
        id: RequestId,
        timeout: RequestTimeout,
        (cluster, request, body): (Option<ClusterId>, Request, Bytes),
    ) {
        let ring = node_core.view().id();
        let reply = {
            let (env, from) = (self.env.clone(), from.clone());
            move |reply: Reply, body: Bytes| {
                let message = Message::Reply {
                    id,
                    ring,
                    reply: Box::new(reply),
                    body,
                };
                env.reply(&from, message);
            }
        };
        let continuation = redis_tunnel::continuation(&request);
        // Polling or closing a tunnel writes nothing.
        let is_write = request.is_write() && (continuation.is_none() || !body.is_empty());
        if is_write && timeout.has_passed(node_core) {
            let text = "the request timed out before this node could read it; nothing was applied";
            let expired = reply::error(Remedy::Again, "timeout", "expired", text);
            return reply(expired, Bytes::new());
        }
        // An open tunnel has been admitted, and has at most one request in flight.
        if let Some(command) = continuation {
            let (call, done) = ((&command[..], body), Box::new(reply));
            return redis_tunnel::begin(
                node_core,
                self.tunnel_handler(),
                from,
                call,
                timeout.left_ms(node_core),
                done,
            );
        }
        if self.draining.load(Ordering::Acquire) {
            return reply(reply::draining(), Bytes::new());
        }
        if cluster.is_some_and(|cluster| cluster != ring.cluster) {
            let text = "this node belongs to a different cluster; use another node";
            let other = reply::error(Remedy::Elsewhere, "refused", "other_cluster", text);
            return reply(other, Bytes::new());
        }
        // The other site is no ACL user, and reaches only its own service.
        let user = from
            .user
            .as_ref()
            .filter(|_| !standby_service::is_other_site(from));
        if user.is_some() && !self.user_gate.is_open(node_core.view().ring()) {
            let text = "this node has not loaded the stored users yet; use another node";
            let loading = reply::error(Remedy::Elsewhere, "refused", "loading_users", text);
            return reply(loading, Bytes::new());
        }
        let (session, request) = session::unwrap(request);
        let is_raft_machine = |name: &str| machine_call::is_raft_machine(node_core, name);
        if let Some(user) = user
            && let Err(text) = self
                .users
                .load()
                .authorize(user, &request, &body, is_raft_machine)
        {
            return reply(reply::no_permission(text), Bytes::new());
        }
        // This includes requests for the ring, which would bind the client to the wrong cluster.
        // An in-process client is bound to this node instead, and follows it into its cluster.
        if let Err(error) = node_core.join_gate().check_joined()
            && !(matches!(request, Request::Ring) && from.is_local_client())
        {
            return reply(reply::from_kv_error(&error), Bytes::new());
        }
        if let Some(rejection) =
            session.and_then(|_| sessions::rejection(node_core, &request, &body))
        {
            return reply(rejection, Bytes::new());
        }
        let bytes = body.len();
        if !self.try_admit(&from.name, bytes) {
            let text = format!(
                "this connection has more than {MAX_REQUESTS} requests or {MAX_REQUEST_BYTES} \
                 bytes in flight"
            );
            return reply(
                reply::error(Remedy::Again, "busy", "busy", text),
                Bytes::new(),
            );
        }
        let (clients, name) = (self.clone(), from.name.clone());
        let done = Box::new(move |result, value| {
            clients.done(&name, bytes);
            reply(result, value);
        });
        self.dispatch(node_core, from, (request, body), session, timeout, done);
    }

    /// Passes an admitted request to the module that executes it.
    fn dispatch(
        &self,
        node_core: &Arc<NodeCore>,
        from: &PeerInfo,
        (request, body): (Request, Bytes),
        session: Option<WriteId>,
        timeout: RequestTimeout,
        done: Done,
    ) {
        if standby_service::is_other_site(from) {
            return standby_service::begin(node_core, self.env.clone(), request, body, done);
        }
        let admission = |session| Admission {
            node_core,
            strong: self.env.strong(),
            session,
            timeout,
        };
        let (service, key, command) = match request {
            Request::Custom {
                service,
                key,
                command,
            } => (service, key, command),
            Request::Ring => {
                let table = Box::new(routing_table::build(node_core));
                // Clients avoid a coordinator that is far from the other members.
                let round_trip_us = node_core.coordinator().majority_round_trip_us();
                return done(
                    Reply::Ring(table),
                    rkv_messages::service::pack(&round_trip_us),
                );
            }
            request if plain_values::is_strong_value_request(node_core, &request) => {
                return plain_values::execute(&admission(session), request, body, done);
            }
            request => return quorum::begin(node_core, request, body, timeout, done),
        };
        let within_ms = timeout.left_ms(node_core);
        // A long call of a machine or service is sent as the body.
        let call_in = |command: Bytes, body| if command.is_empty() { body } else { command };
        match service.as_str() {
            STRONG_SERVICE => {
                let keyspace = String::from_utf8_lossy(&command);
                if let Some(args) = keyspace_command_args(&body) {
                    let caller = Caller::Rust {
                        connection: from.name.clone(),
                        user: from.user.as_deref().map(str::to_owned),
                    };
                    return keyspace_command::begin(
                        node_core,
                        &self.env,
                        caller,
                        keyspace.into(),
                        &args,
                        done,
                    );
                }
                let args = strong_command::decode(&body);
                strong_command::begin(&admission(session), &keyspace, &key, args, done);
            }
            BATCH_SERVICE => {
                let authorize = |request: &Request| match &from.user {
                    Some(user) => self
                        .users
                        .load()
                        .authorize(user, request, &Bytes::new(), |_| false),
                    None => Ok(()),
                };
                batch::begin(&admission(None), (command, body), authorize, done);
            }
            SCAN_SERVICE => scan::begin(&admission(None), &command, done),
            TUNNEL_SERVICE => {
                redis_tunnel::begin(
                    node_core,
                    self.tunnel_handler(),
                    from,
                    (&command, body),
                    within_ms,
                    done,
                );
            }
            SIBLINGS_SERVICE => siblings::begin(node_core, (key, command, body), within_ms, done),
            name if machine_call::is_raft_machine(node_core, name) => {
                machine_call::begin(&admission(session), name, key, call_in(command, body), done);
            }
            VNODES_SERVICE => service_call::begin(&admission(None), (key, command, body), done),
            service if node_core.host().is_raft_service(service) => {
                let call = RaftServiceCall {
                    service,
                    op: ServiceOp::Call { n: None, w: None },
                    key,
                    command: call_in(command, body),
                };
                call.begin(&admission(None), done);
            }
            name => {
                let call = (call_in(command, body), CallScope::default());
                let extras = Default::default();
                service_call::call(node_core, name, &key, call, extras, within_ms, done);
            }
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
