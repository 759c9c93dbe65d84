//! Access to a running node, and its shutdown.

use rkv_client::{Builder, Client};
use rkv_ring::NodeName;

use super::NodeHandle;
use super::events::NodeEvents;
use super::status::NodeStatus;
use crate::error::NodeError;
use crate::supervisor::StopReason;

impl NodeHandle {
    /// Returns the node's name.
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// Returns the advertised address of the peer listener, for [`join`](NodeHandle::join) and
    /// [`Client::connect`].
    pub fn peer_address(&self) -> &str {
        &self.addresses.peer
    }

    /// Returns the advertised address of the Redis listener, or `None` if it is off.
    pub fn redis_address(&self) -> Option<&str> {
        Some(self.addresses.redis.as_str()).filter(|address| !address.is_empty())
    }

    /// Returns the advertised address of the HTTP listener, or `None` if it is off.
    pub fn http_address(&self) -> Option<&str> {
        Some(self.addresses.http.as_str()).filter(|address| !address.is_empty())
    }

    /// Returns a client that passes its requests to this node in memory. It needs no credentials.
    ///
    /// This node coordinates every request, and contacts replicas and leaders on other nodes as
    /// necessary. The client does not fail over: once the node has stopped, its calls fail
    /// immediately with [`Unreachable`](rkv_client::Error::Unreachable).
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Returns a builder for a client like [`client`](NodeHandle::client) that has its own timeout,
    /// retry policy and limit on in-flight requests. Seeds, secrets and TLS do not apply to it.
    pub fn client_builder(&self) -> Builder {
        Builder::local(self.local.clone()).stop_flag(self.stop_flag.clone())
    }

    /// Returns this node's view of itself and its cluster, without contacting other nodes.
    ///
    /// Fails with [`NodeError::NotRunning`] once a shutdown or restart has begun.
    pub fn status(&self) -> Result<NodeStatus, NodeError> {
        NodeStatus::read(&self.supervisor.state.borrow())
    }

    /// Returns a stream of changes to the membership, to the partitions that this node owns, and to
    /// the roles of its Raft replicas. Its first events describe the current state.
    pub fn events(&self) -> NodeEvents {
        NodeEvents::new(self.supervisor.state.clone())
    }

    /// Shuts the node down gracefully. It remains a member of its cluster.
    ///
    /// The node notifies its peers, rejects new requests and completes those in flight. Afterwards
    /// all writes are on disk, and the ports and the data directory are free. Cancelling the call
    /// does not cancel the shutdown. If the node has already failed, returns that error.
    pub async fn shutdown(&self) -> Result<(), NodeError> {
        self.supervisor.request_shutdown();
        self.stopped().await.map(drop)
    }

    /// Waits until the node has stopped, and returns the reason. Cancel safe.
    ///
    /// A node stops on its own when it is [removed](StopReason::Removed) from its cluster, and
    /// when it fails, for example with [`NodeError::DiskFailed`]. The process keeps running.
    pub async fn stopped(&self) -> Result<StopReason, NodeError> {
        self.supervisor.stopped().await
    }
}
