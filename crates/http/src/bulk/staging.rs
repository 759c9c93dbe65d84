//! Creates, swaps in and drops the [staged keyspace](rkv_ring::keyspace::staging) of a restore.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use rkv_api::backup::{StageRequest, StagedKeyspace};
use rkv_changes::{Transport, mirror};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::Settings;
use rkv_ring::keyspace::staging::target_of;
use rkv_ring::{KeyspaceChange, Ring};
use rkv_server::changes::LocalTransport;
use rkv_server::membership::await_ring_adoption;

use crate::Http;
use crate::awaited::change;
use crate::error::ApiError;
use crate::input::Body;

/// How long a fence waits for slow members.
const FENCE_TIMEOUT: Duration = Duration::from_secs(15);

async fn change_ring(http: &Http, request: KeyspaceChange) -> Result<(), ApiError> {
    http.node_core.join_gate().check_joined()?;
    change(&http.node_core, AdminRequest::Keyspace(request)).await?;
    await_ring_adoption(&http.node_core).await;
    Ok(())
}

fn staged_for(http: &Http, keyspace: &str) -> Option<StagedKeyspace> {
    let view = http.node_core.view();
    let staged = view.ring().keyspaces.staged_for(keyspace)?.1.name.clone();
    Some(StagedKeyspace { staged })
}

/// `POST /v1/restore/stage`
pub(crate) async fn stage(
    State(http): State<Arc<Http>>,
    Body(request): Body<StageRequest>,
) -> Result<Json<StagedKeyspace>, ApiError> {
    super::library_guard::check_keyspace(&http, &request.keyspace).await?;
    let mut settings = Settings(request.properties);
    if request.single_shard {
        settings.0.insert("shards".to_owned(), "1".to_owned());
    }
    let name = request.keyspace.clone();
    change_ring(&http, KeyspaceChange::Stage { name, settings }).await?;
    let missing = || ApiError::busy("unavailable", "the keyspace is being changed concurrently");
    staged_for(&http, &request.keyspace)
        .map(Json)
        .ok_or_else(missing)
}

/// `POST /v1/restore/await-upload`. Succeeds once the continuous backup has the target's writes.
pub(crate) async fn await_upload(
    State(http): State<Arc<Http>>,
    Body(request): Body<StageRequest>,
) -> Result<Json<()>, ApiError> {
    super::backup::await_upload(&http, &request.keyspace)
        .await
        .map(Json)
}

/// `POST /v1/restore/fence`. Succeeds once no reachable replica of the target accepts a write.
pub(crate) async fn fence(
    State(http): State<Arc<Http>>,
    Body(request): Body<StagedKeyspace>,
) -> Result<Json<StagedKeyspace>, ApiError> {
    // Until the upgrade, members may run or return to a release without fences.
    if http.node_core.view().ring().timestamp_order {
        let staged = request.staged.clone();
        change_ring(&http, KeyspaceChange::Fence { staged }).await?;
        let adoption = async {
            while !http.node_core.view().all_reachable_agree() {
                await_ring_adoption(&http.node_core).await;
            }
        };
        let late = |_| ApiError::busy("unavailable", "some members are slow to adopt the ring");
        let result = tokio::time::timeout(FENCE_TIMEOUT, adoption).await;
        result.map_err(late)?;
    }
    Ok(Json(request))
}

/// `POST /v1/restore/swap`. Only the caller knows whether a quorum keyspace is complete.
pub(crate) async fn swap(
    State(http): State<Arc<Http>>,
    Body(request): Body<StagedKeyspace>,
) -> Result<Json<StagedKeyspace>, ApiError> {
    let staged = request.staged.clone();
    if staged_quorum(http.node_core.view().ring(), &staged).is_none() {
        check_restored(&http, &staged).await?;
    }
    change_ring(&http, KeyspaceChange::Swap { staged }).await?;
    Ok(Json(request))
}

/// Returns the number of the keyspace `name`, if it is a staged quorum keyspace.
pub(super) fn staged_quorum(ring: &Ring, name: &str) -> Option<u32> {
    let mut staged = ring.keyspaces.staged();
    Some(
        staged
            .find(|(_, it)| it.name == name && it.rule.is_eventual())?
            .0,
    )
}

/// Fails unless every shard has finished a restore.
async fn check_restored(http: &Http, staged: &str) -> Result<(), ApiError> {
    let strong = http
        .parts
        .strong
        .clone()
        .ok_or_else(super::backup::unsupported)?;
    let transport: Arc<dyn Transport> = Arc::new(LocalTransport::new(strong, staged));
    let status = mirror::status(&transport).await;
    let status = status.map_err(|error| ApiError::busy("unavailable", error.to_string()))?;
    if !status.is_writable() || status.shards.iter().any(|it| it.state.exact_from.is_none()) {
        return Err(ApiError::refused(
            "rejected",
            format!("{staged} has no complete restore"),
        ));
    }
    Ok(())
}

/// `POST /v1/restore/unstage`, with the name of a staged keyspace or of its target. Returns the
/// dropped keyspace, or null if there was none.
pub(crate) async fn unstage(
    State(http): State<Arc<Http>>,
    Body(request): Body<StageRequest>,
) -> Result<Json<Option<StagedKeyspace>>, ApiError> {
    let dropped = match target_of(&request.keyspace) {
        Some(target) => staged_for(&http, target).filter(|it| it.staged == request.keyspace),
        None => staged_for(&http, &request.keyspace),
    };
    if let Some(name) = dropped.as_ref().map(|it| it.staged.clone()) {
        change_ring(&http, KeyspaceChange::Drop { name }).await?;
    }
    Ok(Json(dropped))
}
