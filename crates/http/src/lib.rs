//! The HTTP listener of a node: health checks, metrics, the dashboard, and the `/v1` API that the
//! command line calls. `HTTP.md` documents the routes; scripts may rely on their JSON.
//!
//! Handlers query the node core and build a JSON document from the result. Cluster documents are
//! pure functions of a `ClusterReport`, so they can be tested without I/O. With `http.token` set,
//! `/v1` and `/metrics` require it.
//!
//! Modules in reading order:
//!
//! - `listener`, `stream`: accept connections and time them out
//! - `hosts`, `auth`: the `Host` check and authentication
//! - `input`, `error`: request parsing and the error format
//! - `awaited`: waits for the node core's callbacks
//! - `cluster_report`: collects the members' reports; `strong`, `alarms`, `busiest` and `hot_keys`
//!   derive shard status, alarms and request rates from them
//! - `health`, `readiness`: the health checks
//! - `status`, `members`, `settled`, `plan`, `ring`, `transfers`, `can_stop`, `repair`: one
//!   document each
//! - `change`: membership changes; `bootstrap`: confirms a new cluster
//! - `handoff`, `ping`, `kv`, `keyspaces`, `raft`, `faults`: the routes of those names
//! - `live_import`: the replication stream of a Redis server
//! - `upgrade`, `compact`: the data format, and compaction of the members' stores
//! - `scrub`: the members' scrubs, and the replicas that they rebuild
//! - `databases`: the keyspaces of the Redis databases, and the function libraries
//! - `export`, `import`: all keys of a keyspace, read and written through `records`
//! - `rdb_export`: a snapshot of the Redis databases as an RDB file, for the Redis listener
//! - `history`, `slow_log`: the last hour and the slow commands of all members, which `telemetry`
//!   records and exchanges
//! - `metrics`, `dashboard`: Prometheus metrics and the web page
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

mod alarms;
mod auth;
mod awaited;
mod bootstrap;
mod busiest;
mod can_stop;
mod change;
mod cluster_report;
mod compact;
mod dashboard;
mod databases;
mod error;
mod export;
mod faults;
mod handoff;
mod health;
mod history;
mod hosts;
mod hot_keys;
mod import;
mod input;
mod keyspaces;
mod kv;
mod listener;
mod live_import;
mod members;
mod metrics;
mod ping;
mod plan;
mod raft;
mod rdb_export;
mod readiness;
mod records;
mod redis_settings;
mod repair;
mod ring;
mod scrub;
mod settings_drift;
mod settled;
mod slow_log;
mod status;
mod stream;
mod strong;
mod telemetry;
#[cfg(test)]
mod tests;
mod transfers;
mod upgrade;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};
use rkv_kv::NodeCore;
use tokio::sync::Semaphore;

pub use faults::FaultsHandle;
pub use health::NodeState;
pub use hosts::AllowedHosts;
pub use listener::{Timeouts, serve};
pub use metrics::NodeParts;
pub use rdb_export::serve_rdb_exports;
pub use telemetry::run_telemetry;

use error::ApiError;
use records::admission::Admission;

/// Maximum number of cluster reports collected concurrently. Each one queries every member.
const MAX_CONCURRENT_REPORTS: usize = 4;

/// The state that all handlers share.
pub struct Http {
    engine: Arc<NodeCore>,
    /// `http.token`; `None` disables authentication.
    token: Option<String>,
    /// Set only with `--faults`.
    faults: Option<FaultsHandle>,
    state: Arc<NodeState>,
    watched: NodeParts,
    patience: Timeouts,
    report_permits: Semaphore,
    imports: Admission,
    exports: Admission,
    readiness: readiness::ReadinessCache,
    busiest: busiest::Busiest,
    telemetry: telemetry::Telemetry,
}

impl Http {
    /// Creates the handler state of one node.
    pub fn new(
        engine: Arc<NodeCore>,
        token: Option<String>,
        faults: Option<FaultsHandle>,
        state: Arc<NodeState>,
        watched: NodeParts,
        patience: Timeouts,
    ) -> Arc<Http> {
        Arc::new(Http {
            imports: Admission::new("imports", watched.memory.bulk_requests),
            exports: Admission::new("exports", watched.memory.bulk_requests),
            engine,
            token,
            faults,
            state,
            watched,
            patience,
            report_permits: Semaphore::new(MAX_CONCURRENT_REPORTS),
            busiest: busiest::Busiest::default(),
            telemetry: telemetry::Telemetry::default(),
            readiness: readiness::ReadinessCache::default(),
        })
    }

