//! The interface to the process that runs a node: the server or the simulator.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use rkv_changes::Transport;
use rkv_ring::NodeName;

/// The network, the timers and the Raft groups of one node. All futures must wake their task.
pub trait Environment: Send + Sync {
    /// Sends a [`Message::Feed`](rkv_messages::message::Message::Feed) to another member.
    fn send(&self, to: &NodeName, body: Bytes);

    /// Completes after `ms` milliseconds.
    fn sleep(&self, ms: u64) -> BoxFuture<'static, ()>;

    /// Returns a transport to a Raft keyspace. Its first call creates the keyspace's group.
    fn transport(&self, keyspace: &str) -> Arc<dyn Transport>;

    /// Returns whether this node believes that it leads the first shard of a Raft keyspace.
    fn leads(&self, keyspace: &str) -> bool;
}
