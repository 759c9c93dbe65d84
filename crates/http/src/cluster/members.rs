//! Lists the cluster's members and their shares of the ring.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_ring::plan::shares;
use rkv_ring::{Epoch, MemberShare, NodeName, Status};
use serde::Serialize;

use crate::Http;
use crate::error::ApiError;
use crate::report::ClusterReport;
use crate::report::alarms::unreachable_since;

/// One member.
#[derive(Debug, Serialize)]
pub(crate) struct Member {
    name: NodeName,
    status: Status,
    reachable: bool,
    /// The percentage of partitions whose first replica is on this member.
    ring_percent: f64,
    /// `ring_percent` after all transfers complete; null if none are pending.
    pending_percent: Option<f64>,
    /// The number of replicas on this member.
    vnodes: usize,
    pending_vnodes: Option<usize>,
    /// `vnodes` as a percentage of all replicas.
    vnodes_percent: f64,
    pending_vnodes_percent: Option<f64>,
    peer: String,
    redis: String,
    http: String,
    zone: Option<String>,
    weight: f64,
    /// Null if the member has not reported, as are its uptime, disk and clock fields.
    version: Option<String>,
    /// The name of its storage backend.
    backend: Option<String>,
    /// Unix time in milliseconds at which the member started.
    up_since_ms: Option<u64>,
    /// Unix time in milliseconds since which this node cannot reach the member; null if it can.
    unreachable_since_ms: Option<u64>,
    /// Free disk space.
    disk_free_bytes: Option<u64>,
    /// Total disk size.
    disk_bytes: Option<u64>,
    /// How far the member's clock is ahead of its peers'; negative if it is behind.
    clock_ahead_ms: Option<i64>,
}

/// Describes the member of `share`. Returns `None` if the ring does not list it.
/// The totals count the replicas of all members, now and after all transfers.
fn member(
    cluster_report: &ClusterReport,
    share: MemberShare,
    (total, pending_total): (usize, usize),
) -> Option<Member> {
    let percent =
        |part: usize, total: usize| one_decimal(100.0 * part as f64 / total.max(1) as f64);
    let entry = cluster_report.ring().members.get(&share.name)?;
    let report = cluster_report.reports.get(&share.name);
    let vitals = cluster_report.vitals(&share.name);
    let disk = vitals.and_then(|vitals| vitals.disk);
    Some(Member {
        up_since_ms: vitals.map(|vitals| cluster_report.wall_ms.saturating_sub(vitals.up_ms)),
        unreachable_since_ms: unreachable_since(cluster_report, &share.name),
        disk_free_bytes: disk.map(|(free, _)| free),
        disk_bytes: disk.map(|(_, all)| all),
        clock_ahead_ms: vitals.map(|vitals| vitals.clock_ahead_ms),
        status: share.status,
        reachable: !cluster_report.is_unreachable(&share.name),
        ring_percent: one_decimal(share.ring_percent),
        pending_percent: share.pending_percent.map(one_decimal),
        vnodes: share.copies,
        pending_vnodes: share.pending_copies,
        vnodes_percent: percent(share.copies, total),
        pending_vnodes_percent: share.pending_copies.map(|it| percent(it, pending_total)),
        peer: entry.addresses.peer.clone(),
        redis: entry.addresses.redis.clone(),
        http: entry.addresses.http.clone(),
        zone: entry.zone.clone(),
        weight: entry.weight,
        version: report.map(|report| report.version.clone()),
        backend: report.and_then(|report| report.store.as_ref()?.backend.clone()),
        name: share.name,
    })
}

fn one_decimal(percent: f64) -> f64 {
    (percent * 10.0).round() / 10.0
}

/// Returns all members, ordered by name.
pub(crate) fn members(cluster_report: &ClusterReport) -> Vec<Member> {
    describe(cluster_report, &shares(cluster_report.ring()), 1)
}

/// Describes the members of the ring or of a plan. `member_shares` count each of the ring's
/// partitions as `parts`, into which the plan splits it.
pub(crate) fn describe(
    cluster_report: &ClusterReport,
    member_shares: &[MemberShare],
    parts: u16,
) -> Vec<Member> {
    // A plan omits the members that it removes, but their replicas still count.
    let total = shares(cluster_report.ring())
        .iter()
        .map(|it| it.copies * usize::from(parts))
        .sum();
    let pending_total = member_shares
        .iter()
        .filter_map(|it| it.pending_copies)
        .sum();
    member_shares
        .iter()
        .filter_map(|share| member(cluster_report, share.clone(), (total, pending_total)))
        .collect()
}

/// The response of `rkv cluster members`.
#[derive(Debug, Serialize)]
pub(crate) struct Members {
    cluster: String,
    epoch: Epoch,
    claimant: NodeName,
    members: Vec<Member>,
}

fn document(cluster_report: &ClusterReport) -> Members {
    let ring = cluster_report.ring();
    Members {
        cluster: ring.cluster.to_string(),
        epoch: ring.epoch,
        claimant: ring.claimant.clone(),
        members: members(cluster_report),
    }
}

/// `GET /v1/cluster/members`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Members>, ApiError> {
    Ok(Json(document(&ClusterReport::take(&http).await?)))
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::NodeHealth;
    use serde_json::json;

    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn members_match_the_documented_json() {
        let mut seen = with_report(healthy_report(cluster(3), &["node3"]), "node1", |report| {
            report.vitals = Some(NodeHealth {
                wall_ms: 60_000,
                up_ms: 5_000,
                disk: Some((1, 4)),
                clock_ahead_ms: -2,
                missing_ms: [("node3".into(), 3_000)].into(),
                certificate_expiry_s: None,
            });
            report.store.get_or_insert_default().backend = Some("log".to_owned());
        });
        seen.wall_ms = 60_000;
        let shown = json(&document(&seen));
        assert_eq!(shown["cluster"], "00000000000000000000000000000007");
        assert_eq!(shown["claimant"], "node1");
        assert_eq!(
            shown["members"][0],
            json!({
                "name": "node1", "status": "valid", "reachable": true, "ring_percent": 37.5,
                "pending_percent": null, "vnodes": 16, "pending_vnodes": null, "peer": "127.0.0.1:8199",
                "redis": "127.0.0.1:6179", "http": "127.0.0.1:8198", "zone": null, "weight": 1.0,
                "version": "0.1.0", "up_since_ms": 55_000, "unreachable_since_ms": null, "disk_free_bytes": 1, "disk_bytes": 4,
                "clock_ahead_ms": -2, "backend": "log", "vnodes_percent": 33.3, "pending_vnodes_percent": null,
            })
        );
        let third = &shown["members"][2];
        assert_eq!(third["ring_percent"], 31.3);
        assert_eq!(third["reachable"], false);
        assert_eq!(third["version"], json!(null));
        assert_eq!(third["unreachable_since_ms"], 57_000);
    }

    #[test]
    fn pending_shares_are_shown_after_a_commit() {
        let percents = |ring| -> Vec<(f64, Option<f64>)> {
            let members = members(&healthy_report(ring, &[])).into_iter();
            members
                .map(|m| (m.ring_percent, m.pending_percent))
                .collect()
        };
        let staged = percents(joining(bootstrapped(), &[2, 3]));
        assert_eq!(staged, [(100.0, None), (0.0, None), (0.0, None)]);
        let moving = percents(committed());
        let pending = [Some(37.5), Some(31.3), Some(31.3)];
        assert!(moving.iter().map(|(_, p)| *p).eq(pending), "{moving:?}");
    }
}
