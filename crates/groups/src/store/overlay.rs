//! Overlays pending writes on the stored table.
//!
//! Keys here and in the log always use prefix 0. Each replica maps them to its own prefixes.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rkv_storage::Store;
use rkv_types::store::key_layout::{put_replotted, replot, replotted, slot_of};
use rkv_types::{
    Budget, EmptyTable, Entry, KeyPrefix, ReadError, Table, Write, WriteIndex, range_back_over,
    range_over,
};

use crate::store::prefix_map::PrefixMap;

/// Number of runs from which runs of similar length are merged.
const MIN_RUNS_TO_MERGE: usize = 8;
/// Maximum number of writes that are searched linearly.
const MAX_LINEAR_WRITES: usize = 8;
/// Maximum number of writes in a run that is freed on the driver thread.
const MAX_INLINE_FREED_WRITES: usize = 16_384;

/// Runs that have left a layer and should be freed on another thread.
#[derive(Default)]
pub(crate) struct LargeRuns(Vec<Arc<Run>>);

impl LargeRuns {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The writes of a sequence of log entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct Layer {
    /// Oldest first. An entry is added and removed as a whole, however many writes it has.
    runs: VecDeque<Arc<Run>>,
    /// The index of an entry that flushed the table, which hides everything below this layer.
    hides: Option<u64>,
}

/// The writes of one entry or of consecutive entries.
#[derive(Debug, Clone)]
struct Run {
    /// The index of the last entry.
    index: u64,
    /// Whether the run holds exactly the writes of one entry.
    is_of_one: bool,
    /// The last write to a key wins.
    writes: Vec<Write>,
    /// Built on first read, since most runs are dropped unread.
    by_key: OnceLock<WriteIndex>,
    /// The positions of the effective writes, in key order.
    sorted: OnceLock<Vec<usize>>,
}

impl Run {
    fn of(index: u64, is_of_one: bool, writes: Vec<Write>) -> Run {
        Run {
            index,
            is_of_one,
            writes,
            by_key: OnceLock::new(),
            sorted: OnceLock::new(),
        }
    }

    fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let writes = &self.writes;
        let at = match writes.len() {
            ..=MAX_LINEAR_WRITES => writes.iter().rposition(|(other, _)| other == key),
            _ => (self.by_key.get_or_init(|| WriteIndex::of(writes))).find(writes, key),
        };
        Some(&writes[at?].1)
    }

    /// Returns the positions of the effective writes from this key onwards, in key order.
    fn positions_from(&self, from: &[u8]) -> &[usize] {
        let key = |at: &usize| &self.writes[*at].0;
        let sorted = self.sorted.get_or_init(|| {
            let mut sorted: Vec<usize> = (0..self.writes.len()).rev().collect();
            sorted.sort_by_key(key);
            sorted.dedup_by_key(|at| key(at));
            sorted
        });
        &sorted[sorted.partition_point(|at| **key(at) < *from)..]
    }

    /// Returns the effective writes from this key onwards, in key order.
    fn from<'a>(&'a self, from: &[u8]) -> impl Iterator<Item = &'a Write> + use<'a> {
        self.positions_from(from).iter().map(|at| &self.writes[*at])
    }
}

/// The latest write to each key of a range, merged lazily from a layer's runs.
pub(crate) struct MergedRuns<'a> {
    /// For each run, newest first: its writes, and the positions that have not been returned yet.
    runs: Vec<(&'a [Write], &'a [usize])>,
}

impl<'a> Iterator for MergedRuns<'a> {
    type Item = (&'a Bytes, &'a Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        let firsts = self.runs.iter();
        let firsts = firsts.filter_map(|&(writes, left)| Some(&writes[*left.first()?]));
        // Of equal keys, `min_by_key` returns the first.
        let (key, value) = firsts.min_by_key(|(key, _)| key)?;
        for (writes, left) in &mut self.runs {
            if left.first().is_some_and(|at| writes[*at].0 == key) {
                left.split_off_first();
            }
        }
        Some((key, value))
    }
}

impl DoubleEndedIterator for MergedRuns<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let lasts = self.runs.iter().rev();
        let lasts = lasts.filter_map(|&(writes, left)| Some(&writes[*left.last()?]));
        // Of equal keys, `max_by_key` returns the last.
        let (key, value) = lasts.max_by_key(|(key, _)| key)?;
        for (writes, left) in &mut self.runs {
            if left.last().is_some_and(|at| writes[*at].0 == key) {
                left.split_off_last();
            }
        }
        Some((key, value))
    }
}

