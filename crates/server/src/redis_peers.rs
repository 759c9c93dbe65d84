//! Carries messages between the Redis listeners of a cluster.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use rkv_kv::Engine;
use rkv_messages::message::Message;
use rkv_messages::redis::RedisMessage;
use rkv_ring::{NodeName, WITH_EVENTS};
use rkv_vnode::World;

use crate::world::RealWorld;

/// Told what another node says, on one of the threads that read sockets.
type Heard = Box<dyn Fn(&NodeName, RedisMessage, Bytes) + Send + Sync>;

/// The other nodes, as a Redis listener sees them.
pub struct RedisPeers {
    world: Arc<RealWorld>,
    engine: Weak<Engine>,
    heard: OnceLock<Heard>,
}

impl RedisPeers {
    pub(crate) fn new(world: Arc<RealWorld>, engine: Weak<Engine>) -> RedisPeers {
        RedisPeers {
            world,
            engine,
            heard: OnceLock::new(),
        }
    }

    /// From now on `heard` is told what others say.
    pub fn listen(&self, heard: impl Fn(&NodeName, RedisMessage, Bytes) + Send + Sync + 'static) {
        let _ = self.heard.set(Box::new(heard));
    }

    /// The members that are up and understand such messages.
    pub fn live(&self) -> Vec<NodeName> {
        let Some(engine) = self.engine.upgrade() else {
            return Vec::new();
        };
        let view = engine.view();
        let others = view.ring().members.keys();
        let others = others.filter(|node| *node != view.me() && view.known(node) != Some(false));
        others
            .filter(|node| self.world.reads_new_messages(node))
            .cloned()
            .collect()
    }

    /// Sends a message, at most once; those to one node arrive in their order. A program that cannot read it is sent nothing.
    pub fn send(&self, to: &NodeName, message: RedisMessage, body: Bytes) {
        let is_of_events = matches!(
            message,
            RedisMessage::Events | RedisMessage::EventClasses { .. }
        );
        if !is_of_events || self.world.reads(to, WITH_EVENTS) {
            self.world.send(to, Message::Redis { message, body });
        }
    }

    pub(crate) fn hear(&self, from: &NodeName, message: RedisMessage, body: Bytes) {
        if let Some(heard) = self.heard.get() {
            heard(from, message, body);
        }
    }
}
