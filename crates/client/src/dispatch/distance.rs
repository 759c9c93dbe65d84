//! Finds the nodes that are much slower coordinators than the others, so that requests avoid them.
//!
//! A node's *cost* is the client's round trip to it, plus the node's own round trip to a majority
//! of the members, which it reports with its ring. The client measures the costs only after a slow
//! request, and while it avoids a node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::join_all;
use rkv_messages::request::{Reply, Request};
use rkv_messages::service::unpack;
use rkv_ring::NodeName;
use rkv_wire::transport::Peer;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::calls::Response;
use super::topology::Shared;

/// A node is distant if its cost exceeds twice the median by this much.
const MARGIN: Duration = Duration::from_millis(10);
/// The pause between two surveys, per node. It bounds the rate of probes.
const PAUSE_PER_NODE: Duration = Duration::from_millis(300);
/// The timeout of a probe, and the cost of a node that does not answer it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of the last survey, and the demand for another.
#[derive(Default)]
pub(crate) struct Distances {
    distant: ArcSwap<BTreeSet<NodeName>>,
    is_survey_due: AtomicBool,
    wakeup: Notify,
}

impl Distances {
    /// Returns whether requests should avoid `node`.
    pub(crate) fn is_distant(&self, node: &NodeName) -> bool {
        self.distant.load().contains(node)
    }

    /// Requests a survey if a distant node could explain the duration of a request.
    pub(crate) fn record_request(&self, duration: Duration) {
        if duration >= MARGIN && !self.is_survey_due.swap(true, Ordering::Relaxed) {
            self.wakeup.notify_one();
        }
    }
}

impl Shared {
    /// Keeps the set of distant nodes up to date. Never returns.
    pub(crate) async fn survey_distances(&self) {
        let distances = &self.distances;
        loop {
            if distances.distant.load().is_empty() {
                distances.wakeup.notified().await;
            }
            distances.is_survey_due.store(false, Ordering::Relaxed);
            let mut distant = self.survey().await;
            if !distant.is_subset(&distances.distant.load()) {
                // A single probe may have waited for a connection, or met a brief stall.
                distant = &distant & &self.survey().await;
            }
            distances.distant.store(Arc::new(distant));
            let nodes = self.routing.load().peers().len().max(1);
            sleep(PAUSE_PER_NODE * nodes as u32).await;
        }
    }

    /// Probes the live nodes, and returns the distant ones.
    async fn survey(&self) -> BTreeSet<NodeName> {
        let routing = self.routing.load_full();
        let mut probes = Vec::new();
        for (peer, node) in routing.peers().iter().zip(&routing.table().nodes) {
            if node.up && !self.calls.is_lost(&peer.name) {
                probes.push(async move {
                    let cost = self.probe_cost(peer).await;
                    (peer.name.clone(), cost.unwrap_or(PROBE_TIMEOUT))
                });
            }
        }
        match probes.len() {
            0 | 1 => BTreeSet::new(),
            _ => outliers(join_all(probes).await),
        }
    }

    /// Probes `peer`, and returns its cost. `None` if it does not reply with a ring in time.
    pub(super) async fn probe_cost(&self, peer: &Peer) -> Option<Duration> {
        let (sent, request) = (Instant::now(), (None, Request::Ring, Bytes::new()));
        let pending = self
            .calls
            .send(&self.transport, peer, PROBE_TIMEOUT, request);
        match timeout(PROBE_TIMEOUT, pending.response()).await {
            Ok(Response::Reply(_, reply, body)) if matches!(*reply, Reply::Ring(_)) => {
                // Older nodes send no body.
                Some(sent.elapsed() + Duration::from_micros(unpack(&body).unwrap_or(0)))
            }
            _ => None,
        }
    }
}

/// Returns the nodes whose cost is far above the median. They are at most half of all.
fn outliers(mut costs: Vec<(NodeName, Duration)>) -> BTreeSet<NodeName> {
    costs.sort_by_key(|(_, cost)| *cost);
    let median = costs.get(costs.len().saturating_sub(1) / 2);
    let limit = median.map_or(Duration::MAX, |(_, cost)| 2 * *cost + MARGIN);
    let distant = costs.into_iter().filter(|(_, cost)| *cost > limit);
    distant.map(|(node, _)| node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_minority_far_above_the_median_is_distant() {
        let distant = |costs_ms: &[u64]| -> String {
            let costs = costs_ms.iter().copied().map(Duration::from_millis);
            let names = ["a", "b", "c"].map(NodeName::from);
            let distant = outliers(names.into_iter().zip(costs).collect());
            distant.iter().map(NodeName::as_str).collect()
        };
        assert_eq!(distant(&[1, 20, 1]), "b");
        assert_eq!(distant(&[300, 1]), "a");
        for costs_ms in [&[1, 9, 1][..], &[40, 60, 100], &[1, 300, 300], &[]] {
            assert_eq!(distant(costs_ms), "", "{costs_ms:?}");
        }
    }
}
