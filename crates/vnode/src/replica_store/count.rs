//! The count, size and hash of a replica's entries.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use rkv_messages::message::{KeyCount, Span, Totals};
use rkv_ring::DEFAULT_KEYSPACE;
use rkv_storage::StoreKey;
use serde::{Deserialize, Serialize};

use super::audit::Audit;
use super::removals::Removals;
use super::tree::Tree;

use crate::replica_store::hint::Hint;
use crate::service::{EntryMeta, SizedMeta, Vnode};

/// Aggregate statistics of a set of entries.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct EntryCounts {
    pub(super) totals: Totals,
    /// Value counts per keyspace. There is usually only one keyspace.
    pub(super) keys: Vec<KeyCount>,
    /// The number of collection elements that are not tombstones.
    pub(super) parts: u64,
    pub(super) removals: Removals,
    /// The totals per slot.
    pub(super) tree: Tree,
    #[serde(skip)]
    pub(super) audit: Audit,
}

impl EntryCounts {
    /// Creates an empty tally for `slots`.
    pub(super) fn new(slots: RangeInclusive<u16>) -> EntryCounts {
        EntryCounts {
            totals: Totals::default(),
            keys: Vec::new(),
            parts: 0,
            removals: Removals::default(),
            tree: Tree::new(slots),
            audit: Audit::Unneeded,
        }
    }

    /// Returns the counters of `keyspace`.
    pub(super) fn keyspace_counts(&mut self, keyspace: u32) -> &mut KeyCount {
        let existing = self.keys.iter().position(|keys| keys.keyspace == keyspace);
        let at = existing.unwrap_or_else(|| {
            self.keys.push(KeyCount {
                keyspace,
                ..KeyCount::default()
            });
            self.keys.len() - 1
        });
        &mut self.keys[at]
    }

    /// Adds an entry.
    pub(super) fn add(&mut self, key: &[u8], entry: &SizedMeta) {
        self.add_key(key, &entry.nature);
        self.add_to_totals(key, entry);
        if let Some(second) = self.audit.tally_for(key) {
            second.add(key, entry);
        }
    }

    /// Removes an entry.
    pub(super) fn remove(&mut self, key: &[u8], entry: &SizedMeta) {
        self.remove_key(key, &entry.nature);
        self.remove_from_totals(key, entry);
        if let Some(second) = self.audit.tally_for(key) {
            second.remove(key, entry);
        }
    }

    #[inline]
    pub(super) fn add_key(&mut self, key: &[u8], nature: &EntryMeta) {
        let keys = self.keyspace_counts(StoreKey::keyspace_of(key).unwrap_or(DEFAULT_KEYSPACE));
        keys.live += u64::from(nature.is_value);
        keys.ending += u64::from(has_expiry(nature));
    }

    #[inline]
    pub(super) fn remove_key(&mut self, key: &[u8], nature: &EntryMeta) {
        let keys = self.keyspace_counts(StoreKey::keyspace_of(key).unwrap_or(DEFAULT_KEYSPACE));
        keys.live = keys.live.saturating_sub(u64::from(nature.is_value));
        keys.ending = keys.ending.saturating_sub(u64::from(has_expiry(nature)));
    }

    /// Adds an entry to everything but the key counts.
    #[inline]
    pub(super) fn add_to_totals(&mut self, key: &[u8], entry: &SizedMeta) {
        self.removals.add(key, &entry.nature);
        self.parts += u64::from(is_part(key, &entry.nature));
        let totals = &mut self.totals;
        totals.entries += 1;
        totals.bytes += (key.len() + entry.bytes) as u64;
        let hash = entry_hash(key, entry.nature.digest);
        totals.hash = totals.hash.wrapping_add(hash);
        self.tree.add(key, hash);
    }

    /// Removes an entry from everything but the key counts.
    #[inline]
    pub(super) fn remove_from_totals(&mut self, key: &[u8], entry: &SizedMeta) {
        self.removals.remove(key, &entry.nature);
        let was_part = is_part(key, &entry.nature);
        self.parts = self.parts.saturating_sub(u64::from(was_part));
        let totals = &mut self.totals;
        totals.entries = totals.entries.saturating_sub(1);
        let bytes = (key.len() + entry.bytes) as u64;
        totals.bytes = totals.bytes.saturating_sub(bytes);
        let hash = entry_hash(key, entry.nature.digest);
        totals.hash = totals.hash.wrapping_sub(hash);
        self.tree.remove(key, hash);
    }

    /// Returns whether two tallies of the same slots describe the same entries.
    pub(super) fn has_same_counts(&self, other: &EntryCounts) -> bool {
        let has_counts_of = |tally: &EntryCounts, source: &EntryCounts| {
            source
                .keys
                .iter()
                .all(|keys| keys.live == 0 || tally.keys.contains(keys))
        };
        let mut slots = self.tree.slots().map(|slot| Span {
            first: slot,
            last: slot,
        });
        (self.totals, self.parts) == (other.totals, other.parts)
            && has_counts_of(self, other)
            && has_counts_of(other, self)
            && slots.all(|slot| self.tree.sum(slot) == other.tree.sum(slot))
    }
}

fn is_part(key: &[u8], nature: &EntryMeta) -> bool {
    nature.trace_ms.is_none() && StoreKey::is_part(key)
}

fn has_expiry(nature: &EntryMeta) -> bool {
    nature.is_value && nature.ends_ms.is_some()
}

/// Returns an entry's contribution to the hash of a range.
pub(crate) fn entry_hash(key: &[u8], digest: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(key, digest)
}

pub(super) fn newest_of_hint(hint: Bytes, vnode: &dyn Vnode) -> u64 {
    let entry = Hint::decode(hint).and_then(|hint| hint.entry);
    entry.map_or(0, |entry| vnode.nature(&entry).newest)
}

pub(super) fn note_newest(newest: &mut BTreeMap<u32, u64>, key: &[u8], time: u64) {
    if let Some(keyspace) = StoreKey::keyspace_of(key) {
        let existing = newest.entry(keyspace).or_default();
        *existing = (*existing).max(time);
    }
}
