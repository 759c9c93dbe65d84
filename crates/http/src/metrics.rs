//! The metrics for Prometheus.
//!
//! They are counters that exist anyway, read when somebody asks; other nodes are not asked, so a scrape waits for nobody.
//! Labels are words of this program and names of members, never keys. `requests`, `cluster` and `node` write one part each,
//! in the format of `text`.

mod cluster;
mod node;
mod requests;
#[cfg(test)]
pub(crate) mod strict;
mod text;

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use rkv_server::Strong;

use super::Http;
use rkv_redis::RedisFigures;
use text::Text;

/// What is told beyond what the engine knows.
#[derive(Default)]
pub struct Watched {
    /// `storage.backend`.
    pub backend: String,
    /// The Redis listener's.
    pub redis: RedisFigures,
    /// What serves strong keyspaces.
    pub strong: Option<Arc<Strong>>,
}

/// `GET /metrics`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> impl IntoResponse {
    let format = "text/plain; version=0.0.4; charset=utf-8";
    ([(header::CONTENT_TYPE, format)], written(&http))
}

fn written(http: &Http) -> String {
    let engine = &http.engine;
    let (view, report) = (engine.view(), engine.host().report());
    let mut text = Text::default();
    requests::write(engine, &mut text);
    cluster::write(&view, &report, &mut text);
    cluster::write_transfers(engine, &report, &mut text);
    node::write_redis(&http.watched.redis, &mut text);
    node::write_storage(engine, &http.watched.backend, &report, &mut text);
    node::write_keyspaces(engine, &report, &mut text);
    node::write_process(&mut text);
    text.finish()
}
