//! Decides which nodes a network partition keeps from serving a request.
//!
//! A node's routing table shows only the members that this node reaches, so no single table tells
//! a node that is cut off from one whose peers have failed. The client therefore compares the
//! tables of all members. Those that reach the same members form a *side*.
//!
//! **Invariant:** a node is cut off for a request only by its own report, and only if a node that
//! has replied to this client is better placed. An outage without a partition thus moves no request.

use std::collections::BTreeSet;

use rkv_messages::request::{RoutingTable, ShardRange};
use rkv_ring::NodeName;
use rkv_ring::keyspace::DEFAULT_NAME;
use rkv_ring::quorum_log::source_of;

use super::target::Target;

/// The nodes that report the same members as up.
#[derive(Debug)]
struct Side {
    nodes: BTreeSet<NodeName>,
    /// The table of any of them.
    table: RoutingTable,
}

/// What a side lacks to serve a request. Lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Shortfall {
    /// The number of the request's shards or partitions without a majority.
    quorums: usize,
    /// Whether it may need a majority of the members, and has none. A first use creates a Raft
    /// keyspace, which changes the ring.
    lacks_member_majority: bool,
}

/// The sides of a network partition. There are none while all nodes can serve the same requests.
#[derive(Debug, Default)]
pub(crate) struct Sides(Vec<Side>);

impl Sides {
    /// Groups the nodes by the table that each has sent.
    pub(super) fn of(reports: &[(&NodeName, &RoutingTable)]) -> Sides {
        let mut sides: Vec<Side> = Vec::new();
        for &(node, table) in reports {
            match sides
                .iter_mut()
                .find(|side| side.table.nodes == table.nodes)
            {
                Some(side) => drop(side.nodes.insert(node.clone())),
                None => sides.push(Side {
                    nodes: BTreeSet::from([node.clone()]),
                    table: table.clone(),
                }),
            }
        }
        if sides.len() < 2 || !sides.iter().any(|side| side.table.lacks_a_quorum()) {
            sides.clear();
        }
        Sides(sides)
    }

    /// Returns whether the network is partitioned.
    pub(super) fn is_partitioned(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns the nodes that are worse placed to serve `target` than those of another side.
    pub(super) fn cut_off_from(&self, target: &Target) -> BTreeSet<NodeName> {
        let keyspace = target.keyspace.as_deref().unwrap_or(DEFAULT_NAME);
        let uses_raft = self.0.iter().any(|side| side.uses_raft(keyspace));
        let shortfall = |side: &Side| side.shortfall(target, uses_raft);
        let best = self.0.iter().map(shortfall).min();
        let cut_off = self.0.iter().filter(|side| Some(shortfall(side)) != best);
        cut_off.flat_map(|side| side.nodes.clone()).collect()
    }
}

impl Side {
    /// Returns whether this side's table shows that `keyspace` is replicated with Raft.
    fn uses_raft(&self, keyspace: &str) -> bool {
        let with_sessions = self
            .table
            .sessions
            .iter()
            .flat_map(|offer| &offer.keyspaces);
        let shards = self.table.unreachable_shards.iter();
        let mut names = with_sessions.chain(shards.map(|shard| &shard.keyspace));
        names.any(|name| name == keyspace)
    }

