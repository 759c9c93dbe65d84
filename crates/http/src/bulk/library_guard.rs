//! Rejects changes of the function libraries during a live migration, except those of its importer.
//! The importer's next snapshot, or `--abandon`, would undo them.

use axum::http::{HeaderMap, header};
use rkv_api::live_import::IMPORTER_USER_AGENT;
use rkv_resp::acl::FUNCTIONS_KEYSPACE;

use super::databases::redis_data;
use crate::Http;
use crate::error::ApiError;

/// How the `User-Agent` of an older command line starts. Its importer cannot be told from its other
/// commands, and must keep working.
const OLDER_USER_AGENT: &str = "ureq/";

/// Fails if a request with `headers` must not change the libraries now.
pub(super) async fn check_request(http: &Http, headers: &HeaderMap) -> Result<(), ApiError> {
    let agent = headers.get(header::USER_AGENT);
    let agent = agent.and_then(|value| value.to_str().ok()).unwrap_or("");
    if agent == IMPORTER_USER_AGENT || agent.starts_with(OLDER_USER_AGENT) {
        return Ok(());
    }
    check(http).await
}

/// Fails if `keyspace` holds the libraries, and they must not be restored now.
pub(super) async fn check_keyspace(http: &Http, keyspace: &str) -> Result<(), ApiError> {
    match keyspace {
        FUNCTIONS_KEYSPACE => check(http).await,
        _ => Ok(()),
    }
}

async fn check(http: &Http) -> Result<(), ApiError> {
    let checked = redis_data(http)?.check_not_importing().await;
    checked.map_err(|text| match text.strip_prefix("READONLY ") {
        Some(message) => ApiError::refused("importing", message),
        None => ApiError::busy("unavailable", text),
    })
}
