//! Removal of all entries under key prefixes that are no longer used.
//!
//! Store keys start with the slot, so the entries of one prefix lie in two ranges per slot. A
//! [`PrefixSet`] describes those ranges without listing them. A walk over it seeks from one stored
//! key to the next range, so its cost follows the number of occupied slots, and one walk serves any
//! number of prefixes.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::backend::{Backend, Batch};
use crate::error::Error;
use crate::key_encoding::{ELEMENT_BIT, Space};

/// Number of deletes per batch.
const BATCH_ENTRIES: usize = 1_024;

/// A batch of deletes also ends when the deleted entries reach this size in bytes.
const BATCH_BYTES: usize = 4 << 20;

/// The entries and elements of one service under some prefixes (keyspace IDs), each in some slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrefixSet {
    /// The space and the service.
    head: [u8; 2],
    slots: BTreeMap<u32, Vec<RangeInclusive<u16>>>,
}

impl PrefixSet {
    /// Returns an empty set.
    pub fn new(space: Space, service: u8) -> PrefixSet {
        PrefixSet {
            head: [space as u8, service],
            slots: BTreeMap::new(),
        }
    }

    /// Adds the entries under `prefix` in `slots`. `prefix` must be below 2^31.
    pub fn insert(&mut self, prefix: u32, slots: RangeInclusive<u16>) {
        self.slots.entry(prefix).or_default().push(slots);
    }

    /// Returns whether the store key `key` is in the set.
    pub fn contains(&self, key: &[u8]) -> bool {
        let Some(&[space, service, high, low, a, b, c, d]) = key.first_chunk() else {
            return false;
        };
        let (slot, number) = (
            u16::from_be_bytes([high, low]),
            u32::from_be_bytes([a, b, c, d]),
        );
        let covers = |slots: &Vec<RangeInclusive<u16>>| slots.iter().any(|it| it.contains(&slot));
        [space, service] == self.head
            && self.slots.get(&(number & !ELEMENT_BIT)).is_some_and(covers)
    }

    /// Returns a key that sorts after the whole set. It includes a slot, because a memtable can
    /// seek only within a range of slots and would otherwise read from all of them.
    pub(crate) fn end(&self) -> Bytes {
        let next_service = u32::from(u16::from_be_bytes(self.head)) + 1;
        Bytes::copy_from_slice(&(next_service << 16).to_be_bytes())
    }

    /// Returns the first contiguous half-open range of the set at or after `from`.
    pub(crate) fn next_range(&self, from: &[u8]) -> Option<(Bytes, Bytes)> {
        let mut padded = [0; 8];
        let length = from.len().min(padded.len());
        padded[..length].copy_from_slice(&from[..length]);
        let base = u64::from(u16::from_be_bytes(self.head)) << 48;
        let offset = u64::from_be_bytes(padded).saturating_sub(base);
        let (mut slot, number) = (u16::try_from(offset >> 32).ok()?, offset as u32);
        let number = match self.next_number(slot, number) {
            Some(number) => number,
            None => {
                slot = self.next_slot(slot.checked_add(1)?)?;
                self.next_number(slot, 0)?
            }
        };
        let start = base | u64::from(slot) << 32 | u64::from(number);
        let end = Bytes::copy_from_slice(&(start + 1).to_be_bytes());
        Some((Bytes::copy_from_slice(from.max(&start.to_be_bytes())), end))
    }

    /// Returns the lowest keyspace ID of the set in `slot` that is at least `from`.
    fn next_number(&self, slot: u16, from: u32) -> Option<u32> {
        let first_from = |prefix: u32| {
            let mut later = self.slots.range(prefix..);
            let covering = later.find(|(_, slots)| slots.iter().any(|it| it.contains(&slot)));
            covering.map(|(prefix, _)| *prefix)
        };
        let element = || Some(first_from(from.saturating_sub(ELEMENT_BIT))? | ELEMENT_BIT);
        first_from(from).or_else(element)
    }

    /// Returns the lowest slot of the set that is at least `from`.
    fn next_slot(&self, from: u16) -> Option<u16> {
        let later = || self.slots.values().flatten().filter(|it| *it.end() >= from);
        match later().any(|slots| slots.contains(&from)) {
            true => Some(from),
            false => later().map(|slots| *slots.start()).min(),
        }
    }

    /// Returns a batch that deletes the set's next entries, starting at `cursor`, and the size of
    /// those entries in bytes. Advances `cursor`, to `None` at the end of the set. Reads through
    /// `page` (see [`Backend::page`]), and seeks at most `max_seeks` times.
    pub fn next_deletes(
        &self,
        cursor: &mut Option<Bytes>,
        max_seeks: usize,
        page: impl Fn(&[u8], &[u8], usize, usize) -> Result<Vec<(Bytes, Bytes)>, Error>,
    ) -> Result<(Batch, usize), Error> {
        let (mut batch, mut bytes) = (Batch::default(), 0);
        let (mut at, set_end) = (cursor.clone(), self.end());
        for _ in 0..max_seeks {
            let Some((start, end)) = at.take().and_then(|at| self.next_range(&at)) else {
                break;
            };
            let Some((first, _)) = page(&start, &set_end, 1, usize::MAX)?.pop() else {
                break;
            };
            if first >= end {
                at = Some(first);
                continue;
            }
            let room = (BATCH_ENTRIES - batch.ops.len(), BATCH_BYTES - bytes);
            let entries = page(&first, &end, room.0, room.1)?;
            at = Some(crate::backend::covered(&entries, &end, room.0, room.1));
            for (key, value) in entries {
                bytes += key.len() + value.len();
                batch.delete(key);
            }
            if batch.ops.len() >= BATCH_ENTRIES || bytes >= BATCH_BYTES {
                break;
            }
        }
        *cursor = at;
        Ok((batch, bytes))
    }
}

