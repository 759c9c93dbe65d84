//! Gives the former cluster of a node without data the time to make contact.
//!
//! Unless it has other seeds to ask, a member that has lost its disk cannot tell itself from a new
//! single server. Its former members keep gossiping to its address, so it listens for them before
//! it serves. The ring's state machine decides when that ends, and whether there is a conflict.
//!
//! Those members may be down, so a node that is configured for a cluster also waits for an operator.

use std::time::Duration;

use rkv_kv::NodeCore;
use rkv_storage::stall_factor;

use crate::clock::TICK;
use crate::settings::Settings;

/// Number of gossip intervals to listen for. Each member greets a missing one every five intervals,
/// so this covers two greetings and the exchange that follows.
const LISTENING_INTERVALS: u32 = 12;
/// How much longer startup waits for the ring of a cluster that has made contact.
const RING_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns how long a cluster of one listens after its start. `None` if it has several seeds, which
/// it waits for anyway, and with the timings of tests, which start thousands of new nodes.
pub(crate) fn listening_period(settings: &Settings) -> Option<Duration> {
    let listens = settings.seeds.len() <= 1 && stall_factor::get() == 1;
    listens.then(|| settings.gossip_interval * LISTENING_INTERVALS)
}

/// Returns whether a new node without data must not serve before it has peers or an operator's
/// confirmation. A cluster secret shows that it may have had peers; `cluster.expect` is such a
/// confirmation.
pub(crate) fn needs_confirmation(settings: &Settings) -> bool {
    settings.secret.is_some() && settings.expect.is_none()
}

/// Waits while the node listens, so that a single server answers its very first request.
pub(crate) async fn await_verdict(settings: &Settings, node_core: &NodeCore) {
    let Some(period) = listening_period(settings) else {
        return;
    };
    let verdict = async {
        while node_core.join_gate().awaits_former_cluster() {
            tokio::time::sleep(TICK).await;
        }
    };
    let timeout = period + RING_TIMEOUT;
    if tokio::time::timeout(timeout, verdict).await.is_err() {
        tracing::warn!(
            "failed to fetch the ring of a cluster that gossips to this node, which has no data \
             and may be its member; rejecting requests; allow TCP to that cluster's `listen.peer`, \
             or run `rkv cluster bootstrap` to serve as a new cluster"
        );
    }
}
