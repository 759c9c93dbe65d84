//! Refuses to commit a plan whose transfers would fill a member's disk.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_api::documents::{CommitRequest, Committed};
use rkv_ring::Plan;
use serde::Deserialize;

use super::disks;
use super::estimates::Evidence;
use crate::Http;
use crate::awaited::staged;
use crate::cluster::change;
use crate::error::ApiError;
use crate::input::{Body, Params};

/// The override is a query parameter, because older nodes reject unknown fields in the body.
#[derive(Debug, Deserialize)]
pub(crate) struct CommitParams {
    #[serde(default)]
    ignore_disk_space: bool,
}

/// `POST /v1/cluster/commit`, with an optional `?ignore_disk_space=true`.
pub(crate) async fn commit(
    State(http): State<Arc<Http>>,
    Params(params): Params<CommitParams>,
    Body(mut request): Body<CommitRequest>,
) -> Result<Json<Committed>, ApiError> {
    if !params.ignore_disk_space
        && let Some(plan) = staged(&http.node_core).await?
    {
        // With an ID in the request, the ring rejects any plan other than the checked one.
        let id = request.plan.get_or_insert_with(|| plan.id.clone());
        if *id == plan.id {
            check_disks(&http, plan).await?;
        }
    }
    change::commit(State(http), Body(request)).await
}

/// Fails if the transfers of `plan` would fill a member's disk. A disk of unknown size passes.
pub(crate) async fn check_disks(http: &Http, plan: Plan) -> Result<(), ApiError> {
    let evidence = Evidence::collect(http, Some(&plan)).await?;
    let overflows = disks::overflows(&evidence.into_document(Some(plan)).disks);
    if overflows.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{}; enlarge it, lower the node's share with `rkv cluster weight`, or commit with \
         --ignore-disk-space",
        overflows.join("; ")
    );
    Err(ApiError::refused("disk_too_small", message))
}