    /// Returns the maximum size of a request body, allowing for base64 and JSON escapes.
    fn body_bytes(&self) -> usize {
        let bounds = self.engine.bounds();
        2 * (bounds.key_bytes + bounds.value_bytes) + (64 << 10)
    }
}

/// Returns all routes, for requests whose `Host` is among `hosts`.
pub fn router(http: Arc<Http>, hosts: AllowedHosts) -> Router {
    let v1 = Router::new()
        .route("/status", get(status::show))
        .route("/history", get(history::show))
        .route("/slowlog", get(slow_log::show))
        .route("/cluster/members", get(members::show))
        .route("/cluster/status", get(settled::show))
        .route("/cluster/plan", get(plan::show))
        .route("/cluster/ring", get(ring::show))
        .route("/cluster/transfers", get(transfers::show))
        .route("/cluster/can-stop", get(can_stop::show))
        .route("/cluster/repair", get(repair::show).post(repair::begin))
        .route("/cluster/join", post(change::join))
        .route("/cluster/leave", post(change::leave))
        .route("/cluster/remove", post(change::remove))
        .route("/cluster/replace", post(change::replace))
        .route("/cluster/down", post(change::down))
        .route("/cluster/weight", post(change::weight))
        .route("/cluster/zone", post(change::zone))
        .route("/cluster/resize", post(change::resize))
        .route("/cluster/cancel", post(change::cancel))
        .route("/cluster/recover", post(change::recover))
        .route("/cluster/commit", post(change::commit))
        .route("/cluster/upgrade", post(upgrade::upgrade))
        .route("/cluster/compact", get(compact::show).post(compact::start))
        .route("/cluster/scrub", get(scrub::show).post(scrub::start))
        .route("/cluster/bootstrap", post(bootstrap::bootstrap))
        .route("/cluster/clear", post(change::clear))
        .route(
            "/cluster/handoff",
            get(handoff::show).post(handoff::replace),
        )
        .route("/keyspaces", get(keyspaces::list))
        .route("/keyspaces/{name}", get(keyspaces::show))
        .route(
            "/keyspaces/create",
            post(keyspaces::create).get(keyspaces::show_reserved_name),
        )
        .route(
            "/keyspaces/set",
            post(keyspaces::set).get(keyspaces::show_reserved_name),
        )
        .route(
            "/keyspaces/drop",
            post(keyspaces::drop).get(keyspaces::show_reserved_name),
        )
        .route("/raft/status/{name}", get(raft::status))
        .route("/raft/members", post(raft::members))
        .route("/raft/elect", post(raft::elect))
        .route("/raft/correct-time", post(raft::correct_time))
        .route("/ping", post(ping::ping))
        .route("/kv/get", post(kv::get))
        .route("/kv/put", post(kv::put))
        .route("/kv/delete", post(kv::delete))
        .route("/functions/delete", post(databases::delete_libraries))
        .route("/import/position", get(live_import::position))
        .route("/import/step", post(live_import::step))
        .route("/databases", get(databases::show))
        .route(
            "/functions",
            get(databases::libraries).post(databases::load_library),
        )
        .route("/export", get(export::show))
        .route("/snapshot", get(export::snapshot))
        .route("/import", post(import::import))
        .route(
            "/faults",
            get(faults::show).post(faults::replace).delete(faults::heal),
        )
        .method_not_allowed_fallback(async || ApiError::wrong_method())
        .fallback(async || ApiError::unknown_path())
        .layer(axum::middleware::from_fn_with_state(
            http.clone(),
            auth::check,
        ))
        .with_state(http.clone());
    let metrics = Router::new()
        .route("/metrics", get(metrics::show))
        .layer(axum::middleware::from_fn_with_state(
            http.clone(),
            auth::check,
        ))
        .with_state(http.clone());
    Router::new()
        .route("/", get(dashboard::show))
        .route("/dashboard/{file}", get(dashboard::asset))
        .route("/health/live", get(health::live))
        .route("/health/ready", get(health::ready))
        .route("/health/cluster", get(health::cluster))
        .method_not_allowed_fallback(async || ApiError::wrong_method())
        .fallback(async || ApiError::unknown_path())
        .with_state(http)
        .merge(metrics)
        .nest("/v1", v1)
        .layer(axum::middleware::from_fn_with_state(
            Arc::new(hosts),
            hosts::check,
        ))
}
