//! Estimates each member's disk usage after a commit, and whether its new replicas fit.
//!
//! Sizes are those of the keys and values, before compression and without garbage.

use std::collections::{BTreeMap, BTreeSet};

use rkv_api::documents::PlannedDisk;
use rkv_messages::message::Report;
use rkv_ring::{NodeName, Partition, Plan};
use rkv_storage::layers::reopen::RESERVE_BYTES;

use crate::report::ClusterReport;

/// On a small disk, the store keeps one part in this many free instead of [`RESERVE_BYTES`].
const RESERVE_SHARE: u64 = 16;

/// The bytes that each node gains, or loses if negative.
#[derive(Default)]
pub(super) struct Growth(BTreeMap<NodeName, i64>);

impl Growth {
    pub(super) fn add(&mut self, node: &NodeName, bytes: u64) {
        let growth = self.0.entry(node.clone()).or_default();
        *growth = growth.saturating_add_unsigned(bytes);
    }

    pub(super) fn remove(&mut self, node: &NodeName, bytes: u64) {
        let growth = self.0.entry(node.clone()).or_default();
        *growth = growth.saturating_sub_unsigned(bytes);
    }

    /// Adds the vnodes that `plan` moves. Each partition splits into `parts` first.
    pub(super) fn add_vnodes(&mut self, cluster_report: &ClusterReport, plan: &Plan, parts: u16) {
        // A node stores a partition once, however many of its positions it holds.
        let mut gained: BTreeMap<(&NodeName, Partition), isize> = BTreeMap::new();
        for transfer in plan.refills.iter().chain(&plan.transfers) {
            let partition = transfer.partition;
            *gained.entry((&transfer.to, partition)).or_default() += 1;
            *gained.entry((&transfer.from, partition)).or_default() -= 1;
        }
        let sizes = partition_bytes(cluster_report);
        for ((node, partition), gained) in gained {
            let parent = Partition(partition.0 / parts);
            let bytes = sizes.get(&parent).map_or(0, |it| it / u64::from(parts));
            let owners = cluster_report.ring().row(parent).iter();
            let before = owners.filter(|owner| *owner == node).count();
            match (before, before.saturating_add_signed(gained)) {
                (0, 1..) => self.add(node, bytes),
                (1.., 0) => self.remove(node, bytes),
                _ => {}
            }
        }
    }
}

/// Returns the size of each partition's largest replica, summed over all services.
pub(super) fn partition_bytes(cluster_report: &ClusterReport) -> BTreeMap<Partition, u64> {
    let mut largest = BTreeMap::new();
    for replica in cluster_report.reports.values().flat_map(|it| &it.copies) {
        let bytes: &mut u64 = largest.entry(replica.copy).or_default();
        *bytes = replica.totals.bytes.max(*bytes);
    }
    let mut sizes = BTreeMap::new();
    for (vnode, bytes) in largest {
        *sizes.entry(vnode.partition).or_default() += bytes;
    }
    sizes
}

/// Returns the disks of the members in `plan` that report one and keep their data on it.
pub(super) fn after_commit<'a>(
    plan: &Plan,
    growth: &Growth,
    reports: impl Iterator<Item = (&'a NodeName, &'a Report)>,
) -> Vec<PlannedDisk> {
    let members = BTreeSet::from_iter(plan.members.iter().map(|share| &share.name));
    let disk = |(node, report): (&NodeName, &Report)| {
        let backend = report.store.as_ref().and_then(|it| it.backend.as_deref());
        let (free_bytes, total_bytes) = report.vitals.as_ref()?.disk?;
        if !members.contains(node) || backend == Some("memory") || total_bytes == 0 {
            return None;
        }
        let growth = growth.0.get(node).copied().unwrap_or(0);
        let used_bytes = total_bytes.saturating_sub(free_bytes);
        let usable_bytes = total_bytes - RESERVE_BYTES.min(total_bytes / RESERVE_SHARE);
        let used_after_bytes = used_bytes.saturating_add_signed(growth);
        Some(PlannedDisk {
            node: node.to_string(),
            total_bytes,
            usable_bytes,
            used_bytes,
            used_after_bytes,
            fits: growth <= 0 || used_after_bytes <= usable_bytes,
        })
    };
    let mut disks = Vec::from_iter(reports.filter_map(disk));
    disks.sort_by(|a, b| a.node.cmp(&b.node));
    disks
}

/// Describes each disk that has no room for its new replicas.
pub(super) fn overflows(disks: &[PlannedDisk]) -> Vec<String> {
    let megabytes = |bytes: u64| bytes.div_ceil(1_000_000);
    let describe = |disk: &PlannedDisk| {
        format!(
            "the disk of {} is too small: it would hold {} MB, and rejects writes above {} MB",
            disk.node,
            megabytes(disk.used_after_bytes),
            megabytes(disk.usable_bytes)
        )
    };
    disks.iter().filter(|it| !it.fits).map(describe).collect()
}
