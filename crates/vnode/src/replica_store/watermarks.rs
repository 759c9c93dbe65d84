//! A replica's flush watermarks, and the flushed entries that remain to be swept.

use bytes::Bytes;
use rkv_ring::FlushWatermarks;
use rkv_storage::{Error, Space, Store, StoreKey};

use super::due::Due;
use super::{ReplicaStore, Write};
use crate::replica_store::hint::Hint;
use crate::service::Vnode;

impl ReplicaStore {
    /// Returns the current flush watermarks.
    pub fn floors(&self) -> &FlushWatermarks {
        self.mask.floors()
    }

    /// Replaces the watermarks without a recount. Passing an equal value makes the next identity
    /// check cheap.
    pub fn rename_floors(&mut self, floors: &FlushWatermarks) {
        self.mask.set_floors(floors.clone());
    }

    /// Applies new watermarks: entries at or below them are hidden and no longer counted. Recounts
    /// the replica unless all of its entries are flushed, or none can be.
    pub fn keep_to(&mut self, floors: &FlushWatermarks, store: &dyn Store, vnode: &dyn Vnode) {
        // Without a mask or a miscount, `newest` has the keyspace of every entry and hint.
        let is_unaffected = !self.is_masked()
            && !self.miscounted
            && self
                .newest
                .keys()
                .all(|it| floors.of(*it) == self.floors().of(*it));
        self.mask.set_floors(floors.clone());
        self.mask.set(true);
        if !self.is_counted() {
            match self.drops.is_empty() {
                true => self.begin_count(),
                false => self.miscounted = true,
            }
            return;
        }
        let mut newest = self.newest.iter();
        let all_dead = newest.all(|(keyspace, newest)| *newest <= floors.of(*keyspace));
        let counted = if all_dead && !self.has_unstamped {
            self.tally = self.empty_tally();
            self.purge_queue.clear();
            self.due.clear(Due::Expiry);
            match self.hints.count() {
                0 => Ok(()),
                _ => self.count_hints(store, vnode).map(drop),
            }
        } else if !self.drops.is_empty() {
            self.miscounted = true;
            Ok(())
        } else if is_unaffected {
            self.unmask();
            Ok(())
        } else {
            self.count_again(store, vnode)
        };
        self.miscounted |= counted.is_err();
    }

    /// Returns the part of an incoming `entry` that is above the watermark of `key`, if any.
    pub fn above(&self, key: &[u8], entry: Bytes) -> Option<Bytes> {
        self.mask.above(key, entry)
    }

    /// Returns whether the store may contain flushed entries.
    pub fn is_masked(&self) -> bool {
        self.mask.is_on()
    }

    /// Stops masking reads. Call once all flushed entries are deleted or being deleted.
    pub fn unmask(&mut self) {
        self.mask.set(false);
    }

    /// Returns the writes that remove the flushed data from one page of `space`, and the start of
    /// the next page. Also removes key-only hints whose key no longer exists.
    pub fn dead(
        &self,
        store: &dyn Store,
        space: Space,
        from: &Bytes,
        entries: usize,
        bytes: usize,
    ) -> Result<(Vec<Write>, Option<Bytes>), Error> {
        let end = self.range(space).1;
        let page = self.stored(store, from, &end, entries, bytes)?;
        let mut writes = Vec::new();
        for (key, stored) in page.entries {
            let seen = self.mask.above(&key, stored.clone());
            let is_orphan_hint = space == Space::Hint
                && Hint::decode(stored.clone()).is_some_and(|hint| hint.entry.is_none())
                && self
                    .get(store, &StoreKey::respace(&key, Space::Data))?
                    .is_none();
            if is_orphan_hint {
                writes.push(Write::delete(key));
            } else if seen.as_ref() != Some(&stored) {
                writes.push(Write::new(key, seen));
            }
        }
        Ok((writes, page.next))
    }
}
