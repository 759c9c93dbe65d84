//! Purges the element values of collections that were deleted, overwritten or have expired.
//!
//! A deleted element becomes a tombstone with the same digest and is reaped like any other. The
//! replicas therefore stay equal regardless of which one purges first, and no messages are needed.
//! A late write may turn out to have removed the collection's TTL. The purged elements are then
//! removed locally, and anti-entropy restores them from replicas that still have them.
//!
//! Invariant: with a second site, only deleted elements are purged, because nothing would restore
//! expired ones from there. `finalize` turns their expiry into a deletion.

use bytes::Bytes;
use rkv_storage::StoreKey;
use rkv_storage::fetch::{Read, ReadAhead};
use rkv_storage::key_encoding::HEADER_BYTES;

use super::finalize::finalized;
use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::replica_store::due::Due;
use crate::replica_store::{ReplicaStore, Write};
use crate::service::{ElementAction, Vnode};

/// Limits on the work per slice.
const PAGE_ENTRIES: usize = 512;
const PAGE_BYTES: usize = 1 << 20;
/// The number of collections per slice. Each costs a seek, and they are fetched together.
const PAGE_COLLECTIONS: usize = 32;

/// The state of a replica's purge of deleted collections.
#[derive(Debug, Default)]
pub(crate) struct CollectionPurge {
    /// The position in the collection that is being purged.
    cursor: Option<Bytes>,
    read_ahead: ReadAhead,
}

/// Returns the reads of the next step: a page at `cursor`, or the beginnings of several collections.
fn next_reads(replica: &ReplicaStore, cursor: Option<&Bytes>) -> Vec<Read> {
    let collections = if cursor.is_some() {
        1
    } else {
        PAGE_COLLECTIONS
    };
    let keys = replica.pending_purges().take(collections);
    let reads = keys
        .filter(|key| key.len() >= HEADER_BYTES)
        .flat_map(|key| {
            let (start, end) = StoreKey::parts_of(key);
            let page = Read::page(
                cursor.unwrap_or(&start),
                &end,
                PAGE_ENTRIES,
                PAGE_BYTES / collections,
            );
            [Read::Key(key.clone()), page]
        });
    reads.collect()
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
        replica.resume_purges(expired_ms(cx).min(replica.marks.horizon_ms()));
        // The cursor belongs to a collection that may no longer be the first.
        let first = replica
            .next_buried()
            .filter(|key| key.len() >= HEADER_BYTES);
        let elements = first.map(|key| StoreKey::parts_of(key));
        let is_in_first =
            |at: &Bytes| elements.is_some_and(|(start, end)| (start..end).contains(at));
        self.cursor = self.cursor.take().filter(is_in_first);
        let reads = || next_reads(replica, self.cursor.as_ref());
        if replica.next_buried().is_none()
            || !cx.may_read(Activity::Purge, &mut self.read_ahead, reads)
        {
            return Vec::new();
        }
        let mut collections = match self.cursor {
            Some(_) => 0..1,
            None => 0..PAGE_COLLECTIONS,
        };
        let (mut left, mut writes) = (replica.page_entries(PAGE_ENTRIES), Vec::new());
        while left > 0
            && collections.next().is_some()
            && let Some(key) = replica.next_buried().cloned()
        {
            left -= 1;
            match self.purge_elements(cx, replica, vnode, &key, left.max(1), &mut writes) {
                Ok(checked) => left = left.saturating_sub(checked),
                Err(error) => {
                    effects.push(Effect::Warn(error.to_string()));
                    return writes;
                }
            }
        }
        cx.slices.request(Activity::Purge);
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
        if from.is_none() {
            replica.begin_purge(key);
        }
        let from = from.unwrap_or(start);
        let (page, skipped) = replica.bounded_page(cx.store, &from..&end, max, PAGE_BYTES)?;
        let expired_ms = expired_ms(cx);
        let checked = page.entries.len() + skipped;
        let mut due_ms = None;
        let final_ms = finalized(cx, replica, vnode, (key, &head)).map(|it| it.1);
        replica.due.note(Due::FinalExpiry, key, final_ms);
        let (purged_ms, retry_ms) = match replica.marks.horizon_ms() {
            u64::MAX => (expired_ms, expired_ms),
            // The pairing may end before the expiry is final.
            horizon_ms => (0, horizon_ms.min(expired_ms) + cx.settings.delete_grace_ms),
        };
        // The expiry scan queues a collection whose own expiry is still to come.
        let may_defer = vnode.nature(&head).ends_ms.is_none();
        for (key, stored) in page.entries {
            let Some(element) = replica.visible(&key, stored) else {
                continue;
            };
            if vnode.fate(&head, &element, expired_ms) == ElementAction::Goes {
                writes.push(Write::delete(key).replacing(&element, vnode));
            } else if let ElementAction::Becomes(tombstone) = vnode.fate(&head, &element, purged_ms)
            {
                writes.push(Write::put(key, tombstone).replacing(&element, vnode));
            } else if may_defer
                && let ElementAction::Becomes(tombstone) = vnode.fate(&head, &element, u64::MAX)
            {
                due_ms = vnode.nature(&tombstone).trace_ms.max(Some(retry_ms + 1));
            }
        }
        if let Some(due_ms) = due_ms {
            replica.defer_purge(key, due_ms);
        }
        match page.next {
            Some(next) => self.cursor = Some(next),
            None => replica.end_purge(key),
        }
        Ok(checked)
    }
}

/// Returns a Unix time that the clocks of all nodes have passed.
fn expired_ms(cx: &Cx<'_>) -> u64 {
    cx.wall_ms.saturating_sub(2 * cx.settings.max_drift_ms)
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

    #[test]
    fn deleted_element_that_arrives_behind_the_cursor_is_purged() {
        let node = Fixture::new(&["a"]);
        let mut replica = node.replica_with(&[(1, DELETED_COLLECTION)]);
        let element = |n: usize| rkv_storage::StoreKey::part(&key(1), 0, &n.to_be_bytes());
        let elements = (0..PAGE_ENTRIES + 10).map(|n| Write::put(element(n), VALUE));
        node.apply(&mut replica, elements);
        let mut purge = CollectionPurge::default();
        let mut run = |replica: &mut ReplicaStore| {
            let writes = purge.run(&node.cx(), replica, &TestVnode, &mut Vec::new());
            Vec::from_iter(writes.into_iter().map(|write| write.key))
        };
        let late = run(&mut replica).remove(0);
        node.apply(&mut replica, [Write::put(late.clone(), VALUE)]);
        let purged = Vec::from_iter((0..3).flat_map(|_| run(&mut replica)));
        assert!(purged.contains(&late));
        assert_eq!(replica.next_buried(), None);
    }
}
