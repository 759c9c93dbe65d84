//! Replaces a keyspace through a [staged one](rkv_ring::keyspace::staging).

use rkv_api::backup::{StageRequest, StagedKeyspace};
use serde::Serialize;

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

/// Fails unless the cluster's continuous backup has the writes of a keyspace that is to be replaced.
pub(super) fn await_upload(node: &Node, keyspace: &str) -> Result<(), Failure> {
    post_if_supported(
        node,
        "/v1/restore/await-upload",
        &StageRequest::of(keyspace),
    )
}

/// Makes the target of a staged quorum keyspace reject writes until the swap.
pub(super) fn fence(node: &Node, staged: &str) -> Result<(), Failure> {
    let staged = staged.to_owned();
    post_if_supported(node, "/v1/restore/fence", &StagedKeyspace { staged })
}

/// Sends a request that nodes of older releases do not have.
fn post_if_supported(node: &Node, path: &str, body: &impl Serialize) -> Result<(), Failure> {
    match node.post(path, body, RESPONSE_TIMEOUT) {
        Err(failure) if failure.has_reason("unknown_path") => Ok(()),
        response => response.map(drop),
    }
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
