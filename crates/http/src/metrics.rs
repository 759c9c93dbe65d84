//! Prometheus metrics.
//!
//! A scrape reads existing local counters and never waits for other nodes. Labels contain fixed
//! words and the names of members, keyspaces, services and users, never keys. `requests`,
//! `services`, `cluster`, `background`, `logins`, `memory`, `raft`, `integrity`, `change_logs`,
//! `last_backup` and `node` each write one group of metrics with the encoder in `text`.

mod background;
mod change_logs;
mod cluster;
mod integrity;
mod last_backup;
mod logins;
mod memory;
mod node;
mod raft;
mod requests;
mod services;
#[cfg(test)]
pub(crate) mod strict;
mod text;

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use rkv_server::Strong;
use rkv_server::process::ResidentMemory;
use rkv_server::settings::memory_budget::MemoryBudget;

use super::Http;
use crate::telemetry::secrets::Listeners;
use rkv_redis::RedisMetrics;
use text::Text;

/// Parts of the node, other than the node core, that the handlers query.
#[derive(Default)]
pub struct NodeParts {
    /// `storage.backend`.
    pub backend: String,
    /// The statistics of the Redis listener.
    pub redis: RedisMetrics,
    /// The Redis databases and function libraries.
    pub redis_handle: rkv_redis::RedisHandle,
    /// The groups that serve Raft keyspaces.
    pub strong: Option<Arc<Strong>>,
    /// Continuous backup.
    pub backup: Option<Arc<rkv_backup::service::BackupService>>,
    /// Starts compactions.
    pub compactor: Option<Arc<rkv_server::Compactor>>,
    /// Changes the cluster's role.
    pub standby: Option<Arc<rkv_server::standby::Standby>>,
    /// Starts scrubs.
    pub scrubber: Option<Arc<rkv_server::Scrubber>>,
    /// The channel to the other members' history and slow logs.
    pub telemetry: Option<Arc<rkv_server::TelemetryPeers>>,
    /// The connections to the other members.
    pub transport: Option<Arc<rkv_wire::tcp::TcpTransport>>,
    /// `limits.memory_budget_bytes` and its parts.
    pub memory: MemoryBudget,
}

/// `GET /metrics`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> impl IntoResponse {
    let format = "text/plain; version=0.0.4; charset=utf-8";
    let resident = memory::measure_resident().await;
    ([(header::CONTENT_TYPE, format)], render(&http, resident))
}

fn render(http: &Http, resident: Option<ResidentMemory>) -> String {
    let node_core = &http.node_core;
    let (view, report) = (node_core.view(), node_core.host().report());
    let mut text = Text::default();
    requests::write(node_core, &mut text);
    services::write(&node_core.host().service_metrics(), &mut text);
    cluster::write(&view, &report, &mut text);
    cluster::write_transfers(node_core, &report, &mut text);
    background::write(node_core, &mut text);
    node::write_redis(&http.parts.redis, &mut text);
    logins::write(&Listeners::of(http), &mut text);
    node::write_storage(node_core, &http.parts.backend, &report, &mut text);
    node::write_keyspaces(node_core, &report, &mut text);
    integrity::write(view.me(), &report, &mut text);
    change_logs::write(&report, &mut text);
    last_backup::write(http.last_backup.times(), &mut text);
    raft::write(&view, &report, &mut text);
    if let Some(strong) = &http.parts.strong {
        raft::write_totals(node_core, strong, &mut text);
    }
    memory::write(http, &mut text);
    if let Some(resident) = resident {
        memory::write_resident(resident, &mut text);
    }
    node::write_times(&report, &mut text);
    node::write_process(&mut text);
    text.finish()
}
