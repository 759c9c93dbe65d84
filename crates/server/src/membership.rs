//! Establishes and monitors this node's membership in its cluster.
//!
//! - `clone_detection`: detects another process with this node's identity.
//! - `rejoin`: reclaims the identity after a clone has taken it over.
//! - `forks`: isolates the peers whose ring has forked from this one.
//! - `seeds`: probes the seeds, and joins one or forms a new cluster.
//! - `former_cluster`: lets an empty node listen for a cluster that lists it, before it serves.
//! - `gossip_events`: passes the output of gossip to the node core.
//! - `confirmation`: confirms that the cluster still recognises this node.
//! - `reachability`: diagnoses wrong addresses, blocked UDP and replaced disks.
//! - `availability`: the replicas that each keyspace, state machine and service needs.
//! - [`convergence`]: decides whether the cluster has settled.
//! - `admin_retry`: repeats an operator's request while a node does not answer.

mod admin_retry;
#[doc(hidden)]
pub mod availability;
pub(crate) mod clone_detection;
pub(crate) mod confirmation;
pub mod convergence;
pub(crate) mod forks;
pub(crate) mod former_cluster;
pub(crate) mod gossip_events;
pub(crate) mod reachability;
pub(crate) mod rejoin;
pub(crate) mod seeds;

use std::time::Duration;

use rkv_kv::NodeCore;

#[doc(hidden)]
pub use admin_retry::retry_while_unreachable;

/// Maximum wait for the reachable members to adopt a ring.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until all reachable members have this node's ring, so that the request after a change can
/// go to any of them. Slow members adopt it later, so a timeout is not an error.
pub async fn await_ring_adoption(node_core: &NodeCore) {
    let adopted = async {
        while !node_core.view().all_reachable_agree() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(ADOPTION_TIMEOUT, adopted).await;
}
