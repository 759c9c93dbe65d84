//! The slots in which each keyspace has entries, so that a flush reads only those.
//!
//! The keyspaces of a slot are adjacent in the store. Without this index, the entries of a small
//! keyspace could be found only by a scan of the whole replica, or by a seek in every slot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use rkv_storage::StoreKey;

/// A set of key prefixes: each a slot, and the number that follows it in a key.
#[derive(Debug, Clone, Default)]
pub(super) struct Prefixes(BTreeSet<(u16, u32)>);

impl Prefixes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, other: &Prefixes) {
        self.0.extend(&other.0);
    }

    /// Returns the ranges of the data keys with these prefixes, in key order.
    pub(super) fn ranges(&self, service: u8) -> impl Iterator<Item = Range<Bytes>> {
        let prefixes = self.0.iter();
        prefixes.map(move |(slot, number)| StoreKey::numbered_range(service, *slot, *number))
    }
}

/// A superset of the prefixes of one replica's entries.
#[derive(Debug)]
pub(super) struct KeyspaceSlots {
    slots: RangeInclusive<u16>,
    /// A bit per slot, for each number.
    bitmaps: BTreeMap<u32, Vec<u64>>,
}

impl KeyspaceSlots {
    pub(super) fn new(slots: RangeInclusive<u16>) -> KeyspaceSlots {
        let bitmaps = BTreeMap::new();
        KeyspaceSlots { slots, bitmaps }
    }

    /// Records that an entry is stored under `key`.
    #[inline]
    pub(super) fn note(&mut self, key: &[u8]) {
        if let Some((slot, number)) = StoreKey::slot_of(key).zip(StoreKey::number_of(key)) {
            self.insert(slot, number);
        }
    }

    fn insert(&mut self, slot: u16, number: u32) {
        if self.slots.contains(&slot) {
            let (at, words) = (slot - self.slots.start(), self.slots.len().div_ceil(64));
            let bitmap = self.bitmaps.entry(number).or_insert_with(|| vec![0; words]);
            bitmap[usize::from(at / 64)] |= 1 << (at % 64);
        }
    }

    /// Records that `keyspace` may have entries and elements in every slot.
    pub(super) fn note_everywhere(&mut self, keyspace: u32) {
        for number in StoreKey::numbers_of(keyspace) {
            self.slots
                .clone()
                .for_each(|slot| self.insert(slot, number));
        }
    }

    /// Adds the prefixes of `other` that are in this replica's slots.
    pub(super) fn inherit(&mut self, other: &KeyspaceSlots) {
        for number in other.bitmaps.keys() {
            for slot in self.slots.clone().filter(|it| other.contains(*it, *number)) {
                self.insert(slot, *number);
            }
        }
    }

    fn contains(&self, slot: u16, number: u32) -> bool {
        let bitmap = self.bitmaps.get(&number);
        bitmap.is_some_and(|bitmap| {
            let at = slot.wrapping_sub(*self.slots.start());
            self.slots.contains(&slot) && bitmap[usize::from(at / 64)] & (1 << (at % 64)) != 0
        })
    }

    /// Returns the keyspaces that have had entries. One may be returned twice.
    pub(super) fn keyspaces(&self) -> impl Iterator<Item = u32> {
        self.bitmaps.keys().copied().map(StoreKey::keyspace_in)
    }

    /// Returns the prefixes under which `keyspace` may have entries.
    pub(super) fn prefixes(&self, keyspace: u32) -> Prefixes {
        let numbers = StoreKey::numbers_of(keyspace);
        let all = self
            .slots
            .clone()
            .flat_map(|slot| numbers.map(|it| (slot, it)));
        Prefixes(all.filter(|(slot, it)| self.contains(*slot, *it)).collect())
    }

    /// Records that all entries of `keyspace` so far are flushed.
    pub(super) fn clear(&mut self, keyspace: u32) {
        for number in StoreKey::numbers_of(keyspace) {
            self.bitmaps.entry(number).and_modify(|it| it.fill(0));
        }
    }
}
