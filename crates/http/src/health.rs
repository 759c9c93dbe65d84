//! The health checks for load balancers and supervisors. They need no token.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use parking_lot::Mutex;
use rkv_ring::ClusterId;
use serde::Serialize;
use tokio::sync::watch;

use super::Http;
use super::error::ApiError;
use super::fitness::{self, Unfit};
use super::standing::{Health, Partitions, health, partitions};
use super::survey::Survey;
use super::troubles::troubles;

/// How far a node is between its start and its end.
#[derive(Debug, Default)]
pub struct NodeState {
    ready: AtomicBool,
    /// The cluster in which the node has completed its start. A join begins another start.
    arrived_in: Mutex<Option<ClusterId>>,
    draining: AtomicBool,
    let_go: watch::Sender<bool>,
}

impl NodeState {
    /// The ring is loaded and every listener is open: it answers, though perhaps not everything yet.
    pub fn set_ready(&self) {
        self.ready.store(true, Ordering::Release);
    }

    /// It is going to stop: whoever has a choice asks another node.
    pub fn set_draining(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Whether it is going to stop.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// The cluster has let it go: it only says so before it ends.
    pub fn set_let_go(&self) {
        self.let_go.send_replace(true);
    }

    /// Until the cluster has let it go.
    pub(crate) async fn let_go(&self) {
        let mut told = self.let_go.subscribe();
        if told.wait_for(|let_go| *let_go).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Why it should not be sent requests; none: it should. `has_arrived` says whether it can do what it is asked.
    fn not_ready(
        &self,
        cluster: ClusterId,
        has_arrived: impl FnOnce() -> bool,
    ) -> Option<&'static str> {
        if self.draining.load(Ordering::Acquire) {
            Some("draining")
        } else if self.is_starting(cluster, has_arrived) {
            Some("starting")
        } else {
            None
        }
    }

    /// Whether it has not been able yet to do what it is asked in `cluster`. Once it has been, what happens later is no start.
    fn is_starting(&self, cluster: ClusterId, has_arrived: impl FnOnce() -> bool) -> bool {
        if *self.arrived_in.lock() == Some(cluster) {
            return false;
        }
        let has_arrived = self.ready.load(Ordering::Acquire) && has_arrived();
        *self.arrived_in.lock() = has_arrived.then_some(cluster);
        !has_arrived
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
    /// What is wrong and what to do about it; null also where a token guards such details.
    message: Option<String>,
}

/// `GET /health/ready`
pub(crate) async fn ready(State(http): State<Arc<Http>>) -> (StatusCode, Json<Ready>) {
    let engine = &http.engine;
    // Read before the cluster, so that a join that commits in between is seen by one of the two.
    let joining = engine.check_joined().err().map(|error| Unfit {
        reason: error.reason(),
        message: error.to_string(),
    });
    let cluster = engine.view().id().cluster;
    let (reason, message) = match http.state.not_ready(cluster, || engine.has_arrived()) {
        Some(reason) => (Some(reason), None),
        None => {
            let unfit = match joining {
                Some(joining) => Some(joining),
                None => fitness::judge(&http).await,
            };
            let (reason, message) = unfit.map(|it| (it.reason, it.message)).unzip();
            (reason, message.filter(|_| http.token.is_none()))
        }
    };
    let ready = reason.is_none();
    let document = Ready {
        ready,
        reason,
        message,
    };
    (unless(!ready), Json(document))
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
    let survey = Survey::take(&http).await?;
    let (partitions, troubles) = (partitions(&survey), troubles(&survey));
    let health = match http.engine.awaits_join() {
        true => Health::NoQuorum,
        false => health(&partitions, &troubles),
    };
    let document = ClusterHealth { health, partitions };
    Ok((unless(health == Health::NoQuorum), Json(document)))
}

fn unless(ill: bool) -> StatusCode {
    match ill {
        true => StatusCode::SERVICE_UNAVAILABLE,
        false => StatusCode::OK,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a load balancer sends requests to a node that is starting or stopping.
    #[test]
    fn ready_is_between_start_and_stop() {
        let state = NodeState::default();
        assert_eq!(state.not_ready(ClusterId(1), || true), Some("starting"));
        state.set_ready();
        assert_eq!(state.not_ready(ClusterId(1), || false), Some("starting"));
        assert_eq!(state.not_ready(ClusterId(1), || true), None);
        assert_eq!(
            state.not_ready(ClusterId(1), || false),
            None,
            "it has started"
        );
        let joined = ClusterId(2);
        assert_eq!(state.not_ready(joined, || false), Some("starting"));
        assert_eq!(state.not_ready(joined, || true), None);
        state.set_draining();
        assert_eq!(state.not_ready(ClusterId(1), || true), Some("draining"));
    }
}
