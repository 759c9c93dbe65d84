//! Changes the number of partitions.
//!
//! **Growing:** Each partition is split into equal parts that inherit its replica set. Entries are
//! stored by slot, so the split moves no data. In the same commit, claim rebalances the parts
//! through ordinary handoffs.
//!
//! **Shrinking:** Partitions to be merged may have different owners. Ordinary handoffs first give
//! them the replica set that claim chooses for the merged partition. Once no handoff remains, an
//! epoch merges them.
//!
//! **Guarantee:** In the epoch that changes the partition count, every slot keeps its owners, and
//! no handoff carries over.

use std::collections::BTreeMap;
use std::iter::repeat_n;

use crate::change::Change;
use crate::claim::{Claimable, claim_with};
use crate::member::NodeName;
use crate::ring::{ReplicaSet, Ring};
use crate::slot::{Partition, PartitionCount};

/// Returns `ring` with the staged resize applied. A higher count takes effect immediately; a lower
/// one is only recorded in `shrinks_to`.
pub(crate) fn resized(ring: &Ring) -> Ring {
    let mut ring = ring.clone();
    let requested = ring.staged.iter().find_map(|change| match change {
        Change::Resize { partitions } => Some(*partitions),
        _ => None,
    });
    let Some(requested) = requested else {
        return ring;
    };
    let is_fewer = requested.get() < ring.partitions.get();
    ring.shrinks_to = is_fewer.then_some(requested);
    split(&mut ring, requested);
    ring
}

/// Splits the partitions so that there are `more`. Running handoffs are dropped, and restart later
/// for the new partitions.
fn split(ring: &mut Ring, more: PartitionCount) {
    let Some(parts) = ring.partitions.splits_into(more) else {
        return;
    };
    let parts_of = |partition: Partition| {
        let first = partition.0 * parts;
        (first..first + parts).map(Partition)
    };
    let rows = std::mem::take(&mut ring.rows).into_iter();
    ring.rows = rows
        .flat_map(|row| repeat_n(row, usize::from(parts)))
        .collect();
    let next = std::mem::take(&mut ring.next).into_iter();
    ring.next = next
        .flat_map(|(partition, row)| parts_of(partition).map(move |part| (part, row.clone())))
        .collect();
    let completed = std::mem::take(&mut ring.completed).into_iter();
    ring.completed = completed
        .flat_map(|(partition, attempt)| parts_of(partition).map(move |part| (part, attempt)))
        .collect();
    ring.moves.clear();
    ring.partitions = more;
    ring.resized = true;
}

/// Merges the partitions of a pending shrink if no handoff remains and their replica sets match.
/// Returns whether it did so.
pub fn join(ring: &mut Ring) -> bool {
    let Some(fewer) = ring.shrinks_to else {
        return false;
    };
    let parts = usize::from(ring.partitions.get() / fewer.get());
    let is_one = |parts: &[ReplicaSet]| parts.iter().all(|row| *row == parts[0]);
    let is_ready =
        ring.next.is_empty() && ring.moves.is_empty() && ring.rows.chunks(parts).all(is_one);
    if is_ready {
        ring.rows = ring.rows.iter().step_by(parts).cloned().collect();
        // A handoff of one part does not prove that the merged replica is complete.
        ring.completed.clear();
        ring.partitions = fewer;
        ring.shrinks_to = None;
        ring.resized = true;
    }
    is_ready
}

/// Returns the target replica sets for a shrink, by running claim on the `fewer` merged partitions.
/// `holders` lists the intended and current owners of each partition, most preferred first.
pub(crate) fn claim_together(
    ring: &Ring,
    fewer: PartitionCount,
    nodes: &[Claimable],
    holders: &[ReplicaSet],
) -> Vec<ReplicaSet> {
    let parts = usize::from(ring.partitions.get() / fewer.get());
    let replicas = usize::from(ring.replicas);
    let together: Vec<ReplicaSet> = holders
        .chunks(parts)
        .map(|parts| best_holders(parts, replicas))
        .collect();
    let rows = claim_with(ring.placement, fewer, ring.replicas, nodes, &together).into_iter();
    rows.flat_map(|row| repeat_n(row, parts)).collect()
}

/// Returns the nodes that would need the least data transferred to own the merger of `parts`.
fn best_holders(parts: &[ReplicaSet], replicas: usize) -> ReplicaSet {
    // Rank by the number of parts assigned, then the number of parts held, then first appearance.
    let mut shares: BTreeMap<&NodeName, (usize, usize)> = BTreeMap::new();
    let mut order: Vec<&NodeName> = Vec::new();
    for row in parts {
        let (owners, _) = row.split_at(replicas.min(row.len()));
        for node in row {
            if !order.contains(&node) {
                order.push(node);
            }
        }
        for node in &order {
            let share = shares.entry(node).or_default();
            share.0 += usize::from(owners.contains(node));
            share.1 += usize::from(row.contains(node));
        }
    }
    order.sort_by_key(|node| std::cmp::Reverse(shares[node]));
    order.into_iter().take(replicas).cloned().collect()
}

#[cfg(test)]
mod tests;
