//! Handlers that change the cluster's membership and ring.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_messages::alarm::{AWAITS_REJOIN, AlarmKind};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::member::{MAX_WEIGHT, is_weight};
use rkv_ring::{AdminError, Change, NodeName, PartitionCount, Placement};
use rkv_server::GroupId;
use rkv_server::membership::convergence::shard_name;

use super::advice::Situation;
use super::plan::rebuilds;
use super::unix_ms;
use crate::Http;
use crate::awaited::{change, staged};
use crate::error::ApiError;
use crate::input::Body;
use crate::report::ClusterReport;
use rkv_api::documents::{
    Cancellation, Cancelled, Change as ChangeDocument, Cleared, CommitRequest, Committed,
    JoinRequest, LeaveRequest, MarkedDown, NodeRequest, PlacementRequest, RecoverRequest,
    Recovered, ReplaceRequest, ResizeRequest, Staged, WeightRequest, ZoneRequest,
};
use rkv_config::keys;

/// Converts a change to its API representation.
fn document(change: &Change) -> ChangeDocument {
    let mut document = ChangeDocument {
        action: String::new(),
        node: change.node().map_or_else(String::new, NodeName::to_string),
        with: change.replacement().map(NodeName::to_string),
        weight: None,
        zone: None,
        partitions: None,
        placement: None,
    };
    let action = match change {
        Change::Join { .. } => "join",
        Change::Rejoin { .. } => "rejoin",
        Change::Leave { .. } => "leave",
        Change::Remove { .. } => "remove",
        Change::Replace { .. } => "replace",
        Change::ForceReplace { .. } => "force-replace",
        Change::Weight { weight, .. } => {
            document.weight = Some(*weight);
            "weight"
        }
        Change::Zone { zone, .. } => {
            document.zone = Some(zone.clone());
            "zone"
        }
        Change::Resize { partitions } => {
            document.partitions = Some(partitions.get());
            "resize"
        }
        Change::Placement { placement } => {
            document.placement = Some(placement.to_string());
            "placement"
        }
    };
    document.action = action.to_owned();
    document
}

/// Converts changes to their API representation.
pub(crate) fn documents(changes: &[Change]) -> Vec<ChangeDocument> {
    changes.iter().map(document).collect()
}

/// Executes `request`, and returns the epoch that has the change.
async fn execute(http: &Http, request: AdminRequest) -> Result<u64, ApiError> {
    let node_core = &http.node_core;
    let result = change(node_core, request.clone()).await;
    result.map(|epoch| epoch.0).map_err(|error| {
        let (view, target) = (node_core.view(), node_core.join_gate().target_ring());
        let situation = Situation {
            me: node_core.me(),
            ring: view.ring(),
            target: target.as_deref(),
            rejects_requests: node_core.join_gate().awaits_join(),
            absent: view
                .peers()
                .filter(|it| view.is_down(it))
                .cloned()
                .collect(),
        };
        error.advised(|reason| situation.advise(&request, reason))
    })
}

/// Executes `request`, which stages the change `staged`.
async fn stage(
    http: &Http,
    request: AdminRequest,
    staged: Change,
) -> Result<Json<Staged>, ApiError> {
    Ok(Json(Staged {
        ok: true,
        epoch: execute(http, request).await?,
        staged: document(&staged),
    }))
}

/// `POST /v1/cluster/join`
pub(crate) async fn join(
    State(http): State<Arc<Http>>,
    Body(JoinRequest { peer }): Body<JoinRequest>,
) -> Result<Json<Staged>, ApiError> {
    if !is_address(&peer) {
        let message =
            format!("the peer address must be the host:port of a peer listener, not {peer:?}");
        return Err(ApiError::usage("bad_peer", message));
    }
    let node = http.node_core.me().clone();
    stage(&http, AdminRequest::Join { peer }, Change::Join { node }).await
}

fn is_address(text: &str) -> bool {
    let parts = text.rsplit_once(':');
    parts.is_some_and(|(host, port)| {
        let port = port.parse::<u16>();
        !host.is_empty() && port.is_ok_and(|port| port > 0)
    })
}

/// `POST /v1/cluster/leave`
pub(crate) async fn leave(
    State(http): State<Arc<Http>>,
    Body(LeaveRequest { node }): Body<LeaveRequest>,
) -> Result<Json<Staged>, ApiError> {
    let node = node.map_or_else(|| http.node_core.me().clone(), NodeName::from);
    let request = AdminRequest::Leave { node: node.clone() };
    stage(&http, request, Change::Leave { node }).await
}

/// `POST /v1/cluster/remove`
pub(crate) async fn remove(
    State(http): State<Arc<Http>>,
    Body(NodeRequest { node }): Body<NodeRequest>,
) -> Result<Json<Staged>, ApiError> {
    let node = NodeName::from(node);
    let request = AdminRequest::Remove { node: node.clone() };
    stage(&http, request, Change::Remove { node }).await
}

