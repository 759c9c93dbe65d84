//! Determines which lost replicas a commit rebuilds.

use std::collections::BTreeSet;

use rkv_ring::{Partition, Plan, Ring, Transfer};

use super::split_factor;

/// Returns the refills of `plan` that move data. A node stores a partition once, however many of
/// its positions it holds, so a surviving owner that takes another position rebuilds nothing.
pub(crate) fn rebuilds(ring: &Ring, plan: &Plan) -> Vec<Transfer> {
    let parts = split_factor(ring.partitions, &plan.changes);
    let lost = BTreeSet::from_iter(plan.changes.iter().filter_map(|change| change.lost()));
    let mut rebuilt = BTreeSet::new();
    let moves_data = |refill: &&Transfer| {
        let owners = ring.row(Partition(refill.partition.0 / parts));
        let has_replica = owners.contains(&refill.to) && !lost.contains(&refill.to);
        !has_replica && rebuilt.insert((refill.partition, refill.to.clone()))
    };
    plan.refills.iter().filter(moves_data).cloned().collect()
}