/// The writes of one entry with their indexes already built, so that the first read is fast.
pub(crate) struct IndexedWrites(Run);

impl IndexedWrites {
    pub(crate) fn of(index: u64, writes: Vec<Write>) -> IndexedWrites {
        let run = Run::of(index, true, writes);
        run.get(&[]);
        run.positions_from(&[]);
        IndexedWrites(run)
    }

    pub(crate) fn writes(&self) -> &[Write] {
        &self.0.writes
    }
}

impl Layer {
    /// Like [`Layer::write`], for writes that are already indexed.
    pub(crate) fn write_indexed(&mut self, writes: IndexedWrites) {
        self.runs.push_back(Arc::new(writes.0));
    }

    /// Adds the writes of an entry that follows all others in the layer.
    pub(crate) fn write(&mut self, index: u64, writes: Vec<Write>) {
        if writes.is_empty() {
            return;
        }
        let mut run = Run::of(index, true, writes);
        while self.runs.len() >= MIN_RUNS_TO_MERGE
            && let Some(before) = self.runs.back()
            && before.writes.len() <= 2 * run.writes.len()
            && let Some(before) = self.runs.pop_back()
        {
            let mut writes = Arc::unwrap_or_clone(before).writes;
            writes.append(&mut run.writes);
            run = Run::of(index, false, writes);
        }
        self.runs.push_back(Arc::new(run));
    }

    /// Records that the entry at `index` deletes all keys.
    pub(crate) fn empty(&mut self, index: u64) {
        self.runs.clear();
        self.hides = Some(index);
    }

    /// Drops the entries up to `index`, which the layer below now reflects. Those that share a run
    /// with later entries stay, which is safe because nothing below is newer.
    ///
    /// Returns the runs that take long to free.
    pub(crate) fn drop_through(&mut self, index: u64) -> LargeRuns {
        let mut large = LargeRuns::default();
        while self.runs.front().is_some_and(|run| run.index <= index)
            && let Some(run) = self.runs.pop_front()
        {
            if run.writes.len() > MAX_INLINE_FREED_WRITES {
                large.0.push(run);
            }
        }
        self.hides.take_if(|at| *at <= index);
        large
    }

    /// Removes and returns the writes of an entry if it is the oldest and has its own run.
    pub(crate) fn take(&mut self, index: u64) -> Option<Vec<Write>> {
        let first = self.runs.front()?;
        if first.index != index || !first.is_of_one {
            return None;
        }
        let run = self.runs.pop_front()?;
        Some(Arc::unwrap_or_clone(run).writes)
    }

    /// Drops the writes to slots from `at` onwards, which now belong to another group.
    pub(crate) fn cut(&mut self, at: u16) {
        for run in &mut self.runs {
            let kept = run.writes.iter().filter(|(key, _)| slot_of(key).0 < at);
            *run = Arc::new(Run::of(run.index, false, kept.cloned().collect()));
        }
    }

    pub(crate) fn empties(&self) -> bool {
        self.hides.is_some()
    }

    /// Returns the latest write to each key of a range.
    pub(crate) fn range<'a>(&'a self, from: &[u8], to: &[u8]) -> MergedRuns<'a> {
        let within = |run: &'a Arc<Run>| {
            let positions = run.positions_from(from);
            let count = positions.partition_point(|at| *run.writes[*at].0 < *to);
            (count > 0).then(|| (&run.writes[..], &positions[..count]))
        };
        let runs = self.runs.iter().rev().filter_map(within).collect();
        MergedRuns { runs }
    }

    /// Returns this layer's value for a key; `None` if the layer does not affect the key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let written = self.runs.iter().rev().find_map(|run| run.get(key));
        written.or(self.hides.map(|_| &None))
    }

    /// Returns the first slot from this store key onwards that may have keys.
    fn first_slot(&self, from: &[u8]) -> Option<u16> {
        let first = |run: &Arc<Run>| {
            let written = run.from(from).filter(|(_, value)| value.is_some());
            let mut slots = written.map(|(key, _)| slot_of(key));
            slots.find_map(|(slot, is_head)| is_head.then_some(slot))
        };
        self.runs.iter().filter_map(first).min()
    }
}

