//! Checks that the replicas of the state machines in a test cluster are equal.

use std::sync::atomic::{AtomicU64, Ordering};

use rkv_server::seen_by_groups;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, Result, TIMEOUT, TestCluster, error};

/// The number of the next comparison.
static NEXT_REQUEST: AtomicU64 = AtomicU64::new(1);

impl TestCluster {
    /// Compares the running replicas of every Raft-backed state machine, key by key.
    ///
    /// Call it at the end of a test, to catch an `apply` that is not deterministic. Replicas whose
    /// programs differ in the machine's `VERSION` or in the fields of its state are not compared.
    ///
    /// # Errors
    ///
    /// Fails with the machine, the shard and the nodes if replicas differ, or after 60 s if a shard
    /// has no leader or one of its replicas has stopped.
    ///
    /// ```no_run
    /// # async fn test(cluster: rkv_client::TestCluster) {
    /// cluster.check_replicas().await.unwrap();
    /// # }
    /// ```
    pub async fn check_replicas(&self) -> Result<()> {
        let request = NEXT_REQUEST.fetch_add(1, Ordering::Relaxed);
        let until = Instant::now() + TIMEOUT;
        loop {
            let (mut completed, mut pending) = (Vec::new(), Vec::new());
            for running in self.nodes.iter().filter_map(|it| it.running.as_ref()) {
                let comparisons = running.node.strong().compare_states(request);
                let comparisons = comparisons.into_iter();
                completed.extend(comparisons.filter(|it| it.completed_request >= request));
                pending.extend(seen_by_groups(&running.node.node_core().view()).groups);
            }
            if let Some(divergence) = completed.iter().find_map(|it| it.divergence.as_ref()) {
                return Err(error(divergence));
            }
            pending.retain(|it| !it.is_expected && completed.iter().all(|c| c.group != it.group));
            match pending.first() {
                None => return Ok(()),
                Some(shard) if Instant::now() > until => {
                    let name = &shard.keyspace;
                    return Err(error(format!("failed to compare the replicas of {name}")));
                }
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}
