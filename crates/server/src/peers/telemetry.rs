//! Passes the dashboard's history and slow logs between the HTTP listeners of a cluster.
//! Continuous backup shares the channel.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use rkv_messages::message::Message;
use rkv_ring::ring::WITH_CONFIGURATION_REPORTS;
use rkv_ring::{NodeName, WITH_TELEMETRY};
use rkv_vnode::World as _;
use tokio::sync::mpsc;

use crate::env::NodeEnv;

/// Starts the messages of continuous backup. An older release ignores them as undecodable.
const BACKUP_TAG: &[u8] = b"\xc1backup";

/// An HTTP listener's channel to those of the other nodes. Delivery is at most once.
pub struct TelemetryPeers {
    env: Weak<NodeEnv>,
    inbox: OnceLock<mpsc::Sender<(NodeName, Bytes)>>,
    backup_inbox: OnceLock<mpsc::Sender<(NodeName, Bytes)>>,
}

impl TelemetryPeers {
    pub(crate) fn new(env: &Arc<NodeEnv>) -> TelemetryPeers {
        TelemetryPeers {
            env: Arc::downgrade(env),
            inbox: OnceLock::new(),
            backup_inbox: OnceLock::new(),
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

    /// Returns whether `node` is known to answer a request for its configuration.
    #[doc(hidden)]
    pub fn reports_configuration(&self, node: &NodeName) -> bool {
        let env = self.env.upgrade();
        env.is_some_and(|env| env.reads(node, WITH_CONFIGURATION_REPORTS))
    }

    /// Sends a message, unless `to` could not decode it.
    pub fn send(&self, to: &NodeName, body: Bytes) {
        if let Some(env) = self.env.upgrade()
            && env.reads(to, WITH_TELEMETRY)
        {
            env.send(to, Message::Telemetry { body });
        }
    }

    /// Like [`TelemetryPeers::listen`], for continuous backup.
    #[doc(hidden)]
    pub fn listen_for_backup(&self, inbox: mpsc::Sender<(NodeName, Bytes)>) {
        let _ = self.backup_inbox.set(inbox);
    }

    /// Like [`TelemetryPeers::send`], for continuous backup.
    #[doc(hidden)]
    pub fn send_for_backup(&self, to: &NodeName, body: &[u8]) {
        self.send(to, [BACKUP_TAG, body].concat().into());
    }

    pub(crate) fn receive(&self, from: &NodeName, body: Bytes) {
        let (inbox, body) = match body.starts_with(BACKUP_TAG) {
            true => (&self.backup_inbox, body.slice(BACKUP_TAG.len()..)),
            false => (&self.inbox, body),
        };
        if let Some(inbox) = inbox.get() {
            let _ = inbox.try_send((from.clone(), body));
        }
    }
}
