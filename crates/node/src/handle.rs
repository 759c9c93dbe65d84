//! The handle of an embedded node.
//!
//! `membership` changes its cluster through a `plan`; `status` and `events` observe it. `api` has
//! the other functions of the command line.

pub(crate) mod events;
mod membership;
pub(crate) mod plan;
pub(crate) mod status;

#[cfg(feature = "http")]
mod api;

use std::fmt;

use rkv_client::{Builder, Client};
use rkv_ring::{Addresses, NodeName};
use rkv_wire::local::LocalListener;
use tokio::runtime::Handle;

use crate::Node;
use crate::config::Config;
use crate::error::NodeError;
use crate::handle::events::NodeEvents;
use crate::handle::status::NodeStatus;
use crate::start::Launch;
use crate::supervisor::{StopReason, Supervisor, supervise};

impl Node {
    /// Starts the node on the current tokio runtime, which must have I/O and timers enabled.
    ///
    /// Returns when the node serves requests. A new node is a cluster of one until it
    /// [joins](NodeHandle::join) another. The node does not handle signals, set up logging, write
    /// to stdout or change the limits of the process. Any number of nodes can run in one process.
    ///
    /// A current-thread runtime works too. A task that blocks its thread then stalls the node.
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// use rkv_node::prelude::*;
    ///
    /// let node = Node::default().start(Config::new("node1", "data")).await?;
    /// node.client().put("food", "nuts").await?;
    /// node.shutdown().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// After [`NodeError::Config`], [`Program`](NodeError::Program), [`Listen`](NodeError::Listen)
    /// and [`DataDirLocked`](NodeError::DataDirLocked), the data directory is unchanged. No error
    /// leaves a port bound or the directory locked.
    pub async fn start(self, config: Config) -> Result<NodeHandle, NodeError> {
        let runtime = Handle::try_current()
            .map_err(|error| NodeError::Internal(format!("failed to start the node: {error}")))?;
        let config = runtime.spawn_blocking(move || config.load()).await;
        let config = config.map_err(NodeError::from_task)??;
        let running = Launch::new(self, config, &runtime).start().await?;
        let local = running.launch.local.clone();
        let client = Builder::local(local.clone()).build().await;
        let client = match client {
            Ok(client) => client,
            Err(error) => {
                running.close().await?;
                let message = format!("failed to connect the local client: {error}");
                return Err(NodeError::Internal(message));
            }
        };
        Ok(NodeHandle {
            name: running.node().node_core().me().clone(),
            addresses: running.addresses.clone(),
            client,
            local,
            supervisor: supervise(running),
        })
    }
}

/// A handle to a node that runs in this process. Created by [`Node::start`]; cheap to clone.
///
/// Dropping the last clone starts a graceful shutdown in the background; a [`Client`] does not keep
/// the node running. If the runtime shuts down first, the node stops as in a crash. Call
/// [`shutdown`](NodeHandle::shutdown) before the program exits to avoid that.
#[derive(Clone)]
#[must_use = "the node shuts down when its last handle is dropped"]
pub struct NodeHandle {
    name: NodeName,
    addresses: Addresses,
    client: Client,
    local: LocalListener,
    pub(crate) supervisor: Supervisor,
}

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
    /// necessary. The client does not fail over: once the node has stopped, its calls fail with
    /// [`Unreachable`](rkv_client::Error::Unreachable).
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Returns a builder for a client like [`client`](NodeHandle::client) that has its own timeout,
    /// retry policy and limit on in-flight requests. Seeds, secrets and TLS do not apply to it.
    pub fn client_builder(&self) -> Builder {
        Builder::local(self.local.clone())
    }

    /// Returns this node's view of itself and its cluster, without contacting other nodes.
    ///
    /// Fails with [`NodeError::NotRunning`] once a shutdown or restart has begun.
    pub fn status(&self) -> Result<NodeStatus, NodeError> {
        NodeStatus::read(&self.supervisor.state.borrow())
    }

    /// Returns a stream of changes to the membership and to the roles of this node's Raft replicas.
    /// Its first events describe the current state.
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

impl fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHandle")
            .field("name", &self.name)
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}
