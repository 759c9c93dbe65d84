//! Determines whether the cluster has settled: one ring, no transfers, no deliverable hints.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_messages::alarm::AlarmKind;
use rkv_ring::{Epoch, NodeName, Status, remedy};
use rkv_server::membership::convergence::{
    obstacles, pending_joins, replica_changes, unreached_leaders,
};
use rkv_vnode::View;
use serde::Serialize;

use super::transfers::{Progress, transfers};
use crate::Http;
use crate::error::ApiError;
use crate::report::ClusterReport;

/// The response of `rkv cluster status`.
#[derive(Debug, Serialize)]
pub(crate) struct Settled {
    /// Whether there are no [`obstacles`], and every member has reported or is `unreachable`.
    settled: bool,
    /// Whether every reachable member has the same ring.
    ring_ready: bool,
    epoch: Epoch,
    ring_digest: String,
    transfers_pending: usize,
    transfers_active: usize,
    /// The number of hinted keys, summed over all nodes.
    hints: u64,
    unreachable: Vec<NodeName>,
    /// Whether an operator has paused transfers.
    handoff_paused: bool,
    /// One sentence for each member or keyspace that the cluster is waiting for.
    waits_for: Vec<String>,
    /// The number of changes that are staged, but not committed.
    staged: usize,
}

/// Returns the members that have not reported, but do not count as unreachable yet: those that have
/// just hung, and those that this node has not contacted since its start.
fn silent_members(cluster_report: &ClusterReport) -> impl Iterator<Item = &NodeName> {
    cluster_report.view.peers().filter(|node| {
        !cluster_report.reports.contains_key(*node) && !cluster_report.is_unreachable(node)
    })
}

/// Returns the reasons why the cluster has not settled that concern a specific member, shard or
/// resize.
fn waits_for(cluster_report: &ClusterReport) -> Vec<String> {
    let (ring, view) = (cluster_report.ring(), &cluster_report.view);
    let mut waits = Vec::new();
    waits.extend(silent_members(cluster_report).map(|node| format!("{node} is not responding")));
    let mut outdated = Vec::new();
    for (node, report) in &cluster_report.reports {
        let mut troubles = report.troubles.iter();
        let not_saved = troubles.find(|trouble| trouble.cause == AlarmKind::RingNotSaved);
        match (not_saved, report.ring) {
            (Some(trouble), _) => waits.push(format!("{node}: {}", trouble.what)),
            (None, Some(id)) if id != view.id() => outdated.push(node.as_str()),
            _ => {}
        }
    }
    if !outdated.is_empty() {
        let (epoch, nodes) = (ring.epoch, outdated.join(", "));
        waits.push(format!(
            "epoch {epoch} of the ring is not in use on {nodes}"
        ));
    }
    let absent = BTreeSet::from_iter(view.peers().filter(|node| !view.is_up(node)).cloned());
    let can_decide = remedy::has_majority_without(ring, &absent);
    let give_up = remedy::give_up(ring, &absent);
    let is_leaving = |node: &&NodeName| ring.members[*node].status == Status::Leaving;
    if !can_decide && !ring.next.is_empty() {
        waits.push(format!(
            "no handoff can complete without a majority: start the unreachable members, or if they \
             are lost: {give_up}"
        ));
    } else if let Some(node) = absent.iter().find(is_leaving) {
        waits.push(format!(
            "{node} is leaving, but unreachable: start it, or if it is lost: {give_up}"
        ));
    }
    let exiting = ring.members.iter();
    for (node, _) in exiting.filter(|(_, m)| m.status == Status::Exiting) {
        waits.push(match (view.is_up(node), can_decide) {
            (true, _) => format!("{node} has handed everything off and is about to leave the ring"),
            (false, true) => format!(
                "{node} has handed everything off but is unreachable: the others remove it within \
                 a minute"
            ),
            (false, false) => format!(
                "{node} has handed everything off, but its vote is needed because no majority of \
                 the members is reachable: restart it; if that is impossible: {give_up}"
            ),
        });
    }
    if let Some(fewer) = ring.shrinks_to {
        let (now, then) = (ring.partitions.get(), fewer.get());
        waits.push(format!(
            "the {now} partitions become {then} when no transfer is left"
        ));
    }
    waits.extend(replica_changes(view));
    waits.extend(
        cluster_report
            .strong()
            .filter_map(|strong| strong.waits_for()),
    );
    if waits.is_empty() {
        waits = unreached_leaders(&cluster_report.reports);
    }
    waits
}

