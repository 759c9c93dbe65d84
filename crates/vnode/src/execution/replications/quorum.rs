//! The owners of a batch, and the quorum that it needs among them.
//!
//! Nodes count as they do for a put: an owner once for each replica position that it holds, and a
//! fallback once. A quorum of w needs w positions on w distinct nodes, or on as many nodes as there
//! are owners if that is fewer.

use rkv_messages::message::VnodeId;
use rkv_quorum::tally::{Role, Tally};
use rkv_ring::NodeName;

use crate::view::View;

/// The owners of the first n replica positions that run the service.
pub(super) struct BatchQuorum {
    nodes: Vec<NodeName>,
    /// The number of positions that each of `nodes` holds.
    positions: Vec<usize>,
}

impl BatchQuorum {
    pub(super) fn of(view: &View, vnode_id: VnodeId, n: Option<u8>) -> BatchQuorum {
        let nodes = view.first_owners_of(vnode_id, n);
        let replica_set = view.ring().row(vnode_id.partition).iter();
        let replica_set = replica_set.take(n.map_or(usize::MAX, usize::from));
        let positions_of = |node| replica_set.clone().filter(|owner| *owner == node).count();
        let positions = nodes.iter().map(positions_of).collect();
        BatchQuorum { nodes, positions }
    }

    pub(super) fn nodes(&self) -> &[NodeName] {
        &self.nodes
    }

    pub(super) fn contains(&self, node: &NodeName) -> bool {
        self.nodes.contains(node)
    }

    /// Returns the number of positions that `node` holds, which is 0 unless it is an owner.
    pub(super) fn positions_of(&self, node: &NodeName) -> usize {
        let index = self.nodes.iter().position(|owner| owner == node);
        index.map_or(0, |index| self.positions[index])
    }

    /// Returns the counts that a quorum of `w` requires.
    pub(super) fn quorum(&self, w: usize) -> Tally {
        Tally {
            places: w.min(self.positions.iter().sum::<usize>().max(1)),
            owners: 0,
            nodes: w.min(self.nodes.len().max(1)),
        }
    }

    /// Counts distinct `nodes` towards a quorum.
    pub(super) fn tally<'a>(&self, nodes: impl Iterator<Item = &'a NodeName>) -> Tally {
        let mut tally = Tally::default();
        for node in nodes {
            match self.positions_of(node) {
                0 => tally.count(Role::Fallback, 1),
                positions => tally.count(Role::Owner, positions),
            }
        }
        tally
    }
}
