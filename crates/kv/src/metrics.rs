//! Request metrics: counts by result, and latency histograms.
//!
//! Each thread has its own counters ([`PerThread`]) to avoid contention. Latencies come from clock
//! readings that are needed anyway. A request that completes inline has no second reading, so one
//! in `SAMPLE_INTERVAL` of those is timed and weighted accordingly.

pub mod per_thread;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use rkv_quorum::object::{Object, Version};
use rkv_quorum::outcome::ErrorKind;
use rkv_ring::NodeName;

use crate::error::KvError;

use per_thread::PerThread;

#[doc(hidden)]
pub use crate::compat::metrics_names::*;

/// One in this many inline requests is timed. Must be a power of two.
pub(crate) const SAMPLE_INTERVAL: u64 = 16;
/// Maximum number of peers whose round trips are tracked. A ring has fewer members.
const MAX_PEERS: usize = 1024;

/// The type of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Op {
    Get,
    Put,
    Delete,
    /// A command for a single vnode, such as a ping or a replica inspection.
    Other,
}

impl Op {
    /// All operations.
    pub const ALL: [Op; 4] = [Op::Get, Op::Put, Op::Delete, Op::Other];

    /// Returns the metric label.
    pub fn as_str(self) -> &'static str {
        match self {
            Op::Get => "get",
            Op::Put => "put",
            Op::Delete => "delete",
            Op::Other => "other",
        }
    }
}

/// The result of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestResult {
    /// The request succeeded.
    Ok,
    /// The request succeeded, and the key does not exist.
    NotFound,
    /// The request was invalid.
    Usage,
    /// This node cannot serve the request at present.
    Refused,
    /// Too few nodes are up.
    NoReplicas,
    /// Fewer than a majority of the replicas are up.
    NoQuorum,
    /// The request timed out.
    Timeout,
    /// Too many replicas failed.
    QuorumNotMet,
    /// The coordinator or the replicas were overloaded.
    Busy,
}

impl RequestResult {
    /// All results.
    pub const ALL: [RequestResult; 9] = [
        RequestResult::Ok,
        RequestResult::NotFound,
        RequestResult::Usage,
        RequestResult::Refused,
        RequestResult::NoReplicas,
        RequestResult::NoQuorum,
        RequestResult::Timeout,
        RequestResult::QuorumNotMet,
        RequestResult::Busy,
    ];

    /// Returns the metric label: `ok`, `notfound` or the error kind.
    pub fn as_str(self) -> &'static str {
        match self {
            RequestResult::Ok => "ok",
            RequestResult::NotFound => "notfound",
            RequestResult::Usage => "usage",
            RequestResult::Refused => "refused",
            RequestResult::NoReplicas | RequestResult::NoQuorum => "no_replicas",
            RequestResult::Timeout => "timeout",
            RequestResult::QuorumNotMet => "quorum_not_met",
            RequestResult::Busy => "busy",
        }
    }

    /// Returns the reason why no quorum was reached. `None` for all other results.
    pub fn quorum_failure(self) -> Option<&'static str> {
        let kind = match self {
            RequestResult::NoReplicas => ErrorKind::NoReplicas,
            RequestResult::NoQuorum => ErrorKind::NoQuorum,
            RequestResult::Timeout => ErrorKind::Timeout,
            RequestResult::QuorumNotMet => ErrorKind::QuorumNotMet,
            RequestResult::Busy => ErrorKind::Busy,
            RequestResult::Ok
            | RequestResult::NotFound
            | RequestResult::Usage
            | RequestResult::Refused => return None,
        };
        Some(kind.reason())
    }

    /// Returns whether the request succeeded.
    pub fn is_ok(self) -> bool {
        matches!(self, RequestResult::Ok | RequestResult::NotFound)
    }

    pub(crate) fn of_kind(kind: ErrorKind) -> RequestResult {
        match kind {
            ErrorKind::NoReplicas => RequestResult::NoReplicas,
            ErrorKind::NoQuorum => RequestResult::NoQuorum,
            ErrorKind::Timeout => RequestResult::Timeout,
            ErrorKind::QuorumNotMet => RequestResult::QuorumNotMet,
            ErrorKind::Busy => RequestResult::Busy,
        }
    }

    pub(crate) fn of_error(error: &KvError) -> RequestResult {
        match error {
            KvError::Quorum(error) => RequestResult::of_kind(error.kind),
            KvError::NotServing | KvError::ReadOnly | KvError::Drift { .. } | KvError::Joins(_) => {
                RequestResult::Refused
            }
            KvError::AwaitsJoin
            | KvError::Counting
            | KvError::Copying
            | KvError::Replaced
            | KvError::NotMirrored(_) => RequestResult::Refused,
            KvError::NotFlushed { .. } | KvError::NotListed { .. } => RequestResult::Refused,
            KvError::MaybeFlushed { .. } => RequestResult::Timeout,
            KvError::Policy(_) | KvError::Key { .. } | KvError::Value { .. } => {
                RequestResult::Usage
            }
            KvError::Keyspace(_) | KvError::Collection { .. } => RequestResult::Usage,
            KvError::NotCounted(_) | KvError::Siblings => RequestResult::Usage,
            KvError::NoCollections { .. } => RequestResult::Refused,
        }
    }

    /// Classifies the result of a successful get.
    pub(crate) fn of_object(object: Option<&Object>, wall_ms: impl Fn() -> u64) -> RequestResult {
        let version = object.map(Object::version);
        let is_there =
            |version: &Version| version.collection().is_some() || version.is_live_by(wall_ms);
        match version.is_some_and(is_there) {
            true => RequestResult::Ok,
            false => RequestResult::NotFound,
        }
    }
}

