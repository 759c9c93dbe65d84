//! The HTTP listener of a node: health checks, metrics, the dashboard, and the `/v1` API that the
//! command line calls. `HTTP.md` documents the routes; scripts may rely on their JSON.
//!
//! Handlers query the node core and build a JSON document from the result. Cluster documents are
//! pure functions of a `ClusterReport`, so they can be tested without I/O. With `http.token` set,
//! `/v1` and `/metrics` require it.
//!
//! Modules in reading order:
//!
//! - `listener`: accepts connections, and checks the `Host` header and the token
//! - `local`: serves the application that embeds the node, without a socket
//! - `route`, `input`, `error`: the handlers' type, request parsing and the error format
//! - `opaque`: shortens the compilation of the handlers
//! - `awaited`: waits for the node core's callbacks
//! - `report`: collects the members' reports, and derives shard status and alarms from them
//! - `availability`: the requests that fail now, or would fail without a node
//! - `cluster`: membership, the ring, transfers and maintenance
//! - `status`, `health`: the summary of the cluster, and the health checks
//! - `kv`, `watch`, `keyspaces`, `raft`, `standby`, `ping`, `faults`, `reload`: the routes of those
//!   names
//! - `configuration`: the configuration in force on each member
//! - `service_control`: pauses user-defined services, and manages their timers and messages
//! - `bulk`: export and import, through `records`
//! - `telemetry`: the last hour and the slow commands of all members
//! - `metrics`, `dashboard`: Prometheus metrics and the web page
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

mod availability;
mod awaited;
mod bulk;
mod cluster;
mod configuration;
mod dashboard;
mod error;
mod faults;
mod health;
mod input;
mod keyspaces;
mod kv;
mod listener;
#[doc(hidden)]
pub mod local;
mod metrics;
mod opaque;
mod ping;
mod raft;
mod records;
mod reload;
mod report;
mod route;
mod service_control;
mod standby;
mod status;
mod telemetry;
#[cfg(test)]
mod tests;
mod watch;

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use rkv_kv::NodeCore;
use tokio::sync::Semaphore;

#[doc(hidden)]
pub use bulk::last_backup::persist_backup_times;
pub use bulk::rdb_export::serve_rdb_exports;
#[doc(hidden)]
pub use configuration::ReloadOutcome;
pub use faults::FaultsHandle;
pub use health::NodeState;
pub use listener::hosts::AllowedHosts;
pub use listener::{Timeouts, serve};
pub use metrics::NodeParts;
pub use reload::{ReloadHandler, Reloaded};
pub use telemetry::run_telemetry;

use bulk::{backup, databases, export, import, last_backup, live_import};
use cluster::{
    bootstrap, can_stop, change, compact, handoff, joiner, members, plan, repair, ring, scrub,
    settled, transfers, upgrade,
};
use error::ApiError;
use health::readiness::ReadinessCache;
use listener::{auth, hosts, unread_body};
use opaque::Opaque;
use records::admission::Admission;
use report::busiest::Busiest;
use route::{delete, get, post};
use telemetry::{history, secrets, services, slow_log};

/// Maximum number of cluster reports collected concurrently. Each one queries every member.
const MAX_CONCURRENT_REPORTS: usize = 4;

/// The state that all handlers share.
pub struct Http {
    node_core: Opaque<Arc<NodeCore>>,
    authenticator: auth::Authenticator,
    reload: OnceLock<ReloadHandler>,
    /// `None` until the node has started.
    configuration: parking_lot::Mutex<Option<configuration::InForce>>,
    /// Set only with `--faults`.
    faults: Option<FaultsHandle>,
    state: Arc<NodeState>,
    parts: Opaque<NodeParts>,
    timeouts: Timeouts,
    report_permits: Semaphore,
    imports: Admission,
    exports: Admission,
    last_backup: last_backup::LastBackup,
    readiness: ReadinessCache,
    busiest: Busiest,
    telemetry: telemetry::Telemetry,
}

impl Http {
    /// Creates the handler state of one node. Requests need one of `tokens`, if there are any.
    pub fn new(
        node_core: Arc<NodeCore>,
        tokens: Vec<String>,
        faults: Option<FaultsHandle>,
        state: Arc<NodeState>,
        parts: NodeParts,
        timeouts: Timeouts,
    ) -> Arc<Http> {
        Arc::new(Http {
            imports: Admission::new("imports", parts.memory.bulk_requests),
            exports: Admission::new("exports", parts.memory.bulk_requests),
            node_core: Opaque::new(node_core),
            authenticator: auth::Authenticator::new(tokens),
            reload: OnceLock::new(),
            configuration: Default::default(),
            faults,
            state,
            parts: Opaque::new(parts),
            timeouts,
            report_permits: Semaphore::new(MAX_CONCURRENT_REPORTS),
            last_backup: last_backup::LastBackup::default(),
            busiest: Busiest::default(),
            telemetry: telemetry::Telemetry::default(),
            readiness: ReadinessCache::default(),
        })
    }

    /// Returns the maximum size of a request body, allowing for base64 and JSON escapes.
    fn body_bytes(&self) -> usize {
        let bounds = self.node_core.bounds();
        2 * (bounds.key_bytes + bounds.value_bytes) + (64 << 10)
    }
}

