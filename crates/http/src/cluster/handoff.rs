//! Shows and changes the handoff settings: pause state and concurrency limit.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::handoff::{HandoffChange, MAX_TRANSFERS};

use crate::Http;
use crate::awaited::change;
use crate::error::ApiError;
use crate::input::Body;
use rkv_api::documents::{HandoffRequest, HandoffSetting};

/// Returns the current settings. They are stored in the ring, so all nodes share them.
fn setting(http: &Http) -> HandoffSetting {
    let host = http.node_core.host();
    let view = host.view();
    let settings = view.ring().handoff;
    HandoffSetting {
        ok: true,
        paused: settings.paused,
        limit: host.transfers_at_once() as u64,
        limit_is_set: settings.limit.is_some(),
        epoch: view.ring().epoch.0,
    }
}

/// `GET /v1/cluster/handoff`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Json<HandoffSetting> {
    Json(setting(&http))
}

fn changed(request: HandoffRequest) -> Result<HandoffChange, ApiError> {
    let limit = match request {
        HandoffRequest::Pause => return Ok(HandoffChange::Pause),
        HandoffRequest::Resume => return Ok(HandoffChange::Resume),
        HandoffRequest::Limit { limit: None } => return Ok(HandoffChange::Limit(None)),
        HandoffRequest::Limit { limit: Some(limit) } => limit,
    };
    let bounded = u16::try_from(limit).ok();
    let bounded = bounded.filter(|limit| (1..=MAX_TRANSFERS).contains(limit));
    let bounded = bounded.ok_or_else(|| {
        let text = format!(
            "the transfer limit must be 1 to {MAX_TRANSFERS}, not {limit}; to pause all \
             transfers: rkv cluster handoff pause"
        );
        ApiError::usage("bad_limit", text)
    })?;
    Ok(HandoffChange::Limit(Some(bounded)))
}

/// `POST /v1/cluster/handoff`
pub(crate) async fn replace(
    State(http): State<Arc<Http>>,
    Body(request): Body<HandoffRequest>,
) -> Result<Json<HandoffSetting>, ApiError> {
    let request = changed(request)?;
    change(&http.node_core, AdminRequest::Handoff(request)).await?;
    Ok(Json(setting(&http)))
}
