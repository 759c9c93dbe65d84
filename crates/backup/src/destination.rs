//! A node's access to the location of its backup, and the pace of its requests.
//!
//! Requests to S3 cost money. An idle cluster therefore makes fewer than 10,000 a day: 6,912 for
//! the heartbeat, and the rest for checks whose interval grows with the number of keyspaces.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Result;
use crate::history::sample::ReadLog;
use crate::host::Host;
use crate::lease::Lease;
use crate::{Store, object};

/// Interval at which waiting jobs look at the node's state.
pub(crate) const TICK_MS: u64 = 500;
/// The time between two checks of the store, unless nothing is being uploaded to S3.
const CHECK_INTERVAL_MS: u64 = 30_000;
/// The time between two checks of an idle backup on S3, for each keyspace of the cluster.
const IDLE_INTERVAL_MS: u64 = 1_800_000;

/// The state that the jobs of one node share.
pub(crate) struct Destination {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) store: Store,
    pub(crate) retention_ms: u64,
    pub(crate) lease: Lease,
    pub(crate) reads: ReadLog,
}

impl Destination {
    pub(crate) fn new(host: Arc<dyn Host>, store: Store, retention_ms: u64) -> Destination {
        let lease = Lease::new(host.clone(), store.clone());
        Destination {
            host,
            store,
            retention_ms,
            lease,
            reads: ReadLog::default(),
        }
    }

    /// Writes an object. Fails unless this cluster is the location's writer.
    pub(crate) async fn write(&self, name: &str, payload: Bytes) -> Result<()> {
        self.lease.confirm().await?;
        object::write(&self.store, name, payload).await
    }

    pub(crate) fn check_interval_ms(&self) -> u64 {
        CHECK_INTERVAL_MS.min(self.retention_ms / 4)
    }

    /// Waits for `interval_ms`. On S3, it then waits until `has_uploaded` or a much longer time.
    pub(crate) async fn pause(&self, interval_ms: u64, has_uploaded: impl Fn() -> bool) {
        let keyspaces = self.host.catalog().used().len().max(1) as u64;
        let due_ms = self.host.now_ms() + keyspaces * IDLE_INTERVAL_MS.min(self.retention_ms / 4);
        self.host.sleep(interval_ms).await;
        while !self.store.is_directory() && !has_uploaded() && self.host.now_ms() < due_ms {
            self.host.sleep(TICK_MS).await;
        }
    }

    /// Waits until [`Host::audit_requests`] differs from `seen`.
    pub(crate) async fn await_audit_request(&self, seen: u64) {
        loop {
            self.host.sleep(TICK_MS).await;
            if self.host.audit_requests() != seen {
                return;
            }
        }
    }
}
