//! Frees the space of expired values.
//!
//! Some time after values expire, the replica scans its entries, one page per tick, and replaces
//! each expired value with a marker. It does not scan while the node's clock disagrees with its
//! peers' clocks. A marker has the digest of the original entry, so the replicas stay equal
//! regardless of which one scans first, and nothing is forwarded or repaired.

use bytes::Bytes;
use rkv_storage::Space;

use crate::actor::Actor;
use crate::actor::writes::Continuation;
use crate::cx::Cx;
use crate::effect::{Effect, is_writing};
use crate::phase::Phase;
use crate::replica_store::Write;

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
}

impl Actor {
    /// Scans the next page, or starts a scan if one is due.
    pub(crate) fn run_expiry_scan(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.expiry_scan.paused_until_ms == 0 {
            self.expiry_scan.paused_until_ms = cx.now_ms + PAUSE_MS;
        }
        let can_run = self.phase == Phase::Serving
            && self.outgoing.out.is_none()
            && cx.clock_fits
            && !self.replica.is_full()
            && !is_writing(effects);
        if !can_run {
            return;
        }
        let expired_ms = cx.wall_ms.saturating_sub(2 * cx.settings.max_drift_ms);
        let (start, end) = self.replica.range(Space::Data);
        if self.expiry_scan.cursor.is_none() {
            let none = self.replica.first_end_ms().is_none_or(|at| at > expired_ms);
            if none || cx.now_ms < self.expiry_scan.paused_until_ms {
                return;
            }
            // The scan and concurrent writes rebuild the bound from the entries that remain.
            self.replica.forget_ends();
        }
        let from = self.expiry_scan.cursor.take().unwrap_or(start);
        let page = self
            .replica
            .page(cx.store, &from, &end, PAGE_ENTRIES, PAGE_BYTES);
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                self.replica.note_end(Some(0));
                self.expiry_scan.paused_until_ms = cx.now_ms + PAUSE_MS;
                return effects.push(Effect::Warn(error.to_string()));
            }
        };
        let mut writes = Vec::new();
        for (key, entry) in page.entries {
            match self.vnode.nature(&entry).ends_ms {
                Some(at) if at <= expired_ms => {
                    let shrunk = self.vnode.shrunk(&entry, expired_ms);
                    writes.extend(shrunk.map(|shrunk| Write::put(key, shrunk)));
                }
                ends_ms => self.replica.note_end(ends_ms),
            }
        }
        if !writes.is_empty() {
            self.write(cx, writes, false, Continuation::Nothing, effects);
        }
        self.expiry_scan.cursor = page.next;
        if self.expiry_scan.cursor.is_none() {
            self.expiry_scan.paused_until_ms = cx.now_ms + PAUSE_MS;
        }
    }
}
