//! The node as the jobs of a backup see it. The simulation replaces it.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use rkv_changes::Transport;
use rkv_ring::ClusterId;

use crate::catalog::Catalog;

/// The clocks, the cluster and the monitor of a node.
pub(crate) trait Host: Send + Sync {
    /// Returns a monotonic time.
    fn now_ms(&self) -> u64;
    /// Returns the Unix time.
    fn wall_ms(&self) -> u64;
    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()>;
    fn random(&self) -> u32;
    fn cluster(&self) -> ClusterId;
    /// Returns the writer IDs of this node and its peers. A clone of the cluster has none of them.
    fn writers(&self) -> BTreeSet<u64>;
    /// Returns the IDs of their data directories, which survive a reboot but not a copy of the files.
    fn directories(&self) -> BTreeSet<u64>;
    /// Returns whether an operator has just started the backup, and so agreed to a takeover.
    fn was_started_recently(&self) -> bool;
    /// Returns whether the release of every live member reads and writes the heartbeat.
    fn supports_heartbeat(&self) -> bool;
    /// Returns a number that changes whenever a member requests an audit.
    fn audit_requests(&self) -> u64;
    fn catalog(&self) -> Catalog;
    fn transport(&self, keyspace: &str) -> Arc<dyn Transport>;
    fn report_error(&self, keyspace: &str, error: Option<String>);
    fn report_activity(&self, keyspace: &str, activity: Option<String>);
}

/// Returns the output of `future`, or `None` if it takes longer than `ms`.
pub(crate) async fn within<T>(
    host: &dyn Host,
    ms: u64,
    future: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = host.sleep(ms) => None,
    }
}
