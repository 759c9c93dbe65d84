//! Determines whether a node can be stopped without failing requests.
//!
//! Every keyspace, state machine and service must keep its own quorums, and every partition a
//! majority of its distinct owners. A replica does not count if it is catching up, if its node has
//! not reported, if the node has corrupt data or a disk or clock alarm that affects quorums, or if
//! it is behind a broken link.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_api::documents::FailingRequests;
use rkv_ring::{AdminError, NodeName, Partition};
use serde::{Deserialize, Serialize};

use crate::Http;
use crate::availability::Outage;
use crate::error::ApiError;
use crate::input::Params;
use crate::report::ClusterReport;
use crate::report::alarms::alarms;

/// The response of `rkv cluster can-stop`.
#[derive(Debug, Serialize)]
pub(crate) struct CanStop {
    can_stop: bool,
    node: NodeName,
    /// Partitions that have no majority of their owners, or lack a quorum, if the node stops.
    partitions: Vec<Partition>,
    /// Raft keyspaces that would have no majority.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keyspaces: Vec<String>,
    /// Why the node must not stop; null if it may.
    reason: Option<String>,
    failures: Vec<FailingRequests>,
    /// Whether it must not stop only because of failures that no waiting would avoid.
    unavoidable: bool,
}

pub(crate) fn document(cluster_report: &ClusterReport, node: NodeName) -> CanStop {
    let outage = Outage::without(cluster_report, &node);
    let outdated_ring = outdated_ring(cluster_report);
    let lost_quorum = lost_quorum(cluster_report, &node, &outage);
    let unavoidable = lost_quorum.is_some() && !outage.is_temporary && outdated_ring.is_none();
    let reason = lost_quorum.or(outdated_ring);
    CanStop {
        can_stop: reason.is_none(),
        node,
        partitions: outage.partitions.into_iter().collect(),
        keyspaces: outage.raft_keyspaces,
        reason,
        failures: outage.failures,
        unavoidable,
    }
}

/// Describes the most severe part of `outage`; `None` if no quorum is lost.
fn lost_quorum(cluster_report: &ClusterReport, node: &NodeName, outage: &Outage) -> Option<String> {
    if !outage.without_majority.is_empty() {
        let others = alarms(cluster_report).into_iter();
        let others = others.filter(|alarm| alarm.node != *node);
        let others: Vec<String> = others.map(|alarm| format!("; {alarm}")).collect();
        return Some(format!(
            "without {node} {} of {} partitions have no majority of their owners up and caught up{}",
            outage.without_majority.len(),
            cluster_report.ring().partitions.get(),
            others.concat()
        ));
    }
    let mut failures = outage.failures.iter();
    if let Some(failure) = failures.find(|it| !it.unavoidable) {
        return Some(format!(
            "without {node}, {} {} has too few current replicas; try again when the others are up \
             and have caught up",
            failure.kind, failure.name
        ));
    }
    let failure = outage.failures.first()?;
    Some(format!(
        "{} {} needs {node} even when all other members are healthy",
        failure.kind, failure.name
    ))
}

/// Returns a reason to refuse if a member has a newer ring, which may list further shards.
fn outdated_ring(cluster_report: &ClusterReport) -> Option<String> {
    let (me, local) = (cluster_report.view.me(), cluster_report.view.id());
    cluster_report.reports.iter().find_map(|(node, report)| {
        let is_newer = report.ring?.supersedes(&local);
        is_newer.then(|| format!("{node} has a newer ring than {me}: try again"))
    })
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
    use rkv_messages::alarm::AlarmKind;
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
        let failures = json!([{
            "kind": "keyspace", "name": "default", "requests": "reads", "unavoidable": false,
            "message": "reads of keyspace default in 1 of 16 partitions (they need 2 of 3 \
                replicas)",
        }, {
            "kind": "keyspace", "name": "default", "requests": "writes", "unavoidable": false,
            "message": "writes to keyspace default in 1 of 16 partitions (they need 2 of 3 \
                replicas)",
        }]);
        let expected = json!({
            "can_stop": false, "node": "node2", "partitions": [3], "reason": reason,
            "failures": failures, "unavoidable": false,
        });
        assert_eq!(shown, expected);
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
