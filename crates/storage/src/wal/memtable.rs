//! The writes of one WAL segment, in memory.
//!
//! Values and tombstones are in separate tables, so a range read iterates over values only. It
//! looks up a tombstone only for an entry that a lower layer returned.
//!
//! A value takes precedence over a tombstone for the same key, and a tombstone is never removed. A
//! delete adds the tombstone before it removes the value, and a read looks for the value first. A
//! concurrent read therefore never falls through to an outdated entry in a lower layer.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::gaps::Gaps;
use super::sequential::SlotOrder;
use super::value_blocks::ValueBlocks;
use crate::backend::page::Direction;
use crate::backend::{Backend, Op};
use crate::engines::memory::{Memory, NewValue};
use crate::key_encoding::{StoreKey, after};
use crate::key_filter::KeyFilter;

/// The value of a tombstone that replaced a put in the same memtable. Others are empty.
const REPLACED_PUT: &[u8] = &[1];

/// A Raft log entry of at least this size is not copied, because its replica keeps the same buffer
/// until it deletes the entry.
const MIN_SHARED_ENTRY_BYTES: usize = 4 << 10;

/// 256 KiB. With 200,000 deleted keys, about 2 % of the others are false positives.
const TOMBSTONE_FILTER_WORDS: usize = 1 << 15;

/// The latest write to each key: a value, or `None` for a delete.
pub(super) type Writes = BTreeMap<Bytes, Option<Bytes>>;

/// A memtable. It has one writer at a time, and any number of readers.
pub(super) struct Memtable {
    pub(super) values: Memory,
    /// Allocated by the first delete.
    tombstones: OnceLock<Memory>,
    /// Saves most live keys a search among the tombstones.
    tombstone_filter: KeyFilter,
    /// The size of all values that were copied into [`ValueBlocks`].
    pooled_bytes: AtomicU64,
    pub(super) gaps: Mutex<Gaps>,
    pub(super) slot_order: Mutex<SlotOrder>,
}

/// A deleted key.
pub(super) struct Tombstone {
    pub(super) key: Bytes,
    /// Whether the key was put in the same memtable, so that the engine may never have had it.
    pub(super) replaced_put: bool,
}

impl Memtable {
    pub(super) fn new() -> Memtable {
        Memtable {
            values: Memory::new(),
            tombstones: OnceLock::new(),
            tombstone_filter: KeyFilter::new(TOMBSTONE_FILTER_WORDS),
            pooled_bytes: AtomicU64::new(0),
            gaps: Mutex::default(),
            slot_order: Mutex::default(),
        }
    }

    /// Returns the empty memtable that follows this one, which must receive no more writes. It
    /// inherits the parts of each gap before and after this memtable's values.
    pub(super) fn successor(&self) -> Memtable {
        let mut next = Memtable::new();
        let inherited = next.gaps.get_mut();
        let gaps = self.gaps.lock().by_use();
        for gap in gaps {
            let outermost = |direction| self.values.first_key(&gap.start, &gap.end, direction);
            match (
                outermost(Direction::Forward),
                outermost(Direction::Backward),
            ) {
                (Some(first), Some(last)) => {
                    inherited.insert(&gap.start, &first);
                    inherited.insert(&after(&last), &gap.end);
                }
                _ => inherited.insert(&gap.start, &gap.end),
            }
        }
        next
    }

    /// Applies operations in order. Returns the change in memory use, in bytes.
    pub(super) fn write(&self, ops: &[Op], blocks: &mut ValueBlocks) -> i64 {
        if ops.len() > 1 {
            // Prefetch the positions of all keys before the first insert.
            let keys: Vec<&[u8]> = ops.iter().map(|op| &op.key()[..]).collect();
            self.expect(&keys);
        }
        self.slot_order.lock().record(ops);
        let growth = ops.iter().map(|op| match op {
            Op::Put(key, value) => self.put(key, value, blocks),
            Op::Delete(key) => self.delete(key),
        });
        growth.sum()
    }