/// Inclusive upper bounds of the histogram buckets, in microseconds. One more bucket counts longer
/// durations.
pub const BOUNDS_US: [u64; 21] = [
    1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000,
    250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
];

/// A snapshot of a latency histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HistogramSnapshot {
    /// Non-cumulative counts for the buckets of [`BOUNDS_US`]. The last bucket is unbounded.
    pub buckets: [u64; BOUNDS_US.len() + 1],
    /// The sum of all durations.
    pub sum_us: u64,
}

impl HistogramSnapshot {
    /// Returns the number of observations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

/// A snapshot of the request metrics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Metrics {
    /// Request counts by operation and result.
    pub requests: BTreeMap<(Op, RequestResult), u64>,
    /// Latencies by operation and success. Inline requests are sampled and weighted.
    pub durations: BTreeMap<(Op, bool), HistogramSnapshot>,
    /// Number of read repairs sent to stale replicas.
    pub read_repairs: u64,
    /// Number of gets that queried the remaining owners because the first ones were slow or could
    /// not provide r replies.
    pub hedged_gets: u64,
    /// Sampled round-trip times of remote replicas.
    pub peers: BTreeMap<NodeName, RoundTrips>,
}

/// Round-trip times to one node, including its processing time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RoundTrips {
    /// Number of samples.
    pub count: u64,
    /// The sum of all samples.
    pub sum_us: u64,
}

#[derive(Debug, Default)]
struct Histogram {
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

/// One thread's counters.
#[derive(Debug, Default)]
struct Shard {
    requests: [[AtomicU64; RequestResult::ALL.len()]; Op::ALL.len()],
    /// Per operation: index 0 for failures, 1 for successes.
    durations: [[Histogram; 2]; Op::ALL.len()],
    read_repairs: AtomicU64,
    hedged_gets: AtomicU64,
}

#[derive(Debug, Default)]
struct Peer {
    count: AtomicU64,
    sum_us: AtomicU64,
}

/// Counts the requests of one node.
#[derive(Debug, Default)]
pub struct Counters {
    shards: PerThread<Shard>,
    peers: ArcSwap<BTreeMap<NodeName, Arc<Peer>>>,
}

/// Returns whether this thread's next inline request should be timed.
pub(crate) fn is_sampled() -> bool {
    thread_local!(static COUNT: Cell<u64> = const { Cell::new(0) });
    COUNT.with(|count| {
        count.set(count.get().wrapping_add(1));
        count.get().is_multiple_of(SAMPLE_INTERVAL)
    })
}

impl Counters {
    /// Counts a completed request.
    pub(crate) fn completed(&self, op: Op, result: RequestResult) {
        self.count_many(op, result, 1);
    }

    /// Counts several completed requests with the same result.
    fn count_many(&self, op: Op, result: RequestResult, count: u64) {
        add(
            &self.shards.mine().requests[op as usize][result as usize],
            count,
        );
    }

    /// Records a latency of `us` that represents `weight` requests.
    pub(crate) fn took(&self, op: Op, result: RequestResult, us: u64, weight: u64) {
        let timed = &self.shards.mine().durations[op as usize][usize::from(result.is_ok())];
        let bucket = BOUNDS_US.partition_point(|bound| *bound < us);
        add(&timed.buckets[bucket], weight);
        add(&timed.sum_us, us * weight);
    }