/// A request to remove the entries of a [`PrefixSet`], and its result.
#[derive(Debug)]
pub struct Discard {
    /// The entries to remove.
    pub set: PrefixSet,
    is_cancelled: AtomicBool,
    result: OnceLock<Result<(), Error>>,
}

/// An amount of entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

impl Discard {
    /// Returns a request that has not started.
    pub fn new(set: PrefixSet) -> Arc<Discard> {
        Arc::new(Discard {
            set,
            is_cancelled: AtomicBool::new(false),
            result: OnceLock::new(),
        })
    }

    /// Returns the result, or `None` while the removal is running. After a failure, some of the
    /// entries may remain.
    pub fn result(&self) -> Option<Result<(), Error>> {
        self.result.get().cloned()
    }

    pub(crate) fn finish(&self, result: Result<(), Error>) {
        let _ = self.result.set(result);
    }

    /// Makes the removal fail soon with [`Error::Closed`].
    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.is_cancelled.load(Ordering::Relaxed) {
            true => Err(Error::Closed),
            false => Ok(()),
        }
    }

    /// Deletes the entries one by one and returns their amount. Breaks off, with entries left, once
    /// the amount deleted so far `is_enough`.
    pub(crate) fn delete_until<B: Backend + ?Sized>(
        &self,
        backend: &B,
        is_enough: impl Fn(Amount) -> bool,
    ) -> Result<ControlFlow<(), Amount>, Error> {
        let (mut cursor, mut deleted) = (Some(Bytes::new()), Amount::default());
        let page = |from: &[u8], to: &[u8], entries, bytes| backend.page(from, to, entries, bytes);
        while cursor.is_some() {
            self.check()?;
            if is_enough(deleted) {
                return Ok(ControlFlow::Break(()));
            }
            let (batch, bytes) = self.set.next_deletes(&mut cursor, BATCH_ENTRIES, page)?;
            if !batch.is_empty() {
                backend.apply(&batch)?;
            }
            deleted.entries += batch.ops.len() as u64;
            deleted.bytes += bytes as u64;
        }
        Ok(ControlFlow::Continue(deleted))
    }

    /// Deletes all entries one by one, syncs if there were any, and returns their amount.
    pub(crate) fn delete_all<B: Backend + ?Sized>(&self, backend: &B) -> Result<Amount, Error> {
        let deleted = self.delete_until(backend, |_| false)?.continue_value();
        backend.sync()?;
        Ok(deleted.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::engines::memory::Memory;
    use crate::key_encoding::StoreKey;

    /// Deletes `set` from `store` and returns the number of page reads.
    fn delete(set: &PrefixSet, store: &Memory) -> usize {
        let (mut cursor, reads) = (Some(Bytes::new()), Cell::new(0));
        let page = |from: &[u8], to: &[u8], entries, bytes| {
            reads.set(reads.get() + 1);
            store.page(from, to, entries, bytes)
        };
        while cursor.is_some() {
            let (batch, _) = set.next_deletes(&mut cursor, 7, page).unwrap();
            store.apply(&batch).unwrap();
        }
        reads.get()
    }

    #[test]
    fn walk_deletes_exactly_the_set() {
        let mut set = PrefixSet::new(Space::Data, 2);
        set.insert(3, 0..=u16::MAX);
        set.insert(5, 1..=9);
        set.insert(5, u16::MAX..=u16::MAX);
        let (store, mut batch, mut kept) = (Memory::new(), Batch::default(), Vec::new());
        for service in 1..=3 {
            for slot in [0, 1, 9, 10, 16_383, u16::MAX] {
                for number in (2..=6).flat_map(|prefix| [prefix, prefix | ELEMENT_BIT]) {
                    let is_in = match number & !ELEMENT_BIT {
                        3 => service == 2,
                        5 => service == 2 && [1, 9, u16::MAX].contains(&slot),
                        _ => false,
                    };
                    for name in 0..if slot == 9 { 1_100_u16 } else { 2 } {
                        let name = name.to_be_bytes();
                        let key = StoreKey::entry(Space::Data, service, slot, number, &name);
                        assert_eq!(set.contains(&key), is_in);
                        kept.extend((!is_in).then(|| key.clone()));
                        batch.put(key, Bytes::new());
                    }
                }
            }
        }
        store.apply(&batch).unwrap();
        delete(&set, &store);
        kept.sort();
        let left = store.scan(&[], &[0xff]).map(|entry| entry.unwrap().0);
        assert!(left.eq(kept));
    }

    #[test]
    fn walk_skips_empty_slots_and_prefixes() {
        let mut set = PrefixSet::new(Space::Data, 2);
        (1..1_000).for_each(|prefix| set.insert(prefix, 0..=u16::MAX));
        let (store, mut batch) = (Memory::new(), Batch::default());
        for (slot, prefix) in [(5, 7), (9_000, 800), (9_000, 1_000)] {
            batch.put(
                StoreKey::entry(Space::Data, 2, slot, prefix, b"k"),
                Bytes::new(),
            );
        }
        store.apply(&batch).unwrap();
        assert!(delete(&set, &store) <= 8);
        assert_eq!(store.scan(&[], &[0xff]).count(), 1);
    }
}
