//! The order in which a partition considers nodes.
//!
//! Every node has `POINTS_PER_NODE` points on a hash ring, and every partition has one. A
//! partition's walk visits the nodes once around the ring from its point. Claim tries candidates in
//! this order, and fallbacks are chosen in this order.
//!
//! The order depends only on node names, so all nodes with the same member list agree on it,
//! whatever their release. Points are hashed from explicit bytes, and a test pins the result. A
//! partition's point is that of its first slot, so the lower half of a split partition keeps its
//! walk.

use hashring::HashRing;
use xxhash_rust::xxh3::Xxh3DefaultBuilder;

use crate::member::NodeName;
use crate::ring::Ring;
use crate::slot::{Partition, PartitionCount};

/// The order in which each partition considers nodes, derived from a consistent-hash ring.
#[derive(Debug, Clone)]
pub struct Walk {
    nodes: Vec<NodeName>,
    /// Owner of each node point, in the order of the points' hashes.
    points: Vec<u32>,
    /// For each partition, the index in `points` at which its walk starts.
    starts: Vec<u32>,
}

/// Number of points per node on the hash ring.
const POINTS_PER_NODE: u16 = 64;

/// A point on the hash ring. Only explicit bytes are hashed, so that all releases agree.
#[derive(Debug, Clone, Copy)]
enum Point<'a> {
    Node {
        index: u32,
        name: &'a str,
        number: u16,
    },
    Partition {
        partition: Partition,
        first_slot: u16,
    },
}

impl std::hash::Hash for Point<'_> {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        match self {
            Point::Node { name, number, .. } => {
                state.write(b"n");
                state.write(name.as_bytes());
                state.write(&number.to_be_bytes());
            }
            Point::Partition { first_slot, .. } => {
                state.write(b"p");
                state.write(&first_slot.to_be_bytes());
            }
        }
    }
}

impl Walk {
    /// Computes the walks of all partitions over `nodes`.
    pub fn new(partitions: PartitionCount, nodes: &[NodeName]) -> Walk {
        let mut nodes = nodes.to_vec();
        nodes.sort();
        nodes.dedup();
        let node_points = (0u32..).zip(&nodes).flat_map(|(index, name)| {
            let name = name.as_str();
            (0..POINTS_PER_NODE).map(move |number| Point::Node {
                index,
                name,
                number,
            })
        });
        let partition_points = partitions.partitions().map(|partition| Point::Partition {
            partition,
            first_slot: *partitions.slots(partition).start(),
        });
        let mut ring = HashRing::with_hasher(Xxh3DefaultBuilder::new());
        ring.batch_add(partition_points.chain(node_points).collect());
        // Requesting more points than exist returns all of them in ring order, starting at the key.
        let all = ring.get_with_replicas(&0u8, usize::MAX).unwrap_or_default();

        let mut points = Vec::with_capacity(nodes.len() * usize::from(POINTS_PER_NODE));
        let mut starts = vec![0; usize::from(partitions.get())];
        for point in all {
            match point {
                Point::Node { index, .. } => points.push(index),
                Point::Partition { partition, .. } => {
                    starts[partition.index()] = points.len() as u32
                }
            }
        }
        Walk {
            nodes,
            points,
            starts,
        }
    }

    /// Computes the walks over the members of `ring` that can act as fallbacks.
    pub fn of(ring: &Ring) -> Walk {
        let names: Vec<NodeName> = Walk::nodes_of(ring).cloned().collect();
        Walk::new(ring.partitions, &names)
    }

    /// Returns whether these walks are also valid for `ring`.
    pub fn is_of(&self, ring: &Ring) -> bool {
        self.starts.len() == usize::from(ring.partitions.get())
            && self.nodes.iter().eq(Walk::nodes_of(ring))
    }

    fn nodes_of(ring: &Ring) -> impl Iterator<Item = &NodeName> {
        let members = ring.members.iter().filter(|(_, m)| m.status.stands_in());
        members.map(|(name, _)| name)
    }

    /// Returns the partitions in the order of their points, which is a deterministic shuffle.
    pub(crate) fn shuffled(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.starts.len()).collect();
        order.sort_by_key(|&p| self.starts[p]);
        order
    }

    /// Returns all nodes in the order in which the walk of `partition` first visits them.
    pub fn from(&self, partition: Partition) -> impl Iterator<Item = &NodeName> {
        let mut met = vec![false; self.nodes.len()];
        self.points_from(partition)
            .filter(move |&node| !std::mem::replace(&mut met[node], true))
            .map(|node| &self.nodes[node])
    }

    /// Returns the owner of each node point, as an index in name order, once around the ring from
    /// the point of `partition`.
    pub(crate) fn points_from(&self, partition: Partition) -> impl Iterator<Item = usize> {
        let (before, after) = self
            .points
            .split_at(self.starts[partition.index()] as usize);
        after.iter().chain(before).map(|&node| node as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn walk_order_is_stable_across_releases() {
        let q = PartitionCount::new(16).unwrap();
        let names: Vec<NodeName> = ["node1", "node2", "node3", "node4", "node5"]
            .map(NodeName::from)
            .into();
        let walk = Walk::new(q, &names);
        let walked =
            |p: u16| -> String { walk.from(Partition(p)).map(|n| &n.as_str()[4..]).collect() };
        let all: Vec<String> = (0..16).map(walked).collect();
        assert_eq!(
            all.join(" "),
            "23451 15324 34215 24513 52413 45213 15432 21435 45123 25413 54132 32541 54132 41352 13452 41235"
        );
    }

    #[test]
    fn every_walk_visits_every_node_once() {
        let q = PartitionCount::new(64).unwrap();
        let mut names: Vec<NodeName> = (0..20).map(|i| format!("n{i}").into()).collect();
        let walk = Walk::new(q, &names);
        names.sort();
        for p in q.partitions() {
            let mut met: Vec<NodeName> = walk.from(p).cloned().collect();
            met.sort();
            assert_eq!(met, names);
        }
        assert_eq!(Walk::new(q, &[]).from(Partition(3)).count(), 0);
    }

    #[test]
    fn split_keeps_the_walk_of_the_lower_half() {
        let names: Vec<NodeName> = (0..7).map(|i| format!("n{i}").into()).collect();
        let coarse = Walk::new(PartitionCount::new(16).unwrap(), &names);
        let fine = Walk::new(PartitionCount::new(32).unwrap(), &names);
        for p in 0..16 {
            assert!(coarse.from(Partition(p)).eq(fine.from(Partition(2 * p))));
        }
    }
}
