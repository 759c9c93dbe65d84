//! Nodes that list each other as seeds serve as one cluster, and never as a second one.

use rkv_ring::ClusterId;

use crate::node::SimNode;

/// Remembers the cluster that served first.
#[derive(Default)]
pub struct OneCluster(Option<ClusterId>);

impl OneCluster {
    /// Fails if a node accepts data requests for any other cluster.
    pub fn check(&mut self, nodes: &[SimNode]) -> Result<(), String> {
        for node in nodes {
            let Some(running) = node
                .running
                .as_ref()
                .filter(|it| !it.engine.join_gate().awaits_join())
            else {
                continue;
            };
            let cluster = running.engine.view().id().cluster;
            if *self.0.get_or_insert(cluster) != cluster {
                return Err(format!(
                    "one cluster: {} serves as a second cluster",
                    node.name
                ));
            }
        }
        Ok(())
    }
}