/// The stored part of one replica's state.
#[derive(Clone, Copy)]
pub(crate) struct StoredTable<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) prefix_map: &'a PrefixMap,
    /// The budget that bounds the size of each page.
    pub(crate) budget: Option<&'a Budget>,
}

impl<'a> StoredTable<'a> {
    pub(crate) fn new(store: &'a dyn Store, prefix_map: &'a PrefixMap) -> StoredTable<'a> {
        let budget = None;
        StoredTable {
            store,
            prefix_map,
            budget,
        }
    }

    /// Returns a table whose range reads fail before they allocate more than `budget` allows.
    pub(crate) fn metered(self, budget: &'a Budget) -> StoredTable<'a> {
        let budget = Some(budget);
        StoredTable { budget, ..self }
    }

    /// Calls `read` with the maximum number of bytes in its page.
    fn page(
        &self,
        read: impl FnOnce(usize) -> Result<Vec<Entry>, rkv_storage::Error>,
    ) -> Result<Vec<Entry>, ReadError> {
        let read = |max_bytes| read(max_bytes).map_err(unreadable);
        match self.budget {
            Some(budget) => budget.read_page(read),
            None => read(usize::MAX),
        }
    }
}

fn unreadable(error: impl std::fmt::Display) -> ReadError {
    ReadError(error.to_string())
}

fn plain((key, value): Entry) -> Entry {
    (replot(&key, 0), value)
}

impl StoredTable<'_> {
    /// Asks the storage engine to prefetch these keys, so that their memory accesses overlap.
    pub(crate) fn expect<'k>(&self, keys: impl Iterator<Item = &'k Bytes> + Clone) {
        let prefix_of = |key: &Bytes| self.prefix_map.prefix_at(slot_of(key).0);
        let mut buffer = Vec::with_capacity(keys.clone().map(Bytes::len).sum());
        for key in keys.clone() {
            // Prefetching another shard's key is a harmless miss.
            put_replotted(&mut buffer, key, prefix_of(key).unwrap_or(0));
        }
        let mut rest = &buffer[..];
        let replotted = keys.filter_map(|key| rest.split_off(..key.len()));
        self.store.expect(&Vec::from_iter(replotted));
    }

    /// Maps a key range within one slot to store keys; `None` if it is outside this state.
    fn between(&self, from: &[u8], to: &[u8]) -> Option<(Bytes, Bytes)> {
        let prefix = self.prefix_map.prefix_at(slot_of(from).0)?;
        let (from, to) = (replot(from, prefix), replot(to, prefix));
        (from < to).then_some((from, to))
    }

    /// Returns the first of `slots` that may have keys under a prefix. Other prefixes are
    /// interleaved and cost a seek per slot, so a long search ends at the slot that it has reached.
    fn first_used(
        &self,
        key_prefix: KeyPrefix,
        slots: Range<u16>,
        prefix: u32,
    ) -> Result<Option<u16>, ReadError> {
        const MAX_SEEKS: usize = 16;
        let (_, end) = key_prefix.heads(slots.end - 1, 0);
        let end = replot(&end, prefix);
        let mut slot = slots.start;
        for _ in 0..MAX_SEEKS {
            if slot >= slots.end {
                break;
            }
            let (from, _) = key_prefix.heads(slot, 0);
            let from = replot(&from, prefix);
            let first = self.store.page(&from, &end, 1, usize::MAX);
            let Some((first, _)) = first.map_err(unreadable)?.pop() else {
                return Ok(None);
            };
            let (used, _) = slot_of(&first);
            match replot(&first, prefix) == first && slot_of(&first).1 {
                true => return Ok(Some(used)),
                // The entry found sorts after or before this slot's metadata records.
                false if first[..] > *replot(&key_prefix.heads(used, 0).0, prefix) => {
                    slot = used + 1
                }
                false => slot = used,
            }
        }
        Ok((slot < slots.end).then_some(slot))
    }
}

