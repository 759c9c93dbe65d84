//! Frees the space of expired values.
//!
//! Some time after values expire, the replica scans its entries, one page per tick, and replaces
//! each expired value with a marker. It does not scan while the node's clock disagrees with its
//! peers' clocks. A marker has the digest of the original entry, so the replicas stay equal
//! regardless of which one scans first, and nothing is forwarded or repaired.

use bytes::Bytes;
use rkv_storage::Space;

use crate::cx::Cx;
use crate::effect::Effect;
use crate::replica_store::{ReplicaStore, Write};
use crate::service::Vnode;

/// Limits on the work per tick.
const PAGE_ENTRIES: usize = 256;
const PAGE_BYTES: usize = 256 << 10;
/// The delay between two scans. It also precedes the first, so that the peers' clocks are known.
const PAUSE_MS: u64 = 5_000;

/// The state of a replica's scan for expired values.
#[derive(Debug, Default)]
pub(crate) struct ExpiryScan {
    /// The start of the next page. `None` between scans.
    cursor: Option<Bytes>,
    /// The earliest start of the next scan. 0 before the first tick.
    paused_until_ms: u64,
}

impl ExpiryScan {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.cursor.is_some()
    }

    /// Starts the delay before the first scan, unless it has started.
    pub(crate) fn start_delay(&mut self, now_ms: u64) {
        if self.paused_until_ms == 0 {
            self.paused_until_ms = now_ms + PAUSE_MS;
        }
    }

    /// Scans the next page, or starts a scan if one is due. Returns the writes of the markers.
    pub(crate) fn run(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        vnode: &dyn Vnode,
        effects: &mut Vec<Effect>,
    ) -> Vec<Write> {
        let expired_ms = cx.wall_ms.saturating_sub(2 * cx.settings.max_drift_ms);
        let (start, end) = replica.range(Space::Data);
        if self.cursor.is_none() {
            let none = replica.first_end_ms().is_none_or(|at| at > expired_ms);
            if none || cx.now_ms < self.paused_until_ms {
                return Vec::new();
            }
            // The scan and concurrent writes rebuild the bound from the entries that remain.
            replica.forget_ends();
        }
        let from = self.cursor.take().unwrap_or(start);
        let page = replica.page(cx.store, &from, &end, PAGE_ENTRIES, PAGE_BYTES);
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                replica.note_end(Some(0));
                self.paused_until_ms = cx.now_ms + PAUSE_MS;
                effects.push(Effect::Warn(error.to_string()));
                return Vec::new();
            }
        };
        let mut writes = Vec::new();
        for (key, entry) in page.entries {
            match vnode.nature(&entry).ends_ms {
                Some(at) if at <= expired_ms => {
                    let shrunk = vnode.shrunk(&entry, expired_ms);
                    writes.extend(shrunk.map(|shrunk| Write::put(key, shrunk)));
                }
                ends_ms => replica.note_end(ends_ms),
            }
        }
        self.cursor = page.next;
        if self.cursor.is_none() {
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
