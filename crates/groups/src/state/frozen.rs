//! A shard's state at one log position, readable from any thread while the shard changes.
//!
//! Stores have no point-in-time handle for random reads. Instead, the driver saves the stored value
//! of a key (its *preimage*) before it submits the first write to it. A reader reads the store
//! first and the preimages afterwards, so it finds the preimage of any newer value that it has
//! seen. Memory is needed only for data that changes before the reader has passed it.
//!
//! A frozen state belongs to prefixes and slots, not to a group. It therefore also gets the
//! preimages of a group that has been split off.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use rkv_messages::items::ItemsWriter;
use rkv_storage::Store;
use rkv_storage::key_encoding::{HEADER_BYTES, after};
use rkv_types::store::key_layout::{collection_id, replot, slot_of};
use rkv_types::{Budget, Entry, KeyPrefix, ReadError, Table, Write};

use super::State;
use crate::store::detached;
use crate::store::layout::slot_cursor;
use crate::store::overlay::{Layer, Layered, StoredTable};
use crate::store::prefix_map::{PrefixMap, PrefixRange};
use crate::store::prefixes::Prefixes;

/// The memory of a preimage, apart from its key and value.
const PREIMAGE_OVERHEAD: usize = 128;
/// Maximum number of preimages for one log entry. Each takes a read on the driver's thread.
const MAX_PREIMAGES_PER_ENTRY: usize = 100_000;
/// A page of keys ends after the slot in which it reaches this size.
const MIN_PAGE_BYTES: usize = 256 << 10;
/// The size at which a page ends within a slot.
const MAX_PAGE_BYTES: usize = 1 << 20;
/// Maximum number of entries in one read of the store.
const MAX_READ_ENTRIES: usize = 1_024;

/// The frozen states of a node.
pub(crate) struct FrozenStates {
    states: Vec<Weak<FrozenState>>,
    /// The limit for all preimages together.
    pub(crate) max_bytes: usize,
    /// Unreferenced ranges that a frozen state may still read.
    retained: Vec<PrefixRange>,
}

impl FrozenStates {
    pub(crate) fn new(max_bytes: usize) -> FrozenStates {
        FrozenStates {
            states: Vec::new(),
            max_bytes,
            retained: Vec::new(),
        }
    }

    fn open(&self) -> impl Iterator<Item = Arc<FrozenState>> {
        self.states.iter().filter_map(Weak::upgrade)
    }

    /// Returns the number of frozen states and the memory of their preimages.
    pub(crate) fn usage(&self) -> (usize, usize) {
        let bytes = self.open().map(|state| state.lock().bytes).sum();
        (self.open().count(), bytes)
    }

    /// Freezes an applied state until the result is dropped.
    pub(crate) fn freeze(&mut self, state: &State) -> Result<Arc<FrozenState>, ReadError> {
        let mut frozen = FrozenState {
            fresh: state.fresh.clone(),
            store: state.store.clone(),
            prefix_map: state.prefix_map.clone(),
            end: state.shard.end,
            last_id: state.applied.last_id,
            has_displaced: false,
            preimages: Mutex::default(),
        };
        let (layers, stored) = (&[&state.fresh], state.table());
        let table = Layered { layers, stored };
        frozen.has_displaced = rkv_types::has_displaced(&table, KeyPrefix::default())?;
        let frozen = Arc::new(frozen);
        self.states.push(Arc::downgrade(&frozen));
        Ok(frozen)
    }

    /// Saves the preimages of writes that are about to be submitted to the state at `location`.
    pub(crate) fn before_writing(&self, location: &PrefixMap, writes: &[Write]) {
        for state in self.open() {
            // Each round gives up one state.
            while !state.save(
                location,
                writes,
                self.max_bytes.saturating_sub(self.usage().1),
            ) {
                let largest = self.open().max_by_key(|it| it.lock().bytes);
                largest.as_ref().unwrap_or(&state).lose(format!(
                    "more than {} bytes were overwritten before they were read; raise \
                     limits.memory_budget_bytes or read faster",
                    self.max_bytes
                ));
            }
        }
    }

    /// Returns whether a write to this slot of the state at `location` may need a preimage.
    pub(crate) fn covers(&self, location: &PrefixMap, slot: u16) -> bool {
        let is_unread = |it: &FrozenState| it.has_displaced || it.lock().first_slot <= slot;
        self.open()
            .any(|it| it.shares(location, slot) && is_unread(&it))
    }