pub(crate) fn document(cluster_report: &ClusterReport) -> Settled {
    let ring = cluster_report.ring();
    let all = transfers(cluster_report);
    let count = |state| {
        let counted = all.iter().filter(|t| !t.settled && t.state == state);
        counted.count()
    };
    let (transfers_pending, transfers_active) = (count(Progress::Waiting), count(Progress::Active));
    let ring_ready = cluster_report.agrees();
    // A joining node is not a member yet, and still runs in its own cluster.
    let members = cluster_report.joined_members();
    let unreachable = members.filter(|node| cluster_report.is_unreachable(node));
    Settled {
        settled: obstacles(&cluster_report.view, &cluster_report.reports).is_empty()
            && silent_members(cluster_report).next().is_none(),
        ring_ready,
        epoch: ring.epoch,
        ring_digest: ring.digest().to_string(),
        transfers_pending,
        transfers_active,
        hints: cluster_report.hints(),
        unreachable: unreachable.cloned().collect(),
        handoff_paused: ring.handoff.paused,
        waits_for: waits_for(cluster_report),
        staged: ring.staged.len(),
    }
}

/// Returns the status of a node that was removed from the cluster. It has nothing to wait for, and
/// its former peers no longer reply to it.
fn removed_node_status(view: Arc<View>) -> Settled {
    Settled {
        settled: true,
        ring_ready: true,
        waits_for: Vec::new(),
        ..document(&ClusterReport::new(view, BTreeMap::new()))
    }
}

async fn status(http: &Http) -> Result<Settled, ApiError> {
    // A join can begin or complete while reports are collected, so check before and after.
    let mut joins = BTreeSet::from_iter(pending_joins(&http.node_core));
    let mut status = document(&ClusterReport::take(http).await?);
    joins.extend(pending_joins(&http.node_core));
    status.settled &= joins.is_empty();
    status.waits_for.extend(joins);
    Ok(status)
}

