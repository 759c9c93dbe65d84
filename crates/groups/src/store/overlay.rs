//! Overlays pending writes on the stored table.
//!
//! Keys here and in the log always use prefix 0. Each replica maps them to its own prefixes.
//! `stored_table` does that for reads.

mod stored_table;

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rkv_types::store::key_layout::slot_of;
use rkv_types::{
    EmptyTable, Entry, KeyPrefix, Order, ReadError, Table, Visitor, Write, WriteIndex,
    visit_heads_over, visit_over,
};

pub(crate) use stored_table::StoredTable;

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

    /// Returns the number of runs.
    pub(crate) fn runs(&self) -> usize {
        self.runs.len()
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
        let stored = self
            .stored
            .first_used(slot..super::layout::CHANGES_SLOT, None)?;
        let runs = self.layers.iter().flat_map(|layer| &layer.runs);
        let written = runs.filter_map(|run| Some(&run.from(&from).next()?.0));
        let slots = written.map(|key| slot_of(key).0).chain(stored);
        Ok(slots.min().unwrap_or(u16::MAX))
    }

    /// Returns the first `max` entries of a range within one slot.
    fn page(
        &self,
        (from, to): (&[u8], &[u8]),
        order: Order,
        max: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let is_affected_by =
            |layer: &&Layer| layer.empties() || !layer.range(from, to).runs.is_empty();
        if !self.layers.iter().any(is_affected_by) {
            // This shares large values instead of copying them.
            return self.stored.page((from, to), order, max);
        }
        self.stored.collect(max, |add| {
            self.visit(from, to, order, max, &mut |key, value| {
                add([key, value].map(Bytes::copy_from_slice).into())
            })
        })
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
        self.page((from, to), Order::Ascending, max)
    }

    fn range_back(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        self.page((from, to), Order::Descending, max)
    }

    fn visit(
        &self,
        from: &[u8],
        to: &[u8],
        order: Order,
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        let visited = self.over_others(|layer, below| {
            visit_over(
                below,
                layer.range(from, to),
                (from, to),
                order,
                expected,
                visitor,
            )
        });
        visited.unwrap_or_else(|| self.stored.visit(from, to, order, expected, visitor))
    }

    fn visit_heads(
        &self,
        from: &[u8],
        to: &[u8],
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        let visited = self.over_others(|layer, below| {
            visit_heads_over(below, layer.range(from, to), (from, to), expected, visitor)
        });
        visited.unwrap_or_else(|| self.stored.visit_heads(from, to, expected, visitor))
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
    use std::ops::ControlFlow;

    use proptest::prelude::*;
    use rkv_storage::engines::memory::Memory;
    use rkv_storage::store::direct::Direct;
    use rkv_storage::{Faults, Store};
    use rkv_types::store::key_layout::replot;

    use super::*;
    use crate::store::prefix_map::PrefixMap;

    /// Returns the first `max` metadata records from a slot and hash onwards.
    fn heads(
        table: &dyn Table,
        (slot, hash): (u16, u64),
        max: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let (from, _) = KeyPrefix::default().heads(slot, hash);
        let (_, to) = KeyPrefix::default().heads(rkv_ring::slot::SLOTS - 1, 0);
        let mut entries = Vec::new();
        table.visit_heads(&from, &to, max / 2, &mut |key, value| {
            entries.push([key, value].map(Bytes::copy_from_slice).into());
            match entries.len() < max {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        Ok(entries)
    }

    #[test]
    fn reads_match_ordered_map_among_elements_and_other_prefixes() {
        let key = |slot: u16, hash: u64, is_element: bool| {
            let mut key = KeyPrefix::default().heads(slot, hash).0.to_vec();
            key[4] |= u8::from(is_element) << 7;
            Bytes::from(key)
        };
        let mut prefix_map = PrefixMap::new(2..20, 4);
        prefix_map.extend(38, 3);
        for seed in 0..20 {
            let mut rng = rkv_testkit::Rng(seed);
            let store = Direct::new(Arc::new(Memory::new()), Faults::default());
            let (mut model, mut batch) = (BTreeMap::new(), rkv_storage::Batch::default());
            for _ in 0..*rng.pick(&[20, 300, 8_000]) {
                let (slot, prefix) = (rng.below(40) as u16, 3 + rng.below(3) as u32);
                let key = key(slot, rng.below(50), rng.chance(500));
                batch.put(replot(&key, prefix), key.clone());
                if prefix_map.prefix_at(slot) == Some(prefix) {
                    model.insert(key.clone(), key);
                }
            }
            store.apply(&batch).unwrap();
            let mut layers = [Layer::default(), Layer::default()];
            for index in 0..200 {
                let key = key(2 + rng.below(36) as u16, rng.below(50), rng.chance(500));
                let write = (key, rng.chance(400).then(|| index.to_string().into()));
                rkv_types::apply(&mut model, [write.clone()]);
                layers[index / 100].write(index as u64, vec![write]);
            }
            let (layers, stored) = (
                &[&layers[1], &layers[0]],
                StoredTable::new(&store, &prefix_map),
            );
            let table = Layered { layers, stored };
            for _ in 0..50 {
                let (slot, hash, max) =
                    (rng.below(40) as u16, rng.below(50), *rng.pick(&[1, 9, 999]));
                let expected = heads(&model, (slot, hash), max).unwrap();
                assert_eq!(heads(&table, (slot, hash), max).unwrap(), expected);
                if let Some((first, _)) = expected.first() {
                    let used = table.next_slot(KeyPrefix::default(), slot).unwrap();
                    assert!((slot..=slot_of(first).0).contains(&used.unwrap()));
                }
                let (from, to) = (&key(slot, hash, true), &key(slot, 45, true));
                assert_eq!(
                    table.range(from, to, max),
                    Table::range(&model, from, to, max)
                );
                assert_eq!(
                    table.range_back(from, to, max),
                    model.range_back(from, to, max)
                );
            }
        }
    }

    #[test]
    fn key_scan_charges_deleted_keys_to_its_budget() {
        use rkv_storage::{Backend, Batch};
        let (dir, engine) = (tempfile::tempdir().unwrap(), Memory::new());
        let (mut puts, mut deletes) = (Batch::default(), Batch::default());
        for n in 0..10_000u32 {
            let key = KeyPrefix::default().head(&n.to_be_bytes());
            puts.put(key.clone(), Bytes::new());
            deletes.delete(key);
        }
        engine.apply(&puts).unwrap();
        let wal = rkv_storage::wal::Wal::open(engine, dir.path()).unwrap();
        wal.apply(&deletes).unwrap();
        let store = Direct::new(Arc::new(wal), Faults::default());
        let prefix_map = PrefixMap::new(0..rkv_ring::slot::SLOTS, 0);
        let scan = |steps| {
            let budget = crate::evaluate::budget::inline(&Default::default(), steps);
            heads(
                &StoredTable::new(&store, &prefix_map).metered(&budget),
                (0, 0),
                9,
            )
        };
        assert!(scan(1_000).is_err());
        assert_eq!(scan(u64::MAX), Ok(Vec::new()));
        assert_eq!(scan(1_000), Ok(Vec::new()), "they are passed only once");
    }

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
