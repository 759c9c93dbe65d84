//! The handle of an embedded node.
//!
//! `membership` changes its cluster through a `plan`; `status` and `events` observe it. `api` has
//! the other functions of the command line, and `lifecycle` the clients and the shutdown.

// Rustdoc lists methods in the order of their modules.
mod lifecycle;

pub(crate) mod events;
mod membership;
pub(crate) mod plan;
pub(crate) mod status;

#[cfg(feature = "http")]
mod api;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rkv_client::{Builder, Client};
use rkv_ring::{Addresses, NodeName};
use rkv_wire::local::LocalListener;
use tokio::runtime::Handle;

use crate::Node;
use crate::config::Config;
use crate::error::NodeError;
use crate::start::Launch;
use crate::supervisor::{Supervisor, supervise};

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
        let source = config.source();
        let config = runtime.spawn_blocking(move || config.load()).await;
        let config = config.map_err(NodeError::from_task)??;
        let launch = Launch::embedded(self, config, source, &runtime);
        let running = launch.start().await?;
        let local = running.launch.local.clone();
        let stop_flag = running.launch.stop_flag.clone();
        let builder = Builder::local(local.clone()).stop_flag(stop_flag.clone());
        let client = builder.build().await;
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
            stop_flag,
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
    stop_flag: Arc<AtomicBool>,
    pub(crate) supervisor: Supervisor,
}

impl fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHandle")
            .field("name", &self.name)
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}
