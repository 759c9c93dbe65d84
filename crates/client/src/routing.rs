//! Orders the nodes that a request may be sent to.
//!
//! The leader comes first where there is one, else a live replica of the key's partition, since it answers by itself; then the other
//! replicas, then all other nodes, and last those that cannot be reached.
//!
//! Any replica will do for a request that a majority answers. Such requests go to the same node for a while, and then to the next: what
//! callers ask side by side is one message to one node, and so are the node's own messages to the other replicas.

use rkv_messages::request::{Request, RoutingTable};
use rkv_ring::{ClusterId, NodeName, Partition, Slot};
use rkv_wire::transport::Peer;
use smallvec::SmallVec;

use crate::error::Error;

/// Most nodes that one try of a request goes through.
pub(crate) const MAX_CANDIDATES: usize = 8;

/// So many requests of a client begin with the same node, where their keys let them. More would leave other nodes idle.
const IN_A_ROW: usize = 32;

/// Who is asked first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum First<'a> {
    /// The one that leads, if it is up.
    Leader(&'a NodeName),
    /// Any of the first `replicas`: the request has this number.
    Any { replicas: usize, number: usize },
}

/// Places of nodes in the table.
type Places = SmallVec<[usize; MAX_CANDIDATES]>;

/// The ring as some node told it, checked.
#[derive(Debug)]
pub(crate) struct Routing {
    table: RoutingTable,
    peers: Vec<Peer>,
}

impl Routing {
    /// A table that holds together.
    pub(crate) fn new(table: RoutingTable) -> Result<Routing, Error> {
        let places = table.nodes.len();
        let fits = |row: &Vec<u16>| row.iter().all(|place| usize::from(*place) < places);
        if table.rows.len() != usize::from(table.partitions.get()) || !table.rows.iter().all(fits) {
            let text = "a ring whose rows do not fit its partitions or members";
            return Err(Error::Protocol(text.to_owned()));
        }
        let peers = table.nodes.iter().map(|node| Peer {
            name: node.name.clone(),
            address: node.address.clone(),
        });
        Ok(Routing {
            peers: peers.collect(),
            table,
        })
    }

    /// By which ring.
    pub(crate) fn table(&self) -> &RoutingTable {
        &self.table
    }

