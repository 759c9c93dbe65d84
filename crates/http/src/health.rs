//! The health checks for load balancers and supervisors. They need no token.
//!
//! `readiness` decides whether this node should receive requests.

pub(crate) mod readiness;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use rkv_ring::keyspace::STRONG_NAME;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::readiness::NotReady;
use super::Http;
use super::error::ApiError;
use super::input::Params;
use super::report::ClusterReport;
use super::report::alarms::alarms;
use super::status::{Health, Partitions, health, partitions};

/// The lifecycle state of a node, as the health checks report it.
#[derive(Debug, Default)]
pub struct NodeState {
    ready: AtomicBool,
    draining: AtomicBool,
    let_go: watch::Sender<bool>,
}

impl NodeState {
    /// Records that the ring is loaded and all listeners are open. The node may still be catching
    /// up.
    pub fn set_ready(&self) {
        self.ready.store(true, Ordering::Release);
    }

    /// Records that shutdown has begun, so that load balancers use other nodes.
    pub fn set_draining(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Returns whether shutdown has begun.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Records that the node was removed from the cluster. It only reports that until it exits.
    pub fn set_let_go(&self) {
        self.let_go.send_replace(true);
    }

    /// Waits until the node has been removed from the cluster.
    pub(crate) async fn let_go(&self) {
        let mut receiver = self.let_go.subscribe();
        if receiver.wait_for(|let_go| *let_go).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns `draining` or `starting`, or `None` in normal operation.
    fn not_ready(&self, has_started: bool) -> Option<&'static str> {
        if self.is_draining() {
            Some("draining")
        } else if self.ready.load(Ordering::Acquire) && has_started {
            None
        } else {
            Some("starting")
        }
    }
}

#[derive(Serialize)]
pub(crate) struct Live {
    live: bool,
}

/// `GET /health/live`
pub(crate) async fn live() -> Json<Live> {
    Json(Live { live: true })
}

#[derive(Serialize)]
pub(crate) struct Ready {
    ready: bool,
    reason: Option<&'static str>,
    /// The problem and its remedy. Null if a token is configured, because this route is public.
    message: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct ReadyParams {
    /// The only keyspace that the load balancer's clients use.
    keyspace: Option<String>,
}

/// `GET /health/ready`
pub(crate) async fn ready(
    State(http): State<Arc<Http>>,
    Params(params): Params<ReadyParams>,
) -> (StatusCode, Json<Ready>) {
    let node_core = &http.node_core;
    // Read before the cluster, so that a join that commits in between is seen by one of the two.
    let joining = node_core
        .join_gate()
        .check_joined()
        .err()
        .map(|error| NotReady {
            reason: error.reason(),
            message: error.to_string(),
        });
    // A Raft keyspace needs a majority, so the check of the whole node applies to it.
    let view = node_core.view();
    let is_raft = |name: &str| {
        let keyspace = view.ring().keyspaces.named(name);
        // `strong` enters the ring on its first use.
        keyspace.map_or(name == STRONG_NAME, |(_, keyspace)| {
            !keyspace.rule.is_eventual()
        })
    };
    let keyspace = params.keyspace.as_deref().filter(|name| !is_raft(name));
    let has_started = keyspace.is_some() || node_core.readiness().has_started();
    let (reason, message) = match http.state.not_ready(has_started) {
        Some(reason) => (Some(reason), None),
        None => {
            let why_not_ready = match joining {
                Some(joining) => Some(joining),
                None => readiness::check(&http, keyspace).await,
            };
            let (reason, message) = why_not_ready.map(|it| (it.reason, it.message)).unzip();
            (
                reason,
                message.filter(|_| http.authenticator.token().is_none()),
            )
        }
    };
    let ready = reason.is_none();
    let document = Ready {
        ready,
        reason,
        message,
    };
    (status_code(!ready), Json(document))
}

#[derive(Serialize)]
pub(crate) struct ClusterHealth {
    health: Health,
    partitions: Partitions,
}

/// `GET /health/cluster`
pub(crate) async fn cluster(
    State(http): State<Arc<Http>>,
) -> Result<(StatusCode, Json<ClusterHealth>), ApiError> {
    let cluster_report = ClusterReport::take(&http).await?;
    let (partitions, troubles) = (partitions(&cluster_report), alarms(&cluster_report));
    let health = match http.node_core.join_gate().awaits_join() {
        true => Health::NoQuorum,
        false => health(&cluster_report, &partitions, &troubles),
    };
    let document = ClusterHealth { health, partitions };
    Ok((status_code(health == Health::NoQuorum), Json(document)))
}

fn status_code(is_failing: bool) -> StatusCode {
    match is_failing {
        true => StatusCode::SERVICE_UNAVAILABLE,
        false => StatusCode::OK,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_ready_between_startup_and_draining() {
        let state = NodeState::default();
        assert_eq!(state.not_ready(true), Some("starting"));
        state.set_ready();
        assert_eq!(state.not_ready(false), Some("starting"));
        assert_eq!(state.not_ready(true), None);
        state.set_draining();
        assert_eq!(state.not_ready(true), Some("draining"));
    }
}
