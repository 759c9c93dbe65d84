//! `POST /v1/watch`: a long poll for the changes of a keyspace.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use base64::Engine as _;
use rkv_api::watch::{WatchRequest, WatchResponse, WatchedChange};
use rkv_changes::{Change, ChangeKind, KeyFilter, Position};
use rkv_server::watch::{Watch, WatchError};

use super::Http;
use super::error::ApiError;
use super::input::Body;
use super::kv::{BASE64, bytes_of};

/// Maximum wait for a change. It is short, because a stopping node completes its requests.
const WAIT_MS: u64 = 2_000;

pub(crate) async fn poll(
    State(http): State<Arc<Http>>,
    Body(request): Body<WatchRequest>,
) -> Result<Json<WatchResponse>, ApiError> {
    http.node_core.join_gate().check_joined()?;
    let prefix = match (request.prefix, request.prefix_base64) {
        (None, None) => Vec::new(),
        (text, base64) => bytes_of("prefix", text, base64)?,
    };
    let after = request.after.map(|it| it.parse::<Position>()).transpose();
    let after = after.map_err(|error| ApiError::usage("bad_position", error.to_string()))?;
    let missing = || ApiError::refused("not_strong", "this node runs no Raft groups");
    let strong = http.parts.strong.clone().ok_or_else(missing)?;
    let filter = KeyFilter::Prefix(prefix.into());
    let mut watch = Watch::new(http.node_core.clone(), strong, &request.keyspace, filter)?;
    let (changes, position) = match after {
        None => (Vec::new(), watch.latest().await?),
        Some(after) => {
            let page = watch.read(after, WAIT_MS).await?;
            (page.items.iter().map(document).collect(), page.through)
        }
    };
    let position = position.to_string();
    Ok(Json(WatchResponse { changes, position }))
}

fn document(change: &Change) -> WatchedChange {
    let encode = |bytes: &[u8]| match str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(BASE64.encode(bytes))),
    };
    let ((key, key_base64), slots) = match change.kind {
        ChangeKind::Flush { slots } => ((None, None), Some((slots.0, slots.1 - 1))),
        _ => (encode(&change.key), None),
    };
    let (value, value_base64) = change.value.as_deref().map(encode).unwrap_or_default();
    WatchedChange {
        id: change.position.to_string(),
        op: change.kind.name().to_owned(),
        key,
        key_base64,
        value,
        value_base64,
        slots,
        last: change.is_last,
    }
}

impl From<WatchError> for ApiError {
    fn from(error: WatchError) -> ApiError {
        match error {
            WatchError::NotWatchable(text) => ApiError::refused("not_watchable", text),
            WatchError::Compacted(oldest) => {
                let error = rkv_changes::Error::Compacted { oldest };
                ApiError::refused("compacted", error.to_string())
            }
            WatchError::Unavailable(text) => ApiError::busy("no_leader", text),
            WatchError::Failed(text) => ApiError::refused("change_log", text),
        }
    }
}
