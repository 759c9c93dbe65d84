//! Accepts or refuses the requests of clients on the peer listener.
//!
//! Those of a member that is not about to stop, and of one connection only so many at once: what a client sends faster
//! than the cluster answers is refused, not kept.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_kv::Engine;
use rkv_messages::message::{Message, RequestId};
use rkv_messages::request::{Remedy, Reply, Request, STRONG_SERVICE};
use rkv_messages::siblings::SIBLINGS_SERVICE;
use rkv_ring::{ClusterId, NodeName};
use rkv_wire::handshake::PeerInfo;

use crate::keyspace_request;
use crate::machine_request;
use crate::plain_values;
use crate::request::{begin, refusal, refused};
use crate::siblings_request;
use crate::strong_request;
use crate::users::Users;
use crate::world::RealWorld;

/// Most requests of one client's connection that are under way.
pub const MAX_REQUESTS: usize = 1024;
/// Most bytes of values in them; a single one may be larger.
pub const MAX_REQUEST_BYTES: usize = 64 * 1024 * 1024;

/// The requests of all clients of a node.
pub(crate) struct Clients {
    world: Arc<RealWorld>,
    users: Users,
    /// About to stop: clients are sent elsewhere.
    draining: AtomicBool,
    /// By connection, those that have requests under way.
    loads: Mutex<BTreeMap<NodeName, Load>>,
}

/// What one connection has under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Load {
    requests: usize,
    bytes: usize,
}

impl Load {
    fn take_on(&mut self, bytes: usize) -> bool {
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
    pub(crate) fn new(world: Arc<RealWorld>, users: Users) -> Clients {
        Clients {
            world,
            users,
            draining: AtomicBool::new(false),
            loads: Mutex::default(),
        }
    }

    /// From now on clients are sent elsewhere.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// A client asks.
    pub(crate) fn request(
        self: &Arc<Self>,
        engine: &Arc<Engine>,
        from: &PeerInfo,
        id: RequestId,
        within_ms: u32,
        (cluster, request, body): (Option<ClusterId>, Request, Bytes),
    ) {
        let ring = engine.view().id();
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
        if self.draining.load(Ordering::Acquire) {
            let text = "this node is about to stop; ask another";
            let draining = refusal(Remedy::Elsewhere, "refused", "draining", text);
            return reply(draining, Bytes::new());
        }
        if cluster.is_some_and(|cluster| cluster != ring.cluster) {
            let text = "this node is in another cluster than the one that was meant; ask another";
            let other = refusal(Remedy::Elsewhere, "refused", "other_cluster", text);
            return reply(other, Bytes::new());
        }
        let is_led = |name: &str| machine_request::is_led(engine, name);
        if let Some(user) = &from.user
            && let Err(text) = self.users.authorize(user, &request, &body, is_led)
        {
            let denied = refusal(Remedy::Yours, "refused", "no_permission", text);
            return reply(denied, Bytes::new());
        }
        // This includes requests for the ring, which would bind the client to the wrong cluster.
        if let Err(error) = engine.check_joined() {
            return reply(refused(&error), Bytes::new());
        }
        let bytes = body.len();
        if !self.take_on(&from.name, bytes) {
            let text = format!(
                "more than {MAX_REQUESTS} requests or {MAX_REQUEST_BYTES} bytes of this client are under way"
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
                if let Some(args) = keyspace_request::read(&body) {
                    let asked = (command, args);
                    return keyspace_request::begin(engine, &self.world, asked, done);
                }
                let asked = (command, key, body);
                strong_request::begin(engine, self.world.strong(), asked, within_ms, done);
            }
            Request::Custom {
                service,
                key,
                command,
            } if service == SIBLINGS_SERVICE => {
                siblings_request::begin(engine, (key, command, body), within_ms, done);
            }
            Request::Custom {
                service,
                key,
                command,
            } if machine_request::is_led(engine, &service) => {
                let asked = (
                    service,
                    key,
                    if command.is_empty() { body } else { command },
                );
                machine_request::begin(engine, self.world.strong(), asked, within_ms, done);
            }
            request if plain_values::is_one(engine, &request) => {
                let asked = (request, body);
                plain_values::begin(engine, self.world.strong(), asked, within_ms, done);
            }
            request => begin(engine, request, body, within_ms, done),
        }
    }

    fn take_on(&self, client: &NodeName, bytes: usize) -> bool {
        let mut loads = self.loads.lock();
        loads.entry(client.clone()).or_default().take_on(bytes)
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

    /// Lost without it: one client that does not wait for answers fills a node's memory.
    #[test]
    fn a_client_has_only_so_much_under_way() {
        let mut load = Load::default();
        assert!((0..MAX_REQUESTS).all(|_| load.take_on(1)));
        assert!(!load.take_on(1));
        let mut load = Load::default();
        assert!(load.take_on(MAX_REQUEST_BYTES + 1), "alone it is taken");
        assert!(!load.take_on(0));
        let mut load = Load::default();
        assert!(load.take_on(MAX_REQUEST_BYTES) && load.take_on(0) && !load.take_on(1));
    }
}
