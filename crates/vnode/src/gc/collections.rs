//! Purges the element values of collections that were deleted, overwritten or have expired.
//!
//! A deleted element becomes a tombstone with the same digest and is reaped like any other. The
//! replicas therefore stay equal regardless of which one purges first, and no messages are needed.
//! A late write may turn out to have removed the collection's TTL. The purged elements are then
//! removed locally, and anti-entropy restores them from replicas that still have them.

use bytes::Bytes;

use crate::actor::Actor;
use crate::actor::writes::Continuation;
use crate::cx::Cx;
use crate::effect::{Effect, is_writing};
use crate::phase::Phase;
use crate::replica_store::Write;
use crate::service::ElementAction;

/// Limits on the work per tick.
const PAGE_ENTRIES: usize = 512;
const PAGE_BYTES: usize = 1 << 20;

impl Actor {
    /// Purges the next page of elements that may be deleted.
    pub(crate) fn run_collection_gc(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let can_run = self.phase == Phase::Serving
            && self.outgoing.out.is_none()
            && cx.clock_fits
            && !self.replica.is_full()
            && !is_writing(effects);
        if !can_run {
            return;
        }
        let (mut left, mut writes) = (PAGE_ENTRIES, Vec::new());
        while left > 0
            && let Some(key) = self.replica.next_buried().cloned()
        {
            left -= 1;
            match self.purge_elements(cx, &key, left.max(1), &mut writes) {
                Ok(checked) => left = left.saturating_sub(checked),
                Err(error) => {
                    effects.push(Effect::Warn(error.to_string()));
                    break;
                }
            }
        }
        if !writes.is_empty() {
            self.write(cx, writes, false, Continuation::Nothing, effects);
        }
    }

    /// Checks up to `max` elements of one collection. Returns the number checked.
    fn purge_elements(
        &mut self,
        cx: &Cx<'_>,
        key: &Bytes,
        max: usize,
        writes: &mut Vec<Write>,
    ) -> Result<usize, rkv_storage::Error> {
        let head = self.replica.get(cx.store, key)?;
        let range = head.as_ref().and_then(|head| self.vnode.parts(key, head));
        let (Some(head), Some((start, end))) = (head, range) else {
            self.replica.has_buried(key);
            self.purge_cursor = None;
            return Ok(0);
        };
        let from = self
            .purge_cursor
            .take()
            .filter(|at| start <= *at && *at < end);
        let page = self
            .replica
            .page(cx.store, &from.unwrap_or(start), &end, max, PAGE_BYTES)?;
        let expired_ms = cx.wall_ms.saturating_sub(2 * cx.settings.max_drift_ms);
        let checked = page.entries.len();
        for (key, element) in page.entries {
            match self.vnode.fate(&head, &element, expired_ms) {
                ElementAction::Stays => {}
                ElementAction::Becomes(tombstone) => writes.push(Write::put(key, tombstone)),
                ElementAction::Goes => writes.push(Write::delete(key)),
            }
        }
        match page.next {
            Some(next) => self.purge_cursor = Some(next),
            None => self.replica.has_buried(key),
        }
        Ok(checked)
    }
}
