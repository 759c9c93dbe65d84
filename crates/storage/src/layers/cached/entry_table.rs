//! One shard of the entry cache: a bounded hash table with linear probing.
//!
//! A hit reads one slot and one allocation, and both can be prefetched. Eviction is by CLOCK with a
//! use count. The hand starts at the new entry's slot, which keeps the load even: a hand that went
//! round would leave long probe sequences ahead of it.

use std::sync::atomic::{AtomicU8, Ordering};

use bytes::{Bytes, BytesMut};

use crate::engines::prefetch;

/// Larger entries are not cached, because they would evict too many others.
const MAX_ENTRY_BYTES: usize = u16::MAX as usize;

/// A smaller value is copied for its reader, because sharing it needs a lasting allocation.
const MIN_SHARED_BYTES: usize = 2 << 10;

/// A written value of at least this size displaces no entries, unless it replaces a cached value.
/// Otherwise a load would copy each value into the cache only to evict it unread.
const MIN_BULKY_BYTES: usize = 512;

const MIN_SLOTS: usize = 8;

/// Spreads consecutive evictions over the table. It is odd, so the hand reaches every slot.
const EVICTION_STRIDE: usize = 40_503;

/// The number of passes of the hand that a frequently read entry survives.
const MAX_USES: u8 = 3;

/// A key with its value or its absence.
pub(super) struct CachedEntry {
    key_and_value: Bytes,
    hash: u32,
    key_bytes: u16,
    has_value: bool,
    uses: AtomicU8,
}

impl CachedEntry {
    /// Copies an entry. Returns `None` if it is too large.
    pub(super) fn new(hash: u32, key: &[u8], value: Option<&[u8]>) -> Option<CachedEntry> {
        let parts = [key, value.unwrap_or_default()];
        (key.len() + parts[1].len() <= MAX_ENTRY_BYTES).then(|| CachedEntry {
            key_and_value: parts.concat().into(),
            hash,
            key_bytes: key.len() as u16,
            has_value: value.is_some(),
            uses: AtomicU8::new(0),
        })
    }

    fn key(&self) -> &[u8] {
        &self.key_and_value[..self.key_bytes.into()]
    }

    pub(super) fn value(&self) -> Option<&[u8]> {
        (self.has_value).then(|| &self.key_and_value[self.key_bytes.into()..])
    }

    pub(super) fn owned_value(&self) -> Option<Bytes> {
        self.value().map(|value| match value.len() {
            ..MIN_SHARED_BYTES => Bytes::copy_from_slice(value),
            _ => self.key_and_value.slice_ref(value),
        })
    }

    /// Replaces the value with one of the same length. Allocates only if a reader shares it.
    fn overwrite(&mut self, value: &[u8]) {
        let mut buffer = BytesMut::from(std::mem::take(&mut self.key_and_value));
        buffer[self.key_bytes.into()..].copy_from_slice(value);
        self.key_and_value = buffer.freeze();
    }

    fn cost(&self) -> usize {
        allocation_bytes(self.key_and_value.len())
    }
}

/// Returns the size of an allocation of `bytes`, which the allocator rounds up.
fn allocation_bytes(bytes: usize) -> usize {
    bytes * 9 / 8 + 16
}

/// A hash table of entries.
#[derive(Default)]
pub(super) struct EntryTable {
    /// None, or a power of two of which at most 3/4 are used.
    slots: Box<[Option<CachedEntry>]>,
    len: usize,
    entry_bytes: usize,
}

impl EntryTable {
    /// Returns the estimated memory.
    pub(super) fn bytes(&self) -> usize {
        self.entry_bytes + size_of_val(&*self.slots)
    }

    fn wrap(&self, index: usize) -> usize {
        index & self.slots.len().wrapping_sub(1)
    }

    /// Returns the entries from the home slot of `hash` to the next free one, with their indexes.
    fn probe(&self, hash: u32) -> impl Iterator<Item = (usize, &CachedEntry)> {
        let indexes = (self.wrap(hash as usize)..).map(|at| self.wrap(at));
        indexes.map_while(|at| Some((at, self.slots.get(at)?.as_ref()?)))
    }

