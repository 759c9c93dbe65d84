//! The count, size and hash of a replica's entries.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use rkv_messages::message::{KeyCount, Span, Totals};
use rkv_ring::DEFAULT_KEYSPACE;
use rkv_storage::{Error, Space, Store, StoreKey};
use serde::{Deserialize, Serialize};

use super::audit::Audit;
use super::due::DueIndex;
use super::tree::Tree;
use super::{CountLimit, ReplicaStore};
use crate::logs::KV;
use crate::replica_store::hint::{Hint, HintCounts};
use crate::service::{EntryMeta, SizedMeta, Vnode};

const COUNT_PAGE_ENTRIES: usize = 4096;
const COUNT_PAGE_BYTES: usize = 4 << 20;

impl ReplicaStore {
    /// Recomputes the totals from the store and detects whether flushed entries remain. Must not be
    /// called while a range deletion is in flight, because its entries would be counted.
    pub fn count(&mut self, store: &dyn Store, vnode: &dyn Vnode) -> Result<(), Error> {
        let (mut tally, mut has_dead) = (self.empty_tally(), false);
        let mut due = DueIndex::new(self.id.service.0, self.partitions.slots(self.id.partition));
        let (mut newest, mut has_unstamped) = (BTreeMap::new(), false);
        let mut schedule = self.schedule.emptied();
        self.purge_queue.clear();
        let (mut from, to) = self.range(Space::Data);
        loop {
            let page = self.stored(store, &from, &to, COUNT_PAGE_ENTRIES, COUNT_PAGE_BYTES)?;
            for (key, stored) in page.entries {
                let seen = self.mask.above(&key, stored.clone());
                has_dead |= seen.as_ref() != Some(&stored);
                if let Some(entry) = seen {
                    let (bytes, nature) = (entry.len(), vnode.nature(&entry));
                    tally.add(&key, &SizedMeta { bytes, nature });
                    schedule.observe(&key, Some(&entry));
                    due.note_entry(&key, &nature, true);
                    has_unstamped |= nature.newest == 0;
                    note_newest(&mut newest, &key, nature.newest);
                    self.queue_purge_if_changed(&key, None, &nature);
                }
            }
            match page.next {
                Some(next) => from = next,
                None => break,
            }
        }
        self.tally = tally;
        self.due = due;
        self.schedule = schedule;
        self.newest = newest;
        self.has_unstamped = has_unstamped;
        has_dead |= self.count_hints(store, vnode)?;
        self.mask.set(has_dead);
        self.miscounted = false;
        self.is_estimate = false;
        self.initial_count = None;
        Ok(())
    }

    /// Returns whether a count in one step would delay the replica's requests noticeably.
    pub(super) fn is_slow_to_count(&self) -> bool {
        let Totals { entries, bytes, .. } = self.totals();
        entries.max(bytes >> 10) >= self.sizes.recount_entries
    }

    /// Like [`ReplicaStore::count`], but only begins the count of a large replica.
    pub(super) fn count_again(
        &mut self,
        store: &dyn Store,
        vnode: &dyn Vnode,
    ) -> Result<(), Error> {
        // The calls of a user-defined service need exact totals.
        if !self.is_slow_to_count() || self.id.service != KV {
            return self.count(store, vnode);
        }
        self.begin_count();
        if let Some(count) = &mut self.initial_count {
            count.is_repeated = true;
        }
        // The first step counts the hints, on which hinted handoff relies.
        self.count_step(
            store,
            vnode,
            CountLimit {
                entries: 0,
                bytes: 0,
            },
        )
    }

    /// Recounts the hints. Returns whether flushed hints remain.
    pub(super) fn count_hints(
        &mut self,
        store: &dyn Store,
        vnode: &dyn Vnode,
    ) -> Result<bool, Error> {
        let (mut hints, mut has_dead) = (HintCounts::default(), false);
        let (mut from, to) = self.range(Space::Hint);
        loop {
            let page = self.stored(store, &from, &to, COUNT_PAGE_ENTRIES, COUNT_PAGE_BYTES)?;
            for (key, stored) in page.entries {
                let seen = self.mask.above(&key, stored.clone());
                has_dead |= seen.as_ref() != Some(&stored);
                if let Some(hint) = seen {
                    hints.add(&key, &hint);
                    note_newest(&mut self.newest, &key, newest_of_hint(hint, vnode));
                }
            }
            match page.next {
                Some(next) => from = next,
                None => break,
            }
        }
        self.hints = hints;
        Ok(has_dead)
    }
}

/// Aggregate statistics of a set of entries.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Tally {
    pub(super) totals: Totals,
    /// Value counts per keyspace. There is usually only one keyspace.
    pub(super) keys: Vec<KeyCount>,
    /// The number of collection elements that are not tombstones.
    pub(super) parts: u64,
    /// The totals per slot.
    pub(super) tree: Tree,
    #[serde(skip)]
    pub(super) audit: Audit,
}

impl Tally {
    /// Creates an empty tally for `slots`.
    pub(super) fn new(slots: RangeInclusive<u16>) -> Tally {
        Tally {
            totals: Totals::default(),
            keys: Vec::new(),
            parts: 0,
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
        let keys = self.keyspace_counts(StoreKey::keyspace_of(key).unwrap_or(DEFAULT_KEYSPACE));
        keys.live += u64::from(entry.nature.is_value);
        keys.ending += u64::from(has_expiry(&entry.nature));
        self.parts += u64::from(is_part(key, &entry.nature));
        let totals = &mut self.totals;
        totals.entries += 1;
        totals.bytes += (key.len() + entry.bytes) as u64;
        let hash = entry_hash(key, entry.nature.digest);
        totals.hash = totals.hash.wrapping_add(hash);
        self.tree.add(key, hash);
        if let Some(second) = self.audit.tally_for(key) {
            second.add(key, entry);
        }
    }

    /// Removes an entry.
    pub(super) fn remove(&mut self, key: &[u8], entry: &SizedMeta) {
        let (is_value, has_expiry) = (entry.nature.is_value, has_expiry(&entry.nature));
        let keys = self.keyspace_counts(StoreKey::keyspace_of(key).unwrap_or(DEFAULT_KEYSPACE));
        keys.live = keys.live.saturating_sub(u64::from(is_value));
        keys.ending = keys.ending.saturating_sub(u64::from(has_expiry));
        let was_part = is_part(key, &entry.nature);
        self.parts = self.parts.saturating_sub(u64::from(was_part));
        let totals = &mut self.totals;
        totals.entries = totals.entries.saturating_sub(1);
        let bytes = (key.len() + entry.bytes) as u64;
        totals.bytes = totals.bytes.saturating_sub(bytes);
        let hash = entry_hash(key, entry.nature.digest);
        totals.hash = totals.hash.wrapping_sub(hash);
        self.tree.remove(key, hash);
        if let Some(second) = self.audit.tally_for(key) {
            second.remove(key, entry);
        }
    }

    /// Returns whether two tallies of the same slots describe the same entries.
    pub(super) fn has_same_counts(&self, other: &Tally) -> bool {
        let has_counts_of = |tally: &Tally, source: &Tally| {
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
