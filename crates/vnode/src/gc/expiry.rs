//! Frees the space of expired values.
//!
//! Some time after values expire, the replica scans the slots that have them, and replaces
//! each expired value with a marker. It does not scan while the node's clock disagrees with its
//! peers' clocks. A marker has the digest of the original entry, so the replicas stay equal
//! regardless of which one scans first, and nothing is forwarded or repaired.

use bytes::Bytes;

use super::scan::{DueScan, Pass};
use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::replica_store::due::Due;
use crate::replica_store::{ReplicaStore, Write};
use crate::service::Vnode;

/// The delay between two scans. It also precedes the first, so that the peers' clocks are known.
const PAUSE_MS: u64 = 5_000;

/// The state of a replica's scan for expired values.
#[derive(Debug, Default)]
pub(crate) struct ExpiryScan {
    scan: DueScan,
    /// The earliest start of the next scan. 0 before the first tick.
    paused_until_ms: u64,
}

impl ExpiryScan {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.scan.is_in_progress()
    }

    /// Starts the delay before the first scan, unless it has started.
    pub(crate) fn start_delay(&mut self, now_ms: u64) {
        if self.paused_until_ms == 0 {
            self.paused_until_ms = now_ms + PAUSE_MS;
        }
    }

    /// Continues the scan, or starts one if it is due. Returns the writes of the markers.
    pub(crate) fn run(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        vnode: &dyn Vnode,
        effects: &mut Vec<Effect>,
    ) -> Vec<Write> {
        let expired_ms = cx.wall_ms.saturating_sub(2 * cx.settings.max_drift_ms);
        let is_due = replica.first_end_ms().is_some_and(|at| at <= expired_ms);
        let may_start = is_due && cx.now_ms >= self.paused_until_ms;
        if !may_start && !self.is_in_progress() {
            return Vec::new();
        }
        let visit = |replica: &mut ReplicaStore, key: Bytes, entry: &Bytes| {
            let ends_ms = vnode.nature(entry).ends_ms?;
            if ends_ms > expired_ms {
                replica.note_due(Due::Expiry, &key, Some(ends_ms));
                return None;
            }
            Some(Write::put(key, vnode.shrunk(entry, expired_ms)?))
        };
        let pass = Pass::new(Activity::Expiry, &[Due::Expiry], expired_ms);
        let writes = self.scan.run(cx, replica, pass, effects, visit);
        if !self.is_in_progress() {
            self.paused_until_ms = cx.now_ms + PAUSE_MS;
        }
        writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{EXPIRED, Fixture, TOMBSTONE, TestVnode, VALUE, key};

    #[test]
    fn expired_value_is_replaced_after_the_initial_delay() {
        let mut node = Fixture::new(&["a"]);
        let mut replica = node.replica_with(&[(1, EXPIRED), (2, VALUE)]);
        let mut scan = ExpiryScan::default();
        scan.start_delay(node.now_ms);
        assert_eq!(
            scan.run(&node.cx(), &mut replica, &TestVnode, &mut Vec::new()),
            []
        );
        node.now_ms += PAUSE_MS;
        let writes = scan.run(&node.cx(), &mut replica, &TestVnode, &mut Vec::new());
        assert_eq!(writes, [Write::put(key(1), TOMBSTONE)]);
        assert_eq!(replica.first_end_ms(), None);
    }
}
