//! What the reap watermarks of the replicas say about the entries of another site.

use futures::future::try_join_all;
use rkv_changes::Error;
use rkv_changes::quorum::Entry;
use rkv_quorum::clock::{self, Timestamp};
use rkv_quorum::object::Version;
use rkv_ring::RingId;
use rkv_vnode::actor::LockedReplica;

use crate::log::Log;
use crate::peers::Peers;
use crate::protocol::{Reply, Request};

const TIMEOUT_MS: u64 = 2_000;

/// Removes the entries whose tombstones the replica may have reaped.
///
/// Every write before the horizon has already arrived. If such a write is missing, and the replica
/// has reaped a later tombstone, the other site has it only because a part of it was rolled back.
/// A partition that has lost all replicas has also lost its watermark, and so accepts everything.
///
/// Returns `None` if the replica cannot decide: its store fails, or it is still catching up and may
/// lack the watermark of its peers.
pub(crate) fn without_reaped(
    replica: &LockedReplica<'_>,
    ring: RingId,
    entries: Vec<Entry>,
    horizon_ms: u64,
) -> Option<Vec<Entry>> {
    let knows_watermark = replica.is_readable(ring);
    let mut limit = clock::at(horizon_ms);
    if knows_watermark {
        limit = limit.min(replica.reap_watermark());
    }
    let mut kept = Vec::with_capacity(entries.len());
    for (key, value) in entries {
        let is_old = limit > 0 && Version::peek(&value).is_ok_and(|it| it.newest() <= limit);
        if !is_old || replica.get(&key).ok()?.is_some() {
            kept.push((key, value));
        } else if !knows_watermark {
            return None;
        }
    }
    Some(kept)
}

/// Returns the Unix time of the latest tombstone that this node has reaped. Fails while it can
/// still reap beyond the log's current horizon.
pub(crate) async fn on_this_node(peers: &Peers, log: &Log) -> Result<u64, Error> {
    let horizon_ms = log.state(&peers.node, 0).await?.horizon_ms;
    let (host, view) = (peers.node.host(), peers.node.view());
    let not_ready = || Error::Unavailable(format!("{} has not stopped reaping", view.me()));
    if host.log_limits(log.number).horizon_ms > horizon_ms {
        return Err(not_ready());
    }
    let mut highest = 0;
    for partition in view.ring().partitions.partitions() {
        let watermark = host.with_replica(&view, partition, |replica| replica.reap_watermark());
        highest = highest.max(watermark.ok_or_else(not_ready)?);
    }
    Ok(Timestamp::last_of(highest).wall_ms())
}

/// See [`Cluster::reaped_ms`](crate::Cluster::reaped_ms).
pub(crate) async fn on_all_members(peers: &Peers, keyspace: u32) -> Result<u64, Error> {
    let view = peers.node.view();
    let mut calls = Vec::new();
    for member in view.peers().chain([view.me()]) {
        calls.push(peers.call(member, view.id(), Request::Reaped { keyspace }, TIMEOUT_MS));
    }
    let mut latest_ms = 0;
    for reply in try_join_all(calls).await? {
        let Reply::Reaped { unix_ms } = reply else {
            return Err(Error::Failed("unexpected reply from a member".to_owned()));
        };
        latest_ms = latest_ms.max(unix_ms);
    }
    Ok(latest_ms)
}