    fn find(&self, hash: u32, key: &[u8]) -> Option<(usize, &CachedEntry)> {
        (self.probe(hash)).find(|(_, entry)| entry.hash == hash && entry.key() == key)
    }

    pub(super) fn contains(&self, hash: u32, key: &[u8]) -> bool {
        self.find(hash, key).is_some()
    }

    /// Returns the entry of `key`, and counts its use.
    pub(super) fn get(&self, hash: u32, key: &[u8]) -> Option<&CachedEntry> {
        let (_, entry) = self.find(hash, key)?;
        let uses = entry.uses.load(Ordering::Relaxed);
        if uses < MAX_USES {
            entry.uses.store(uses + 1, Ordering::Relaxed);
        }
        Some(entry)
    }

    pub(super) fn prefetch_slot(&self, hash: u32) {
        let slots = self.slots.iter().skip(self.wrap(hash as usize));
        slots.take(2).for_each(prefetch::fetch);
    }

    /// Reads the slot, and prefetches the start of its entry.
    pub(super) fn prefetch_entry(&self, hash: u32) {
        if let Some((_, entry)) = self.probe(hash).find(|(_, entry)| entry.hash == hash) {
            let bytes = &entry.key_and_value;
            prefetch::fetch_all(&bytes[..bytes.len().min(128)]);
        }
    }

    /// Caches a value that was written, or else evicts its key.
    pub(super) fn write(&mut self, hash: u32, key: &[u8], value: &[u8], max_bytes: usize) {
        let at = self.find(hash, key).map(|(at, _)| at);
        let old = at.and_then(|at| self.slots[at].as_mut());
        let is_admitted = match old.filter(|old| old.has_value) {
            Some(old) if old.value().map(<[u8]>::len) == Some(value.len()) => {
                return old.overwrite(value);
            }
            Some(_) => true,
            None => {
                value.len() < MIN_BULKY_BYTES
                    || self.bytes() + allocation_bytes(key.len() + value.len()) <= max_bytes
            }
        };
        match is_admitted.then(|| CachedEntry::new(hash, key, Some(value))) {
            Some(Some(entry)) => self.insert(entry, max_bytes),
            _ => drop(at.and_then(|at| self.remove_at(at))),
        }
    }

    /// Adds or replaces an entry, and evicts others to stay within `max_bytes`.
    pub(super) fn insert(&mut self, mut entry: CachedEntry, max_bytes: usize) {
        if let Some(replaced) = self.remove(entry.hash, entry.key()) {
            entry.uses = replaced.uses;
        }
        let mut hand = self.wrap(entry.hash as usize);
        loop {
            let slots = match 4 * self.len < 3 * self.slots.len() {
                true => self.slots.len(),
                false => MIN_SLOTS.max(2 * self.slots.len()),
            };
            let slot_bytes = slots * size_of::<Option<CachedEntry>>();
            if slot_bytes + self.entry_bytes + entry.cost() <= max_bytes {
                self.resize(slots);
                return self.add(entry);
            } else if self.len == 0 {
                return;
            }
            self.age(hand);
            hand = self.wrap(hand + 1);
        }
    }

    /// Evicts entries to stay within `max_bytes`.
    pub(super) fn evict_to(&mut self, max_bytes: usize) {
        let mut hand = self.entry_bytes;
        while self.len > 0 && self.bytes() > max_bytes {
            hand = self.wrap(hand + EVICTION_STRIDE);
            self.age(hand);
        }
    }

    /// Lowers the use count of a slot's entry, or evicts it if that is zero.
    fn age(&mut self, at: usize) {
        match self.slots[at].as_mut().map(|it| it.uses.get_mut()) {
            Some(0) => drop(self.remove_at(at)),
            Some(uses) => *uses -= 1,
            None => {}
        }
    }

