//! Pauses and resumes user-defined services, and lists, retries and drops their timers and messages.
//! `partitions` sends the requests to the replicas.

mod partitions;

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use base64::Engine as _;
use bytes::Bytes;
use rkv_api::services::{
    ChangeRequest, Commands, DEFAULT_LIMIT, ListQuery, MAX_LIMIT, PauseRequest, PauseState,
};
use rkv_messages::service::admin::{AdminOp, CommandAction, CommandId, Selection};
use rkv_ring::Slot;
use rkv_ring::cluster::AdminRequest;

use crate::Http;
use crate::awaited::change;
use crate::error::ApiError;
use crate::input::{Body, Params};
use crate::kv::BASE64;
use partitions::{Service, Sweep, describe};

/// `GET /v1/services/commands`
pub(crate) async fn list(
    State(http): State<Arc<Http>>,
    Params(query): Params<ListQuery>,
) -> Result<Json<Commands>, ApiError> {
    let limit = query.limit.unwrap_or(DEFAULT_LIMIT);
    if !(1..=MAX_LIMIT).contains(&limit) {
        let text = format!("the limit must be 1 to {MAX_LIMIT}, not {limit}");
        return Err(ApiError::usage("bad_limit", text));
    }
    let sweep = Sweep {
        action: CommandAction::List,
        is_dead_only: query.dead,
        limit,
    };
    Ok(Json(
        Service::named(&http, &query.service)?.sweep(sweep).await,
    ))
}

/// `POST /v1/services/pause`
pub(crate) async fn pause(
    State(http): State<Arc<Http>>,
    Body(request): Body<PauseRequest>,
) -> Result<Json<PauseState>, ApiError> {
    if !request.allow_unknown {
        Service::named(&http, &request.service)?;
    }
    set_paused(&http, &request.service, true).await?;
    Ok(Json(PauseState {
        ok: true,
        paused: true,
        missing: Vec::new(),
        partitions_started: 0,
    }))
}

/// `POST /v1/services/resume`
pub(crate) async fn resume(
    State(http): State<Arc<Http>>,
    Body(request): Body<PauseRequest>,
) -> Result<Json<PauseState>, ApiError> {
    let is_paused = (http.node_core.view().ring().paused_services).contains(&request.service);
    let mut state = PauseState {
        ok: true,
        paused: false,
        missing: Vec::new(),
        partitions_started: 0,
    };
    match Service::named(&http, &request.service) {
        Ok(service) => {
            state.missing = service.forget_aborts().await;
            if request.accept_data_loss {
                state.partitions_started = service.accept_loss().await?;
            }
        }
        // A paused service may have been removed from the program.
        Err(_) if is_paused => {}
        Err(error) => return Err(error),
    }
    // This node's ring may be outdated, so only a cluster that cannot pause is not asked.
    match set_paused(&http, &request.service, false).await {
        Err(error) if is_paused || !error.is_too_old() => Err(error),
        _ => Ok(Json(state)),
    }
}

async fn set_paused(http: &Http, name: &str, is_paused: bool) -> Result<(), ApiError> {
    let name = name.to_owned();
    change(
        &http.node_core,
        AdminRequest::PauseService { name, is_paused },
    )
    .await?;
    Ok(())
}

/// `POST /v1/services/retry`
pub(crate) async fn retry(
    State(http): State<Arc<Http>>,
    Body(request): Body<ChangeRequest>,
) -> Result<Json<Commands>, ApiError> {
    apply(&http, CommandAction::Retry, request).await.map(Json)
}

/// `POST /v1/services/drop`
pub(crate) async fn drop(
    State(http): State<Arc<Http>>,
    Body(request): Body<ChangeRequest>,
) -> Result<Json<Commands>, ApiError> {
    apply(&http, CommandAction::Drop, request).await.map(Json)
}

async fn apply(
    http: &Http,
    action: CommandAction,
    request: ChangeRequest,
) -> Result<Commands, ApiError> {
    let service = Service::named(http, &request.service)?;
    let (slot, op, object) = match (&request.id, request.dead, entry_of(&request)?) {
        (None, true, None) => {
            let sweep = Sweep {
                action,
                is_dead_only: true,
                limit: DEFAULT_LIMIT,
            };
            return Ok(service.sweep(sweep).await);
        }
        (Some(id), false, None) => {
            let id = id
                .parse::<CommandId>()
                .map_err(|error| ApiError::usage("bad_id", error.to_string()))?;
            let (slot, selection) = (id.slot, Selection::One(id));
            (
                slot,
                AdminOp::Commands { action, selection },
                "timer or message with this ID",
            )
        }
        (None, false, Some(key)) if action == CommandAction::Drop => (
            Slot::of(&key),
            AdminOp::DropEntry(key),
            "entry with this key",
        ),
        _ => {
            let text = "give exactly one of `id`, `dead` and, for a drop, `entry`";
            return Err(ApiError::usage("bad_selection", text));
        }
    };
    let page = service.request(slot, op).await?;
    if page.commands.is_empty() && !page.has_changed {
        let text = format!("the service '{}' has no {object}", request.service);
        return Err(ApiError::refused("not_found", text));
    }
    Ok(Commands {
        commands: page.commands.into_iter().map(describe).collect(),
        changed: 1,
        ..Commands::default()
    })
}

fn entry_of(request: &ChangeRequest) -> Result<Option<Bytes>, ApiError> {
    match (&request.entry, &request.entry_base64) {
        (entry, None) => Ok(entry.clone().map(Bytes::from)),
        (None, Some(encoded)) => match BASE64.decode(encoded) {
            Ok(key) => Ok(Some(key.into())),
            Err(error) => Err(ApiError::usage(
                "bad_base64",
                format!("`entry_base64` is invalid: {error}"),
            )),
        },
        _ => Err(ApiError::usage(
            "bad_selection",
            "give either `entry` or `entry_base64`",
        )),
    }
}
