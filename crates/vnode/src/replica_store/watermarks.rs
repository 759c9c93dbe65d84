//! A replica's flush watermarks, and the flushed entries that remain to be swept.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_ring::FlushWatermarks;
use rkv_storage::{Error, Space, Store};

use super::due::Due;
use super::flush_count::FlushCount;
use super::mask::SweepScope;
use super::paged_scan::PagedScan;
use super::{ReplicaStore, Write};
use crate::replica_store::hint::Hint;
use crate::service::{Vnode, WriteMeta};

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

    /// Applies new watermarks: entries at or below them are hidden at once. They leave the totals
    /// at once too if they are all that the replica has, and otherwise by a [`FlushCount`].
    pub(crate) fn apply_flush_watermarks(&mut self, floors: &FlushWatermarks) {
        let before = self.floors().clone();
        let known = self.newest.keys().copied();
        let known = known.chain(self.keyspace_slots.keyspaces());
        let flushed = BTreeSet::from_iter(known.filter(|it| floors.of(*it) != before.of(*it)));
        self.mask.set_floors(floors.clone());
        // A forced recovery can lower a watermark.
        if self.miscounted || flushed.iter().any(|it| floors.of(*it) < before.of(*it)) {
            return self.count_again();
        }
        if self.counting.is_counting_entries() {
            // The count has yet to find out which keyspaces the replica has.
            self.mask.set(true);
        }
        if flushed.is_empty() {
            return;
        }
        self.counting.note_dead();
        if self.may_have_hints() {
            self.begin_hint_count();
        }
        let is_all_flushed = self.newest.keys().all(|it| self.is_all_flushed(*it));
        if is_all_flushed && !self.counting.is_counting_entries() {
            self.forget_entries();
            self.due.clear(Due::Expiry);
            self.mask.set(true);
        } else {
            self.begin_subtraction(&before, flushed);
        }
    }

    /// Adopts the watermarks of another cluster, now that all entries have become hints.
    pub(crate) fn imported(&mut self, floors: &FlushWatermarks) {
        self.forget_entries();
        self.newest.clear();
        self.has_unstamped = false;
        self.mask.set_floors(floors.clone());
        // Hints from before may be below the new watermarks.
        self.mask.set(true);
        if self.may_have_hints() {
            self.begin_hint_count();
        }
    }

    /// Returns whether all counted entries of `keyspace` are known to be flushed.
    fn is_all_flushed(&self, keyspace: u32) -> bool {
        let newest = self.newest.get(&keyspace);
        !self.has_unstamped && newest.is_none_or(|newest| *newest <= self.floors().of(keyspace))
    }

    fn begin_subtraction(&mut self, before: &FlushWatermarks, flushed: BTreeSet<u32>) {
        let count = self.counting.flush.take();
        let mut count = count.unwrap_or_else(|| FlushCount::new(before));
        self.tally.audit.restart();
        for keyspace in flushed {
            let prefixes = self.keyspace_slots.prefixes(keyspace);
            let zeroed_at = (self.is_all_flushed(keyspace)).then(|| self.floors().of(keyspace));
            if zeroed_at.is_some() {
                self.tally.keys.retain(|keys| keys.keyspace != keyspace);
                self.keyspace_slots.clear(keyspace);
            }
            count.add(keyspace, &prefixes, zeroed_at);
            self.mask.add_flushed(&prefixes);
        }
        self.continue_flush_count(count);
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

    /// Returns the scan of a sweep, which covers all flushed entries and hints so far.
    pub(crate) fn begin_sweep(&mut self) -> PagedScan {
        let whole = |space| {
            let (start, end) = self.range(space);
            start..end
        };
        let (all_entries, hints) = (whole(Space::Data), whole(Space::Hint));
        match self.mask.take_unswept() {
            SweepScope::Everything => PagedScan::new([all_entries, hints]),
            SweepScope::Prefixes(it) => PagedScan::new(it.ranges(self.id.service.0).chain([hints])),
        }
    }

    /// Stops masking reads, unless another sweep has become necessary. Call once the writes of a
    /// sweep have completed.
    pub(crate) fn end_sweep(&mut self) {
        self.mask.swept();
    }

    /// Has the next sweep read everything, because this one has failed.
    pub(crate) fn abort_sweep(&mut self) {
        self.mask.set(true);
    }

    /// Returns the write that removes the flushed data from a stored entry or hint, if it has any.
    /// Also removes a key-only hint whose key no longer exists.
    pub(crate) fn sweep_entry(
        &self,
        store: &dyn Store,
        key: Bytes,
        stored: &Bytes,
    ) -> Result<Option<Write>, Error> {
        if let Some(named) = Hint::named_key(&key, stored) {
            return Ok(self
                .get(store, &named)?
                .is_none()
                .then(|| Write::delete(key)));
        }
        let visible = self.mask.above(&key, stored.clone());
        Ok((visible.as_ref() != Some(stored)).then(|| Write::new(key, visible)))
    }

    /// Like [`Write::replacing`], for an entry that a scan has read, and that may be flushed.
    pub(crate) fn replacing_stored(
        &self,
        write: Write,
        stored: &Bytes,
        vnode: &dyn Vnode,
    ) -> Write {
        if !self.owns_key(&write.key) {
            return write;
        }
        match self.visible(&write.key, stored.clone()) {
            Some(previous) => write.replacing(&previous, vnode),
            None if write.value.is_some() => write,
            // A delete has no new entry, so its `nature` is never read.
            None => write.knowing(Some(WriteMeta {
                held: None,
                nature: vnode.nature(stored),
            })),
        }
    }
}
