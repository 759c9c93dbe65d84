//! `GET /v1/export`: all keys of a keyspace as lines of JSON, for as long as that takes.
//!
//! The answer begins before it is known whether all can be read. So an error is its last line, and what ends without `{"next": null}` is not
//! whole.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use rkv_ring::keyspace::DEFAULT_NAME;
use serde::Deserialize;
use tokio::sync::mpsc;

use super::Http;
use super::error::ApiError;
use super::input::Params;
use crate::records::keyspace::{Keyspace, Trouble};

/// Chunks that wait for a slow client.
const AHEAD: usize = 16;
/// How often it is looked whether the node is to stop.
const LOOK: Duration = Duration::from_millis(100);

/// Of which keyspace, and from where on.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
    keyspace: Option<String>,
    /// What an earlier answer gave as `next`.
    #[serde(default)]
    from: u64,
}

/// `GET /v1/export?keyspace=K&from=N`
pub(crate) async fn show(
    State(http): State<Arc<Http>>,
    Params(wanted): Params<Wanted>,
) -> Result<Response, ApiError> {
    let name = wanted.keyspace.as_deref().unwrap_or(DEFAULT_NAME);
    let keyspace = Keyspace::named(&http.engine, http.watched.strong.as_ref(), name)?;
    let (tell, told) = mpsc::channel::<Bytes>(AHEAD);
    tokio::spawn(async move {
        let stops = async {
            while !http.state.is_draining() {
                tokio::time::sleep(LOOK).await;
            }
        };
        let ended = tokio::select! {
            ended = keyspace.tell(wanted.from, &tell) => ended,
            () = stops => Err(Trouble::Stopping),
        };
        if let Err(trouble) = ended {
            // Its client may be gone.
            let _ = tell.send(ApiError::from(trouble).into_line()).await;
        }
    });
    let chunks = futures::stream::unfold(told, async |mut told| {
        let chunk = told.recv().await?;
        Some((Ok::<Bytes, Infallible>(chunk), told))
    });
    let kind = [(header::CONTENT_TYPE, "application/x-ndjson")];
    Ok((kind, Body::from_stream(chunks)).into_response())
}

impl From<Trouble> for ApiError {
    fn from(trouble: Trouble) -> ApiError {
        match trouble {
            Trouble::Kv(error) => error.into(),
            Trouble::NoLeader => {
                let text = "no majority of the keyspace's replicas was reached in time; nothing was applied";
                ApiError::again("no_leader", text)
            }
            Trouble::Unknown => ApiError::timeout("no answer came in time", true),
            Trouble::Refused(text) => ApiError::usage("refused_command", text),
            Trouble::Stopping => ApiError::again(
                "draining",
                "this node is about to stop; ask another, or again later",
            ),
        }
    }
}
