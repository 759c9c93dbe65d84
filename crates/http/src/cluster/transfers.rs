//! Lists transfers, with their progress and what they are waiting for.
//!
//! Combines the transfers that members report with the ring's handoffs that no member reported.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_messages::groups::SnapshotReport;
use rkv_messages::message::{Report, TransferKind, TransferReport};
use rkv_ring::handoff::PAUSED;
use rkv_ring::{NodeName, Partition, moves};
use rkv_server::membership::convergence::is_transfer_settled;
use rkv_vnode::service::ping::PING;
use serde::Serialize;

use crate::Http;
use crate::error::ApiError;
use crate::report::ClusterReport;
use crate::report::shards::ShardStatus;

/// Whether a transfer is sending data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Progress {
    Active,
    Waiting,
}

/// One transfer.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Transfer {
    kind: TransferKind,
    /// The name of the keyspace if it uses Raft; otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    keyspace: Option<String>,
    partition: Partition,
    from: NodeName,
    to: NodeName,
    pub(crate) state: Progress,
    keys_done: u64,
    keys_total: u64,
    bytes_done: u64,
    bytes_total: u64,
    keys_per_s: u64,
    /// Estimated seconds until completion; null while no data is being sent.
    eta_s: Option<u64>,
    waiting_for: Option<String>,
    last_error: Option<String>,
    /// Whether the cluster counts as settled despite this transfer, as for an old replica in its
    /// grace period or hints for a down node.
    pub(crate) settled: bool,
}

/// Returns all transfers: active ones first, then by kind and partition.
pub(crate) fn transfers(cluster_report: &ClusterReport) -> Vec<Transfer> {
    let mut transfers: Vec<Transfer> = cluster_report
        .reports
        .values()
        .flat_map(|report| {
            let of_entries = report.transfers.iter().filter(|t| t.copy.service != PING);
            of_entries.map(move |transfer| reported(cluster_report, report, transfer))
        })
        .collect();
    let unreported = unreported(cluster_report, &transfers);
    transfers.extend(unreported);
    transfers.extend(
        cluster_report
            .strong()
            .flat_map(|strong| of_strong(&strong)),
    );
    transfers.sort_by(|a, b| {
        let key = |t: &Transfer| (t.state, t.kind, t.partition);
        let nodes = |t: &Transfer| (t.from.clone(), t.to.clone());
        key(a).cmp(&key(b)).then_with(|| nodes(a).cmp(&nodes(b)))
    });
    transfers
}

/// Returns a transfer from the shard's leader to each learner, and to each voter that needs a
/// snapshot.
fn of_strong(strong: &ShardStatus<'_>) -> Vec<Transfer> {
    let Some((leader, report, led)) = strong.leader else {
        return Vec::new();
    };
    let receivers = led.snapshots.iter().map(|snapshot| &snapshot.to);
    let targets = BTreeSet::from_iter(led.learners.iter().chain(receivers));
    let transfer = |to: &NodeName| {
        let snapshot = led.snapshots.iter().find(|snapshot| snapshot.to == *to);
        Transfer {
            kind: match led.learners.contains(to) {
                true => TransferKind::Ownership,
                false => TransferKind::Repair,
            },
            keyspace: Some(strong.name.to_owned()),
            partition: strong.home,
            from: leader.clone(),
            to: to.clone(),
            state: Progress::Active,
            keys_done: snapshot.map_or(0, |it| it.keys_done),
            keys_total: snapshot.map_or(report.keys, |it| it.keys_total),
            bytes_done: snapshot.map_or(0, |it| it.bytes_done),
            bytes_total: snapshot.map_or(0, SnapshotReport::bytes_total),
            keys_per_s: snapshot.map_or(0, SnapshotReport::keys_per_s),
            eta_s: snapshot.and_then(SnapshotReport::eta_s),
            waiting_for: None,
            last_error: None,
            settled: !led.learners.contains(to) && !strong.is_up(to),
        }
    };
    targets.into_iter().map(transfer).collect()
}

fn reported(
    cluster_report: &ClusterReport,
    report: &Report,
    transfer: &TransferReport,
) -> Transfer {
    let left = transfer.keys_total.saturating_sub(transfer.keys_done);
    let flows = transfer.active && transfer.keys_per_s > 0;
    Transfer {
        kind: transfer.kind,
        keyspace: None,
        partition: transfer.copy.partition,
        from: transfer.from.clone(),
        to: transfer.to.clone(),
        state: if transfer.active {
            Progress::Active
        } else {
            Progress::Waiting
        },
        keys_done: transfer.keys_done,
        keys_total: transfer.keys_total,
        bytes_done: transfer.bytes_done,
        bytes_total: transfer.bytes_total,
        keys_per_s: transfer.keys_per_s,
        eta_s: flows.then(|| left.div_ceil(transfer.keys_per_s)),
        waiting_for: transfer.waiting_for.clone(),
        last_error: transfer.last_error.clone(),
        settled: is_transfer_settled(&cluster_report.view, report, transfer),
    }
}

