//! The document on the cluster's members and their shares.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_ring::plan::shares;
use rkv_ring::{Epoch, MemberShare, NodeName, Status};
use serde::Serialize;

use super::Http;
use super::error::ApiError;
use super::survey::Survey;
use super::troubles::unreachable_since;

/// One member.
#[derive(Debug, Serialize)]
pub(crate) struct Member {
    name: NodeName,
    status: Status,
    reachable: bool,
    /// Share of first replicas.
    ring_percent: f64,
    /// The same when all transfers are done; null when nothing is pending.
    pending_percent: Option<f64>,
    /// Copies held.
    vnodes: usize,
    pending_vnodes: Option<usize>,
    peer: String,
    redis: String,
    http: String,
    zone: Option<String>,
    weight: f64,
    /// Null for one that has not reported, as are the others.
    version: Option<String>,
    /// Since when it runs, in Unix time.
    up_since_ms: Option<u64>,
    /// Since when this node does not reach it; null while it does.
    unreachable_since_ms: Option<u64>,
    /// Free bytes of its disk.
    disk_free_bytes: Option<u64>,
    /// All of them.
    disk_bytes: Option<u64>,
    /// How far its clock is ahead of its peers'; below 0: behind.
    clock_ahead_ms: Option<i64>,
}

/// The member that `share` is about; none when the ring does not list it.
pub(crate) fn member(survey: &Survey, share: MemberShare) -> Option<Member> {
    let listed = survey.ring().members.get(&share.name)?;
    let report = survey.reports.get(&share.name);
    let vitals = survey.vitals(&share.name);
    let disk = vitals.and_then(|vitals| vitals.disk);
    Some(Member {
        up_since_ms: vitals.map(|vitals| survey.wall_ms.saturating_sub(vitals.up_ms)),
        unreachable_since_ms: unreachable_since(survey, &share.name),
        disk_free_bytes: disk.map(|(free, _)| free),
        disk_bytes: disk.map(|(_, all)| all),
        clock_ahead_ms: vitals.map(|vitals| vitals.clock_ahead_ms),
        status: share.status,
        reachable: !survey.is_gone(&share.name),
        ring_percent: one_decimal(share.ring_percent),
        pending_percent: share.pending_percent.map(one_decimal),
        vnodes: share.copies,
        pending_vnodes: share.pending_copies,
        peer: listed.addresses.peer.clone(),
        redis: listed.addresses.redis.clone(),
        http: listed.addresses.http.clone(),
        zone: listed.zone.clone(),
        weight: listed.weight,
        version: report.map(|report| report.version.clone()),
        name: share.name,
    })
}

fn one_decimal(percent: f64) -> f64 {
    (percent * 10.0).round() / 10.0
}

/// All members, by name.
pub(crate) fn members(survey: &Survey) -> Vec<Member> {
    let shares = shares(survey.ring()).into_iter();
    shares.filter_map(|share| member(survey, share)).collect()
}

/// What `rkv cluster members` shows.
#[derive(Debug, Serialize)]
pub(crate) struct Members {
    cluster: String,
    epoch: Epoch,
    claimant: NodeName,
    members: Vec<Member>,
}

fn document(survey: &Survey) -> Members {
    let ring = survey.ring();
    Members {
        cluster: ring.cluster.to_string(),
        epoch: ring.epoch,
        claimant: ring.claimant.clone(),
        members: members(survey),
    }
}

/// `GET /v1/cluster/members`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Members>, ApiError> {
    Ok(Json(document(&Survey::take(&http).await?)))
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::Vitals;
    use serde_json::json;

    use super::super::survey::fixture::*;
    use super::*;

    /// Lost without it: three nodes' 6, 5 and 5 of 16 partitions would not be what scripts read.
    #[test]
    fn members_read_as_promised() {
        let mut seen = reporting(survey(cluster(3), &["node3"]), "node1", |report| {
            report.vitals = Some(Vitals {
                wall_ms: 60_000,
                up_ms: 5_000,
                disk: Some((1, 4)),
                clock_ahead_ms: -2,
                missing_ms: [("node3".into(), 3_000)].into(),
            });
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
                "clock_ahead_ms": -2,
            })
        );
        let third = &shown["members"][2];
        assert_eq!(third["ring_percent"], 31.3);
        assert_eq!(third["reachable"], false);
        assert_eq!(third["version"], json!(null));
        assert_eq!(third["unreachable_since_ms"], 57_000);
    }

    /// Lost without it: nobody sees where a commit is going to while its copies move.
    #[test]
    fn what_is_pending_is_shown() {
        let percents = |ring| -> Vec<(f64, Option<f64>)> {
            let members = members(&survey(ring, &[])).into_iter();
            members
                .map(|m| (m.ring_percent, m.pending_percent))
                .collect()
        };
        let staged = percents(joining(founded(), &[2, 3]));
        assert_eq!(staged, [(100.0, None), (0.0, None), (0.0, None)]);
        let moving = percents(committed());
        let pending = [Some(37.5), Some(31.3), Some(31.3)];
        assert!(moving.iter().map(|(_, p)| *p).eq(pending), "{moving:?}");
    }
}
