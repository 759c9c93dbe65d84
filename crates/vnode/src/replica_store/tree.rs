//! A Merkle tree over the slots of one replica.
//!
//! Each leaf is a slot and holds its entry count and the sum of its entries' hashes. Both are
//! additive, so inner nodes are computed on demand. The tree is updated when a write is submitted,
//! and rebuilt from the data or its summary after the replica is opened.

use std::ops::RangeInclusive;

use rkv_messages::message::{RangeHash, Span};
use rkv_storage::StoreKey;
use rkv_storage::engines::prefetch;
use serde::{Deserialize, Serialize};

/// The leaves of one replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Tree {
    slots: RangeInclusive<u16>,
    /// One leaf per slot. Allocated with the first entry.
    leaves: Vec<RangeHash>,
}

impl Tree {
    /// Creates an empty tree for `slots`.
    pub(super) fn new(slots: RangeInclusive<u16>) -> Tree {
        Tree {
            slots,
            leaves: Vec::new(),
        }
    }

    pub(super) fn slots(&self) -> RangeInclusive<u16> {
        self.slots.clone()
    }

    /// Returns the number of entries in the slot of `key`.
    pub(super) fn slot_entries(&self, key: &[u8]) -> u64 {
        let leaf = self.at(key).and_then(|at| self.leaves.get(at));
        leaf.map_or(0, |leaf| leaf.entries)
    }

    /// Adds an entry.
    pub(super) fn add(&mut self, key: &[u8], hash: u64) {
        if self.leaves.is_empty() {
            self.leaves = vec![RangeHash::default(); self.slots.len()];
        }
        if let Some(leaf) = self.leaf(key) {
            leaf.entries += 1;
            leaf.hash = leaf.hash.wrapping_add(hash);
        }
    }

    /// Removes an entry.
    pub(super) fn remove(&mut self, key: &[u8], hash: u64) {
        if let Some(leaf) = self.leaf(key) {
            leaf.entries = leaf.entries.saturating_sub(1);
            leaf.hash = leaf.hash.wrapping_sub(hash);
        }
    }

    /// Prefetches the leaf of `key`, which is about to be written.
    pub(super) fn prefetch(&self, key: &[u8]) {
        if let Some(leaf) = self.at(key).and_then(|at| self.leaves.get(at)) {
            prefetch::fetch(leaf);
        }
    }

    fn leaf(&mut self, key: &[u8]) -> Option<&mut RangeHash> {
        let at = self.at(key)?;
        self.leaves.get_mut(at)
    }

    fn at(&self, key: &[u8]) -> Option<usize> {
        let at = StoreKey::slot_of(key)?.checked_sub(*self.slots.start())?;
        Some(usize::from(at))
    }

    /// Returns the entry count and hash of `span`. Slots of other replicas count as empty.
    pub(super) fn sum(&self, span: Span) -> RangeHash {
        let first = *self.slots.start();
        let end = usize::from(span.last.saturating_add(1).saturating_sub(first));
        let end = end.min(self.leaves.len());
        let from = usize::from(span.first.saturating_sub(first)).min(end);
        let mut sum = RangeHash::default();
        for leaf in &self.leaves[from..end] {
            sum.entries += leaf.entries;
            sum.hash = sum.hash.wrapping_add(leaf.hash);
        }
        sum
    }

    /// Copies the leaves of this tree's slots from `other`. Returns the number of entries that
    /// `other` has in earlier slots, and the sum of the copied leaves.
    pub(super) fn inherit(&mut self, other: &Tree) -> (u64, RangeHash) {
        let (mut before, mut taken) = (0, RangeHash::default());
        for (slot, leaf) in other.slots.clone().zip(&other.leaves) {
            if slot < *self.slots.start() {
                before += leaf.entries;
            }
            if leaf.entries == 0 || !self.slots.contains(&slot) {
                continue;
            }
            if self.leaves.is_empty() {
                self.leaves = vec![RangeHash::default(); self.slots.len()];
            }
            self.leaves[usize::from(slot - self.slots.start())] = *leaf;
            taken.entries += leaf.entries;
            taken.hash = taken.hash.wrapping_add(leaf.hash);
        }
        (before, taken)
    }
}

#[cfg(test)]
mod tests {
    use rkv_storage::Space;

    use super::*;

    #[test]
    fn span_hash_is_the_sum_of_its_slots() {
        let mut tree = Tree::new(100..=199);
        let key = |slot: u16| StoreKey::entry(Space::Data, 1, slot, 0, b"k");
        assert_eq!(
            tree.sum(Span {
                first: 0,
                last: 16_383
            }),
            RangeHash::default()
        );
        for slot in 100..200 {
            tree.add(&key(slot), u64::from(slot));
        }
        tree.remove(&key(150), 150);
        for (first, last) in [
            (100, 199),
            (0, u16::MAX),
            (100, 100),
            (149, 151),
            (0, 99),
            (200, 300),
        ] {
            let inside = (first..=last).filter(|slot| (100..200).contains(slot) && *slot != 150);
            let expected = RangeHash {
                entries: inside.clone().count() as u64,
                hash: inside.map(u64::from).sum(),
            };
            assert_eq!(
                tree.sum(Span { first, last }),
                expected,
                "{first} to {last}"
            );
        }
    }
}
