//! Passes messages between the Redis listeners of a cluster.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use rkv_kv::NodeCore;
use rkv_messages::message::Message;
use rkv_messages::redis::RedisMessage;
use rkv_resp::acl::Account;
use rkv_ring::{
    NodeName, WITH_CLIENT_CONTROL, WITH_EVENTS, WITH_LISTENER_QUERIES, WITH_SENTINEL,
    WITH_SERVER_STATE,
};
use rkv_vnode::World;

use crate::access::user_gate::UserGate;
use crate::clients::Clients;
use crate::clients::redis_tunnel::TunnelHandler;
use crate::env::NodeEnv;

/// The first ring version whose nodes decode these messages.
const WITH_MESSAGES: u16 = 2;

/// The handler for messages from other nodes. It runs on a thread that reads sockets.
type Handler = Box<dyn Fn(&NodeName, RedisMessage, Bytes) + Send + Sync>;

/// A Redis listener's channel to those of the other nodes.
pub struct RedisPeers {
    env: Arc<NodeEnv>,
    node_core: Weak<NodeCore>,
    handler: OnceLock<Handler>,
    clients: Arc<Clients>,
}

impl RedisPeers {
    pub(crate) fn new(
        env: Arc<NodeEnv>,
        node_core: Weak<NodeCore>,
        clients: Arc<Clients>,
    ) -> RedisPeers {
        RedisPeers {
            env,
            node_core,
            handler: OnceLock::new(),
            clients,
        }
    }

    /// Registers the handler for incoming messages. Only the first call has an effect.
    pub fn listen(&self, handler: impl Fn(&NodeName, RedisMessage, Bytes) + Send + Sync + 'static) {
        let _ = self.handler.set(Box::new(handler));
    }

    /// Registers the handler for the Redis requests of Rust clients. Only the first call has an
    /// effect.
    pub fn serve_tunnels(&self, handler: Weak<dyn TunnelHandler>) {
        let _ = self.clients.tunnels.set(handler);
    }

    /// Replaces the account against which the requests of Rust clients that have logged in as
    /// `name` are checked. `None` denies them all. Logins always use the configured passwords.
    pub fn set_account(&self, name: &str, account: Option<Account>) {
        self.clients.set_account(name, account);
    }

    /// Returns the gate that the front end opens once it has loaded the stored users.
    pub fn user_gate(&self) -> &UserGate {
        &self.clients.user_gate
    }

    /// Returns whether a member is known to lack support for [`WITH_SERVER_STATE`].
    pub fn has_member_without_server_state(&self) -> bool {
        let is_old =
            |node: &NodeName| self.env.reads(node, 1) && !self.env.reads(node, WITH_SERVER_STATE);
        let Some(view) = self.node_core.upgrade().map(|node_core| node_core.view()) else {
            return false;
        };
        let mut others = view.ring().members.keys().filter(|it| *it != view.me());
        others.any(is_old)
    }

    /// Returns the other members that are not known to be down and support these messages.
    pub fn live(&self) -> Vec<NodeName> {
        self.members(|is_up| is_up != Some(false))
    }

    /// Like [`RedisPeers::live`], with the members that seem to be down. One that has only paused
    /// still receives messages, as long as its connection is open.
    pub fn all(&self) -> Vec<NodeName> {
        self.members(|_| true)
    }

    fn members(&self, is_selected: impl Fn(Option<bool>) -> bool) -> Vec<NodeName> {
        let Some(node_core) = self.node_core.upgrade() else {
            return Vec::new();
        };
        let view = node_core.view();
        let others = view.ring().members.keys();
        let others = others.filter(|node| *node != view.me() && is_selected(view.known(node)));
        others
            .filter(|node| self.env.reads(node, WITH_MESSAGES))
            .cloned()
            .collect()
    }

    /// Returns those of [`RedisPeers::live`] that are known to support a ring version.
    pub fn live_supporting(&self, version: u16) -> Vec<NodeName> {
        let mut nodes = self.live();
        nodes.retain(|node| self.env.reads(node, version));
        nodes
    }

    /// Returns whether all other members are known to support [`WITH_CLIENT_CONTROL`].
    pub fn all_support_client_control(&self) -> bool {
        self.node_core.upgrade().is_some_and(|node_core| {
            let view = node_core.view();
            let mut others = view.ring().members.keys().filter(|it| *it != view.me());
            view.ring().format_2 || others.all(|it| self.env.reads(it, WITH_CLIENT_CONTROL))
        })
    }

    /// Returns whether `node` supports [`WITH_LISTENER_QUERIES`]; `None` if its version is unknown.
    pub fn supports_queries(&self, node: &NodeName) -> Option<bool> {
        let is_known = self.env.reads(node, 0);
        is_known.then(|| self.env.reads(node, WITH_LISTENER_QUERIES))
    }

    /// Sends a message. Delivery is at most once, and in order per destination. A message is not
    /// sent to versions that cannot decode it.
    pub fn send(&self, to: &NodeName, message: RedisMessage, body: Bytes) {
        let min_version = match message {
            RedisMessage::Events | RedisMessage::EventClasses { .. } => Some(WITH_EVENTS),
            RedisMessage::Query { .. } => Some(WITH_LISTENER_QUERIES),
            RedisMessage::Sentinel { .. } => Some(WITH_SENTINEL),
            RedisMessage::Reload { .. } => Some(WITH_SERVER_STATE),
            _ => None,
        };
        if min_version.is_none_or(|version| self.env.reads(to, version)) {
            self.env.send(to, Message::Redis { message, body });
        }
    }

    pub(crate) fn receive(&self, from: &NodeName, message: RedisMessage, body: Bytes) {
        if let Some(handler) = self.handler.get() {
            handler(from, message, body);
        } else if let RedisMessage::Query { number, .. } = message {
            // Without a front end, this node has no connections to report.
            self.send(
                from,
                RedisMessage::Answer { number, count: 0 },
                Bytes::new(),
            );
        }
    }
}
