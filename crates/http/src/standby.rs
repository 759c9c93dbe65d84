//! The `/v1/standby` routes. A command returns once its phase is stored; the status shows the rest.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_changes::Error;
use rkv_server::membership::await_ring_adoption;
use rkv_server::standby::{Role, Standby, StandbyStatus};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Http;
use super::error::ApiError;
use super::input::Body;
use super::report::{ClusterReport, change_logs};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FollowRequest {
    address: String,
    #[serde(default)]
    discard_data: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PromoteRequest {
    #[serde(default)]
    accept_data_loss: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EmptyRequest {}

type Accepted = Result<Json<Value>, ApiError>;

/// `GET /v1/standby`
pub(crate) async fn status(State(http): State<Arc<Http>>) -> Result<Json<StandbyStatus>, ApiError> {
    let mut status = standby(&http)?.status().await.map_err(convert)?;
    match status.role {
        Role::Standby => add_activity(&mut status, &ClusterReport::take(&http).await?),
        // The caller may next write through any node.
        Role::Primary => await_ring_adoption(&http.node_core).await,
        Role::Deposed | Role::Changing => {}
    }
    Ok(Json(status))
}

/// Adds the progress and the errors that only the node of each mirror knows.
fn add_activity(status: &mut StandbyStatus, report: &ClusterReport) {
    for log in change_logs::all(report) {
        let keyspace = status
            .keyspaces
            .iter_mut()
            .find(|it| it.name == log.keyspace);
        let mirror = log.consumers.into_iter().find(|it| !it.is_backup());
        if let Some((keyspace, mirror)) = keyspace.zip(mirror)
            && keyspace.lag_ms != Some(0)
        {
            keyspace.activity = mirror.activity.or(keyspace.activity.take());
            keyspace.error = keyspace
                .error
                .take()
                .or(mirror.error.filter(|_| status.error.is_none()));
        }
    }
}

/// `POST /v1/standby/follow`
pub(crate) async fn follow(
    State(http): State<Arc<Http>>,
    Body(request): Body<FollowRequest>,
) -> Accepted {
    let address = request.address.trim();
    let is_valid = |(host, port): (&str, &str)| {
        !host.is_empty() && !host.contains(['/', ',']) && port.parse::<u16>().is_ok()
    };
    if !address.rsplit_once(':').is_some_and(is_valid) {
        let text =
            format!("expected a node's peer address, such as 10.0.0.1:7379, not {address:?}");
        return Err(ApiError::usage("bad_address", text));
    }
    accepted(
        &http,
        standby(&http)?.follow(address, request.discard_data).await,
    )
    .await
}

/// `POST /v1/standby/switchover`
pub(crate) async fn switchover(State(http): State<Arc<Http>>, _: Body<EmptyRequest>) -> Accepted {
    accepted(&http, standby(&http)?.switch_over().await).await
}

/// `POST /v1/standby/promote`
pub(crate) async fn promote(
    State(http): State<Arc<Http>>,
    Body(request): Body<PromoteRequest>,
) -> Accepted {
    if !request.accept_data_loss {
        let text = "a promotion loses the writes that have not been applied, and empties keyspaces \
                    with an incomplete copy; emptying redis:users restores the configured \
                    users and passwords. Make sure that the primary is stopped, and retry with \
                    --accept-data-loss";
        return Err(ApiError::refused("data_loss", text));
    }
    accepted(&http, standby(&http)?.promote().await).await
}

/// `POST /v1/standby/drop`
pub(crate) async fn drop(State(http): State<Arc<Http>>, _: Body<EmptyRequest>) -> Accepted {
    accepted(&http, standby(&http)?.drop_standby().await).await
}

fn standby(http: &Http) -> Result<&Standby, ApiError> {
    http.node_core.join_gate().check_joined()?;
    let missing = || ApiError::refused("not_strong", "this node runs no Raft groups");
    http.parts.standby.as_deref().ok_or_else(missing)
}

async fn accepted(http: &Http, result: Result<(), Error>) -> Accepted {
    result.map_err(convert)?;
    await_ring_adoption(&http.node_core).await;
    Ok(Json(
        json!({ "epoch": http.node_core.view().ring().epoch.0 }),
    ))
}

fn convert(error: Error) -> ApiError {
    match error {
        Error::Unavailable(text) => ApiError::timeout(text, true),
        error => ApiError::refused("standby", error.to_string()),
    }
}
