//! The handler with which an operator confirms that a node is a new cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use rkv_api::documents::Bootstrapped;

use crate::Http;
use crate::error::ApiError;

/// How long the ring driver may take to dismiss a conflict with another cluster.
const DISMISS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// `POST /v1/cluster/bootstrap`
pub(crate) async fn bootstrap(
    State(http): State<Arc<Http>>,
) -> Result<Json<Bootstrapped>, ApiError> {
    let node_core = &http.node_core;
    if let Some(contact) = node_core.join_gate().contact() {
        let message = format!(
            "this node's join is staged at {contact}: run `rkv cluster commit` there, or withdraw \
             the join with `rkv cluster clear` on this node"
        );
        return Err(ApiError::refused("awaits_join", message));
    }
    let changed = node_core.join_gate().awaits_join();
    node_core.join_gate().confirm_bootstrap();
    let deadline = Instant::now() + DISMISS_TIMEOUT;
    while node_core.join_gate().awaits_join() {
        if Instant::now() >= deadline {
            let message = "another cluster is up, and it lists this node or is among its seeds: \
                           see `rkv status`, and join that cluster or stop its nodes";
            return Err(ApiError::refused("other_cluster", message.to_owned()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(Json(Bootstrapped { ok: true, changed }))
}