    /// Returns the memory outside [`ValueBlocks`], given the sum of [`Memtable::write`]'s results.
    pub(super) fn unpooled_bytes(&self, entry_bytes: u64) -> u64 {
        let tables = 1 + u64::from(self.tombstones.get().is_some());
        let entry_bytes = entry_bytes.saturating_sub(self.pooled_bytes.load(Ordering::Relaxed));
        entry_bytes + tables * Memory::EMPTY_BYTES + self.tombstone_filter.bytes()
    }

    /// Returns the change in memory use.
    fn put(&self, key: &[u8], value: &Bytes, blocks: &mut ValueBlocks) -> i64 {
        if value.len() >= MIN_SHARED_ENTRY_BYTES && StoreKey::is_log(key) {
            return self.values.insert(key, NewValue::Shared(value));
        }
        // A removed value stays in its block, so blocks are not for keys that change repeatedly.
        if !blocks.accepts(value) || StoreKey::is_short_lived(key) || self.look(key, &mut |_| ()) {
            return self.values.put(key, value);
        }
        (self.pooled_bytes).fetch_add(value.len() as u64, Ordering::Relaxed);
        self.values
            .insert(key, NewValue::Pooled(&blocks.pack(value)))
    }

    /// Returns the change in memory use.
    fn delete(&self, key: &[u8]) -> i64 {
        let tombstones = self.tombstones.get_or_init(Memory::new);
        self.tombstone_filter.insert(KeyFilter::hash(key));
        match self.values.seen(key, |_| ()) {
            Some(()) => tombstones.put(key, REPLACED_PUT) + self.values.delete(key),
            None => tombstones.put(key, &[]),
        }
    }

    /// Returns the table of tombstones, unless it has none in the key's shard.
    pub(super) fn tombstones_near(&self, key: &[u8]) -> Option<&Memory> {
        let tombstones = self.tombstones.get();
        tombstones.filter(|tombstones| tombstones.has_entries_near(key))
    }

    /// Returns whether the key was deleted in this memtable. It may have been put again since.
    pub(super) fn has_tombstone(&self, key: &[u8]) -> bool {
        let tombstones = self.tombstones_near(key);
        let tombstones =
            tombstones.filter(|_| self.tombstone_filter.may_contain(KeyFilter::hash(key)));
        tombstones.is_some_and(|tombstones| tombstones.seen(key, |_| ()).is_some())
    }

    /// Returns the value of `key`, `Some(None)` if it is deleted, or `None` if it was not written.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        match self.values.seen(key, Bytes::copy_from_slice) {
            Some(value) => Some(Some(value)),
            None => self.has_tombstone(key).then_some(None),
        }
    }

    /// Like [`Backend::look`]. Returns `false`, without calling `see`, if the key was not written.
    pub(super) fn look(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> bool {
        let seen = self.values.seen(key, |value| see(Some(value)));
        (seen.or_else(|| self.has_tombstone(key).then(|| see(None)))).is_some()
    }

    /// See [`Backend::expect`].
    pub(super) fn expect(&self, keys: &[&[u8]]) {
        self.values.expect(keys);
        if let Some(tombstones) = keys.iter().find_map(|key| self.tombstones_near(key)) {
            tombstones.expect(keys);
        }
    }

    /// Adds the writes in `start..end` to `writes`. The caller must exclude the writer.
    pub(super) fn copy_range(&self, start: &[u8], end: &[u8], writes: &mut Writes) {
        if let Some(tombstones) = self.tombstones.get() {
            let deleted = tombstones.collect(start, end).into_iter();
            writes.extend(deleted.map(|(key, _)| (key, None)));
        }
        let values = self.values.collect(start, end).into_iter();
        writes.extend(values.map(|(key, value)| (key, Some(value))));
    }

    /// Calls `visit` with the keys of a shard that are still deleted. Stops at the first error.
    pub(super) fn for_each_tombstone<E>(
        &self,
        shard: usize,
        mut visit: impl FnMut(Tombstone) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(tombstones) = self.tombstones.get() else {
            return Ok(());
        };
        tombstones.for_each_in(shard, |key, value| match self.values.seen(&key, |_| ()) {
            Some(()) => Ok(()),
            None => visit(Tombstone {
                key,
                replaced_put: value == REPLACED_PUT,
            }),
        })
    }
}
