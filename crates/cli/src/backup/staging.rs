//! Replaces a keyspace through a [staged one](rkv_ring::keyspace::staging).

use rkv_api::backup::{StageRequest, StagedKeyspace};

use crate::api::{Node, RESPONSE_TIMEOUT};
use crate::failure::Failure;

/// Calls `fill` with the name of an empty staged keyspace, and then swaps that in for `keyspace`.
///
/// **Invariant:** `keyspace` keeps its keys unless `fill` has succeeded.
pub(super) async fn replace<T>(
    node: &Node,
    keyspace: &str,
    single_shard: bool,
    fill: impl AsyncFnOnce(&str) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let request = StageRequest {
        single_shard,
        ..StageRequest::of(keyspace)
    };
    replace_with(node, &request, fill).await
}

/// Like [`replace`], for any request.
pub(super) async fn replace_with<T>(
    node: &Node,
    request: &StageRequest,
    fill: impl AsyncFnOnce(&str) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let staged: StagedKeyspace = node
        .post("/v1/restore/stage", request, RESPONSE_TIMEOUT)?
        .read()?;
    let result = fill(&staged.staged).await.map_err(|failure| {
        // It may have filled the disks. If it remains, the alarm `restoring` says so.
        let _ = discard(node, &staged.staged);
        failure.about("its old keys are kept", None)
    })?;
    node.post("/v1/restore/swap", &staged, RESPONSE_TIMEOUT)?;
    Ok(result)
}

/// Calls `fill` for a keyspace that has nothing to keep, after ending an interrupted replacement.
pub(super) async fn fill_in_place<T>(
    node: &Node,
    keyspace: &str,
    fill: impl AsyncFnOnce(&str) -> Result<T, Failure>,
) -> Result<T, Failure> {
    discard(node, keyspace)?;
    fill(keyspace).await
}

/// Drops a staged keyspace, given its name or its target's. Returns whether there was one.
pub(super) fn discard(node: &Node, keyspace: &str) -> Result<bool, Failure> {
    let request = StageRequest::of(keyspace);
    match node.post("/v1/restore/unstage", &request, RESPONSE_TIMEOUT) {
        // A cluster with a member of an older release has no staged keyspaces.
        Err(failure) if failure.has_reason("unknown_path") => Ok(false),
        response => Ok(response?.read::<Option<StagedKeyspace>>()?.is_some()),
    }
}