    fn shortfall(&self, target: &Target, uses_raft: bool) -> Shortfall {
        let table = &self.table;
        if let Some(slot) = target.slot.filter(|_| !uses_raft) {
            let owners = &table.rows[table.partitions.partition_of(slot).index()];
            return Shortfall {
                quorums: usize::from(!table.reaches_majority_of(owners)),
                lacks_member_majority: false,
            };
        }
        let is_needed = |shard: &&ShardRange| {
            // The watch of a quorum keyspace reads that keyspace's log.
            let source = source_of(&shard.keyspace).map(|(source, _)| source);
            let (first, end) = shard.slots;
            target.keyspace.as_deref() == Some(source.unwrap_or(&shard.keyspace))
                && target
                    .slot
                    .is_none_or(|slot| (first..end).contains(&slot.0))
        };
        let members_up = table.nodes.iter().filter(|node| node.up).count();
        Shortfall {
            quorums: table.unreachable_shards.iter().filter(is_needed).count(),
            lacks_member_majority: 2 * members_up <= table.nodes.len(),
        }
    }
}

/// Replaces the liveness in `table`, which is one node's opinion, with that of all `reports`. A node
/// that has sent one decides whether it serves. Any other is up if some node reaches it.
pub(super) fn merge_liveness(table: &mut RoutingTable, reports: &[(&NodeName, &RoutingTable)]) {
    let mut live = BTreeSet::new();
    for (_, report) in reports {
        let nodes = report.nodes.iter().filter(|node| node.up);
        live.extend(nodes.map(|node| &node.name));
    }
    for &(sender, report) in reports {
        if !report.nodes.iter().any(|it| it.name == *sender && it.up) {
            live.remove(sender);
        }
    }
    for node in &mut table.nodes {
        node.up = live.contains(&node.name);
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::request::TableNode;
    use rkv_ring::slot::SLOTS;
    use rkv_ring::{ClusterId, Epoch, PartitionCount, RingId, Slot};

    use super::*;

    const FIRST: Option<Slot> = Some(Slot(0));
    const LAST: Option<Slot> = Some(Slot(SLOTS - 1));

    /// Returns the table of a node that reaches the members `up`, of `a` to `e`. The first partition
    /// is on `abc`, and the others are on `cde`. The Raft keyspace `jobs` is on `abd`.
    fn table(up: &str) -> RoutingTable {
        let node = |name: char| TableNode {
            name: name.to_string().into(),
            address: String::new(),
            up: up.contains(name),
        };
        let mut rows = vec![vec![2, 3, 4]; 8];
        rows[0] = vec![0, 1, 2];
        let jobs = ShardRange {
            keyspace: "jobs".to_owned(),
            slots: (0, SLOTS),
        };
        let voters_up = "abd".chars().filter(|name| up.contains(*name)).count();
        RoutingTable {
            ring: RingId {
                cluster: ClusterId(1),
                lineage: 0,
                epoch: Epoch(3),
            },
            partitions: PartitionCount::new(8).unwrap(),
            replicas: 3,
            nodes: "abcde".chars().map(node).collect(),
            rows,
            sessions: None,
            unreachable_shards: Vec::from_iter((voters_up < 2).then_some(jobs)),
        }
    }

    /// Returns the nodes that are cut off if all nodes of these sides have replied.
    fn cut_off(sides: &[&str], keyspace: Option<&str>, slot: Option<Slot>) -> String {
        let mut reports: Vec<(NodeName, RoutingTable)> = Vec::new();
        for side in sides {
            reports.extend(side.chars().map(|it| (it.to_string().into(), table(side))));
        }
        let reports = Vec::from_iter(reports.iter().map(|(node, table)| (node, table)));
        let keyspace = keyspace.map(str::to_owned);
        let nodes = Sides::of(&reports).cut_off_from(&Target { keyspace, slot });
        nodes.iter().map(NodeName::as_str).collect()
    }

    #[test]
    fn isolated_node_is_cut_off_from_everything() {
        for keyspace in [None, Some("jobs")] {
            for slot in [FIRST, LAST, None] {
                assert_eq!(cut_off(&["a", "bcde"], keyspace, slot), "a");
            }
        }
    }

    #[test]
    fn request_goes_to_the_side_with_its_quorum_even_if_that_is_smaller() {
        let sides = ["ab", "cde"];
        assert_eq!(cut_off(&sides, None, FIRST), "cde");
        assert_eq!(cut_off(&sides, None, LAST), "ab");
        assert_eq!(cut_off(&sides, Some("jobs"), LAST), "cde");
        assert_eq!(cut_off(&sides, Some("jobs"), None), "cde");
        assert_eq!(cut_off(&sides, None, None), "ab");
    }

    #[test]
    fn no_node_is_cut_off_unless_another_is_better_placed() {
        assert_eq!(cut_off(&["ab"], None, LAST), "");
        assert_eq!(cut_off(&["a", "b"], None, FIRST), "");
    }

    #[test]
    fn node_is_up_if_it_has_replied_or_another_reaches_it() {
        let (names, tables) = (["a", "b"].map(NodeName::from), [table("a"), table("bcd")]);
        let mut merged = table("a");
        merge_liveness(&mut merged, &Vec::from_iter(names.iter().zip(&tables)));
        assert_eq!(merged, {
            let mut expected = table("a");
            expected.nodes = table("abcd").nodes;
            expected
        });
    }
}