    /// Counts requests that bypass the quorum coordinator, such as those to Raft keyspaces. `us` is
    /// the latency of each in microseconds, or `None` to leave them out of the histograms.
    pub fn record_requests(&self, op: Op, result: RequestResult, count: u64, us: Option<u64>) {
        self.count_many(op, result, count);
        if let Some(us) = us {
            self.took(op, result, us, count);
        }
    }

    /// Counts a read repair.
    pub(crate) fn repaired(&self) {
        add(&self.shards.mine().read_repairs, 1);
    }

    /// Counts a hedged get.
    pub(crate) fn hedged(&self) {
        add(&self.shards.mine().hedged_gets, 1);
    }

    /// Records a round trip to `peer`.
    pub(crate) fn answered(&self, peer: &NodeName, us: u64) {
        let mut peers = self.peers.load();
        if !peers.contains_key(peer) && peers.len() < MAX_PEERS {
            self.peers.rcu(|peers| {
                let mut peers = BTreeMap::clone(peers);
                peers.entry(peer.clone()).or_default();
                peers
            });
            peers = self.peers.load();
        }
        if let Some(peer) = peers.get(peer) {
            add(&peer.count, 1);
            add(&peer.sum_us, us);
        }
    }

    /// Returns a snapshot of all counters.
    pub fn read(&self) -> Metrics {
        let mut metrics = Metrics::default();
        for shard in self.shards.all() {
            for op in Op::ALL {
                for result in RequestResult::ALL {
                    let more = read(&shard.requests[op as usize][result as usize]);
                    *metrics.requests.entry((op, result)).or_default() += more;
                }
                for is_ok in [false, true] {
                    let timed = &shard.durations[op as usize][usize::from(is_ok)];
                    let all = metrics.durations.entry((op, is_ok)).or_default();
                    for (sum, more) in all.buckets.iter_mut().zip(&timed.buckets) {
                        *sum += read(more);
                    }
                    all.sum_us += read(&timed.sum_us);
                }
            }
            metrics.read_repairs += read(&shard.read_repairs);
            metrics.hedged_gets += read(&shard.hedged_gets);
        }
        let peers = self.peers.load();
        metrics.peers = peers
            .iter()
            .map(|(name, peer)| {
                let trips = RoundTrips {
                    count: read(&peer.count),
                    sum_us: read(&peer.sum_us),
                };
                (name.clone(), trips)
            })
            .collect();
        metrics
    }
}

fn add(total: &AtomicU64, more: u64) {
    total.fetch_add(more, Ordering::Relaxed);
}

fn read(total: &AtomicU64) -> u64 {
    total.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::per_thread::THREADS;

    #[test]
    fn snapshot_sums_the_counters_of_all_threads() {
        let counters = Counters::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * THREADS {
                scope.spawn(|| {
                    counters.completed(Op::Get, RequestResult::NotFound);
                    counters.took(Op::Get, RequestResult::NotFound, 2, SAMPLE_INTERVAL);
                    counters.took(Op::Put, RequestResult::Busy, 6_000_000, 1);
                    counters.answered(&"b".into(), 40);
                });
            }
        });
        let metrics = counters.read();
        let all = 2 * THREADS as u64;
        assert_eq!(metrics.requests[&(Op::Get, RequestResult::NotFound)], all);
        assert_eq!(metrics.requests.values().sum::<u64>(), all);
        let got = metrics.durations[&(Op::Get, true)];
        assert_eq!(
            (got.buckets[1], got.count()),
            (all * SAMPLE_INTERVAL, all * SAMPLE_INTERVAL)
        );
        let failed = metrics.durations[&(Op::Put, false)];
        assert_eq!(
            (failed.buckets[BOUNDS_US.len()], failed.sum_us),
            (all, all * 6_000_000)
        );
        let trips = RoundTrips {
            count: all,
            sum_us: all * 40,
        };
        assert_eq!(metrics.peers, BTreeMap::from([("b".into(), trips)]));
    }

    /// Peer names come from messages, so an unbounded map could exhaust memory.
    #[test]
    fn number_of_tracked_peers_is_bounded() {
        let counters = Counters::default();
        for number in 0..MAX_PEERS + 10 {
            counters.answered(&format!("node{number}").into(), 1);
        }
        assert_eq!(counters.read().peers.len(), MAX_PEERS);
    }
}
