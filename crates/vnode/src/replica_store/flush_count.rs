//! Subtracts flushed entries from the totals. It reads only the flushed keyspaces.
//!
//! A pass moves the totals from one set of watermarks to the next. A flush during a pass waits for
//! the following one, so that frequent flushes do not start it over.
//!
//! **Invariant:** the totals include each entry as it is under the pass's new watermarks if the
//! cursor has passed it, and under the old ones otherwise. A write first moves its key to the
//! current watermarks. No pass changes what it then stores, which is above all of them.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_ring::FlushWatermarks;
use rkv_storage::{Error, Store, StoreKey};

use super::ReplicaStore;
use super::keyspace_slots::Prefixes;
use super::paged_scan::PagedScan;
use crate::service::{SizedMeta, Vnode};

/// The state of the subtraction.
#[derive(Debug)]
pub(super) struct FlushCount {
    old: FlushWatermarks,
    new: FlushWatermarks,
    pub(super) scan: PagedScan,
    /// The prefixes for the next pass.
    waiting: Prefixes,
    /// The flushed keyspaces. If all entries of one were flushed, its keys were set to zero without
    /// a pass, and this has the watermark of that flush. Otherwise it has 0.
    zeroed_at: BTreeMap<u32, u64>,
}

impl FlushCount {
    /// Creates the state for totals that were counted under `counted`.
    pub(super) fn new(counted: &FlushWatermarks) -> FlushCount {
        FlushCount {
            old: counted.clone(),
            new: counted.clone(),
            scan: PagedScan::new([]),
            waiting: Prefixes::default(),
            zeroed_at: BTreeMap::new(),
        }
    }

    /// Adds a flush of `keyspace`, whose entries are under `prefixes`.
    pub(super) fn add(&mut self, keyspace: u32, prefixes: &Prefixes, zeroed_at: Option<u64>) {
        self.waiting.add(prefixes);
        let watermark = self.zeroed_at.entry(keyspace).or_default();
        *watermark = zeroed_at.unwrap_or(*watermark);
    }

    /// Starts the next pass if the last has ended. Returns `false` if none is needed.
    pub(super) fn has_pass(&mut self, service: u8, current: &FlushWatermarks) -> bool {
        if self.scan.is_done() && !self.waiting.is_empty() {
            self.old = std::mem::replace(&mut self.new, current.clone());
            self.scan = PagedScan::new(std::mem::take(&mut self.waiting).ranges(service));
        }
        !self.scan.is_done()
    }

    /// Returns whether the key counts are right already.
    pub(super) fn knows_keys(&self, current: &FlushWatermarks) -> bool {
        let mut keyspaces = self.zeroed_at.iter();
        keyspaces.all(|(keyspace, watermark)| *watermark == current.of(*keyspace))
    }

    /// Returns the change of an entry of `keyspace` from one watermark to another.
    fn change(&self, keyspace: u32, from: &FlushWatermarks, to: &FlushWatermarks) -> Change {
        Change {
            from: from.of(keyspace),
            to: to.of(keyspace),
            zeroed_at: self.zeroed_at.get(&keyspace).copied().unwrap_or(0),
        }
    }
}

/// The watermarks between which an entry's part of the totals changes.
struct Change {
    from: u64,
    to: u64,
    /// The key counts are at this watermark or above already.
    zeroed_at: u64,
}

impl ReplicaStore {
    /// Subtracts the flushed entries of the next page.
    pub(super) fn count_flushed(
        &mut self,
        count: &mut FlushCount,
        store: &dyn Store,
        vnode: &dyn Vnode,
    ) -> Result<(), Error> {
        for (key, stored) in count.scan.read(self, store)? {
            if let Some(keyspace) = StoreKey::keyspace_of(&key) {
                let change = count.change(keyspace, &count.old, &count.new);
                self.apply_change(vnode, (&key, &stored), change);
            }
        }
        Ok(())
    }

    /// Subtracts the flushed part of the entry that a write of `key` is about to replace.
    #[inline]
    pub(super) fn subtract_before_write(
        &mut self,
        store: &dyn Store,
        vnode: &dyn Vnode,
        key: &Bytes,
    ) {
        let Some(count) = &self.counting.flush else {
            return;
        };
        let counted = match count.scan.has_passed(key) {
            true => &count.new,
            false => &count.old,
        };
        let change = StoreKey::keyspace_of(key).map(|it| count.change(it, counted, self.floors()));
        let Some(change) = change.filter(|change| change.from != change.to) else {
            return;
        };
        match self.stored_entry(store, key) {
            Ok(Some(stored)) => self.apply_change(vnode, (key, &stored), change),
            Ok(None) => {}
            Err(_) => self.miscounted = true,
        }
    }

    fn apply_change(&mut self, vnode: &dyn Vnode, (key, stored): (&Bytes, &Bytes), change: Change) {
        if !self.covers(key) {
            return;
        }
        let above = |watermark| {
            let entry = self.mask.cut_at(stored, watermark)?;
            let (bytes, nature) = (entry.len(), vnode.nature(&entry));
            Some(SizedMeta { bytes, nature })
        };
        let (before, after) = (above(change.from), above(change.to));
        if before == after {
            return;
        }
        let (key_before, key_after) = (
            above(change.from.max(change.zeroed_at)),
            above(change.to.max(change.zeroed_at)),
        );
        before.inspect(|it| self.tally.remove_from_totals(key, it));
        after.inspect(|it| self.tally.add_to_totals(key, it));
        key_before.inspect(|it| self.tally.remove_key(key, &it.nature));
        key_after.inspect(|it| self.tally.add_key(key, &it.nature));
        if let Some(SizedMeta { nature, .. }) = after {
            self.note_entry(key, &nature, true);
            self.queue_purge_if_changed(key, None, &nature);
        }
    }
}

#[cfg(test)]
mod tests;
