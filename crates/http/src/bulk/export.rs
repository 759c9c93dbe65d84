//! `GET /v1/export`: streams all keys of a keyspace as JSON lines, with no overall timeout.
//! `GET /v1/snapshot` streams several Raft keyspaces as they were at one point in time.
//!
//! The response starts before all keys have been read, so an error is sent as its last line. A
//! response that does not end with `{"next": null}` is incomplete.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use rkv_groups::export::frozen::LOST_CODE;
use rkv_ring::keyspace::DEFAULT_NAME;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::Http;
use crate::error::ApiError;
use crate::input::Params;
use crate::records::Dataset;
use crate::records::error::RecordError;
use crate::records::snapshot::Snapshot;

/// Maximum number of chunks buffered for a slow client.
const MAX_BUFFERED_CHUNKS: usize = 16;
/// Interval between checks whether the node is shutting down.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Query parameters of an export.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExportParams {
    keyspace: Option<String>,
    /// The position to resume from: a `next` value of an earlier response.
    #[serde(default)]
    from: u64,
}

/// `GET /v1/export?keyspace=K&from=N`
pub(crate) async fn show(
    State(http): State<Arc<Http>>,
    Params(params): Params<ExportParams>,
) -> Result<Response, ApiError> {
    let name = params.keyspace.as_deref().unwrap_or(DEFAULT_NAME);
    let source = Dataset::named(&http, name, None)?;
    let from = params.from;
    stream(
        http,
        move |to| async move { source.export(from, &to).await },
    )
    .await
}

/// Query parameters of a snapshot.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SnapshotParams {
    /// The names of Raft keyspaces, separated by commas.
    keyspaces: String,
}

/// `GET /v1/snapshot?keyspaces=K,L`
pub(crate) async fn snapshot(
    State(http): State<Arc<Http>>,
    Params(params): Params<SnapshotParams>,
) -> Result<Response, ApiError> {
    let snapshot = Snapshot::of(&http, &params.keyspaces)?;
    stream(http, move |to| async move { snapshot.export(&to).await }).await
}

/// Responds with the chunks that `export` sends.
async fn stream<F: Future<Output = Result<(), RecordError>> + Send + 'static>(
    http: Arc<Http>,
    export: impl FnOnce(mpsc::Sender<Bytes>) -> F,
) -> Result<Response, ApiError> {
    let permit = http.exports.admit().await?;
    let (sender, receiver) = mpsc::channel::<Bytes>(MAX_BUFFERED_CHUNKS);
    let export = export(sender.clone());
    tokio::spawn(async move {
        let _permit = permit;
        let stops = async {
            while !http.state.is_draining() {
                tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        let result = tokio::select! {
            result = export => result,
            () = sender.closed() => Ok(()),
            () = stops => Err(RecordError::Stopping),
        };
        if let Err(error) = result {
            // The client may have disconnected.
            let _ = sender.send(ApiError::from(error).into_line()).await;
        }
    });
    let chunks = futures::stream::unfold(receiver, async |mut receiver| {
        let chunk = receiver.recv().await?;
        Some((Ok::<Bytes, Infallible>(chunk), receiver))
    });
    let kind = [(header::CONTENT_TYPE, "application/x-ndjson")];
    Ok((kind, Body::from_stream(chunks)).into_response())
}

impl From<RecordError> for ApiError {
    fn from(error: RecordError) -> ApiError {
        match error {
            RecordError::Kv(error) => error.into(),
            RecordError::During(operation, cause) => ApiError::from(*cause).during(&operation),
            RecordError::NoLeader => {
                let text = "no majority of the keyspace's replicas was reached in time; nothing \
                    was applied";
                ApiError::busy("no_leader", text)
            }
            RecordError::Unknown => ApiError::timeout("the request timed out", true),
            RecordError::Refused(text) if text.starts_with(LOST_CODE) => {
                let reason = text[LOST_CODE.len()..].trim_start();
                ApiError::busy("snapshot_lost", format!("the snapshot was lost: {reason}"))
            }
            RecordError::Refused(text) => ApiError::usage("refused_command", text),
            RecordError::Stopping => ApiError::busy(
                "draining",
                "this node is shutting down; use another node or retry later",
            ),
        }
    }
}
