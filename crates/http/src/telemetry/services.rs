//! Serves the activity of the user-defined services on all members.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

use super::PeerMessage;
use crate::Http;
use crate::error::ApiError;

/// The activity of one service on one node. [`rkv_vnode::metrics::ServiceMetrics`] describes the
/// fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ServiceActivity {
    name: String,
    ok: u64,
    rejected: u64,
    busy: u64,
    panicked: u64,
    duration_us: u64,
    activations: u64,
    executors: u64,
    queued: u64,
    scheduled: u64,
    futures: u64,
}

/// The response of `GET /v1/services`.
#[derive(Debug, Serialize)]
pub(crate) struct ServicesDocument {
    nodes: BTreeMap<NodeName, Vec<ServiceActivity>>,
    /// The members whose activity is unknown.
    missing: Vec<NodeName>,
}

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
        futures: metrics.futures,
    });
    activity.collect()
}

/// `GET /v1/services`
pub(crate) async fn show(
    State(http): State<Arc<Http>>,
) -> Result<Json<ServicesDocument>, ApiError> {
    let local = local_activity(&http);
    let request = |id| PeerMessage::GetServices { id };
    let mut nodes = http.telemetry.services.ask_peers(&http, request).await?;
    let view = http.node_core.view();
    nodes.insert(view.me().clone(), local);
    let members = view.ring().members.keys();
    let missing = members.filter(|node| !nodes.contains_key(*node));
    let missing = missing.cloned().collect();
    Ok(Json(ServicesDocument { nodes, missing }))
}