/// Returns the ring's handoffs that no member reported, for example because the source is down or
/// an earlier handoff of the partition must complete first.
fn unreported(cluster_report: &ClusterReport, reported: &[Transfer]) -> Vec<Transfer> {
    let ring = cluster_report.ring();
    let is_reported = |planned: &moves::Transfer| {
        reported.iter().any(|t| {
            t.kind == TransferKind::Ownership
                && (t.partition, &t.from, &t.to) == (planned.partition, &planned.from, &planned.to)
        })
    };
    let planned = moves::transfers(ring).into_iter();
    let missing = planned.filter(|planned| !is_reported(planned));
    missing
        .map(|planned| {
            let under_way = ring.moves.get(&planned.partition);
            let is_first = under_way.is_some_and(|m| m.to == planned.to);
            let waiting_for = if !is_first {
                "an earlier handoff of this partition".to_owned()
            } else if ring.handoff.paused {
                PAUSED.to_owned()
            } else if cluster_report.view.is_up(&planned.from) {
                format!("{} to begin", planned.from)
            } else {
                format!("{}, which is not reachable", planned.from)
            };
            let totals = cluster_report
                .serving_totals(&planned.from, planned.partition)
                .unwrap_or_default();
            Transfer {
                kind: TransferKind::Ownership,
                keyspace: None,
                partition: planned.partition,
                from: planned.from,
                to: planned.to,
                state: Progress::Waiting,
                keys_done: 0,
                keys_total: totals.entries,
                bytes_done: 0,
                bytes_total: totals.bytes,
                keys_per_s: 0,
                eta_s: None,
                waiting_for: Some(waiting_for),
                last_error: None,
                settled: false,
            }
        })
        .collect()
}

/// The response of `rkv cluster transfers`.
#[derive(Debug, Serialize)]
pub(crate) struct Transfers {
    transfers: Vec<Transfer>,
}

/// `GET /v1/cluster/transfers`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Transfers>, ApiError> {
    let cluster_report = ClusterReport::take(&http).await?;
    Ok(Json(Transfers {
        transfers: transfers(&cluster_report),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn reported_transfer_matches_the_documented_json() {
        let cluster_report = with_report(healthy_report(cluster(3), &[]), "node2", |report| {
            report.transfers.push(TransferReport {
                active: true,
                keys_done: 30,
                keys_total: 120,
                bytes_done: 3,
                bytes_total: 9000,
                keys_per_s: 40,
                ..transfer(TransferKind::Repair, 3, "node1", "node2")
            });
            let nothing = rkv_messages::message::VnodeId {
                service: PING,
                ..copy(3)
            };
            report.transfers.push(TransferReport {
                copy: nothing,
                ..transfer(TransferKind::Ownership, 3, "node2", "node3")
            });
        });
        assert_eq!(
            json(&transfers(&cluster_report)),
            json!([{
                "kind": "repair", "partition": 3, "from": "node1", "to": "node2", "state": "active",
                "keys_done": 30, "keys_total": 120, "bytes_done": 3, "bytes_total": 9000, "keys_per_s": 40,
                "eta_s": 3, "waiting_for": null, "last_error": null, "settled": false,
            }])
        );
    }

    #[test]
    fn unreported_handoffs_are_listed_with_a_reason() {
        let ring = committed();
        let planned = moves::transfers(&ring).len();
        let first = ring.moves[&Partition(0)].to.clone();
        let cluster_report = with_report(healthy_report(ring, &[]), "node1", |report| {
            report.transfers.push(TransferReport {
                active: true,
                ..transfer(TransferKind::Ownership, 0, "node1", first.as_str())
            });
        });
        let all = transfers(&cluster_report);
        assert_eq!(all.len(), planned);
        assert_eq!(all[0].state, Progress::Active);
        let waits_of = |partition| {
            let transfer = all
                .iter()
                .filter(move |t| t.partition == Partition(partition));
            transfer
                .map(|t| t.waiting_for.clone().unwrap_or_default())
                .collect::<Vec<_>>()
        };
        assert_eq!(waits_of(0), ["", "an earlier handoff of this partition"]);
        let begins = "node1 to begin".to_owned();
        assert!(waits_of(1).contains(&begins), "{:?}", waits_of(1));
        assert_eq!(all.last().map(|t| t.keys_total), Some(10));
    }
}
