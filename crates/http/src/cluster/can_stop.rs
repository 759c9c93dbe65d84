//! Determines whether a node can be stopped without losing a quorum.
//!
//! Counts distinct nodes, not replica positions: a node with two positions in a preference list has
//! one replica. A replica does not count if it is catching up, if its node has not reported, if the
//! node has corrupt data or a disk or clock alarm that affects quorums, or if it is behind a broken
//! link.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_messages::alarm::AlarmKind;
use rkv_ring::{AdminError, NodeName, Partition};
use serde::{Deserialize, Serialize};

use crate::Http;
use crate::error::ApiError;
use crate::input::Params;
use crate::report::ClusterReport;
use crate::report::alarms::alarms;

/// The response of `rkv cluster can-stop`.
#[derive(Debug, Serialize)]
pub(crate) struct CanStop {
    can_stop: bool,
    node: NodeName,
    /// Partitions that have no majority of their owners if the node stops.
    partitions: Vec<Partition>,
    /// Raft keyspaces that would have no majority.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keyspaces: Vec<String>,
    /// Why the node must not stop; null if it may.
    reason: Option<String>,
}

pub(crate) fn document(cluster_report: &ClusterReport, node: NodeName) -> CanStop {
    let all = cluster_report.ring().partitions;
    let loses = |partition: &Partition| {
        let owners = cluster_report.view.owners(*partition);
        let is_left =
            |owner: &&NodeName| **owner != node && counts(cluster_report, owner, *partition);
        let left: Vec<&NodeName> = owners.iter().filter(is_left).collect();
        let reached = |from: &&NodeName| {
            left.iter()
                .filter(|to| cluster_report.reaches(from, to))
                .count()
        };
        left.iter().map(reached).max().unwrap_or(0) <= owners.len() / 2
    };
    let partitions: Vec<Partition> = all.partitions().filter(loses).collect();
    let strong = cluster_report.strong().filter(|strong| strong.needs(&node));
    let mut keyspaces: Vec<String> = strong.map(|strong| strong.name.to_owned()).collect();
    keyspaces.dedup();
    let lacking = (!keyspaces.is_empty()).then(|| {
        format!(
            "without {node}, keyspace {} has too few current replicas for a majority or its \
             min_majority; try again when the others are up and have caught up",
            keyspaces.join(", ")
        )
    });
    let reason = (!partitions.is_empty()).then(|| {
        let troubles = alarms(cluster_report).into_iter();
        let others = troubles.filter(|alarm| alarm.node != node);
        let others: Vec<String> = others.map(|alarm| format!("; {alarm}")).collect();
        format!(
            "without {node} {} of {} partitions have no majority of their owners up and caught up{}",
            partitions.len(),
            all.get(),
            others.concat()
        )
    });
    let reason = reason.or(lacking).or_else(|| outdated_ring(cluster_report));
    CanStop {
        can_stop: reason.is_none(),
        node,
        partitions,
        keyspaces,
        reason,
    }
}

/// Returns a reason to refuse if a member has a newer ring, which may list further shards.
fn outdated_ring(cluster_report: &ClusterReport) -> Option<String> {
    let (me, local) = (cluster_report.view.me(), cluster_report.view.id());
    cluster_report.reports.iter().find_map(|(node, report)| {
        let is_newer = report.ring?.supersedes(&local);
        is_newer.then(|| format!("{node} has a newer ring than {me}: try again"))
    })
}

/// Returns whether the replica on `owner` can contribute to a quorum.
fn counts(cluster_report: &ClusterReport, owner: &NodeName, partition: Partition) -> bool {
    // A node with clock skew rejects writes, and a slow disk delays every quorum that needs it.
    // A node with corrupt data may have more damage than it has found.
    let impairs_quorum = |cause| {
        matches!(
            cause,
            AlarmKind::ClockOff | AlarmKind::DiskSlow | AlarmKind::DataCorrupt
        )
    };
    cluster_report.is_storing(owner, partition)
        && !cluster_report
            .alarms_of(owner)
            .any(|t| impairs_quorum(t.cause))
}

/// Query parameters. `node` defaults to this node.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CanStopParams {
    node: Option<NodeName>,
}

/// `GET /v1/cluster/can-stop`, with an optional `?node=`.
pub(crate) async fn show(
    State(http): State<Arc<Http>>,
    Params(params): Params<CanStopParams>,
) -> Result<Json<CanStop>, ApiError> {
    let node = params.node.unwrap_or_else(|| http.node_core.me().clone());
    let cluster_report = ClusterReport::take(&http).await?;
    if !cluster_report.ring().members.contains_key(&node) {
        return Err(AdminError::NotMember { node }.into());
    }
    Ok(Json(document(&cluster_report, node)))
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::ReplicaState;
    use serde_json::json;

    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn node_can_stop_only_if_every_partition_keeps_a_majority() {
        let lost = |cluster_report: &ClusterReport, node: &str| {
            document(cluster_report, node.into()).partitions.len()
        };
        assert_eq!(lost(&healthy_report(bootstrapped(), &[]), "node1"), 16);
        assert_eq!(lost(&healthy_report(cluster(2), &[]), "node2"), 16);
        let three = || healthy_report(cluster(3), &[]);
        assert_eq!(lost(&three(), "node2"), 0);
        assert_eq!(lost(&healthy_report(cluster(3), &["node3"]), "node2"), 16);
        assert_eq!(lost(&healthy_report(cluster(3), &["node3"]), "node3"), 0);

        let catching_up = with_report(three(), "node3", |report| {
            report.copies[3].state = ReplicaState::CatchingUp;
        });
        let shown = json(&document(&catching_up, "node2".into()));
        let reason =
            "without node2 1 of 16 partitions have no majority of their owners up and caught up";
        assert_eq!(
            shown,
            json!({"can_stop": false, "node": "node2", "partitions": [3], "reason": reason})
        );
        assert_eq!(lost(&catching_up, "node3"), 0);
    }

    #[test]
    fn node_with_an_outdated_ring_permits_no_stop() {
        let outdated = with_report(healthy_report(cluster(3), &[]), "node3", |report| {
            report.ring.as_mut().unwrap().epoch.0 += 1;
        });
        assert!(!document(&outdated, "node2".into()).can_stop);
    }

    #[test]
    fn impaired_node_does_not_count_towards_a_quorum() {
        let lost = |cluster_report: &ClusterReport, node: &str| {
            document(cluster_report, node.into()).partitions.len()
        };
        for (cause, partitions) in [
            (AlarmKind::DiskFull, 16),
            (AlarmKind::DiskFailing, 16),
            (AlarmKind::DiskSlow, 16),
            (AlarmKind::DataCorrupt, 16),
            (AlarmKind::MemoryFull, 16),
            (AlarmKind::ClockOff, 16),
            (AlarmKind::RingNotSaved, 0),
        ] {
            let impaired = with_alarm(healthy_report(cluster(3), &[]), "node3", cause);
            assert_eq!(lost(&impaired, "node2"), partitions, "{cause:?}");
            assert_eq!(lost(&impaired, "node3"), 0, "{cause:?}");
        }
        let full = with_alarm(
            healthy_report(cluster(3), &[]),
            "node3",
            AlarmKind::DiskFull,
        );
        let reason = document(&full, "node2".into()).reason.unwrap();
        assert!(reason.ends_with("; node3: it has disk_full"), "{reason}");

        let partitioned = cut(healthy_report(cluster(3), &[]), "node1", "node3");
        assert_eq!(lost(&partitioned, "node2"), 16);
        assert_eq!(lost(&partitioned, "node3"), 0);
    }
}
