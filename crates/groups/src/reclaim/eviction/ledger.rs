//! Counts the stored bytes of a shard.
//!
//! A cursor reads every entry once. A write behind the cursor is counted when it is appended, and
//! one ahead of it when the cursor gets there, so the total is exact. The elements of dropped
//! collections count as freed before they are swept; otherwise the eviction of one large key would
//! cause that of many others.

use std::collections::BTreeMap;
use std::ops::Range;

use rkv_types::ReadError;
use rkv_types::reclaim::footprint::{CollectionId, SizeChange, SizeChangeKind};

use super::cursor::{Cursor, step_budget};
use crate::store::overlay::Layered;

/// The usage of an empty shard, which stands for the records of its Raft state.
const BASE_BYTES: u64 = 256;
/// Maximum work in one step of the measurement, in entries read.
const STEP_BUDGET: usize = 2_048;

/// The size of a shard.
#[derive(Debug, Clone)]
pub(crate) struct Ledger {
    cursor: Cursor,
    /// The size of the entries behind the cursor.
    stored_bytes: u64,
    /// The number of keys with a TTL among them.
    volatile_keys: u64,
    /// The part of `stored_bytes` that belongs to each dropped collection, possibly estimated.
    garbage: BTreeMap<CollectionId, u64>,
    /// The sum of `garbage`.
    garbage_bytes: u64,
}

impl Ledger {
    pub(super) fn new(slots: Range<u16>) -> Ledger {
        Ledger {
            cursor: Cursor::new(slots, true),
            stored_bytes: 0,
            volatile_keys: 0,
            garbage: BTreeMap::new(),
            garbage_bytes: 0,
        }
    }

    /// Returns whether all entries have been counted.
    pub(crate) fn is_complete(&self) -> bool {
        self.cursor.is_at_end()
    }

    /// Returns the usage. Until the count is complete, this is a lower bound.
    pub(crate) fn used_bytes(&self) -> u64 {
        BASE_BYTES + self.stored_bytes.saturating_sub(self.garbage_bytes)
    }

    /// Returns the number of keys with a TTL; `None` until the count is complete.
    pub(super) fn volatile_keys(&self) -> Option<u64> {
        self.is_complete().then_some(self.volatile_keys)
    }

    /// Counts the next entries.
    pub(crate) fn step(&mut self, table: &Layered<'_>) -> Result<(), ReadError> {
        let mut budget = step_budget(table, STEP_BUDGET);
        while budget > 0 && !self.is_complete() {
            for entry in self.cursor.read(table, usize::MAX, &mut budget)? {
                let change = SizeChange::adding(&entry);
                self.add(&change);
                if let SizeChangeKind::Dropped(id, _) = change.kind {
                    self.set_garbage(id, Some(0));
                }
            }
        }
        Ok(())
    }

    /// Records that the shard has no entries.
    pub(crate) fn clear(&mut self) {
        (self.stored_bytes, self.volatile_keys, self.garbage_bytes) = (0, 0, 0);
        self.garbage.clear();
        self.cursor.move_to_end();
    }

    /// Records the writes of an appended entry.
    pub(crate) fn record(&mut self, changes: &[SizeChange]) {
        for change in changes {
            if self.cursor.has_passed(&change.entry) {
                self.add(change);
            }
        }
        for change in changes {
            match change.kind {
                SizeChangeKind::Dropped(id, bytes) if self.cursor.has_passed(&change.entry) => {
                    // In the cursor's slot, the elements may not have been counted yet.
                    let is_counted = id.0 < self.cursor.slot();
                    self.set_garbage(id, Some(if is_counted { bytes } else { 0 }));
                }
                SizeChangeKind::Purged(id) => self.set_garbage(id, None),
                _ => {}
            }
        }
    }

    fn add(&mut self, change: &SizeChange) {
        self.stored_bytes = self.stored_bytes.saturating_add_signed(change.bytes);
        self.volatile_keys = (self.volatile_keys).saturating_add_signed(change.volatile_keys);
        if let SizeChangeKind::Element(id) = change.kind
            && let Some(bytes) = self.garbage.get(&id)
        {
            self.set_garbage(id, Some(bytes.saturating_add_signed(change.bytes)));
        }
    }

    fn set_garbage(&mut self, id: CollectionId, bytes: Option<u64>) {
        let before = match bytes {
            Some(bytes) => self.garbage.insert(id, bytes),
            None => self.garbage.remove(&id),
        };
        self.garbage_bytes = self.garbage_bytes - before.unwrap_or(0) + bytes.unwrap_or(0);
    }
}