/// `GET /v1/cluster/status`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Settled>, ApiError> {
    tokio::select! {
        biased;
        () = http.state.let_go() => Ok(Json(removed_node_status(http.node_core.view()))),
        status = status(&http) => Ok(Json(status?)),
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::{HintReport, Report, TransferKind, TransferReport};
    use serde_json::json;

    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn settled_cluster_matches_the_documented_json() {
        let ring = cluster(3);
        let digest = ring.digest().to_string();
        assert_eq!(
            json(&document(&healthy_report(ring, &["node3"]))),
            json!({
                "settled": true, "ring_ready": true, "epoch": 1, "ring_digest": digest,
                "transfers_pending": 0, "transfers_active": 0, "hints": 0, "unreachable": ["node3"],
                "handoff_paused": false, "waits_for": [], "staged": 0,
            })
        );
    }

    #[test]
    fn member_of_unknown_liveness_unsettles_the_cluster() {
        let mut reports = healthy_report(cluster(3), &[]).reports;
        reports.remove(&NodeName::from("node3"));
        let view = View::new("node1".into(), Arc::new(cluster(3))).with_node(&"node2".into(), true);
        let status = document(&ClusterReport::new(Arc::new(view), reports));
        assert!(!status.settled);
        assert_eq!(status.waits_for, ["node3 is not responding"]);
    }

    #[test]
    fn member_that_reaches_no_leader_unsettles_the_cluster() {
        let report = healthy_report(cluster(3), &[]);
        let status = document(&with_alarm(report, "node2", AlarmKind::NoLeader));
        assert!(!status.settled);
        assert_eq!(status.waits_for, ["node2: it has no_leader"]);
    }

    #[test]
    fn handoffs_without_a_majority_name_the_recovery() {
        let status = document(&healthy_report(committed(), &["node2", "node3"]));
        assert!(status.waits_for[0].ends_with("recover --without node2 node3"));
    }

    /// Verifies that `wait` does not return while a leaving member still votes.
    #[test]
    fn cluster_is_unsettled_until_a_leaving_member_is_removed() {
        for status in [Status::Leaving, Status::Exiting] {
            let mut ring = cluster(3);
            let node3 = ring.members.get_mut(&NodeName::from("node3")).unwrap();
            node3.status = status;
            assert!(
                !document(&healthy_report(ring.clone(), &[])).settled,
                "{status:?}"
            );
            let lost = document(&healthy_report(ring, &["node3"]));
            assert!(!lost.settled, "{status:?}");
            assert!(lost.waits_for.iter().any(|why| why.contains("node3")));
        }
        let mut ring = cluster(3);
        ring.members.remove(&NodeName::from("node3"));
        let view = healthy_report(ring, &[]).view;
        assert!(removed_node_status(view).settled);
    }

    #[test]
    fn transfers_hints_and_ring_mismatches_unsettle_the_cluster() {
        let node2 = |edit: fn(&mut Report)| {
            let document = document(&with_report(
                healthy_report(cluster(3), &["node3"]),
                "node2",
                edit,
            ));
            (
                document.settled,
                document.transfers_pending,
                document.transfers_active,
                document.hints,
            )
        };
        let hinted = || transfer(TransferKind::Hinted, 1, "node2", "node3");
        assert_eq!(node2(|_| ()), (true, 0, 0, 0));
        for (edit, expected) in [
            (
                (|report| report.digest = "another".to_owned()) as fn(&mut Report),
                (false, 0, 0, 0),
            ),
            (
                |report| {
                    let repair = transfer(TransferKind::Repair, 1, "node1", "node2");
                    report.transfers.push(repair);
                },
                (false, 1, 0, 0),
            ),
            (
                |report| {
                    report.transfers.push(TransferReport {
                        active: true,
                        ..transfer(TransferKind::Repair, 1, "node1", "node2")
                    });
                },
                (false, 0, 1, 0),
            ),
            (
                |report| {
                    // An old replica in its grace period.
                    report.transfers.push(TransferReport {
                        settled: true,
                        ..transfer(TransferKind::Ownership, 1, "node2", "node1")
                    });
                },
                (true, 0, 0, 0),
            ),
        ] {
            assert_eq!(node2(edit), expected);
        }
        let hint = |waiting_for: &[&str]| {
            let names = waiting_for.iter().map(|name| NodeName::from(*name));
            let waiting_for = names.collect();
            let cluster_report =
                with_report(healthy_report(cluster(3), &["node3"]), "node2", |report| {
                    report.transfers.push(hinted());
                    report.hints.push(HintReport {
                        copy: copy(1),
                        keys: 7,
                        waiting_for,
                    });
                });
            let document = document(&cluster_report);
            (document.settled, document.transfers_pending, document.hints)
        };
        assert_eq!(hint(&[]), (false, 1, 7));
        // node2 does not know yet that node1 is up again.
        assert_eq!(hint(&["node1"]), (false, 1, 7));
        assert_eq!(hint(&["node3"]), (true, 0, 7));
        assert!(!document(&healthy_report(committed(), &[])).settled);
        let silent = ClusterReport::new(healthy_report(cluster(3), &[]).view, Default::default());
        assert!(!document(&silent).ring_ready);
    }
}
