//! `/v1/databases` and `/v1/functions`: what imports and exports of a whole Redis server need
//! besides the keys.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rkv_api::databases::{Databases, DatabasesRequest, Libraries};
use rkv_redis::{LibraryState, RedisData};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::{AdminError, DatabaseMapping, WITH_FORMAT_2};
use rkv_server::membership::await_ring_adoption;
use serde::Deserialize;
use serde_json::{Value, json};

use super::library_guard;
use crate::Http;
use crate::awaited::change;
use crate::error::ApiError;
use crate::input::{Body, Params, Raw};

/// Query parameters of `POST /v1/functions`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct LoadParams {
    /// Whether the library may replace a different one of the same name.
    replace: bool,
    /// Whether to validate the library without storing it.
    check: bool,
}

/// Query parameters of `POST /v1/functions/delete`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct DeleteParams {
    name: Option<String>,
    all: bool,
}

pub(super) fn redis_data(http: &Http) -> Result<RedisData, ApiError> {
    http.node_core.join_gate().check_joined()?;
    let data = http.parts.redis_handle.data();
    data.ok_or_else(|| ApiError::busy("starting", "this node is starting or stopping; retry"))
}

/// Converts the text of an error reply to FUNCTION.
fn from_reply(text: String) -> ApiError {
    match text.split_once(' ') {
        Some(("ERR" | "OOM", rest)) => ApiError::usage("bad_library", rest),
        _ => ApiError::timeout(text, true),
    }
}

/// `GET /v1/databases`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Databases>, ApiError> {
    let (redis, bounds) = (redis_data(&http)?, http.node_core.bounds());
    Ok(Json(Databases {
        keyspaces: redis.databases().to_vec(),
        follows_cluster: redis.follows_cluster_databases(),
        standalone: redis.is_standalone(),
        upgraded: http.node_core.view().ring().version() >= WITH_FORMAT_2,
        functions: redis.supports_functions(),
        key_bytes: bounds.key_bytes,
        value_bytes: bounds.value_bytes,
    }))
}

/// `POST /v1/databases`
pub(crate) async fn replace(
    State(http): State<Arc<Http>>,
    Body(request): Body<DatabasesRequest>,
) -> Result<Json<Value>, ApiError> {
    let Some(mapping) = DatabaseMapping::with_first(&request.first) else {
        let text = "database 0 must be `redis-0` or `default`: for another, set redis.databases";
        return Err(ApiError::usage("bad_request", text));
    };
    http.node_core.join_gate().check_joined()?;
    if http.node_core.view().ring().is_read_only() {
        return Err(AdminError::ReadOnly.into());
    }
    let epoch = change(&http.node_core, AdminRequest::Databases(mapping)).await?;
    await_ring_adoption(&http.node_core).await;
    Ok(Json(json!({"ok": true, "epoch": epoch})))
}

/// `GET /v1/functions`
pub(crate) async fn libraries(State(http): State<Arc<Http>>) -> Result<Json<Libraries>, ApiError> {
    let sources = redis_data(&http)?.libraries().await.map_err(from_reply)?;
    let libraries_base64 = sources
        .iter()
        .map(|it| BASE64_STANDARD.encode(it))
        .collect();
    Ok(Json(Libraries { libraries_base64 }))
}

/// `POST /v1/functions/delete`
pub(crate) async fn delete_libraries(
    State(http): State<Arc<Http>>,
    Params(params): Params<DeleteParams>,
    headers: HeaderMap,
) -> Result<Json<Value>, ApiError> {
    if params.all == params.name.is_some() {
        return Err(ApiError::usage(
            "bad_parameter",
            "specify either name or all=true",
        ));
    }
    library_guard::check_request(&http, &headers).await?;
    let deleted = redis_data(&http)?.delete_libraries(params.name).await;
    deleted
        .map(|()| Json(json!({"ok": true})))
        .map_err(from_reply)
}

/// `POST /v1/functions`, whose body is the source of a library.
pub(crate) async fn load_library(
    State(http): State<Arc<Http>>,
    Params(params): Params<LoadParams>,
    headers: HeaderMap,
    Raw(source): Raw,
) -> Result<Json<Value>, ApiError> {
    library_guard::check_request(&http, &headers).await?;
    let (redis, source) = (redis_data(&http)?, source.freeze());
    let checked = redis.check_library(source.clone()).await;
    let (name, state) = checked.map_err(from_reply)?;
    if state == LibraryState::Different && !params.replace {
        let text = format!("function library '{name}' exists already");
        return Err(ApiError::refused("library_exists", text));
    } else if state != LibraryState::Stored && !params.check {
        let stored = redis.load_library(source, params.replace).await;
        stored.map_err(from_reply)?;
    }
    Ok(Json(json!({"ok": true, "name": name})))
}
