//! The `/v1/raft` routes, which inspect and control the Raft groups of a keyspace.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use rkv_api::raft::{CorrectTimeRequest, ElectRequest, MembersAction, MembersRequest, RaftStatus};
use rkv_messages::raft_control::{ControlResult, MemberChange, RaftChange};
use rkv_ring::NodeName;
use rkv_server::caller;
use rkv_server::raft::control::RaftControl;

use super::Http;
use super::error::ApiError;
use super::input::Body;

/// Default time for which a request waits for its change.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

type Response = Result<Json<RaftStatus>, ApiError>;

/// `GET /v1/raft/status/NAME`
pub(crate) async fn status(State(http): State<Arc<Http>>, Path(name): Path<String>) -> Response {
    let _permit = http.report_permits.acquire().await;
    respond(control(&http, name)?.status().await)
}

/// `POST /v1/raft/members`
pub(crate) async fn members(
    State(http): State<Arc<Http>>,
    Body(request): Body<MembersRequest>,
) -> Response {
    let nodes: Vec<NodeName> = request.nodes.iter().map(|it| it.trim().into()).collect();
    let change = match (request.action, &nodes[..]) {
        (MembersAction::Add, [node]) => MemberChange::Add(node.clone()),
        (MembersAction::Remove, [node]) => MemberChange::Remove(node.clone()),
        (MembersAction::Set, _) => MemberChange::Set(nodes.into_iter().collect()),
        (MembersAction::Reset, []) => MemberChange::Automatic,
        _ => {
            let text = "`add` and `remove` take exactly one node, and `reset` takes none";
            return Err(ApiError::usage("bad_nodes", text));
        }
    };
    let change = RaftChange::Members(change);
    apply(&http, request.keyspace, change, request.timeout_ms).await
}

/// `POST /v1/raft/elect`
pub(crate) async fn elect(
    State(http): State<Arc<Http>>,
    Body(request): Body<ElectRequest>,
) -> Response {
    let change = RaftChange::Election {
        slot: request.slot,
        candidate: request.node.map(|it| it.trim().into()),
    };
    apply(&http, request.keyspace, change, request.timeout_ms).await
}

/// `POST /v1/raft/correct-time`
pub(crate) async fn correct_time(
    State(http): State<Arc<Http>>,
    Body(request): Body<CorrectTimeRequest>,
) -> Response {
    let timeout = (request.timeout_ms).map_or(DEFAULT_TIMEOUT, Duration::from_millis);
    respond(
        control(&http, request.keyspace)?
            .correct_time(timeout)
            .await,
    )
}

async fn apply(
    http: &Http,
    keyspace: String,
    change: RaftChange,
    timeout_ms: Option<u64>,
) -> Response {
    let timeout = timeout_ms.map_or(DEFAULT_TIMEOUT, Duration::from_millis);
    respond(control(http, keyspace)?.change(change, timeout).await)
}

fn control(http: &Http, keyspace: String) -> Result<RaftControl, ApiError> {
    http.node_core.join_gate().check_joined()?;
    let missing = || ApiError::refused("not_strong", "this node runs no Raft groups");
    let strong = http.parts.strong.clone().ok_or_else(missing)?;
    Ok(RaftControl::new(http.node_core.clone(), strong, keyspace).for_caller(caller::current()))
}

fn respond(result: ControlResult) -> Response {
    result.map(Json).map_err(|failure| (*failure.error).into())
}