    /// The cluster that is meant: that of several nodes, which none of them leaves for another without its data. A single
    /// node may become a member of another one, and its data with it.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        (self.peers.len() > 1).then_some(self.table.ring.cluster)
    }

    /// Whether a node that routes by `ring` knows something that this does not.
    pub(crate) fn is_behind(&self, ring: &rkv_ring::RingId) -> bool {
        let mine = &self.table.ring;
        ring.cluster != mine.cluster || ring.supersedes(mine)
    }

    /// All members.
    pub(crate) fn peers(&self) -> &[Peer] {
        &self.peers
    }

    /// Where `key` lies.
    pub(crate) fn partition_of(&self, key: &[u8]) -> Partition {
        self.table.partitions.partition_of(Slot::of(key))
    }

    /// So many replicas may each be asked first, as a majority of them answers `request`: whichever is asked, it sees what was
    /// acknowledged before. Else only the first one.
    pub(crate) fn equals(request: &Request) -> usize {
        match request {
            Request::Put { n, w: quorum, .. }
            | Request::Delete { n, w: quorum, .. }
            | Request::Get { n, r: quorum, .. } => match (n, quorum) {
                (Some(n), Some(quorum)) if *quorum > n / 2 => *n as usize,
                // What the keyspace says of the rest is not known here.
                _ => 1,
            },
            Request::Custom { .. } | Request::Ring => 1,
        }
    }

    /// Whom to ask about `key`, best first, at most [`MAX_CANDIDATES`]. The `turn`-th try of a request begins with
    /// another node than the one before.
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
        let row = row.map(|place| usize::from(*place));
        let nodes = self.peers.len().max(1);
        // Whoever is in no row of this key is as good as any other: begin somewhere else for each slot.
        let others = (0..self.peers.len()).map(|place| (place + usize::from(slot.0)) % nodes);
        let is_up =
            |place: usize| self.table.nodes[place].up && !is_lost(&self.table.nodes[place].name);
        let first = match first {
            First::Leader(name) => self.peers.iter().position(|peer| peer.name == *name),
            First::Any { replicas, number } => {
                let whose = number / IN_A_ROW % nodes;
                let live = row.clone().take(replicas).filter(|place| is_up(*place));
                live.min_by_key(|place| (place + nodes - whose) % nodes)
            }
        };
        let (mut up, mut down) = (Places::new(), Places::new());
        for place in first.into_iter().chain(row).chain(others) {
            if up.len() == MAX_CANDIDATES {
                break;
            }
            if !up.contains(&place) && !down.contains(&place) {
                match is_up(place) {
                    true => up.push(place),
                    false => down.push(place),
                }
            }
        }
        if !up.is_empty() {
            let turns = turn % up.len();
            up.rotate_left(turns);
        }
        let order = up.into_iter().chain(down).take(MAX_CANDIDATES);
        order.map(|place| &self.peers[place]).collect()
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

    /// Lost without it: two of three requests to a strong keyspace take a detour, or a dead leader is waited for.
    #[test]
    fn who_leads_comes_before_the_replicas() {
        let (node1, gone) = ("node1".into(), "gone".into());
        assert_eq!(order_with(First::Leader(&node1), [true; 4], 0, ""), "1203");
        assert_eq!(
            order_with(First::Leader(&node1), [true; 4], 0, "node1"),
            "2031"
        );
        assert_eq!(order_with(First::Leader(&gone), [true; 4], 0, ""), "2013");
    }

    /// Lost without it: requests side by side go to all nodes in small messages, or all to one node, or to one that is no replica.
    #[test]
    fn requests_side_by_side_go_to_one_replica_and_later_ones_to_the_next() {
        let firsts = |replicas, up, lost| -> String {
            let asked = (0..4 * IN_A_ROW).map(|number| {
                let first = First::Any { replicas, number };
                order_with(first, up, 0, lost).remove(0)
            });
            let asked: Vec<char> = asked.collect();
            let rows = asked.chunks(IN_A_ROW);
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

    /// Lost without it: a read of one replica misses what the same client has written through another.
    #[test]
    fn only_what_a_majority_answers_may_go_to_any_replica() {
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
                assert_eq!(Routing::equals(&request), expected, "{request:?}");
            }
        }
    }

    /// Lost without it: requests go a detour, to the dead first, or never to whoever is left.
    #[test]
    fn the_first_live_replica_comes_first_and_the_dead_last() {
        assert_eq!(order([true; 4], 0, ""), "2013");
        assert_eq!(order([true, true, false, true], 0, ""), "0132");
        assert_eq!(order([true; 4], 0, "node2"), "0132");
        assert_eq!(order([true; 4], 1, ""), "0132");
        assert_eq!(order([false; 4], 0, ""), "2013");
    }

    /// Lost without it: a client whose node joins a cluster is turned away for ever, or one of several nodes writes to a node that
    /// is in another cluster now.
    #[test]
    fn only_of_several_nodes_is_the_cluster_meant() {
        let mut one = table([true; 4]);
        assert_eq!(
            Routing::new(one.clone()).unwrap().cluster(),
            Some(ClusterId(1))
        );
        one.nodes.truncate(1);
        one.rows = vec![vec![0]; 8];
        assert_eq!(Routing::new(one).unwrap().cluster(), None);
    }

    /// Lost without it: a node of another version, or a liar, panics the client.
    #[test]
    fn a_table_that_does_not_hold_together_is_refused() {
        let mut few = table([true; 4]);
        few.rows.pop();
        assert!(Routing::new(few).is_err());
        let mut beyond = table([true; 4]);
        beyond.rows[3][0] = 4;
        assert!(Routing::new(beyond).is_err());
    }
}
