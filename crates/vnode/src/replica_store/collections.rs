//! Collections and their elements ("parts"), such as the fields of a hash, within one replica.
//!
//! Deleting a collection writes only its metadata record. That record marks the elements as
//! deleted, and `gc::collections` purges them later. The record is removed last, because
//! without it the elements could not be recognised as deleted.

use bytes::Bytes;
use rkv_messages::listing::Evidence;
use rkv_messages::message::RemovalSlots;
use rkv_quorum::clock::Timestamp;
use rkv_storage::{Error, Store, StoreKey};

use super::{Contents, ReplicaStore, entry_hash};
use crate::service::{ElementAction, EntryMeta, Vnode};

/// Limits on a page of elements.
const PAGE_ENTRIES: usize = 64;
const PAGE_BYTES: usize = 256 << 10;
/// The number of elements in the first page of a search for a live one.
const FIRST_PAGE_ENTRIES: usize = 2;
/// The cost of starting a page, in entries.
const SEEK_COST: usize = 4;

/// Returns the cost of reading an entry: one, and one more per KiB.
pub(crate) fn read_cost(key: &[u8], entry: &[u8]) -> usize {
    1 + ((key.len() + entry.len()) >> 10)
}

impl ReplicaStore {
    /// Queues a collection for purging if its delete watermark has changed.
    pub(super) fn queue_purge_if_changed(
        &mut self,
        key: &[u8],
        previous: Option<&EntryMeta>,
        nature: &EntryMeta,
    ) {
        if nature.buries != previous.map_or(0, |previous| previous.buries) {
            self.purge_queue.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Returns the number of collection elements that are not tombstones.
    pub fn parts(&self) -> u64 {
        self.tally.parts
    }

    /// Returns the slots in which a collection may have been emptied.
    pub(crate) fn removal_slots(&self) -> Vec<RemovalSlots> {
        self.tally.removals.report()
    }

    /// Records the end of a scan for tombstones to reap.
    pub(crate) fn end_reaping_scan(&mut self) {
        self.tally.removals.end_reaping_scan();
    }

    /// Queues the collection of a newly written element for purging if the element is already
    /// deleted. Returns whether the collection's metadata record was found.
    pub(super) fn queue_purge_if_deleted(
        &mut self,
        store: &dyn Store,
        vnode: &dyn Vnode,
        (key, part): (&Bytes, &Bytes),
    ) -> bool {
        let Some((collection_key, ..)) = StoreKey::split_part(key) else {
            return false;
        };
        let (mut is_found, mut is_dead) = (false, false);
        let looked = self.look(store, &collection_key, &mut |entry| {
            is_found = entry.is_some();
            is_dead = entry.is_some_and(|head| {
                // The expiry scan queues only a collection whose own expiry is still to come.
                let meta = vnode.nature(head);
                let has_expired = meta.trace_ms.is_some() || meta.ends_ms.is_none();
                let wall_ms = if has_expired { u64::MAX } else { 0 };
                vnode.fate(head, part, wall_ms) != ElementAction::Stays
            });
        });
        if is_dead || looked.is_err() {
            self.purge_queue.insert(collection_key);
        }
        is_found
    }

    /// Returns the key of the next collection that may have elements to purge.
    pub fn next_buried(&self) -> Option<&Bytes> {
        self.purge_queue.due().next()
    }

    /// Returns the keys of all such collections, in the order of their purges.
    pub(crate) fn pending_purges(&self) -> impl Iterator<Item = &Bytes> {
        self.purge_queue.due()
    }

    /// Queues a collection again once the clocks and the horizon have reached `due_ms`.
    pub(crate) fn defer_purge(&mut self, key: &Bytes, due_ms: u64) {
        self.purge_queue.defer(key.clone(), due_ms);
    }

    /// Queues the deferred collections that are due at `unix_ms`.
    pub(crate) fn resume_purges(&mut self, unix_ms: u64) {
        self.purge_queue.resume(unix_ms);
    }

    /// Records that the purge of a collection starts at its first element.
    pub(crate) fn begin_purge(&mut self, key: &Bytes) {
        self.purge_queue.begin_pass(key);
    }

    /// Removes a collection from the purge queue, unless it was queued again during its purge.
    pub(crate) fn end_purge(&mut self, key: &Bytes) {
        self.purge_queue.end_pass(key);
    }

    /// Removes a collection from the purge queue.
    pub fn has_buried(&mut self, key: &Bytes) {
        self.purge_queue.remove(key);
    }
}

impl Contents<'_> {
    /// Returns whether the key exists for readers at `wall_ms`. A collection exists only if it has
    /// a live element, so this may read all its tombstones.
    pub fn is_live(
        &self,
        store: &dyn Store,
        (key, entry): (&Bytes, &Bytes),
        wall_ms: u64,
    ) -> Result<bool, Error> {
        let nature = self.vnode.nature(entry);
        if !nature.is_live(wall_ms) || !nature.needs_parts {
            return Ok(nature.is_live(wall_ms));
        }
        let (evidence, _) = self.examine(store, (key, entry), wall_ms, usize::MAX)?;
        Ok(matches!(evidence, Evidence::Live(_)))
    }

    /// Searches a collection for a live element, and gives up once the [cost](read_cost) has
    /// reached `max_cost`. Returns the result and its cost.
    pub(crate) fn examine(
        &self,
        store: &dyn Store,
        (key, entry): (&Bytes, &Bytes),
        wall_ms: u64,
        max_cost: usize,
    ) -> Result<(Evidence, usize), Error> {
        let (replica, digest) = (self.holding, self.vnode.digest(entry));
        let Some((mut from, to)) = self.vnode.parts(key, entry) else {
            return Ok((Evidence::Empty(digest), 0));
        };
        let (mut entries, mut cost) = (FIRST_PAGE_ENTRIES, 0);
        while cost < max_cost {
            let (page, skipped) = replica.bounded_page(store, &from..&to, entries, PAGE_BYTES)?;
            let costs = page.entries.iter().map(|it| read_cost(&it.0, &it.1));
            cost += SEEK_COST + skipped + costs.sum::<usize>();
            for (key, stored) in page.entries {
                if let Some(element) = replica.visible(&key, stored)
                    && self.vnode.holds(entry, &element, wall_ms)
                {
                    let hash = entry_hash(&key, self.vnode.digest(&element));
                    return Ok((Evidence::Live(digest ^ hash), cost));
                }
            }
            let Some(next) = page.next else {
                return Ok((Evidence::Empty(digest), cost));
            };
            (from, entries) = (next, PAGE_ENTRIES);
        }
        Ok((Evidence::Undecided, cost))
    }

    /// Returns whether any elements of `entry` are stored, including deleted ones.
    pub fn has_parts(&self, store: &dyn Store, key: &Bytes, entry: &Bytes) -> Result<bool, Error> {
        let Some((from, to)) = self.vnode.parts(key, entry) else {
            return Ok(false);
        };
        let page = self.holding.page(store, &from, &to, 1, usize::MAX)?;
        Ok(!page.entries.is_empty() || page.next.is_some())
    }

    /// Returns the tombstone with which a purge at `wall_ms` would replace an element. `None` if
    /// there is none, or `key` is not an element.
    pub(crate) fn purged(
        &self,
        store: &dyn Store,
        (key, entry): (&Bytes, &Bytes),
        wall_ms: u64,
    ) -> Result<Option<Bytes>, Error> {
        let Some((collection_key, ..)) = StoreKey::split_part(key) else {
            return Ok(None);
        };
        let head = self.holding.get(store, &collection_key)?;
        match head.map(|head| self.vnode.fate(&head, entry, wall_ms)) {
            Some(ElementAction::Becomes(tombstone)) => Ok(Some(tombstone)),
            _ => Ok(None),
        }
    }

    /// Returns the Unix time in milliseconds at which an entry was deleted or expires, or `None` if
    /// neither applies. A collection whose elements are all tombstones counts as deleted, and so
    /// does an element whose metadata record was reaped.
    pub fn gone_ms(
        &self,
        store: &dyn Store,
        key: &Bytes,
        entry: &Bytes,
    ) -> Result<Option<u64>, Error> {
        let nature = self.vnode.nature(entry);
        if let Some(gone_ms) = nature.gone_ms() {
            return Ok(Some(gone_ms));
        }
        let written_ms = Timestamp::last_of(nature.newest).wall_ms();
        if let Some((collection_key, ..)) = StoreKey::split_part(key) {
            let is_orphan = self.holding.get(store, &collection_key)?.is_none();
            return Ok(is_orphan.then_some(written_ms));
        }
        let Some((from, to)) = self.vnode.parts(key, entry).filter(|_| nature.needs_parts) else {
            return Ok(None);
        };
        let page = self
            .holding
            .page_step(store, &from..&to, PAGE_ENTRIES, PAGE_BYTES)?;
        let parts = page.entries.iter();
        let deleted_at = parts.map(|(_, part)| self.vnode.nature(part).trace_ms);
        let mut deleted_at = deleted_at.chain([Some(written_ms)]);
        let last_ms = deleted_at.try_fold(0, |last, at_ms| Some(last.max(at_ms?)));
        // Only one page is inspected, so a larger collection never counts as deleted.
        Ok(last_ms.filter(|_| page.next.is_none()))
    }
}