impl Table for StoredTable<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        match self.prefix_map.prefix_at(slot_of(key).0) {
            Some(prefix) => replotted(key, prefix, |key| self.store.get(key)).map_err(unreadable),
            None => Ok(None),
        }
    }

    fn see(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), ReadError> {
        match self.prefix_map.prefix_at(slot_of(key).0) {
            Some(prefix) => {
                let seen = replotted(key, prefix, |key| self.store.look(key, see));
                return seen.map_err(unreadable);
            }
            None => see(None),
        }
        Ok(())
    }

    fn range(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        let Some((from, to)) = self.between(from, to) else {
            return Ok(Vec::new());
        };
        let page = self.page(|max_bytes| self.store.page(&from, &to, max, max_bytes))?;
        Ok(page.into_iter().map(plain).collect())
    }

    fn range_back(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        let Some((from, to)) = self.between(from, to) else {
            return Ok(Vec::new());
        };
        let page = self.page(|max_bytes| self.store.page_back(&from, &to, max, max_bytes))?;
        Ok(page.into_iter().map(plain).collect())
    }

    fn next_slot(&self, key_prefix: KeyPrefix, slot: u16) -> Result<Option<u16>, ReadError> {
        for (slots, prefix) in self.prefix_map.parts() {
            let slots = slot.max(slots.start)..slots.end;
            if !slots.is_empty()
                && let Some(used) = self.first_used(key_prefix, slots, prefix)?
            {
                return Ok(Some(used));
            }
        }
        Ok(None)
    }
}

/// Layers over the stored state, topmost first.
#[derive(Clone, Copy)]
pub(crate) struct Layered<'a> {
    pub(crate) layers: &'a [&'a Layer],
    pub(crate) stored: StoredTable<'a>,
}

impl Layered<'_> {
    /// Returns the first slot from `slot` onwards that may have entries of any kind, or
    /// [`u16::MAX`]. The entries of other replicas in the store count too.
    pub(crate) fn next_used_slot(&self, slot: u16) -> Result<u16, ReadError> {
        let (from, _) = KeyPrefix::default().heads(slot, 0);
        let (_, end) = crate::store::layout::states();
        let stored = self.stored.store.page(&from, &end, 1, usize::MAX);
        let stored = stored.map_err(unreadable)?;
        let runs = self.layers.iter().flat_map(|layer| &layer.runs);
        let written = runs.filter_map(|run| Some(&run.from(&from).next()?.0));
        let first = written.chain(stored.iter().map(|(key, _)| key));
        Ok(first.map(|key| slot_of(key).0).min().unwrap_or(u16::MAX))
    }

    /// Calls `read` with the top layer and the table visible below it; `None` without layers.
    fn over_others<T>(&self, read: impl FnOnce(&Layer, &dyn Table) -> T) -> Option<T> {
        let (layer, layers) = self.layers.split_first()?;
        let below = Layered {
            layers,
            stored: self.stored,
        };
        Some(match layer.empties() {
            true => read(layer, &EmptyTable),
            false => read(layer, &below),
        })
    }
}

