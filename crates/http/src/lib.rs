//! The HTTP listener of a node: health checks, metrics, the dashboard, and the `/v1` API that the
//! command line calls. `HTTP.md` documents the routes; scripts may rely on their JSON.
//!
//! Handlers query the node core and build a document from the result. Pure functions of a cluster
//! report (`survey::Survey`) decide what a document says.
//!
//! In reading order:
//!
//! - `listener`, `stream`: accept connections and time them out
//! - `hosts`: the `Host` check; `door`: authentication; `input`: request parsing; `error`: the error
//!   format; `awaited`: waits for the node core
//! - `survey`: this node's view of the cluster; `troubles`: its alarms; `fitness` and `health`:
//!   readiness
//! - `standing`, `members`, `settled`, `plan`, `ring`, `transfers`, `can_stop`, `repair`: one
//!   document each
//! - `change`: membership changes; `ping`, `kv`, `keyspaces`, `faults`: the routes of those names
//! - `export`, `import`: all keys of a keyspace, read and written through `records`
//! - `metrics`: Prometheus metrics; `dashboard`: the web page
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

mod awaited;
mod busiest;
mod can_stop;
mod change;
mod dashboard;
mod door;
mod error;
mod export;
mod faults;
mod fitness;
mod handoff;
mod health;
mod hosts;
mod import;
mod input;
mod keyspaces;
mod kv;
mod listener;
mod members;
mod metrics;
mod ping;
mod plan;
mod records;
mod repair;
mod ring;
#[cfg(test)]
mod served;
mod settled;
mod standing;
mod stream;
mod strong;
mod survey;
mod transfers;
mod troubles;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};
use rkv_kv::Engine;
use tokio::sync::Semaphore;

pub use faults::FaultsHandle;
pub use health::NodeState;
pub use hosts::AllowedHosts;
pub use listener::{Patience, serve};
pub use metrics::Watched;

use error::ApiError;

/// Rounds of reports under way at once, for all callers together: each of them asks every member.
const SURVEYS: usize = 4;

/// What the handlers work on.
pub struct Http {
    engine: Arc<Engine>,
    /// `http.token`; none: no token is asked for.
    token: Option<String>,
    /// Only with `--faults`.
    faults: Option<FaultsHandle>,
    state: Arc<NodeState>,
    watched: Watched,
    patience: Patience,
    surveys: Semaphore,
    judged: fitness::Judged,
    busiest: busiest::Busiest,
}

impl Http {
    /// What the handlers of one node work on.
    pub fn new(
        engine: Arc<Engine>,
        token: Option<String>,
        faults: Option<FaultsHandle>,
        state: Arc<NodeState>,
        watched: Watched,
        patience: Patience,
    ) -> Arc<Http> {
        Arc::new(Http {
            engine,
            token,
            faults,
            state,
            watched,
            patience,
            surveys: Semaphore::new(SURVEYS),
            busiest: busiest::Busiest::default(),
            judged: fitness::Judged::default(),
        })
    }

    /// The most that a body may measure: Base64 is a third longer, and text in JSON may be escaped.
    fn body_bytes(&self) -> usize {
        let bounds = self.engine.bounds();
        2 * (bounds.key_bytes + bounds.value_bytes) + (64 << 10)
    }
}

/// Returns all routes, for requests whose `Host` is among `hosts`.
pub fn router(http: Arc<Http>, hosts: AllowedHosts) -> Router {
    let v1 = Router::new()
        .route("/status", get(standing::show))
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
        .route("/cluster/clear", post(change::clear))
        .route(
            "/cluster/handoff",
            get(handoff::show).post(handoff::replace),
        )
        .route("/keyspaces", get(keyspaces::list))
        .route("/keyspaces/{name}", get(keyspaces::show))
        .route(
            "/keyspaces/create",
            post(keyspaces::create).get(keyspaces::show_namesake),
        )
        .route(
            "/keyspaces/set",
            post(keyspaces::set).get(keyspaces::show_namesake),
        )
        .route(
            "/keyspaces/drop",
            post(keyspaces::drop).get(keyspaces::show_namesake),
        )
        .route("/ping", post(ping::ping))
        .route("/kv/get", post(kv::get))
        .route("/kv/put", post(kv::put))
        .route("/kv/delete", post(kv::delete))
        .route("/export", get(export::show))
        .route("/import", post(import::take))
        .route(
            "/faults",
            get(faults::show).post(faults::replace).delete(faults::heal),
        )
        .method_not_allowed_fallback(async || ApiError::wrong_method())
        .fallback(async || ApiError::unknown_path())
        .layer(axum::middleware::from_fn_with_state(
            http.clone(),
            door::check,
        ))
        .with_state(http.clone());
    let metrics = Router::new()
        .route("/metrics", get(metrics::show))
        .layer(axum::middleware::from_fn_with_state(
            http.clone(),
            door::check,
        ))
        .with_state(http.clone());
    Router::new()
        .route("/", get(dashboard::show))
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
