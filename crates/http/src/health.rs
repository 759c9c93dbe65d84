//! The health checks for load balancers and supervisors. They need no token.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Serialize;
use tokio::sync::watch;

use super::Http;
use super::error::ApiError;
use super::fitness;
use super::standing::{Health, Partitions, health, partitions};
use super::survey::Survey;
use super::troubles::troubles;

/// How far a node is between its start and its end.
#[derive(Debug, Default)]
pub struct NodeState {
    ready: AtomicBool,
    arrived: AtomicBool,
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
    fn not_ready(&self, has_arrived: impl FnOnce() -> bool) -> Option<&'static str> {
        if self.draining.load(Ordering::Acquire) {
            Some("draining")
        } else if self.is_starting(has_arrived) {
            Some("starting")
        } else {
            None
        }
    }

    /// Whether it has not been able yet to do what it is asked. Once it has been, what happens later is no start.
    fn is_starting(&self, has_arrived: impl FnOnce() -> bool) -> bool {
        if self.arrived.load(Ordering::Acquire) {
            return false;
        }
        let has_arrived = self.ready.load(Ordering::Acquire) && has_arrived();
        self.arrived.store(has_arrived, Ordering::Release);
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
    let (reason, message) = match http.state.not_ready(|| http.engine.has_arrived()) {
        Some(reason) => (Some(reason), None),
        None => match fitness::judge(&http).await {
            Some(unfit) => {
                let message = Some(unfit.message).filter(|_| http.token.is_none());
                (Some(unfit.reason), message)
            }
            None => (None, None),
        },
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
    let health = health(&partitions, &troubles);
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
        assert_eq!(state.not_ready(|| true), Some("starting"));
        state.set_ready();
        assert_eq!(state.not_ready(|| false), Some("starting"));
        assert_eq!(state.not_ready(|| true), None);
        assert_eq!(state.not_ready(|| false), None, "it has started");
        state.set_draining();
        assert_eq!(state.not_ready(|| true), Some("draining"));
    }
}
