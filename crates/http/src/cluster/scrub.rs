//! Starts a scrub on all members, and reports their scrubs and the replicas that they rebuild.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_api::scrub::{
    DEFAULT_BYTES_PER_S, MIN_BYTES_PER_S, NodeScrub, Rebuilding, ScrubPass, ScrubPhase,
    ScrubRequest, ScrubStarted, ScrubState, Scrubs,
};
use rkv_messages::message::{ReplicaState, Report};
use rkv_messages::raft_status::ReplicaRole;
use rkv_messages::scrub::ScrubReport;
use rkv_ring::NodeName;
use rkv_vnode::service::ping::PING;

use crate::Http;
use crate::error::ApiError;
use crate::input::Body;
use crate::report::ClusterReport;

/// `GET /v1/cluster/scrub`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Scrubs>, ApiError> {
    let nodes = scrubs(&ClusterReport::take(&http).await?, ScrubReport::requested);
    Ok(Json(Scrubs { nodes }))
}

/// `POST /v1/cluster/scrub`
pub(crate) async fn start(
    State(http): State<Arc<Http>>,
    Body(request): Body<ScrubRequest>,
) -> Result<Json<ScrubStarted>, ApiError> {
    let Some(scrubber) = &http.parts.scrubber else {
        let message = "this node runs without a scrubber".to_owned();
        return Err(ApiError::usage("no_scrubber", message));
    };
    let bytes_per_s = request.bytes_per_s.unwrap_or(DEFAULT_BYTES_PER_S);
    if bytes_per_s < MIN_BYTES_PER_S {
        let message = format!("the rate must be at least {MIN_BYTES_PER_S} bytes per second");
        return Err(ApiError::usage("bad_rate", message));
    }
    let members = scrubs(&ClusterReport::take(&http).await?, ScrubReport::requested);
    let number = number(&members, request.number)?;
    // Only a member that has reported on its scrubber can decode the request.
    for member in members.iter().filter(|it| it.interval_s.is_some()) {
        scrubber.request(&member.node.as_str().into(), number, bytes_per_s);
    }
    Ok(Json(ScrubStarted { ok: true, number }))
}

/// Returns the number of a new scrub, or checks that of a repeated one.
fn number(members: &[NodeScrub], repeated: Option<u64>) -> Result<u64, ApiError> {
    let numbers = members
        .iter()
        .filter_map(|it| Some(it.pass.as_ref()?.number));
    let next = numbers.max().unwrap_or(0) + 1;
    match repeated.unwrap_or(next) {
        number if (1..=next).contains(&number) => Ok(number),
        number => {
            let message = format!("there is no scrub {number}; omit the number to start one");
            Err(ApiError::usage("bad_number", message))
        }
    }
}

/// Returns the running or last pass of each member, whether it is periodic or requested.
pub(crate) fn latest(cluster_report: &ClusterReport) -> Vec<NodeScrub> {
    scrubs(cluster_report, |report| report.pass.as_ref())
}

fn scrubs(
    cluster_report: &ClusterReport,
    select: fn(&ScrubReport) -> Option<&ScrubPass>,
) -> Vec<NodeScrub> {
    let member_status = |node: &NodeName| {
        let report = cluster_report.reports.get(node);
        let scrub = report.and_then(|it| it.store.as_ref()?.scrub.as_ref());
        let pass = scrub.and_then(select);
        let state = match pass {
            None if report.is_none() => ScrubState::Unreachable,
            None if scrub.is_none() => ScrubState::TooOld,
            None => ScrubState::Idle,
            Some(pass) if pass.phase != ScrubPhase::Ended => ScrubState::Running,
            Some(pass) if pass.error.is_some() => ScrubState::Failed,
            Some(_) => ScrubState::Done,
        };
        let ahead_ms = cluster_report.clock_ahead_ms(node);
        let completed_ms = scrub.and_then(|it| it.completed_ms);
        NodeScrub {
            node: node.to_string(),
            state,
            pass: pass.cloned(),
            completed_ms: completed_ms.map(|ms| ms.saturating_add_signed(-ahead_ms)),
            overdue: scrub.is_some_and(|it| it.is_overdue),
            interval_s: scrub.map(|it| it.interval_s),
        }
    };
    cluster_report.joined_members().map(member_status).collect()
}

/// Returns a warning for each member whose scrub has failed or is overdue.
pub(crate) fn warnings(members: &[NodeScrub]) -> impl Iterator<Item = String> {
    members.iter().filter_map(|member| {
        let node = &member.node;
        match member.pass.as_ref().and_then(|pass| pass.error.as_ref()) {
            Some(error) => Some(format!("{node}: its last scrub {error}")),
            None if member.overdue => Some(format!(
                "{node}: its scrub is overdue; run `rkv cluster scrub`, and raise \
                 storage.scrub_bytes_per_s if a pass takes longer than storage.scrub_interval_s"
            )),
            None => None,
        }
    })
}

/// Counts the replicas that a node is rebuilding.
pub(crate) fn rebuilding_on(node: &NodeName, report: &Report) -> Rebuilding {
    let replicas = report.copies.iter().filter(|it| it.copy.service != PING);
    let replicas = replicas.filter(|it| it.state == ReplicaState::CatchingUp);
    let raft_replicas = report.groups.iter().filter(|group| {
        // A node that has lost its store joins its groups again as a learner.
        let role = group.raft.as_ref().map(|raft| raft.role);
        group.has_lost_state || role == Some(ReplicaRole::Learner)
    });
    Rebuilding {
        node: node.to_string(),
        partitions: BTreeSet::from_iter(replicas.map(|it| it.copy.partition)).len() as u64,
        raft_replicas: raft_replicas.count() as u64,
    }
}

/// Returns the members that are rebuilding any replica.
pub(crate) fn rebuilding(cluster_report: &ClusterReport) -> Vec<Rebuilding> {
    let all = (cluster_report.reports.iter()).map(|(node, report)| rebuilding_on(node, report));
    all.filter(|it| it.partitions + it.raft_replicas > 0)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture::*;

    fn with_scrub(report: ClusterReport, node: &str, scrub: ScrubReport) -> ClusterReport {
        with_report(report, node, |it| {
            it.store.get_or_insert_default().scrub = Some(scrub);
        })
    }

    #[test]
    fn members_are_listed_with_their_requested_or_latest_pass() {
        let requested = ScrubPass {
            number: 3,
            phase: ScrubPhase::Ended,
            ..ScrubPass::default()
        };
        let scrub = ScrubReport {
            pass: Some(ScrubPass::default()),
            earlier_request: Some(requested),
            is_overdue: true,
            ..ScrubReport::default()
        };
        let report = with_scrub(healthy_report(cluster(4), &["node4"]), "node1", scrub);
        let report = with_scrub(report, "node2", ScrubReport::default());
        let members = scrubs(&report, ScrubReport::requested);
        let states = Vec::from_iter(members.iter().map(|it| it.state));
        let expected = serde_json::json!(["done", "idle", "too_old", "unreachable"]);
        assert_eq!(json(&states), expected);
        assert_eq!(latest(&report)[0].state, ScrubState::Running);
        assert_eq!(warnings(&members).count(), 1);

        assert_eq!(number(&members, None), Ok(4));
        assert_eq!(number(&members, Some(3)), Ok(3));
        assert!(number(&members, Some(0)).is_err() && number(&members, Some(5)).is_err());
    }
}
