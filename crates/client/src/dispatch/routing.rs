//! Orders the candidate nodes for a request.
//!
//! The leader comes first, if there is one. Otherwise a live replica of the key's partition does,
//! because it can coordinate without forwarding. Next come the other replicas, then all other
//! nodes, and finally the unreachable, silent, cut-off and distant ones.
//!
//! Any replica can coordinate a request with a majority quorum. Runs of such requests go to the
//! same node before the client rotates to the next. Concurrent requests are thus batched into one
//! message, both from the client and from that node to the other replicas.

use rkv_messages::request::{Request, RoutingTable};
use rkv_ring::{ClusterId, NodeName, Partition, Slot};
use rkv_wire::transport::Peer;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::error::Error;

/// Maximum number of nodes that one attempt tries.
pub(crate) const MAX_CANDIDATES: usize = 8;

/// Number of consecutive requests that prefer the same node, if it replicates their keys. Longer
/// runs would leave other nodes idle.
const AFFINITY_RUN: usize = 32;

/// Selects the first candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum First<'a> {
    /// The leader, if it is up.
    Leader(&'a NodeName),
    /// One of the first `replicas` replicas, chosen by the request's sequence `number`.
    Any { replicas: usize, number: usize },
}

/// Indexes into the routing table's nodes.
type NodeIndexes = SmallVec<[usize; MAX_CANDIDATES]>;

/// A validated routing table.
#[derive(Debug)]
pub(crate) struct Routing {
    table: RoutingTable,
    peers: Vec<Peer>,
    received: Instant,
}

impl Routing {
    /// Fails if the preference lists do not match the table's partitions and nodes.
    pub(crate) fn new(table: RoutingTable) -> Result<Routing, Error> {
        let node_count = table.nodes.len();
        let fits = |row: &Vec<u16>| row.iter().all(|index| usize::from(*index) < node_count);
        if table.rows.len() != usize::from(table.partitions.get()) || !table.rows.iter().all(fits) {
            let text = "the ring's preference lists do not match its partitions or members";
            return Err(Error::Protocol(text.to_owned()));
        }
        let peers = table.nodes.iter().map(|node| Peer {
            name: node.name.clone(),
            address: node.address.clone(),
        });
        Ok(Routing {
            peers: peers.collect(),
            received: Instant::now(),
            table,
        })
    }

    pub(crate) fn table(&self) -> &RoutingTable {
        &self.table
    }

    /// Returns the time since the table was received, in milliseconds.
    pub(crate) fn age_ms(&self) -> u64 {
        self.received.elapsed().as_millis() as u64
    }