/// `POST /v1/cluster/replace`
pub(crate) async fn replace(
    State(http): State<Arc<Http>>,
    Body(ReplaceRequest { node, with, force }): Body<ReplaceRequest>,
) -> Result<Json<Staged>, ApiError> {
    let (node, with) = (NodeName::from(node), NodeName::from(with));
    let request = AdminRequest::Replace {
        node: node.clone(),
        with: with.clone(),
        force,
    };
    let change = if force {
        Change::ForceReplace { node, with }
    } else {
        Change::Replace { node, with }
    };
    stage(&http, request, change).await
}

/// `POST /v1/cluster/weight`
pub(crate) async fn weight(
    State(http): State<Arc<Http>>,
    Body(WeightRequest { node, weight }): Body<WeightRequest>,
) -> Result<Json<Staged>, ApiError> {
    if !is_weight(weight) {
        let message = format!("the weight must be above 0 and at most {MAX_WEIGHT}, not {weight}");
        return Err(ApiError::usage("bad_weight", message));
    }
    let node = NodeName::from(node);
    let request = AdminRequest::Weight {
        node: node.clone(),
        weight,
    };
    stage(&http, request, Change::Weight { node, weight }).await
}

/// `POST /v1/cluster/zone`
pub(crate) async fn zone(
    State(http): State<Arc<Http>>,
    Body(ZoneRequest { node, zone }): Body<ZoneRequest>,
) -> Result<Json<Staged>, ApiError> {
    if let Some(Err(error)) = zone.as_deref().map(keys::node_name) {
        return Err(ApiError::usage("bad_zone", format!("a zone {error}")));
    }
    let node = NodeName::from(node);
    let request = AdminRequest::Zone {
        node: node.clone(),
        zone: zone.clone(),
    };
    stage(&http, request, Change::Zone { node, zone }).await
}

/// `POST /v1/cluster/placement`
pub(crate) async fn placement(
    State(http): State<Arc<Http>>,
    Body(PlacementRequest { placement }): Body<PlacementRequest>,
) -> Result<Json<Staged>, ApiError> {
    let Some(placement) = Placement::named(&placement) else {
        let message = format!("the placement must be zones or balanced, not {placement:?}");
        return Err(ApiError::usage("bad_placement", message));
    };
    let request = AdminRequest::Placement(placement);
    stage(&http, request, Change::Placement { placement }).await
}

/// `POST /v1/cluster/resize`
pub(crate) async fn resize(
    State(http): State<Arc<Http>>,
    Body(ResizeRequest { partitions }): Body<ResizeRequest>,
) -> Result<Json<Staged>, ApiError> {
    let Ok(partitions) = PartitionCount::new(partitions) else {
        let message = format!(
            "the number of partitions must be a power of two from 8 to 16384, not {partitions}"
        );
        return Err(ApiError::usage("bad_partitions", message));
    };
    let request = AdminRequest::Resize { partitions };
    stage(&http, request, Change::Resize { partitions }).await
}

/// `POST /v1/cluster/down`
pub(crate) async fn down(
    State(http): State<Arc<Http>>,
    Body(NodeRequest { node }): Body<NodeRequest>,
) -> Result<Json<MarkedDown>, ApiError> {
    let request = AdminRequest::Down {
        node: NodeName::from(&*node),
    };
    Ok(Json(MarkedDown {
        ok: true,
        epoch: execute(&http, request).await?,
        down: node,
    }))
}

/// `POST /v1/cluster/recover`
pub(crate) async fn recover(
    State(http): State<Arc<Http>>,
    Body(body): Body<RecoverRequest>,
) -> Result<Json<Recovered>, ApiError> {
    let alarms = http.node_core.host().alarms().active();
    if let Some(alarm) = alarms.iter().find(|it| it.what == AWAITS_REJOIN) {
        let message = format!("{}: {}", alarm.what, alarm.remedy);
        return Err(ApiError::refused("not_member", message));
    }
    if body.without.is_empty() {
        return recover_strong(&http, body.accept_data_loss).await;
    }
    let request = AdminRequest::Recover {
        without: body.without.iter().map(|it| it.as_str().into()).collect(),
        accepted: body.accept_data_loss,
        wall_ms: unix_ms(),
    };
    let epoch = match execute(&http, request).await {
        Err(preview) if preview.is_data_loss() => {
            let warnings = survivor_warnings(&ClusterReport::take(&http).await?);
            return Err(preview.after(&warnings));
        }
        result => result?,
    };
    Ok(Json(Recovered {
        ok: true,
        epoch,
        without: body.without,
    }))
}

