//! Distinguishes a cluster whose hosts have rebooted from a clone, once the heartbeat has stopped.
//!
//! A copy of the files has other directory IDs. A copy of a disk has the same ones, but lacks the
//! records that its original has uploaded since.

use rkv_changes::Reader;

use crate::heartbeat::Heartbeat;
use crate::host::{Host, within};

/// The time to wait for a keyspace's leaders.
const VERIFY_TIMEOUT_MS: u64 = 4_000;

/// Returns whether this cluster may replace the stopped writer of `heartbeat`. `false` while a
/// keyspace is unavailable.
pub(crate) async fn may_take_over(host: &dyn Host, heartbeat: &Heartbeat) -> bool {
    // Earlier releases record no directories.
    if host.was_started_recently() || heartbeat.directories.is_empty() {
        return true;
    }
    !heartbeat.directories.is_disjoint(&host.directories())
        && has_uploaded_history(host, heartbeat).await
}

async fn has_uploaded_history(host: &dyn Host, heartbeat: &Heartbeat) -> bool {
    let catalog = host.catalog();
    for (number, log) in &heartbeat.logs {
        let keyspace = catalog
            .keyspaces
            .iter()
            .find(|keyspace| keyspace.number == *number);
        let has_log = match keyspace {
            Some(keyspace) if keyspace.is_used => {
                let mut reader = Reader::new(host.transport(&keyspace.name));
                let positions = [log.acknowledged];
                let result = within(host, VERIFY_TIMEOUT_MS, reader.verify(&positions)).await;
                matches!(result, Some(Ok(())))
            }
            // The log of a dropped keyspace is not needed.
            _ => !catalog.may_have(*number),
        };
        if !has_log {
            return false;
        }
    }
    true
}