    /// Schedules the deletion of an unreferenced range for when no frozen state has it.
    pub(crate) fn abandoned(&mut self, range: PrefixRange) {
        self.retained.push(range);
    }

    /// Passes on the unreferenced ranges that are no longer needed.
    pub(crate) fn release(&mut self, prefixes: &mut Prefixes) {
        self.states.retain(|state| state.strong_count() > 0);
        let mut retained = std::mem::take(&mut self.retained);
        let is_free = |range: &mut PrefixRange| !self.open().any(|it| it.overlaps(*range));
        let free = retained.extract_if(.., is_free);
        free.for_each(|range| prefixes.abandoned(range));
        self.retained = retained;
    }
}

/// One frozen state.
pub(crate) struct FrozenState {
    /// The writes up to the position that the store may lack.
    fresh: Layer,
    store: Arc<dyn Store>,
    prefix_map: Arc<PrefixMap>,
    /// The end of its slots.
    end: u16,
    /// Collections with a higher ID were created later.
    last_id: u64,
    /// Whether a key's elements may be in an earlier slot than the key.
    has_displaced: bool,
    preimages: Mutex<Preimages>,
}

#[derive(Default)]
struct Preimages {
    /// `None`: the key did not exist.
    values: BTreeMap<Bytes, Option<Bytes>>,
    bytes: usize,
    /// The reader no longer needs the keys of the slots below this one.
    first_slot: u16,
    /// The reason why the state can no longer be read.
    loss: Option<String>,
}

fn size(key: &[u8], value: Option<&Bytes>) -> usize {
    PREIMAGE_OVERHEAD + key.len() + value.map_or(0, Bytes::len)
}

/// A half-open range of store keys within one slot.
type KeyRange = (Bytes, Bytes);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Ascending,
    Descending,
}

impl Order {
    /// Divides a range into the part up to and including `key`, and the rest.
    fn split(self, (from, to): KeyRange, key: Bytes) -> (KeyRange, KeyRange) {
        match self {
            Order::Ascending => ((from, after(&key)), (after(&key), to)),
            Order::Descending => ((key.clone(), to), (from, key)),
        }
    }

    /// Returns the first `count` writes.
    fn first<'a>(
        self,
        writes: impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)>,
        count: usize,
    ) -> Vec<Write> {
        let writes = writes.map(|(key, value)| (key.clone(), value.clone()));
        match self {
            Order::Ascending => writes.take(count).collect(),
            Order::Descending => writes.rev().take(count).collect(),
        }
    }
}