/// Describes the data that the survivors lack. The ring takes their replicas to be complete.
fn survivor_warnings(cluster_report: &ClusterReport) -> Vec<String> {
    let (ring, reports) = (cluster_report.ring(), &cluster_report.reports);
    let incomplete = ring.partitions.partitions().filter(|partition| {
        let mut owners = ring.row(*partition).iter().filter_map(|it| reports.get(it));
        owners.all(|owner| {
            (owner.copies.iter())
                .any(|it| it.copy.partition == *partition && !it.whole && !it.counting)
        })
    });
    let mut warnings = Vec::new();
    if let count @ 1.. = incomplete.count() {
        warnings.push(format!(
            "no survivor has a complete replica of {count} of {} partitions, so any or all of \
             their keys would read as missing",
            ring.partitions.get()
        ));
    }
    for node in reports.keys().filter(|it| *it != cluster_report.view.me()) {
        let mut alarms = cluster_report.alarms_of(node);
        let damage = alarms.find(|it| it.cause == AlarmKind::DataCorrupt);
        warnings.extend(damage.map(|it| format!("the survivor {node} is damaged ({})", it.what)));
    }
    warnings
}

/// Recovers the Raft keyspaces that have lost a majority of their replicas although no member is
/// missing. They continue from the remaining replicas.
async fn recover_strong(http: &Http, is_accepted: bool) -> Result<Json<Recovered>, ApiError> {
    let cluster_report = ClusterReport::take(http).await?;
    let reports = cluster_report
        .reports
        .values()
        .flat_map(|report| &report.groups);
    let lost: BTreeSet<GroupId> = reports.filter(|it| it.is_lost).map(|it| it.group).collect();
    let Some(strong) = http.parts.strong.as_ref().filter(|_| !lost.is_empty()) else {
        let message = "`without` must name the permanently lost nodes; no reachable node \
            reports a Raft keyspace that has lost a majority of its replicas";
        return Err(ApiError::usage("missing_field", message.to_owned()));
    };
    if !is_accepted {
        let is_lost = |number: u64| lost.iter().any(|group| group.number == number);
        let named = cluster_report
            .strong()
            .filter(|strong| is_lost(strong.group));
        let losses = named.map(|strong| {
            let label = shard_name(strong.name, (strong.slots.0, strong.end_after_merge));
            let label = label.trim_end_matches(',');
            format!(
                "Raft keyspace {label} has lost a majority of its replicas and will continue \
                 from the most up-to-date one; the latest acknowledged writes may be lost"
            )
        });
        let losses = losses.collect();
        return Err(AdminError::DataLoss { losses }.into());
    }
    strong.accept_loss(lost);
    Ok(Json(Recovered {
        ok: true,
        epoch: cluster_report.ring().epoch.0,
        without: Vec::new(),
    }))
}

/// `POST /v1/cluster/cancel`
pub(crate) async fn cancel(State(http): State<Arc<Http>>) -> Result<Json<Cancellation>, ApiError> {
    let before = http.node_core.view();
    let result = Cancelled {
        ok: true,
        cancelled: rkv_ring::moves::transfers(before.ring()).len() as u64,
        epoch: change(&http.node_core, AdminRequest::Cancel).await?.0,
    };
    let resume = rkv_ring::remedy::resume(before.ring());
    Ok(Json(Cancellation { result, resume }))
}

/// `POST /v1/cluster/commit`
///
/// Without a plan ID, looks up the staged plan and commits it by ID, so that the response describes
/// exactly what was committed.
pub(crate) async fn commit(
    State(http): State<Arc<Http>>,
    Body(CommitRequest { plan }): Body<CommitRequest>,
) -> Result<Json<Committed>, ApiError> {
    let node_core = &http.node_core;
    let now = staged(node_core).await?;
    let transfers = now.as_ref().map_or(0, |now| {
        now.transfers.len() + rebuilds(node_core.view().ring(), now).len()
    });
    let plan = plan.or(now.map(|now| now.id));
    let request = AdminRequest::Commit {
        plan: plan.clone(),
        wall_ms: unix_ms(),
    };
    Ok(Json(Committed {
        ok: true,
        epoch: execute(&http, request).await?,
        plan: plan.unwrap_or_default(),
        transfers: transfers as u64,
    }))
}

/// `POST /v1/cluster/clear`
pub(crate) async fn clear(State(http): State<Arc<Http>>) -> Result<Json<Cleared>, ApiError> {
    let was = staged(&http.node_core).await?;
    Ok(Json(Cleared {
        ok: true,
        epoch: change(&http.node_core, AdminRequest::Clear).await?.0,
        cleared: was.map_or(Vec::new(), |was| documents(&was.changes)),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_address_requires_host_and_port() {
        for good in ["127.0.0.1:8199", "node1.example:7379", "[::1]:7379"] {
            assert!(is_address(good), "{good}");
        }
        for bad in [
            "",
            "node1",
            "127.0.0.1",
            ":8199",
            "node1:",
            "node1:0",
            "node1:70000",
            "a:b",
        ] {
            assert!(!is_address(bad), "{bad}");
        }
    }
}
