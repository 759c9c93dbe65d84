//! Serves the routes to the application that embeds the node, without a socket.

use std::fmt::Display;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, header};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use rkv_ring::Plan;
use serde::Deserialize;

use crate::cluster::plan;
use crate::{AllowedHosts, Http, router};

/// Maximum size of a response, which is held in memory.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The fields of an error response.
#[derive(Debug, Deserialize)]
pub struct Failure {
    /// A machine-readable reason.
    pub reason: String,
    /// A human-readable description.
    pub message: String,
    /// Whether the request may have taken effect.
    pub maybe_applied: bool,
}

#[derive(Deserialize)]
struct ErrorDocument {
    error: Failure,
}

#[derive(Deserialize)]
struct StopVerdict {
    reason: Option<String>,
}

fn failure(reason: &str, message: impl Display, maybe_applied: bool) -> Failure {
    Failure {
        reason: reason.to_owned(),
        message: message.to_string(),
        maybe_applied,
    }
}

/// Executes a POST of `body`, or a GET if there is none, and returns the body of the response.
pub async fn call(http: Arc<Http>, path: &str, body: Option<String>) -> Result<String, Failure> {
    let is_post = body.is_some();
    let method = if is_post { Method::POST } else { Method::GET };
    let mut request = Request::builder().method(method).uri(path);
    if let Some(token) = http.authenticator.token() {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }
    let request = request.body(Body::from(body.unwrap_or_default()));
    let request = request.map_err(|error| failure("bad_request", error, false))?;
    let service = TowerToHyperService::new(router(http, AllowedHosts::Any));
    let Ok(response) = service.call(request).await;
    let status = response.status();
    let body = to_bytes(response.into_body(), MAX_RESPONSE_BYTES).await;
    let body = body.map_err(|error| failure("bad_answer", error, is_post))?;
    let text = String::from_utf8(body.into()).map_err(|it| failure("bad_answer", it, is_post))?;
    if status.is_success() {
        return Ok(text);
    }
    Err(match serde_json::from_str(&text) {
        Ok(ErrorDocument { error }) => error,
        Err(_) => failure("unavailable", format!("{status}: {text}"), is_post),
    })
}

/// Returns why this node must not stop now, or `None` if it may.
pub async fn stop_obstacle(http: Arc<Http>) -> Result<Option<String>, Failure> {
    let text = call(http, "/v1/cluster/can-stop", None).await?;
    let verdict = serde_json::from_str::<StopVerdict>(&text);
    Ok(verdict
        .map_err(|it| failure("bad_answer", it, false))?
        .reason)
}

/// Fails if the transfers of `plan` would fill a member's disk, or leave a service's entries behind.
#[doc(hidden)]
pub async fn check_plan(http: Arc<Http>, plan: Plan) -> Result<(), Failure> {
    let checked = plan::check_plan(&http, plan, plan::Overrides::default()).await;
    checked.map_err(|error| failure(error.reason(), error.message(), false))
}
