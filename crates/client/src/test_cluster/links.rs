//! Cuts, delays and restores the links between the nodes of a test cluster.

use std::time::Duration;

use rkv_wire::Faults;

use super::{NodeSelector, Result, TestCluster, error};

impl TestCluster {
    /// Cuts `nodes` off from all other nodes, and waits until the sides consider each other down.
    ///
    /// Clients still reach every node. The cut outlasts restarts, until [`heal`](Self::heal).
    /// Another call creates another side.
    ///
    /// # Errors
    ///
    /// Fails if a node does not exist, or if the cut is not detected within 60 s.
    ///
    /// ```no_run
    /// # async fn test(mut cluster: rkv_client::TestCluster) {
    /// cluster.partition(["node1", "node2"]).await.unwrap();
    /// cluster.heal().await.unwrap();
    /// # }
    /// ```
    pub async fn partition(
        &mut self,
        nodes: impl IntoIterator<Item = impl NodeSelector>,
    ) -> Result<()> {
        let indexes: Result<Vec<_>> = nodes.into_iter().map(|node| self.number(node)).collect();
        let last_side = self.nodes.iter().map(|node| node.side).max();
        for i in indexes? {
            self.nodes[i].side = last_side.unwrap_or(0) + 1;
        }
        self.apply_link_faults();
        self.wait_until_resolved(Self::outdated_liveness).await
    }

    /// Cuts the link between two nodes, which both still reach all others. Waits until they consider
    /// each other down. The cut outlasts restarts, until [`heal`](Self::heal).
    ///
    /// # Errors
    ///
    /// Fails if a node does not exist, if both are the same, or if the cut is not detected within
    /// 60 s.
    pub async fn cut(&mut self, one: impl NodeSelector, other: impl NodeSelector) -> Result<()> {
        let (one, other) = (self.number(one)?, self.number(other)?);
        if one == other {
            return Err(error("a link needs two different nodes"));
        }
        self.cut_links.push([one, other]);
        self.apply_link_faults();
        self.wait_until_resolved(Self::outdated_liveness).await
    }

    /// Delays every message between two nodes by `one_way`, so a round trip takes twice as long.
    ///
    /// The delay replaces an earlier one, and also applies to nodes that start later. Clients and
    /// gossip are not delayed.
    pub fn delay(&mut self, one_way: Duration) {
        self.link_delay = one_way;
        self.apply_link_faults();
    }

    /// Removes all network partitions, cuts and the delay, and waits until the running nodes consider
    /// each other up. Fails after 60 s.
    ///
    /// Call [`settled`](Self::settled) to wait until the replicas have caught up.
    pub async fn heal(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.side = 0;
        }
        self.cut_links.clear();
        self.delay(Duration::ZERO);
        self.wait_until_resolved(Self::outdated_liveness).await
    }

    fn are_connected(&self, i: usize, j: usize) -> bool {
        let is_cut = self.cut_links.contains(&[i, j]) || self.cut_links.contains(&[j, i]);
        self.nodes[i].side == self.nodes[j].side && !is_cut
    }

    /// Sets each node's faults from the sides, the cuts and the delay.
    pub(super) fn apply_link_faults(&self) {
        for (i, node) in self.nodes.iter().enumerate() {
            let mut faults = Faults::default();
            for (j, peer) in self.nodes.iter().enumerate() {
                if !self.are_connected(i, j) {
                    faults.dropped.insert(peer.name.clone());
                } else if i < j && !self.link_delay.is_zero() {
                    // One end of a link delays both directions.
                    faults.delay.insert(peer.name.clone(), self.link_delay);
                }
            }
            node.links.set(faults);
        }
    }

    /// Describes a running node that is wrong about whether it reaches another, if there is one.
    fn outdated_liveness(&self) -> Option<String> {
        self.nodes.iter().enumerate().find_map(|(i, node)| {
            let view = node.running.as_ref()?.node.node_core().view();
            let mut peers = self
                .nodes
                .iter()
                .enumerate()
                .filter(|(_, peer)| peer.running.is_some());
            let (_, peer) =
                peers.find(|(j, peer)| view.is_up(&peer.name) != self.are_connected(i, *j))?;
            Some(format!(
                "{} has an outdated liveness state for {}",
                node.name, peer.name
            ))
        })
    }
}