    /// Returns the cluster ID that requests must match, or `None` for a single node.
    ///
    /// A member of a multi-node cluster cannot take its data to another cluster. A single node can
    /// join another cluster and bring its data along.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        (self.peers.len() > 1).then_some(self.table.ring.cluster)
    }

    /// Returns whether `table` belongs to the cluster that requests must match. A node can form
    /// another cluster, for example after losing its disk.
    pub(crate) fn is_same_cluster(&self, table: &RoutingTable) -> bool {
        self.cluster().is_none_or(|it| it == table.ring.cluster)
    }

    /// Returns whether `ring` is newer than this table or belongs to another cluster.
    pub(crate) fn is_behind(&self, ring: &rkv_ring::RingId) -> bool {
        let mine = &self.table.ring;
        ring.cluster != mine.cluster || ring.supersedes(mine)
    }

    /// Returns all members.
    pub(crate) fn peers(&self) -> &[Peer] {
        &self.peers
    }

    pub(crate) fn partition_of(&self, key: &[u8]) -> Partition {
        self.table.partitions.partition_of(Slot::of(key))
    }

    /// Returns how many of the leading replicas may coordinate `request`.
    ///
    /// With a majority quorum all `n` qualify, because every majority sees all acknowledged writes.
    /// Otherwise only the first replica does.
    pub(crate) fn eligible_coordinators(request: &Request) -> usize {
        match request {
            Request::Put { n, w: quorum, .. }
            | Request::Delete { n, w: quorum, .. }
            | Request::Get { n, r: quorum, .. } => match (n, quorum) {
                (Some(n), Some(quorum)) if *quorum > n / 2 => *n as usize,
                // The client does not know the keyspace's defaults.
                _ => 1,
            },
            Request::Custom { .. } | Request::Ring => 1,
        }
    }

    /// Returns up to [`MAX_CANDIDATES`] nodes for `key`, best first. `turn` rotates the order, so
    /// that each attempt starts at a different node.
    pub(crate) fn candidates(
        &self,
        key: &[u8],
        turn: usize,
        first: First<'_>,
        is_lost: impl Fn(&NodeName) -> bool,
    ) -> SmallVec<[&Peer; MAX_CANDIDATES]> {
        let slot = Slot::of(key);
        let partition = self.table.partitions.partition_of(slot);
        let row = self.table.rows[partition.index()].iter();
        let row = row.map(|index| usize::from(*index));
        let nodes = self.peers.len().max(1);
        // Non-replicas are equivalent, so spread the load by starting at an offset given by the
        // slot.
        let others = (0..self.peers.len()).map(|index| (index + usize::from(slot.0)) % nodes);
        let is_up =
            |index: usize| self.table.nodes[index].up && !is_lost(&self.table.nodes[index].name);
        let first = match first {
            First::Leader(name) => self.peers.iter().position(|peer| peer.name == *name),
            First::Any { replicas, number } => {
                let preferred = number / AFFINITY_RUN % nodes;
                let live = row.clone().take(replicas).filter(|index| is_up(*index));
                live.min_by_key(|index| (index + nodes - preferred) % nodes)
            }
        };
        let (mut up, mut down) = (NodeIndexes::new(), NodeIndexes::new());
        for index in first.into_iter().chain(row).chain(others) {
            if up.len() == MAX_CANDIDATES {
                break;
            }
            if !up.contains(&index) && !down.contains(&index) {
                match is_up(index) {
                    true => up.push(index),
                    false => down.push(index),
                }
            }
        }
        if !up.is_empty() {
            let turns = turn % up.len();
            up.rotate_left(turns);
        }
        let order = up.into_iter().chain(down).take(MAX_CANDIDATES);
        order.map(|index| &self.peers[index]).collect()
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::request::TableNode;
    use rkv_ring::{Epoch, PartitionCount, RingId};

    use super::*;

    fn table(up: [bool; 4]) -> RoutingTable {
        let node = |(number, up): (usize, &bool)| TableNode {
            name: format!("node{number}").into(),
            address: format!("host{number}:1"),
            up: *up,
        };
        RoutingTable {
            ring: RingId {
                cluster: ClusterId(1),
                lineage: 0,
                epoch: Epoch(3),
            },
            partitions: PartitionCount::new(8).unwrap(),
            replicas: 3,
            nodes: up.iter().enumerate().map(node).collect(),
            rows: vec![vec![2, 0, 1]; 8],
            sessions: None,
            unreachable_shards: Vec::new(),
        }
    }

    fn order(up: [bool; 4], turn: usize, lost: &str) -> String {
        let first = First::Any {
            replicas: 1,
            number: 0,
        };
        order_with(first, up, turn, lost)
    }

    fn order_with(first: First<'_>, up: [bool; 4], turn: usize, lost: &str) -> String {
        let routing = Routing::new(table(up)).unwrap();
        let all = routing.candidates(b"k", turn, first, |name| name.as_str() == lost);
        let digits = all.iter().map(|peer| &peer.name.as_str()[4..]);
        digits.collect()
    }

    #[test]
    fn live_leader_precedes_other_replicas() {
        let (node1, gone) = ("node1".into(), "gone".into());
        assert_eq!(order_with(First::Leader(&node1), [true; 4], 0, ""), "1203");
        assert_eq!(
            order_with(First::Leader(&node1), [true; 4], 0, "node1"),
            "2031"
        );
        assert_eq!(order_with(First::Leader(&gone), [true; 4], 0, ""), "2013");
    }

    #[test]
    fn consecutive_requests_share_a_replica_and_then_rotate() {
        let firsts = |replicas, up, lost| -> String {
            let asked = (0..4 * AFFINITY_RUN).map(|number| {
                let first = First::Any { replicas, number };
                order_with(first, up, 0, lost).remove(0)
            });
            let asked: Vec<char> = asked.collect();
            let rows = asked.chunks(AFFINITY_RUN);
            rows.map(|row| {
                assert!(row.iter().all(|node| *node == row[0]), "{asked:?}");
                row[0]
            })
            .collect()
        };
        assert_eq!(firsts(3, [true; 4], ""), "0120");
        assert_eq!(firsts(2, [true; 4], ""), "0220");
        assert_eq!(firsts(1, [true; 4], ""), "2222");
        assert_eq!(firsts(3, [true, false, true, true], ""), "0220");
        assert_eq!(firsts(3, [true; 4], "node0"), "1121");
    }

    /// Verifies that a read with r=1 goes to the replica that the client's own writes go to.
    #[test]
    fn only_majority_quorums_may_use_any_replica() {
        for (n, quorum, expected) in [
            (Some(3), Some(2), 3),
            (Some(2), Some(2), 2),
            (Some(3), Some(1), 1),
            (Some(2), Some(1), 1),
            (Some(3), None, 1),
            (None, Some(2), 1),
            (None, None, 1),
        ] {
            let (keyspace, key) = (None, bytes::Bytes::new());
            let get = Request::Get {
                keyspace: keyspace.clone(),
                key: key.clone(),
                n,
                r: quorum,
                pr: None,
            };
            let delete = Request::Delete {
                keyspace,
                key,
                n,
                w: quorum,
                pw: None,
            };
            for request in [get, delete] {
                assert_eq!(
                    Routing::eligible_coordinators(&request),
                    expected,
                    "{request:?}"
                );
            }
        }
    }

    #[test]
    fn first_live_replica_is_first_and_down_nodes_are_last() {
        assert_eq!(order([true; 4], 0, ""), "2013");
        assert_eq!(order([true, true, false, true], 0, ""), "0132");
        assert_eq!(order([true; 4], 0, "node2"), "0132");
        assert_eq!(order([true; 4], 1, ""), "0132");
        assert_eq!(order([false; 4], 0, ""), "2013");
    }

    /// Verifies that a client can follow a single node into a cluster, but does not write to a
    /// former member that now belongs to another cluster.
    #[test]
    fn cluster_id_is_pinned_only_with_several_nodes() {
        let mut one = table([true; 4]);
        assert_eq!(
            Routing::new(one.clone()).unwrap().cluster(),
            Some(ClusterId(1))
        );
        one.nodes.truncate(1);
        one.rows = vec![vec![0]; 8];
        assert_eq!(Routing::new(one).unwrap().cluster(), None);
    }

    #[test]
    fn inconsistent_routing_table_is_rejected() {
        let mut few = table([true; 4]);
        few.rows.pop();
        assert!(Routing::new(few).is_err());
        let mut beyond = table([true; 4]);
        beyond.rows[3][0] = 4;
        assert!(Routing::new(beyond).is_err());
    }
}
