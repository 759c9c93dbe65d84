//! Finds the entries of services that a plan would leave behind.
//!
//! A member hands off only the services that its program has. After a rollback, it may store the
//! only copy of another service's entries.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::{ServiceId, VnodeId};
use rkv_ring::{NodeName, Partition, Plan};

use super::split_factor;
use crate::report::ClusterReport;

/// Describes each member and service whose retained entries `plan` separates from their partition,
/// unless a member that runs the service has a complete replica.
pub(super) fn losses(cluster_report: &ClusterReport, plan: &Plan) -> Vec<String> {
    let replicas = cluster_report.reports.values().flat_map(|it| &it.copies);
    let complete = BTreeSet::from_iter(replicas.filter(|it| it.whole).map(|it| it.copy));
    let mut counts: BTreeMap<(&NodeName, ServiceId), usize> = BTreeMap::new();
    for (node, report) in &cluster_report.reports {
        for VnodeId { service, partition } in report.retained.difference(&complete) {
            if loses_partition(cluster_report, plan, node, *partition) {
                *counts.entry((node, *service)).or_default() += 1;
            }
        }
    }
    let describe = |((node, service), count): ((&NodeName, ServiceId), usize)| {
        format!(
            "{node} would give up {count} partitions with entries of a service that its program \
             lacks (number {}), and no member has a complete replica of them",
            service.0
        )
    };
    counts.into_iter().map(describe).collect()
}

/// Returns whether `plan` leaves `node` without a position in `partition`, or in a part of it.
fn loses_partition(
    cluster_report: &ClusterReport,
    plan: &Plan,
    node: &NodeName,
    partition: Partition,
) -> bool {
    let ring = cluster_report.ring();
    let positions = ring.row(partition).iter().filter(|it| *it == node).count();
    let parts = split_factor(ring.partitions, &plan.changes);
    (0..parts).any(|part| {
        let part = Partition(partition.0 * parts + part);
        let transfers = || plan.transfers.iter().filter(|it| it.partition == part);
        let given = transfers().filter(|it| it.from == *node).count();
        let received = transfers().filter(|it| it.to == *node).count();
        given > 0 && given >= positions + received
    })
}
