//! Replicates quorum keyspaces between two sites.
//!
//! The sites are symmetric: both log, and each follows the other. A standby differs only in that it
//! starts with a copy, and rejects the writes of clients. An applied entry returns once and changes
//! nothing, which ends the exchange.
//!
//! **Invariant:** entries and flushes pass only between two keyspaces that are linked to each other,
//! of which one began as a copy of the other, and only while their histories agree.
//!
//! - `view`: what a site shows to the other.
//! - `checkpoint`: the stored state of a follower, and the horizon.
//! - `comparison`: decides whether the histories of the sites agree.
//! - `transfer`: merges a base and records into a keyspace.
//! - `assignment`: the keyspaces that a node works on.
//! - `copy`: links two keyspaces, by replacing one with a copy of the other.
//! - `follower`: applies the other site's log.
//! - `base_request`: requests a new base from the other site, to restore values that were purged
//!   too early because of a wrong clock.
//! - `horizon_retreat`: finds out after a rollback whether a merge is still safe.
//! - `markers`: tells the other site which tombstones it may reap.

mod assignment;
pub(crate) mod base_request;
mod checkpoint;
mod comparison;
mod copy;
mod follower;
mod horizon_retreat;
mod markers;
mod transfer;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::{AbortHandle, BoxFuture, Either, abortable, join, select};
use futures::stream::{FuturesUnordered, StreamExt};
use rkv_changes::quorum::{self, Action};
use rkv_changes::{Error, Position, Reader, Transport};
use rkv_kv::NodeCore;

use crate::Cluster;
use crate::layout::Layout;
pub(crate) use assignment::append;
use assignment::{Assignment, Task};
pub use checkpoint::Checkpoint;
pub use comparison::{Comparison, Side};
pub use view::{Partner, SiteView, adopted_settings};

/// Interval at which the running tasks are compared with the ring and the leaders.
const ASSIGN_INTERVAL_MS: u64 = 100;
/// Interval at which a fence reads the log's complete time.
const POLL_INTERVAL_MS: u64 = 100;

/// Replicates the keyspaces whose logs this node leads, while the ring has a pairing.
pub fn run(cluster: Arc<dyn Cluster>, partner: Arc<dyn Partner>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut tasks = FuturesUnordered::new();
        let mut running = BTreeMap::<Assignment, AbortHandle>::new();
        loop {
            let mut previous = std::mem::take(&mut running);
            for assignment in Assignment::all(&*cluster) {
                let handle = previous.remove(&assignment).unwrap_or_else(|| {
                    let task = Task::new(cluster.clone(), partner.clone(), assignment.clone());
                    let work = async move { join(follower::run(&task), markers::run(&task)).await };
                    let (work, handle) = abortable(work);
                    tasks.push(work);
                    handle
                });
                running.insert(assignment, handle);
            }
            previous.values().for_each(AbortHandle::abort);
            let pause = cluster.env().sleep(ASSIGN_INTERVAL_MS);
            if let Either::Right((_, pause)) = select(pause, tasks.by_ref().count()).await {
                pause.await;
            }
        }
    })
}

/// Returns a position that includes all writes and flushes that a keyspace has acknowledged.
pub async fn fence(cluster: &dyn Cluster, keyspace: u32) -> Result<Position, Error> {
    cluster.await_exported(keyspace).await?;
    last_position(cluster, keyspace).await
}

/// Like [`fence`], but slower, and works while fewer than w members are down. It retries
/// transient errors, and has no timeout.
pub async fn fence_by_time(cluster: &dyn Cluster, keyspace: u32) -> Result<Position, Error> {
    let node = cluster.node();
    let time_ms = node.wall_ms() + node.host().vnode_settings().max_drift_ms;
    loop {
        match position_if_complete(cluster, keyspace, time_ms).await {
            Ok(Some(position)) => return Ok(position),
            Ok(None) | Err(Error::Unavailable(_) | Error::Disabled) => {}
            Err(error) => return Err(error),
        }
        cluster.env().sleep(POLL_INTERVAL_MS).await;
    }
}

/// Returns how many members may be down during [`fence_by_time`].
pub fn spare_members(node: &NodeCore, keyspace: u32) -> Result<usize, Error> {
    Ok(Layout::of(node, keyspace)?.min_copies() - 1)
}

/// Returns the last position, if the log is complete up to `time_ms`.
async fn position_if_complete(
    cluster: &dyn Cluster,
    keyspace: u32,
    time_ms: u64,
) -> Result<Option<Position>, Error> {
    let log = cluster.log(keyspace)?;
    if quorum::state(&*log).await?.complete_ms < time_ms {
        return Ok(None);
    }
    last_position(cluster, keyspace).await.map(Some)
}

/// Logs the ring's flush watermark, and returns the position of the last record.
async fn last_position(cluster: &dyn Cluster, keyspace: u32) -> Result<Position, Error> {
    append(cluster, keyspace, Action::Progress { complete_ms: None }).await?;
    Ok(Reader::new(cluster.log(keyspace)?).status().await?.last)
}

/// Returns whether a keyspace has applied its counterpart's log up to `fence`. That holds only if
/// the sites have not [diverged](Comparison::has_diverged).
pub async fn has_reached(
    cluster: &dyn Cluster,
    keyspace: u32,
    fence: Position,
) -> Result<bool, Error> {
    let state = quorum::state(&*cluster.log(keyspace)?).await?;
    let pairing = SiteView::of(cluster.node()).pairing.unwrap_or_default();
    let source = pairing
        .links
        .get(&keyspace)
        .map(|it| (pairing.id, it.number));
    Ok(Checkpoint::of(&state)?.is_some_and(|it| {
        source == Some((it.pairing, it.number))
            && it.base_start.is_none()
            && it.position.offset() >= fence.offset()
    }))
}

/// Waits until the site of the log `to` has all writes that the site of the log `from` has now.
/// Returns `false` if that takes longer than `timeout_ms` and the permitted clock drift. The result
/// holds only if the sites have not [diverged](Comparison::has_diverged).
pub async fn await_applied(
    cluster: &dyn Cluster,
    from: &Arc<dyn Transport>,
    to: &dyn Transport,
    timeout_ms: u64,
) -> Result<bool, Error> {
    let node = cluster.node();
    let drift_ms = node.host().vnode_settings().max_drift_ms;
    let time_ms = node.wall_ms() + drift_ms;
    let until_ms = node.now_ms() + drift_ms + timeout_ms;
    let mut fence = None;
    while node.now_ms() < until_ms {
        if fence.is_none() && quorum::state(&**from).await?.complete_ms >= time_ms {
            fence = Some(Reader::new(from.clone()).status().await?.last);
        }
        if let Some(fence) = fence
            && let Some(checkpoint) = Checkpoint::of(&quorum::state(to).await?)?
            && checkpoint.base_start.is_none()
            && checkpoint.position.offset() >= fence.offset()
        {
            return Ok(true);
        }
        cluster.env().sleep(2 * POLL_INTERVAL_MS).await;
    }
    Ok(false)
}
