//! Passes the dashboard's history and slow logs between the HTTP listeners of a cluster.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use rkv_messages::message::Message;
use rkv_ring::{NodeName, WITH_TELEMETRY};
use rkv_vnode::World as _;
use tokio::sync::mpsc;

use crate::env::NodeEnv;

/// An HTTP listener's channel to those of the other nodes. Delivery is at most once.
pub struct TelemetryPeers {
    env: Weak<NodeEnv>,
    inbox: OnceLock<mpsc::Sender<(NodeName, Bytes)>>,
}

impl TelemetryPeers {
    pub(crate) fn new(env: &Arc<NodeEnv>) -> TelemetryPeers {
        TelemetryPeers {
            env: Arc::downgrade(env),
            inbox: OnceLock::new(),
        }
    }

    /// Registers the queue for incoming messages and their senders. Messages are dropped while it
    /// is full. Only the first call has an effect.
    pub fn listen(&self, inbox: mpsc::Sender<(NodeName, Bytes)>) {
        let _ = self.inbox.set(inbox);
    }

    /// Returns whether `node` is known to decode these messages.
    pub fn is_supported_by(&self, node: &NodeName) -> bool {
        let env = self.env.upgrade();
        env.is_some_and(|env| env.reads(node, WITH_TELEMETRY))
    }

    /// Sends a message, unless `to` could not decode it.
    pub fn send(&self, to: &NodeName, body: Bytes) {
        if let Some(env) = self.env.upgrade()
            && env.reads(to, WITH_TELEMETRY)
        {
            env.send(to, Message::Telemetry { body });
        }
    }

    pub(crate) fn receive(&self, from: &NodeName, body: Bytes) {
        if let Some(inbox) = self.inbox.get() {
            let _ = inbox.try_send((from.clone(), body));
        }
    }
}