impl Table for Layered<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        match self.layers.iter().find_map(|layer| layer.get(key)) {
            Some(written) => Ok(written.clone()),
            None => self.stored.get(key),
        }
    }

    fn see(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), ReadError> {
        match self.layers.iter().find_map(|layer| layer.get(key)) {
            Some(written) => see(written.as_deref()),
            None => return self.stored.see(key, see),
        }
        Ok(())
    }

    fn range(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        let entries = self.over_others(|layer, below| {
            range_over(below, |from, to| layer.range(from, to), (from, to), max)
        });
        entries.unwrap_or_else(|| self.stored.range(from, to, max))
    }

    fn range_back(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        let entries = self.over_others(|layer, below| {
            range_back_over(below, |from, to| layer.range(from, to), (from, to), max)
        });
        entries.unwrap_or_else(|| self.stored.range_back(from, to, max))
    }

    fn next_slot(&self, key_prefix: KeyPrefix, slot: u16) -> Result<Option<u16>, ReadError> {
        let (from, _) = key_prefix.heads(slot, 0);
        let mut min = None;
        for layer in self.layers {
            min = min.into_iter().chain(layer.first_slot(&from)).min();
            if layer.empties() {
                return Ok(min);
            }
        }
        let below = self.stored.next_slot(key_prefix, slot)?;
        Ok(min.into_iter().chain(below).min())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use rkv_storage::Faults;
    use rkv_storage::engines::memory::Memory;
    use rkv_storage::store::direct::Direct;

    use super::*;

    #[test]
    fn search_for_a_used_slot_is_bounded_among_other_prefixes() {
        let store = Direct::new(std::sync::Arc::new(Memory::new()), Faults::default());
        let (key_prefix, mut batch) = (KeyPrefix::default(), rkv_storage::Batch::default());
        for (slot, prefix) in (0..1_000).map(|slot| (slot, 3)).chain([(900, 4)]) {
            batch.put(replot(&key_prefix.heads(slot, 1).0, prefix), Bytes::new());
        }
        store.apply(&batch).unwrap();
        let prefix_map = PrefixMap::new(0..1_000, 4);
        let stored = StoredTable::new(&store, &prefix_map);
        let next = |slot: &u16| stored.next_slot(key_prefix, slot + 1).unwrap();
        let visited: Vec<u16> = std::iter::successors(Some(0), next).collect();
        assert!(visited.contains(&900));
        assert!(visited.windows(2).all(|pair| pair[1] - pair[0] <= 20));
    }

    #[test]
    fn upper_layers_hide_lower_ones() {
        let store = Direct::new(std::sync::Arc::new(Memory::new()), Faults::default());
        let key = |name: &str| KeyPrefix::default().head(name.as_bytes());
        let value = |text: &'static str| Some(Bytes::from_static(text.as_bytes()));
        let mut batch = rkv_storage::Batch::default();
        batch.put(replot(&key("a"), 4), Bytes::from_static(b"store"));
        store.apply(&batch).unwrap();
        let (mut lower, mut upper) = (Layer::default(), Layer::default());
        let prefix_map = PrefixMap::new(0..rkv_ring::slot::SLOTS, 4);
        let get = |layers: Vec<&Layer>, name| {
            let stored = StoredTable::new(&store, &prefix_map);
            let layers = &layers[..];
            Layered { layers, stored }.get(&key(name)).unwrap()
        };
        assert_eq!(get(vec![&upper, &lower], "a"), value("store"));
        lower.write(1, vec![(key("a"), value("lower"))]);
        assert_eq!(get(vec![&upper, &lower], "a"), value("lower"));
        upper.empty(2);
        upper.write(3, vec![(key("b"), value("upper"))]);
        assert_eq!(get(vec![&upper, &lower], "a"), None);
        assert_eq!(get(vec![&upper, &lower], "b"), value("upper"));
        upper.drop_through(2);
        lower.drop_through(1);
        assert_eq!(get(vec![&upper, &lower], "a"), value("store"));
        assert_eq!(get(vec![&upper, &lower], "b"), value("upper"));
    }

    proptest! {
        #[test]
        fn latest_write_of_each_key_is_visible(
            entries in prop::collection::vec((prop::collection::vec((0u8..40, any::<Option<u8>>()), 1..12), any::<bool>()), 0..60),
            from in 0u8..40, to in 0u8..40,
        ) {
            let key = |key: u8| Bytes::copy_from_slice(&[1, 2, 0, key, 0]);
            let mut layer = Layer::default();
            let (mut written, mut below, mut shown) = (BTreeMap::new(), BTreeMap::new(), 0);
            for (index, (writes, shows)) in (1u64..).zip(&entries) {
                let writes = writes.iter().map(|(at, value)| (key(*at), value.map(|it| Bytes::copy_from_slice(&[it]))));
                layer.write(index, writes.clone().collect());
                written.extend(writes.map(|(key, value)| (key, (index, value))));
                if *shows {
                    shown = (shown + 3).min(index);
                    layer.drop_through(shown);
                    below = written.clone();
                    below.retain(|_, (at, _)| *at <= shown);
                }
            }
            // Keys that the layer lacks are read from below.
            let seen = |key: &Bytes| {
                let below = below.get(key).and_then(|(_, value)| value.clone());
                layer.get(key).cloned().unwrap_or(below)
            };
            for (key, (_, value)) in &written {
                prop_assert_eq!(&seen(key), value);
            }
            let (from, to) = (key(from), key(to.max(from)));
            let range = Vec::from_iter(layer.range(&from, &to));
            prop_assert!(range.is_sorted_by(|(one, _), (other, _)| one < other));
            let mut backwards = Vec::from_iter(layer.range(&from, &to).rev());
            backwards.reverse();
            prop_assert_eq!(&backwards, &range);
            for (key, (index, value)) in written.range(from..to) {
                let entry = range.iter().find(|(other, _)| *other == key);
                prop_assert!(*index <= shown || entry.is_some());
                prop_assert!(entry.is_none_or(|(_, read)| *read == value));
            }
        }
    }
}
