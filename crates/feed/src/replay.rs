//! Restores bases and records into a staged keyspace.

use rkv_changes::Error;
use rkv_changes::quorum::Batch;
use rkv_ring::quorum_log::QuorumChange;

use crate::Cluster;

/// Applies a batch to the staged keyspace with this number, and returns once a majority has synced
/// it. Batches may be applied in any order, and any number of times.
pub async fn replay(cluster: &dyn Cluster, staged: u32, batch: Batch) -> Result<(), Error> {
    let ring = cluster.node().view().ring().clone();
    // A flush would also apply to a linked keyspace, which clients use.
    let Some((keyspace, definition)) = ring.keyspaces.staged().find(|it| it.0 == staged) else {
        return Err(Error::Unavailable("the keyspace is not staged".to_owned()));
    };
    let floor = batch.info.floor;
    if floor > definition.floor {
        let flush = QuorumChange::Flush { keyspace, floor };
        cluster.change_ring(flush).await?;
    }
    cluster.merge(keyspace, batch.entries, None).await
}
