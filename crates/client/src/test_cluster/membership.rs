//! Removes members from a test cluster, and resizes its ring.

use rkv_ring::PartitionCount;
use rkv_ring::cluster::AdminRequest;
use rkv_server::StopReason;
use tokio::time::timeout;

use super::{NodeSelector, Result, TIMEOUT, TestCluster, TestNode, error};

impl TestCluster {
    /// Lets a node hand off its replicas and leave, as `rkv cluster leave` and a commit do. Then
    /// stops the node, and waits for the cluster to converge.
    ///
    /// The other nodes keep their indexes. The node cannot be restarted.
    ///
    /// # Errors
    ///
    /// Fails if the node is not running or is the last member, or if the handoff takes over 60 s.
    pub async fn leave(&mut self, node: impl NodeSelector) -> Result<()> {
        let i = self.number(node)?;
        let name = self.nodes[i].name.clone();
        let request = AdminRequest::Leave { node: name.clone() };
        self.admin(i, request).await?;
        self.commit(i).await?;
        if let Some(running) = &self.nodes[i].running
            && timeout(TIMEOUT, running.node.let_go()).await != Ok(StopReason::LetGo)
        {
            return Err(error(format!("{name} failed to hand off its replicas")));
        }
        self.nodes[i].has_left = true;
        self.stop(i).await?;
        self.settled().await
    }

    /// Changes the number of partitions, as `rkv cluster resize` and a commit do, and waits for the
    /// cluster to converge. A test cluster starts with 16.
    ///
    /// # Errors
    ///
    /// Fails if `partitions` is not a power of two from 8 to 16,384, if the cluster rejects the
    /// change, or if it does not converge within 60 s.
    pub async fn resize(&self, partitions: u16) -> Result<()> {
        let partitions = PartitionCount::new(partitions).map_err(error)?;
        let member = self.first_running()?;
        let request = AdminRequest::Resize { partitions };
        self.admin(member, request).await?;
        self.commit(member).await?;
        self.settled().await
    }

    /// Commits the staged changes through the node `member`.
    pub(super) async fn commit(&self, member: usize) -> Result<()> {
        let request = AdminRequest::Commit {
            plan: None,
            wall_ms: 0,
        };
        self.admin(member, request).await
    }

    /// Returns the nodes that have not left, running or not.
    pub(super) fn members(&self) -> impl Iterator<Item = &TestNode> {
        self.nodes.iter().filter(|node| !node.has_left)
    }

    /// Returns the index of the first running node.
    pub(super) fn first_running(&self) -> Result<usize> {
        let index = self.nodes.iter().position(|node| node.running.is_some());
        index.ok_or_else(|| error("no node is running"))
    }
}
