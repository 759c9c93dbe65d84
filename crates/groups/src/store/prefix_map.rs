//! Maps each slot of a replica to the key prefix that holds its keys, and names the prefix of its
//! metadata.
//!
//! A split does not move keys: both halves refer to the same prefix, each to its own slots. Data is
//! therefore always released by prefix and slot range, and a prefix's slots are never reused.

use std::ops::Range;

use bytes::Bytes;
use rkv_ring::slot::SLOTS;
use rkv_storage::Loss;
use serde::{Deserialize, Serialize};

use crate::store::layout::{self, CHANGES_SLOT, METADATA_SLOT};

/// An inclusive slot range within a prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PrefixRange {
    pub(crate) prefix: u32,
    pub(crate) first: u16,
    pub(crate) last: u16,
}

impl PrefixRange {
    /// Returns the entire prefix, including its metadata.
    pub(crate) fn full(prefix: u32) -> PrefixRange {
        PrefixRange {
            prefix,
            first: 0,
            last: METADATA_SLOT,
        }
    }

    fn keys(slots: Range<u16>, prefix: u32) -> PrefixRange {
        PrefixRange {
            prefix,
            first: slots.start,
            last: slots.end - 1,
        }
    }
}

/// The location of a replica's state in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrefixMap {
    /// The prefix of its metadata.
    pub(crate) notes: u32,
    /// The first slot and the prefix of each range. A range extends to the start of the next.
    parts: Vec<(u16, u32)>,
    /// The exclusive end of the last range.
    end: u16,
}

impl PrefixMap {
    /// Returns a map with the slots and the metadata under one prefix.
    pub(crate) fn new(slots: Range<u16>, prefix: u32) -> PrefixMap {
        PrefixMap {
            notes: prefix,
            parts: vec![(slots.start, prefix)],
            end: slots.end,
        }
    }

    /// Returns the slot ranges with their prefixes.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (Range<u16>, u32)> {
        let ends = self.parts.iter().skip(1).map(|(first, _)| *first);
        let parts = self.parts.iter().zip(ends.chain([self.end]));
        parts.map(|((first, prefix), end)| (*first..end, *prefix))
    }

    /// Returns the prefix of a slot; `None` if the slot is not part of this state.
    pub(crate) fn prefix_at(&self, slot: u16) -> Option<u32> {
        let behind = self.parts.partition_point(|(first, _)| *first <= slot);
        let (_, prefix) = self.parts.get(behind.checked_sub(1)?)?;
        (slot < self.end).then_some(*prefix)
    }

    /// Returns whether a store key belongs to this state. The record of the map itself does not.
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        let (slot, _) = rkv_types::store::key_layout::slot_of(key);
        let prefix = match slot {
            METADATA_SLOT if layout::is_of_place(key) => None,
            CHANGES_SLOT | METADATA_SLOT => Some(self.notes),
            slot => self.prefix_at(slot),
        };
        prefix.is_some() && prefix == layout::prefix_of(key)
    }

    /// Returns whether `loss` may have removed keys of this state.
    pub(crate) fn overlaps(&self, loss: &Loss) -> bool {
        self.parts().any(|(slots, prefix)| {
            let (start, _) = &layout::slot_ranges(slots.start, prefix)[0];
            let (_, end) = &layout::slot_ranges(slots.end - 1, prefix)[1];
            // The keys of other prefixes are interleaved with these.
            let mut ranges = slots.flat_map(|slot| layout::slot_ranges(slot, prefix));
            loss.overlaps(start, end) && ranges.any(|(start, end)| loss.overlaps(&start, &end))
        })
    }

    /// Returns whether `loss` may have removed rows of the change log.
    pub(crate) fn overlaps_changes(&self, loss: &Loss) -> bool {
        let [_, (start, end)] = layout::slot_ranges(CHANGES_SLOT, self.notes);
        loss.overlaps(&start, &end)
    }

    /// Returns the map after a flush: new keys use another prefix, and the metadata stays.
    pub(crate) fn emptied(&self, prefix: u32) -> PrefixMap {
        PrefixMap {
            notes: self.notes,
            parts: vec![(self.parts[0].0, prefix)],
            end: self.end,
        }
    }

    /// Splits off the slots from `at` onwards, into a map with its metadata under `notes`.
    pub(crate) fn split_off(&mut self, at: u16, notes: u32) -> PrefixMap {
        let prefix = self.prefix_at(at).unwrap_or(notes);
        let behind = self.parts.iter().filter(|(first, _)| *first > at);
        let upper = PrefixMap {
            notes,
            parts: [(at, prefix)].into_iter().chain(behind.copied()).collect(),
            end: self.end,
        };
        self.parts.retain(|(first, _)| *first < at);
        self.end = at;
        upper
    }

    /// Appends the slots up to `end`, stored under the given prefix.
    pub(crate) fn extend(&mut self, end: u16, prefix: u32) {
        self.parts.push((self.end, prefix));
        self.end = end;
    }

    /// Returns the ranges that hold keys.
    pub(crate) fn keys(&self) -> Vec<PrefixRange> {
        let parts = self.parts();
        parts
            .map(|(slots, prefix)| PrefixRange::keys(slots, prefix))
            .collect()
    }

    /// Returns the ranges that hold keys or metadata.
    pub(crate) fn all(&self) -> Vec<PrefixRange> {
        let is_alone = self.parts[..] == [(0, self.notes)] && self.end == SLOTS;
        if is_alone {
            return vec![PrefixRange::full(self.notes)];
        }
        let notes = PrefixRange {
            prefix: self.notes,
            first: CHANGES_SLOT,
            last: METADATA_SLOT,
        };
        let mut all = self.keys();
        all.push(notes);
        all
    }

    pub(crate) fn encode(&self) -> Bytes {
        rmp_serde::to_vec_named(self)
            .expect("a plain structure")
            .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_halves_share_a_prefix_but_no_slot() {
        let mut left = PrefixMap::new(0..SLOTS, 3);
        assert_eq!(left.all(), [PrefixRange::full(3)]);
        let mut right = left.split_off(100, 4);
        assert_eq!((left.prefix_at(99), left.prefix_at(100)), (Some(3), None));
        assert_eq!((right.prefix_at(99), right.prefix_at(100)), (None, Some(3)));
        let piece = |prefix, first, last| PrefixRange {
            prefix,
            first,
            last,
        };
        let notes = |prefix| piece(prefix, CHANGES_SLOT, METADATA_SLOT);
        assert_eq!(left.all(), [piece(3, 0, 99), notes(3)]);
        assert_eq!(right.all(), [piece(3, 100, SLOTS - 1), notes(4)]);
        let third = right.split_off(200, 5);
        left.extend(200, 6);
        assert_eq!(
            (left.prefix_at(99), left.prefix_at(150)),
            (Some(3), Some(6))
        );
        assert_eq!((left.prefix_at(200), third.prefix_at(200)), (None, Some(3)));
        let upper = left.split_off(150, 7);
        assert_eq!(upper.keys(), [piece(6, 150, 199)]);
        assert_eq!(left.keys(), [piece(3, 0, 99), piece(6, 100, 149)]);
        assert_eq!(left.emptied(8).keys(), [piece(8, 0, 149)]);
    }
}
