//! Collections and their elements ("parts"), such as the fields of a hash, within one replica.
//!
//! Deleting a collection writes only its metadata record. That record marks the elements as
//! deleted, and `gc::collections` purges them later. The record is removed last, because
//! without it the elements could not be recognised as deleted.

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_storage::{Error, Store, StoreKey};

use super::{Contents, ReplicaStore};
use crate::service::{ElementAction, EntryMeta, Vnode};

/// The number of elements read per page.
const PAGE_ENTRIES: usize = 64;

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
        self.purge_queue.first()
    }

    /// Queues a collection again once the clocks and the horizon have reached `due_ms`.
    pub(crate) fn defer_purge(&mut self, key: &Bytes, due_ms: u64) {
        self.deferred_purges.insert((due_ms, key.clone()));
    }

    /// Queues the deferred collections that are due at `unix_ms`.
    pub(crate) fn resume_purges(&mut self, unix_ms: u64) {
        while (self.deferred_purges.first()).is_some_and(|it| it.0 <= unix_ms) {
            self.purge_queue
                .extend(self.deferred_purges.pop_first().map(|it| it.1));
        }
    }

    /// Removes a collection from the purge queue.
    pub fn has_buried(&mut self, key: &Bytes) {
        self.purge_queue.remove(key);
    }
}

impl Contents<'_> {
    /// Returns whether the key exists for readers at `wall_ms`. A collection exists only if it has
    /// a live element.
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
        let Some((mut from, to)) = self.vnode.parts(key, entry) else {
            return Ok(false);
        };
        loop {
            let page = self
                .holding
                .page(store, &from, &to, PAGE_ENTRIES, usize::MAX)?;
            let mut parts = page.entries.iter();
            if parts.any(|(_, part)| self.vnode.holds(entry, part, wall_ms)) {
                return Ok(true);
            }
            match page.next {
                Some(next) => from = next,
                None => return Ok(false),
            }
        }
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
            .page(store, &from, &to, PAGE_ENTRIES, usize::MAX)?;
        let parts = page.entries.iter();
        let deleted_at = parts.map(|(_, part)| self.vnode.nature(part).trace_ms);
        let mut deleted_at = deleted_at.chain([Some(written_ms)]);
        let last_ms = deleted_at.try_fold(0, |last, at_ms| Some(last.max(at_ms?)));
        // Only one page is inspected, so a larger collection never counts as deleted.
        Ok(last_ms.filter(|_| page.entries.len() < PAGE_ENTRIES))
    }
}