impl FrozenState {
    fn lock(&self) -> MutexGuard<'_, Preimages> {
        // No code that holds the lock can panic between two related changes.
        let preimages = self.preimages.lock();
        preimages.unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn stored(&self) -> StoredTable<'_> {
        StoredTable::new(&*self.store, &self.prefix_map)
    }

    /// Returns the reason why the state can no longer be read, if there is one.
    pub(crate) fn loss(&self) -> Option<String> {
        self.lock().loss.clone()
    }

    fn lose(&self, reason: String) {
        *self.lock() = Preimages {
            loss: Some(reason),
            ..Preimages::default()
        };
    }

    fn shares(&self, location: &PrefixMap, slot: u16) -> bool {
        let prefix = self.prefix_map.prefix_at(slot);
        prefix.is_some() && prefix == location.prefix_at(slot)
    }

    fn overlaps(&self, range: PrefixRange) -> bool {
        self.prefix_map.parts().any(|(slots, prefix)| {
            prefix == range.prefix && slots.start <= range.last && range.first < slots.end
        })
    }

    fn is_released(&self, key: &[u8], first_slot: u16) -> bool {
        let (slot, is_head) = slot_of(key);
        slot < first_slot && (is_head || !self.has_displaced)
    }

    /// Saves the missing preimages of writes. Stops and returns `false` once they exceed
    /// `free_bytes`: a small entry can delete many large values.
    fn save(&self, location: &PrefixMap, writes: &[Write], free_bytes: usize) -> bool {
        let (mut preimages, mut saved) = (self.lock(), 0);
        let max_bytes = preimages.bytes.saturating_add(free_bytes);
        for (key, _) in writes {
            // ID 0 has indexes and markers, on which no value depends.
            let is_data = collection_id(key).is_none_or(|id| (1..=self.last_id).contains(&id));
            if !is_data
                || preimages.loss.is_some()
                || !self.shares(location, slot_of(key).0)
                || self.is_released(key, preimages.first_slot)
                || preimages.values.contains_key(key)
            {
                continue;
            }
            let value = match self.stored().get(key) {
                _ if saved == MAX_PREIMAGES_PER_ENTRY => Err(format!(
                    "one request changed more than {MAX_PREIMAGES_PER_ENTRY} entries"
                )),
                read => read.map_err(|error| error.to_string()),
            };
            match value {
                Ok(value) => {
                    (preimages.bytes, saved) =
                        (preimages.bytes + size(key, value.as_ref()), saved + 1);
                    let value = value.as_ref().map(detached);
                    preimages.values.insert(detached(key), value);
                    if preimages.bytes > max_bytes {
                        return false;
                    }
                }
                Err(reason) => {
                    drop(preimages);
                    self.lose(reason);
                    break;
                }
            }
        }
        true
    }

    /// Releases the slots below `slot`.
    fn advance(&self, slot: u16) {
        let preimages = &mut *self.lock();
        let passed = slot_cursor(preimages.first_slot)..slot_cursor(slot);
        if passed.is_empty() {
            return;
        }
        let keys = preimages.values.range(passed).map(|(key, _)| key.clone());
        for key in Vec::from_iter(keys.filter(|key| self.is_released(key, slot))) {
            let value = preimages.values.remove(&key).flatten();
            preimages.bytes -= size(&key, value.as_ref());
        }
        preimages.first_slot = slot;
    }

    /// Locks the preimages after a read of the store at `key`. Fails if some may be missing.
    fn preimages_at(&self, key: &[u8]) -> Result<MutexGuard<'_, Preimages>, ReadError> {
        let preimages = self.lock();
        let is_data = collection_id(key) != Some(0);
        match &preimages.loss {
            Some(reason) => Err(ReadError(reason.clone())),
            None if is_data && self.is_released(key, preimages.first_slot) => {
                Err(ReadError("the snapshot has released this slot".to_owned()))
            }
            None => Ok(preimages),
        }
    }

    /// Reads the start of a range. Returns its entries, whose keys have any prefix, and the range
    /// that remains.
    fn read(
        &self,
        range: KeyRange,
        order: Order,
        (max_entries, max_bytes): (usize, usize),
    ) -> Result<(Vec<Entry>, Option<KeyRange>), ReadError> {
        let prefix = self.prefix_map.prefix_at(slot_of(&range.0).0);
        let Some(prefix) = prefix.filter(|_| range.0 < range.1) else {
            return Ok((Vec::new(), None));
        };
        let (from, to) = (replot(&range.0, prefix), replot(&range.1, prefix));
        let stored = match order {
            Order::Ascending => self.store.page(&from, &to, max_entries, max_bytes),
            Order::Descending => self.store.page_back(&from, &to, max_entries, max_bytes),
        };
        let stored = stored.map_err(|error| ReadError(error.to_string()))?;
        let bounds = (Bound::Included(&range.0), Bound::Excluded(&range.1));
        let preimages = self.preimages_at(&range.0)?;
        let saved = order.first(preimages.values.range::<Bytes, _>(bounds), max_entries);
        drop(preimages);
        let fresh = order.first(self.fresh.range(&range.0, &range.1), max_entries);

        // The result ends where the first of the three sources that may have more entries does.
        let is_full = stored.len() >= max_entries || bytes_of(&stored) >= max_bytes;
        let last_stored = stored.last().filter(|_| is_full);
        let lasts = [&saved, &fresh].map(|it| Some(it.get(max_entries - 1)?.0.clone()));
        let lasts = lasts.into_iter().flatten();
        let lasts = lasts.chain(last_stored.map(|(key, _)| replot(key, 0)));
        let last = match order {
            Order::Ascending => lasts.min(),
            Order::Descending => lasts.max(),
        };
        let (covered, rest) = match last.map(|last| order.split(range.clone(), last)) {
            Some((covered, rest)) => (covered, Some(rest)),
            None => (range, None),
        };
        if saved.is_empty() && fresh.is_empty() {
            return Ok((stored, rest));
        }
        let stored = stored.into_iter();
        let mut merged = BTreeMap::from_iter(stored.map(|(key, value)| (replot(&key, 0), value)));
        rkv_types::apply(&mut merged, saved.into_iter().chain(fresh));
        let is_covered = |(key, _): &Entry| (&covered.0..&covered.1).contains(&key);
        let mut entries = Vec::from_iter(merged.into_iter().filter(is_covered));
        if order == Order::Descending {
            entries.reverse();
        }
        Ok((entries, rest))
    }

    /// Returns the first slot from `slot` on that may have keys.
    fn next_slot(&self, slot: u16) -> Result<Option<u16>, ReadError> {
        let (layers, stored) = (&[&self.fresh], self.stored());
        let stored = Layered { layers, stored }.next_slot(KeyPrefix::default(), slot)?;
        let from = slot_cursor(slot);
        let preimages = self.preimages_at(&from)?;
        let saved = preimages.values.range(from..).next();
        let saved = saved.map(|(key, _)| slot_of(key).0);
        Ok(stored.into_iter().chain(saved).min())
    }

    /// Returns the encoded [`Page`](crate::machine::backup::Page) of keys that starts at the cursor
    /// `from`, and releases the slots before it.
    pub(crate) fn page(&self, from: Bytes) -> Result<Bytes, ReadError> {
        let first_slot = slot_of(&from).0.min(self.end);
        self.advance(first_slot);
        // Readers mark their progress at the start of a slot.
        let ends_with_slot = from != slot_cursor(first_slot);
        let (mut items, mut next) = (ItemsWriter::new(), Some(from));
        while let Some(from) = next.take() {
            let slot = slot_of(&from).0;
            let range = (from, KeyPrefix::default().heads(slot, 0).1);
            let limit = (MAX_READ_ENTRIES, MAX_PAGE_BYTES);
            let (entries, rest) = self.read(range, Order::Ascending, limit)?;
            let mut rest = rest.map(|(from, _)| from);
            for (at, (key, value)) in entries.iter().enumerate() {
                if items.bytes() >= MAX_PAGE_BYTES && at > 0 {
                    rest = Some(replot(key, 0));
                    break;
                }
                items.push(key.get(HEADER_BYTES..).unwrap_or_default(), value);
            }
            let is_full = match rest {
                Some(_) => items.bytes() >= MAX_PAGE_BYTES,
                None => items.bytes() >= MIN_PAGE_BYTES || ends_with_slot,
            };
            next = match rest {
                None if slot.saturating_add(1) >= self.end => None,
                // Searching for a used slot costs as much as reading one.
                None if !entries.is_empty() => Some(slot_cursor(slot + 1)),
                None => {
                    let used = self.next_slot(slot + 1)?;
                    used.filter(|used| *used < self.end).map(slot_cursor)
                }
                rest => rest,
            };
            if is_full {
                break;
            }
        }
        items.push(b"", &next.unwrap_or_default());
        Ok(items.finish())
    }

    /// Returns the state as a table whose range reads are bounded by `budget`.
    pub(crate) fn table<'a>(&'a self, budget: &'a Budget) -> impl Table {
        FrozenTable(self, budget)
    }
}

