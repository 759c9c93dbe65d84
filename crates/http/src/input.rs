//! Extractors for the query parameters and body of a request.
//!
//! A body is parsed as JSON regardless of its content type, and an empty body counts as `{}`. Parse
//! failures use the standard error response.

use std::sync::Arc;

use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use axum::http::request::Parts;
use bytes::BytesMut;
use futures::StreamExt as _;
use serde::de::DeserializeOwned;

use super::Http;
use super::error::ApiError;

/// Maximum number of excess bytes to read and discard from an oversized body. A client that is
/// still sending would not read the error response.
const MAX_DISCARDED_BYTES: usize = 64 << 20;

/// A JSON request body.
pub(crate) struct Body<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequest<Arc<Http>> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, http: &Arc<Http>) -> Result<Body<T>, ApiError> {
        let Raw(bytes) = Raw::from_request(request, http).await?;
        parse(&bytes).map(Body)
    }
}

/// An unparsed request body.
pub(crate) struct Raw(pub(crate) BytesMut);

impl FromRequest<Arc<Http>> for Raw {
    type Rejection = ApiError;

    async fn from_request(request: Request, http: &Arc<Http>) -> Result<Raw, ApiError> {
        Raw::up_to(http.body_bytes(), request, http).await
    }
}

impl Raw {
    /// Reads a body of at most `max_bytes`.
    pub(crate) async fn up_to(
        max_bytes: usize,
        request: Request,
        http: &Http,
    ) -> Result<Raw, ApiError> {
        let within = http.timeouts.body;
        let read = tokio::time::timeout(within, read(request.into_body(), max_bytes));
        let late = |_| {
            let text = format!("the body did not arrive within {} s", within.as_secs_f64());
            ApiError::usage("slow_body", text)
        };
        read.await.map_err(late)?.map(Raw)
    }
}

/// Reads a body without keeping it, so that a client that is still sending receives the response.
pub(crate) async fn discard_body(body: axum::body::Body, http: &Http) {
    let _ = tokio::time::timeout(http.timeouts.body, read(body, 0)).await;
}

async fn read(body: axum::body::Body, max_bytes: usize) -> Result<BytesMut, ApiError> {
    let mut body = body.into_data_stream();
    let (mut kept, mut read) = (BytesMut::new(), 0);
    while let Some(chunk) = body.next().await {
        let chunk = chunk.map_err(|error| {
            ApiError::usage("bad_body", format!("the body cannot be read: {error}"))
        })?;
        read += chunk.len();
        if read <= max_bytes {
            kept.extend_from_slice(&chunk);
        } else if read > max_bytes + MAX_DISCARDED_BYTES {
            break;
        } else {
            kept.clear();
        }
    }
    if read > max_bytes {
        let text = format!("the body has more than {max_bytes} bytes; see limits.value_bytes");
        return Err(ApiError::usage("bad_body", text));
    }
    Ok(kept)
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    let bytes = if bytes.is_empty() { b"{}" } else { bytes };
    serde_json::from_slice(bytes)
        .map_err(|error| ApiError::usage("bad_body", format!("the body cannot be read: {error}")))
}

/// The query parameters.
pub(crate) struct Params<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Params<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Params<T>, ApiError> {
        let Query(params) = Query::try_from_uri(&parts.uri)
            .map_err(|error| ApiError::usage("bad_parameter", error.body_text()))?;
        Ok(Params(params))
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Commit {
        plan: Option<String>,
    }

    /// Verifies that a misspelled `plan` field cannot turn into an unconditional commit.
    #[test]
    fn empty_body_is_accepted_and_unknown_fields_are_rejected() {
        assert_eq!(parse::<Commit>(b""), Ok(Commit { plan: None }));
        let plan = Some("ab".to_owned());
        assert_eq!(parse::<Commit>(br#"{"plan":"ab"}"#), Ok(Commit { plan }));
        for bad in [&br#"{"plam":"ab"}"#[..], b"plan=ab", b"{", b"[]x"] {
            assert!(parse::<Commit>(bad).is_err());
        }
    }
}
