//! Refuses to commit a plan whose transfers would fill a member's disk, or leave the entries of a
//! service behind.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_api::documents::{CommitRequest, Committed};
use rkv_ring::Plan;
use serde::Deserialize;

use super::estimates::Evidence;
use super::{disks, retained};
use crate::Http;
use crate::awaited::staged;
use crate::cluster::change;
use crate::error::ApiError;
use crate::input::{Body, Params};

/// The refusals that an operator overrides. They are query parameters, because older nodes reject
/// unknown fields in the body.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Overrides {
    ignore_disk_space: bool,
    accept_data_loss: bool,
}

/// `POST /v1/cluster/commit`, with optional [`Overrides`].
pub(crate) async fn commit(
    State(http): State<Arc<Http>>,
    Params(overrides): Params<Overrides>,
    Body(mut request): Body<CommitRequest>,
) -> Result<Json<Committed>, ApiError> {
    if let Some(plan) = staged(&http.node_core).await? {
        // With an ID in the request, the ring rejects any plan other than the checked one.
        let id = request.plan.get_or_insert_with(|| plan.id.clone());
        if *id == plan.id {
            check_plan(&http, plan, overrides).await?;
        }
    }
    change::commit(State(http), Body(request)).await
}

/// Fails if the transfers of `plan` would fill a member's disk, or leave the entries of a service
/// behind. A disk of unknown size passes.
pub(crate) async fn check_plan(
    http: &Http,
    plan: Plan,
    overrides: Overrides,
) -> Result<(), ApiError> {
    let evidence = Evidence::collect(http, Some(&plan)).await?;
    let losses = retained::losses(&evidence.cluster_report, &plan);
    if !losses.is_empty() && !overrides.accept_data_loss {
        let message = format!(
            "{}; deploy the service there first, or give its entries up with --accept-data-loss",
            losses.join("; ")
        );
        return Err(ApiError::refused("service_not_deployed", message));
    }
    let overflows = disks::overflows(&evidence.into_document(Some(plan)).disks);
    if overflows.is_empty() || overrides.ignore_disk_space {
        return Ok(());
    }
    let message = format!(
        "{}; enlarge it, lower the node's share with `rkv cluster weight`, or commit with \
         --ignore-disk-space",
        overflows.join("; ")
    );
    Err(ApiError::refused("disk_too_small", message))
}
