//! Assigns partitions to members.
//!
//! Claim is pure and deterministic. It follows these rules, in order of priority:
//!
//! 1. A replica set consists of N distinct nodes, or of all nodes if there are fewer than N.
//! 2. Each node holds its weighted share of the replicas, rounded down or up (`quota`).
//! 3. A replica set spans as many zones as rules 1 and 2 allow (`quota::Zones`).
//! 4. Each node is the first replica of its share of the partitions, rounded down or up (`order`).
//! 5. As few replicas as possible move (`assign`).
//!
//! With [`Placement::Zones`], the shares of rule 2 are first bounded by zone (`zone_totals`).
//! `ALGORITHM.md` shows why all five can be satisfied together.

use crate::claim::placement::Placement;
use crate::member::NodeName;
use crate::ring::ReplicaSet;
use crate::slot::PartitionCount;
use crate::walk::Walk;

mod assign;
mod order;
pub mod placement;
mod quota;
mod zone_totals;

pub(crate) use order::balance_positions;
use quota::{Quotas, Zones};

/// A member, as input to [`claim`].
#[derive(Debug, Clone, PartialEq)]
pub struct Claimable {
    /// The node's name.
    pub name: NodeName,
    /// Its failure domain. All members without one share an implicit zone.
    pub zone: Option<String>,
    /// Its share of the replicas, relative to the other members.
    pub weight: f64,
    /// Whether it keeps exactly its current replicas. A member that is down can neither send nor
    /// receive a handoff.
    pub fixed: bool,
}

/// Returns the target ownership: Q replica sets of N nodes each, first replica first. The sets are
/// empty if `nodes` is empty.
///
/// `current` lists the nodes that hold each partition now, most preferred first. Names that are not
/// in `nodes` are ignored. An entry may list more than N nodes if more hold a replica.
pub fn claim(
    partitions: PartitionCount,
    replicas: u8,
    nodes: &[Claimable],
    current: &[ReplicaSet],
) -> Vec<ReplicaSet> {
    claim_with(Placement::Balanced, partitions, replicas, nodes, current)
}

/// Like [`claim`], which uses [`Placement::Balanced`], but with the given rule.
pub fn claim_with(
    placement: Placement,
    partitions: PartitionCount,
    replicas: u8,
    nodes: &[Claimable],
    current: &[ReplicaSet],
) -> Vec<ReplicaSet> {
    let problem = Problem::new(placement, partitions, replicas, nodes, current);
    let owners = assign::assign(&problem);
    let rows = order::order(&problem, owners);
    let name = |node: Node| problem.nodes[node].name.clone();
    rows.into_iter()
        .map(|row| row.into_iter().map(name).collect())
        .collect()
}

/// A node's index in name order.
type Node = usize;

/// The input shared by all steps of claim.
struct Problem<'a> {
    placement: Placement,
    /// Sorted by name and deduplicated.
    nodes: Vec<&'a Claimable>,
    replicas: usize,
    /// Number of distinct nodes per replica set: N, or the number of nodes if that is smaller.
    distinct: usize,
    /// For each partition, the distinct nodes that currently hold a replica.
    had: Vec<Vec<Node>>,
    quotas: Quotas,
    zones: Zones,
    walk: Walk,
}

impl<'a> Problem<'a> {
    fn new(
        placement: Placement,
        partitions: PartitionCount,
        replicas: u8,
        claimables: &'a [Claimable],
        current: &[ReplicaSet],
    ) -> Problem<'a> {
        let mut nodes: Vec<&Claimable> = claimables.iter().collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        nodes.dedup_by(|a, b| a.name == b.name);
        let names: Vec<NodeName> = nodes.iter().map(|n| n.name.clone()).collect();

        let q = usize::from(partitions.get());
        let replicas = usize::from(replicas);
        let distinct = replicas.min(nodes.len());
        let mut had: Vec<Vec<Node>> = current.iter().map(|row| indexes_of(row, &names)).collect();
        had.resize(q, Vec::new());

        let zone_of = quota::number_zones(&nodes);
        let quotas = Quotas::new(placement, &nodes, &zone_of, &had, distinct);
        let zones = Zones::new(zone_of, &quotas, q);
        let walk = Walk::new(partitions, &names);
        Problem {
            placement,
            nodes,
            replicas,
            distinct,
            had,
            quotas,
            zones,
            walk,
        }
    }

    fn had(&self, partition: usize, node: Node) -> bool {
        self.had[partition].contains(&node)
    }

    fn fixed(&self, node: Node) -> bool {
        self.nodes[node].fixed
    }
}

/// Returns the deduplicated indexes of the nodes of `row` that appear in the sorted `names`.
fn indexes_of(row: &ReplicaSet, names: &[NodeName]) -> Vec<Node> {
    let mut nodes = Vec::with_capacity(row.len());
    for node in row.iter().filter_map(|name| names.binary_search(name).ok()) {
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    nodes
}
