//! The membership, network and timers on which [`Peers`](super::Peers) runs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::redis::RedisMessage;
use rkv_ring::NodeName;
use rkv_server::{RedisPeers, stall_factor};
use tokio::runtime::Handle;

/// The I/O of the protocols between front ends. No method blocks or runs a callback inline.
pub(crate) trait Link: Send + Sync + 'static {
    /// See [`RedisPeers::all`].
    fn all(&self) -> Vec<NodeName>;
    /// See [`RedisPeers::live`].
    fn live(&self) -> Vec<NodeName>;
    /// See [`RedisPeers::live_supporting`].
    fn live_supporting(&self, version: u16) -> Vec<NodeName>;
    /// See [`RedisPeers::send`].
    fn send(&self, to: &NodeName, message: RedisMessage, body: Bytes);
    /// Calls `expire` after `delay`.
    fn after(&self, delay: Duration, expire: impl FnOnce() + Send + 'static);
}

/// The link of a running node.
pub(crate) struct NodeLink {
    peers: Arc<RedisPeers>,
    /// The runtime that runs the timers.
    runtime: Handle,
}

impl NodeLink {
    /// Must be called within a Tokio runtime.
    pub(crate) fn new(peers: Arc<RedisPeers>) -> NodeLink {
        let runtime = Handle::current();
        NodeLink { peers, runtime }
    }

    /// See [`RedisPeers::supports_queries`].
    pub(super) fn supports_queries(&self, node: &NodeName) -> Option<bool> {
        self.peers.supports_queries(node)
    }
}

impl Link for NodeLink {
    fn all(&self) -> Vec<NodeName> {
        self.peers.all()
    }

    fn live(&self) -> Vec<NodeName> {
        self.peers.live()
    }

    fn live_supporting(&self, version: u16) -> Vec<NodeName> {
        self.peers.live_supporting(version)
    }

    fn send(&self, to: &NodeName, message: RedisMessage, body: Bytes) {
        self.peers.send(to, message, body);
    }

    fn after(&self, delay: Duration, expire: impl FnOnce() + Send + 'static) {
        self.runtime.spawn(async move {
            tokio::time::sleep(stall_factor::scale(delay)).await;
            expire();
        });
    }
}
