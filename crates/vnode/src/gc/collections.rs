//! Purges the element values of collections that were deleted, overwritten or have expired.
//!
//! A deleted element becomes a tombstone with the same digest and is reaped like any other. The
//! replicas therefore stay equal regardless of which one purges first, and no messages are needed.
//! A late write may turn out to have removed the collection's TTL. The purged elements are then
//! removed locally, and anti-entropy restores them from replicas that still have them.

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;

use crate::cx::Cx;
use crate::effect::Effect;
use crate::replica_store::{ReplicaStore, Write};
use crate::service::{ElementAction, Vnode};

/// Limits on the work per tick.
const PAGE_ENTRIES: usize = 512;
const PAGE_BYTES: usize = 1 << 20;

/// The state of a replica's purge of deleted collections.
#[derive(Debug, Default)]
pub(crate) struct CollectionPurge {
    /// The position in the collection that is being purged.
    cursor: Option<Bytes>,
}

impl CollectionPurge {
    /// Returns the writes that purge the next page of elements that may be deleted.
    pub(crate) fn run(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        vnode: &dyn Vnode,
        effects: &mut Vec<Effect>,
    ) -> Vec<Write> {
        replica.resume_purges();
        let (mut left, mut writes) = (PAGE_ENTRIES, Vec::new());
        while left > 0
            && let Some(key) = replica.next_buried().cloned()
        {
            left -= 1;
            match self.purge_elements(cx, replica, vnode, &key, left.max(1), &mut writes) {
                Ok(checked) => left = left.saturating_sub(checked),
                Err(error) => {
                    effects.push(Effect::Warn(error.to_string()));
                    break;
                }
            }
        }
        writes
    }

    /// Checks up to `max` elements of one collection. Returns the number checked.
    fn purge_elements(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        vnode: &dyn Vnode,
        key: &Bytes,
        max: usize,
        writes: &mut Vec<Write>,
    ) -> Result<usize, rkv_storage::Error> {
        let head = replica.get(cx.store, key)?;
        let range = head.as_ref().and_then(|head| vnode.parts(key, head));
        let (Some(head), Some((start, end))) = (head, range) else {
            replica.has_buried(key);
            self.cursor = None;
            return Ok(0);
        };
        let from = self.cursor.take().filter(|at| start <= *at && *at < end);
        let page = replica.page(cx.store, &from.unwrap_or(start), &end, max, PAGE_BYTES)?;
        let expired_ms = cx.wall_ms.saturating_sub(2 * cx.settings.max_drift_ms);
        let checked = page.entries.len();
        let (horizon_ms, mut due_ms) = (replica.marks.horizon_ms(), None::<u64>);
        let buried_ms = Timestamp::last_of(vnode.nature(&head).buries).wall_ms() + 1;
        let is_recent = buried_ms.abs_diff(cx.wall_ms) <= 2 * cx.settings.max_drift_ms;
        for (key, element) in page.entries {
            match vnode.fate(&head, &element, expired_ms) {
                // Nothing else queues a collection that was created again just after its expiry.
                ElementAction::Stays
                    if is_recent
                        && vnode.fate(&head, &element, buried_ms) != ElementAction::Stays =>
                {
                    due_ms = due_ms.max(Some(buried_ms));
                }
                ElementAction::Stays => {}
                // The other site may have removed the TTL, and would send only the metadata record.
                ElementAction::Becomes(tombstone)
                    if horizon_ms < expired_ms
                        && vnode.fate(&head, &element, horizon_ms) == ElementAction::Stays =>
                {
                    due_ms = vnode.nature(&tombstone).trace_ms.max(Some(horizon_ms + 1));
                }
                ElementAction::Becomes(tombstone) => writes.push(Write::put(key, tombstone)),
                ElementAction::Goes => writes.push(Write::delete(key)),
            }
        }
        if let Some(due_ms) = due_ms {
            replica.defer_purge(key, due_ms);
        }
        match page.next {
            Some(next) => self.cursor = Some(next),
            None => replica.has_buried(key),
        }
        Ok(checked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{DELETED_COLLECTION, Fixture, TestVnode, VALUE, key};

    #[test]
    fn large_collection_is_purged_page_by_page() {
        let node = Fixture::new(&["a"]);
        let mut replica = node.replica_with(&[(1, DELETED_COLLECTION)]);
        let element = |n: usize| rkv_storage::StoreKey::part(&key(1), 0, &n.to_be_bytes());
        let count = PAGE_ENTRIES + 10;
        node.apply(
            &mut replica,
            (0..count).map(|n| Write::put(element(n), VALUE)),
        );
        let mut purge = CollectionPurge::default();
        let mut run = || {
            purge
                .run(&node.cx(), &mut replica, &TestVnode, &mut Vec::new())
                .len()
        };
        let (first, second) = (run(), run());
        assert!(first <= PAGE_ENTRIES);
        assert_eq!(first + second, count);
        assert_eq!(replica.next_buried(), None);
    }
}