/// Returns all routes, for requests whose `Host` is among `hosts`.
pub fn router(http: Arc<Http>, hosts: AllowedHosts) -> Router {
    let authenticate = from_fn_with_state(http.clone(), auth::check);
    let v1 = Router::new()
        .route("/status", get(status::show))
        .route("/history", get(history::show))
        .route("/slowlog", get(slow_log::show))
        .route("/services", get(services::show))
        .route("/services/commands", get(service_control::list))
        .route("/services/pause", post(service_control::pause))
        .route("/services/resume", post(service_control::resume))
        .route("/services/retry", post(service_control::retry))
        .route("/services/drop", post(service_control::drop))
        .route("/cluster/members", get(members::show))
        .route("/cluster/status", get(settled::show))
        .route("/cluster/plan", get(plan::show))
        .route("/cluster/ring", get(ring::show))
        .route("/cluster/transfers", get(transfers::show))
        .route("/cluster/can-stop", get(can_stop::show))
        .route(
            "/cluster/repair",
            get(repair::show).merge(post(repair::begin)),
        )
        .route("/cluster/join", get(joiner::show).merge(post(change::join)))
        .route("/cluster/leave", post(change::leave))
        .route("/cluster/remove", post(change::remove))
        .route("/cluster/replace", post(change::replace))
        .route("/cluster/down", post(change::down))
        .route("/cluster/weight", post(change::weight))
        .route("/cluster/zone", post(change::zone))
        .route("/cluster/placement", post(change::placement))
        .route("/cluster/resize", post(change::resize))
        .route("/cluster/cancel", post(change::cancel))
        .route("/cluster/recover", post(change::recover))
        .route("/cluster/commit", post(plan::commit))
        .route("/cluster/upgrade", post(upgrade::upgrade))
        .route(
            "/cluster/compact",
            get(compact::show).merge(post(compact::start)),
        )
        .route("/cluster/scrub", get(scrub::show).merge(post(scrub::start)))
        .route("/cluster/bootstrap", post(bootstrap::bootstrap))
        .route("/cluster/clear", post(change::clear))
        .route(
            "/cluster/handoff",
            get(handoff::show).merge(post(handoff::replace)),
        )
        .route("/config", get(configuration::show))
        .route("/config/reload", post(reload::reload))
        .route("/config/secrets", get(secrets::show))
        .route("/keyspaces", get(keyspaces::list))
        .route("/keyspaces/{name}", get(keyspaces::show))
        .route(
            "/keyspaces/create",
            post(keyspaces::create).merge(get(keyspaces::show_reserved_name)),
        )
        .route(
            "/keyspaces/set",
            post(keyspaces::set).merge(get(keyspaces::show_reserved_name)),
        )
        .route(
            "/keyspaces/drop",
            post(keyspaces::drop).merge(get(keyspaces::show_reserved_name)),
        )
        .route("/raft/status/{name}", get(raft::status))
        .route("/raft/members", post(raft::members))
        .route("/raft/elect", post(raft::elect))
        .route("/raft/correct-time", post(raft::correct_time))
        .route("/standby", get(standby::status))
        .route("/standby/follow", post(standby::follow))
        .route("/standby/verify", post(standby::verify))
        .route("/standby/switchover", post(standby::switchover))
        .route("/standby/promote", post(standby::promote))
        .route("/standby/drop", post(standby::drop))
        .route("/ping", post(ping::ping))
        .route("/watch", post(watch::poll))
        .route("/kv/get", post(kv::get))
        .route("/kv/put", post(kv::put))
        .route("/kv/delete", post(kv::delete))
        .route("/functions/delete", post(databases::delete_libraries))
        .route("/import/position", get(live_import::position))
        .route("/import/step", post(live_import::step))
        .route(
            "/databases",
            get(databases::show).merge(post(databases::replace)),
        )
        .route(
            "/functions",
            get(databases::libraries).merge(post(databases::load_library)),
        )
        .route("/backup", get(backup::show))
        .route("/backup/start", post(backup::start))
        .route("/backup/base", post(backup::request_bases))
        .route("/backup/stop", post(backup::stop))
        .route("/backup/result", post(last_backup::record))
        .route("/restore/prepare", post(backup::prepare_restore))
        .route("/restore/step", post(backup::restore_step))
        .route("/restore/stage", post(bulk::staging::stage))
        .route("/restore/await-upload", post(bulk::staging::await_upload))
        .route("/restore/fence", post(bulk::staging::fence))
        .route("/restore/swap", post(bulk::staging::swap))
        .route("/restore/unstage", post(bulk::staging::unstage))
        .route("/export", get(export::show))
        .route("/snapshot", get(export::snapshot))
        .route("/import", post(import::import))
        .route(
            "/faults",
            get(faults::show)
                .merge(post(faults::replace))
                .merge(delete(faults::heal)),
        )
        .method_not_allowed_fallback(async || ApiError::wrong_method())
        .fallback(async || ApiError::unknown_path())
        .layer(from_fn_with_state(http.clone(), unread_body::discard))
        .layer(authenticate.clone())
        .with_state(http.clone());
    let metrics = Router::new()
        .route("/metrics", get(metrics::show))
        .layer(authenticate)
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
        .layer(from_fn_with_state(Arc::new(hosts), hosts::check))
        .layer(from_fn(unread_body::announce_close))
}
