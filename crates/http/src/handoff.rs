//! Shows and changes the settings of transfers.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::handoff::{HandoffChange, MOST_TRANSFERS};

use super::Http;
use super::awaited::change;
use super::error::ApiError;
use super::input::Body;
use rkv_api::documents::{HandoffRequest, HandoffSetting};

/// What holds, as the ring says it: the same on every node.
fn setting(http: &Http) -> HandoffSetting {
    let host = http.engine.host();
    let view = host.view();
    let said = view.ring().handoff;
    HandoffSetting {
        ok: true,
        paused: said.paused,
        limit: host.transfers_at_once() as u64,
        limit_is_set: said.limit.is_some(),
        epoch: view.ring().epoch.0,
    }
}

/// `GET /v1/cluster/handoff`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Json<HandoffSetting> {
    Json(setting(&http))
}

fn changed(wanted: HandoffRequest) -> Result<HandoffChange, ApiError> {
    let limit = match wanted {
        HandoffRequest::Pause => return Ok(HandoffChange::Pause),
        HandoffRequest::Resume => return Ok(HandoffChange::Resume),
        HandoffRequest::Limit { limit: None } => return Ok(HandoffChange::Limit(None)),
        HandoffRequest::Limit { limit: Some(limit) } => limit,
    };
    let bounded = u16::try_from(limit).ok();
    let bounded = bounded.filter(|limit| (1..=MOST_TRANSFERS).contains(limit));
    let bounded = bounded.ok_or_else(|| {
        let text = format!(
            "the limit of transfers is 1 to {MOST_TRANSFERS}, not {limit}; to hold them all: rkv cluster handoff pause"
        );
        ApiError::usage("bad_limit", text)
    })?;
    Ok(HandoffChange::Limit(Some(bounded)))
}

/// `POST /v1/cluster/handoff`
pub(crate) async fn replace(
    State(http): State<Arc<Http>>,
    Body(wanted): Body<HandoffRequest>,
) -> Result<Json<HandoffSetting>, ApiError> {
    let wanted = changed(wanted)?;
    change(&http.engine, AdminRequest::Handoff(wanted)).await?;
    Ok(Json(setting(&http)))
}
