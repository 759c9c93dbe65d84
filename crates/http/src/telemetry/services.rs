//! Serves the activity of the user-defined services on all members.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
pub(super) use rkv_api::services::ServiceActivity;
use rkv_api::services::Services;

use super::PeerMessage;
use crate::Http;
use crate::error::ApiError;

/// Returns the activity of this node's services.
pub(super) fn local_activity(http: &Http) -> Vec<ServiceActivity> {
    let services = http.node_core.host().service_metrics().into_iter();
    let activity = services.map(|metrics| ServiceActivity {
        name: metrics.name.to_owned(),
        ok: metrics.succeeded,
        rejected: metrics.rejected,
        busy: metrics.busy,
        panicked: metrics.panicked,
        duration_us: metrics.duration_us,
        activations: metrics.activations,
        executors: metrics.executors,
        queued: metrics.queued,
        scheduled: metrics.scheduled,
        dead_letters: metrics.dead_letters,
        futures: metrics.futures,
    });
    activity.collect()
}

/// `GET /v1/services`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Services>, ApiError> {
    let local = local_activity(&http);
    let request = |id| PeerMessage::GetServices { id };
    let mut nodes = http.telemetry.services.ask_peers(&http, request).await?;
    let view = http.node_core.view();
    nodes.insert(view.me().clone(), local);
    let members = view.ring().members.keys();
    let missing = members.filter(|node| !nodes.contains_key(*node));
    Ok(Json(Services {
        missing: missing.map(ToString::to_string).collect(),
        paused: view.ring().paused_services.iter().cloned().collect(),
        nodes: nodes
            .into_iter()
            .map(|(node, activity)| (node.to_string(), activity))
            .collect(),
    }))
}