fn bytes_of(entries: &[Entry]) -> usize {
    let sizes = entries.iter().map(|(key, value)| key.len() + value.len());
    sizes.sum()
}

struct FrozenTable<'a>(&'a FrozenState, &'a Budget);

impl FrozenTable<'_> {
    fn read(&self, range: [&[u8]; 2], order: Order, max: usize) -> Result<Vec<Entry>, ReadError> {
        self.1.read_page(|max_bytes| {
            let (mut page, mut bytes) = (Vec::new(), 0);
            let mut rest = Some(range.map(Bytes::copy_from_slice).into());
            while let Some(range) = rest.filter(|_| page.len() < max && bytes < max_bytes) {
                let (count, max_entries) = (max - page.len(), MAX_READ_ENTRIES);
                let entries;
                (entries, rest) =
                    (self.0).read(range, order, (count.min(max_entries), max_bytes - bytes))?;
                bytes += bytes_of(&entries[..count.min(entries.len())]);
                let entries = entries.into_iter().take(count);
                page.extend(entries.map(|(key, value)| (replot(&key, 0), value)));
            }
            Ok(page)
        })
    }
}

impl Table for FrozenTable<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        if let Some(value) = self.0.fresh.get(key) {
            return Ok(value.clone());
        }
        let stored = self.0.stored().get(key)?;
        let preimages = self.0.preimages_at(key)?;
        Ok(preimages.values.get(key).cloned().unwrap_or(stored))
    }

    fn range(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        self.read([from, to], Order::Ascending, max)
    }

    fn range_back(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        self.read([from, to], Order::Descending, max)
    }

    fn next_slot(&self, _: KeyPrefix, slot: u16) -> Result<Option<u16>, ReadError> {
        self.0.next_slot(slot)
    }
}

#[cfg(test)]
mod tests;