    /// Adds a new entry, for which there must be room.
    fn add(&mut self, entry: CachedEntry) {
        let at = self.wrap(self.wrap(entry.hash as usize) + self.probe(entry.hash).count());
        self.len += 1;
        self.entry_bytes += entry.cost();
        self.slots[at] = Some(entry);
    }

    fn resize(&mut self, slots: usize) {
        if slots != self.slots.len() {
            self.rebuild(slots, |_| true);
        }
    }

    fn rebuild(&mut self, slots: usize, is_kept: impl Fn(&[u8]) -> bool) {
        let entries = std::mem::take(self).slots.into_iter().flatten();
        self.slots = (0..slots).map(|_| None).collect();
        (entries.filter(|entry| is_kept(entry.key()))).for_each(|entry| self.add(entry));
    }

    pub(super) fn remove(&mut self, hash: u32, key: &[u8]) -> Option<CachedEntry> {
        self.remove_at(self.find(hash, key)?.0)
    }

    fn remove_at(&mut self, mut free: usize) -> Option<CachedEntry> {
        let removed = self.slots[free].take()?;
        self.len -= 1;
        self.entry_bytes -= removed.cost();
        // Move back each entry whose probe sequence passes the free slot.
        let mut at = self.wrap(free + 1);
        while let Some(entry) = &self.slots[at] {
            let distance = |from: usize| self.wrap(at.wrapping_sub(from));
            if distance(entry.hash as usize) >= distance(free) {
                self.slots.swap(free, at);
                free = at;
            }
            at = self.wrap(at + 1);
        }
        self.shrink();
        Some(removed)
    }

    fn shrink(&mut self) {
        match self.len {
            0 => self.resize(0),
            len if 8 * len < self.slots.len() => {
                self.resize(MIN_SLOTS.max(2 * len.next_power_of_two()))
            }
            _ => {}
        }
    }

    /// Removes the entries unless their key `is_kept`.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&[u8]) -> bool) {
        self.rebuild(self.slots.len(), is_kept);
        self.shrink();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rkv_testkit::Rng;

    use super::*;

    #[test]
    fn table_with_colliding_hashes_matches_a_map() {
        for seed in rkv_testkit::seeds_by_tier(4, 20) {
            let (mut rng, mut table, mut model) =
                (Rng(seed), EntryTable::default(), BTreeMap::new());
            let max_bytes = *rng.pick(&[100, 4_000, usize::MAX]);
            let hash = |key: u8| !(u32::from(key / 3) * 5);
            for step in 0..3_000 {
                let key = rng.draw() as u8;
                if rng.chance(3) {
                    table.retain(|other| other[0] < key);
                    model.retain(|other, _| *other < key);
                } else if rng.chance(step / 3) {
                    table.remove(hash(key), &[key]);
                    model.remove(&key);
                } else {
                    let value = rng
                        .chance(800)
                        .then(|| vec![step as u8; step as usize % 90]);
                    table.insert(
                        CachedEntry::new(hash(key), &[key], value.as_deref()).unwrap(),
                        max_bytes,
                    );
                    model.insert(key, value);
                }
                let cached = |key: u8| table.find(hash(key), &[key]).map(|(_, it)| it.value());
                let intact = model
                    .iter()
                    .filter(|(key, value)| cached(**key) == Some(value.as_deref()));
                assert_eq!(intact.count(), table.len, "seed {seed}");
                assert!(table.bytes() <= max_bytes);
                assert!(max_bytes < usize::MAX || table.len == model.len());
            }
        }
    }

    #[test]
    fn frequently_read_entries_outlast_a_stream_of_others() {
        let mut table = EntryTable::default();
        let mut read = |n: u64| {
            let (hash, key) = (Rng(n).draw() as u32, n.to_be_bytes());
            let is_hit = table.get(hash, &key).is_some();
            if !is_hit {
                table.insert(
                    CachedEntry::new(hash, &key, Some(&[0; 100])).unwrap(),
                    256 << 10,
                );
            }
            is_hit
        };
        let hits = (1_000..51_000)
            .filter(|n| !read(*n) && read(n % 300))
            .count();
        assert!(hits > 47_500, "{hits}");
    }
}
