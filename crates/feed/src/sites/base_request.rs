//! Has the follower merge a base, because a replica has purged values by a wrong clock.
//!
//! Any node can record that in the checkpoint. The follower's next attempt to store its own then
//! fails, and it resumes from one whose base is incomplete.

use rkv_changes::protocol::encode;
use rkv_changes::quorum::{self, Action};
use rkv_changes::{Error, Position};

use super::assignment::append;
use super::checkpoint::Checkpoint;
use crate::Cluster;

/// Interval at which the requests of the replicas are collected.
const POLL_INTERVAL_MS: u64 = 1_000;

/// Stores the pending request of this node's replicas, if they have one. Returns the pause before
/// the next call. The request stays pending, and in the node's report, until it is stored.
pub(crate) async fn forward(cluster: &dyn Cluster, keyspace: u32) -> Result<u64, Error> {
    let host = cluster.node().host();
    let requests = host.base_requests(keyspace);
    if requests > 0 {
        store(cluster, keyspace).await?;
        host.complete_base_requests(keyspace, requests);
    }
    Ok(POLL_INTERVAL_MS)
}

async fn store(cluster: &dyn Cluster, keyspace: u32) -> Result<(), Error> {
    // A new link begins with a copy or a base.
    if (cluster
        .node()
        .view()
        .ring()
        .change_log
        .quorum
        .link(keyspace))
    .is_none()
    {
        return Ok(());
    }
    let state = quorum::state(&*cluster.log(keyspace)?).await?;
    let Some(mut checkpoint) = Checkpoint::of(&state)? else {
        return Err(Error::Unavailable("the follower has not begun".to_owned()));
    };
    // This also restarts a base in progress, which may have passed the values already.
    checkpoint.base_start = Some(Position::default());
    let action = Action::Checkpoint {
        revision: state.revision,
        checkpoint: encode(&checkpoint),
        horizon_ms: state.horizon_ms,
        current_ms: state.current_ms,
    };
    append(cluster, keyspace, action).await?;
    tracing::warn!(
        keyspace,
        "values were purged while the clock was ahead; requested a base of the other cluster"
    );
    Ok(())
}
