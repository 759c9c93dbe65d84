//! Overlays writes that are not in the store yet on the table that is.
//!
//! Keys stand here and in the log as if all states lay in plot 0; each replica has its own.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rkv_storage::Store;
use rkv_types::place::{put_replotted, replot, replotted, slot_of};
use rkv_types::{
    Entry, Nothing, Place, Table, Unreadable, Write, WriteIndex, range_back_over, range_over,
};

use crate::ground::Ground;

/// From so many runs on those of one length are put together.
const MANY_RUNS: usize = 8;
/// So many writes are searched one by one.
const FEW_WRITES: usize = 8;

/// Writes of entries of the log.
#[derive(Debug, Clone, Default)]
pub(crate) struct Layer {
    /// The latest last. So an entry comes and goes at once, however much it writes.
    runs: VecDeque<Arc<Run>>,
    /// This entry emptied the table: nothing below is seen.
    hides: Option<u64>,
}

/// The writes of one entry, or of some neighbouring ones.
#[derive(Debug, Clone)]
struct Run {
    /// The last of them.
    index: u64,
    /// Whether these are all that one entry makes.
    is_of_one: bool,
    /// Of several for one key the last counts.
    writes: Vec<Write>,
    /// Most runs go before anybody reads them, so the first reader makes these.
    by_key: OnceLock<WriteIndex>,
    /// The positions of the writes that count, in the order of their keys.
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
            ..=FEW_WRITES => writes.iter().rposition(|(other, _)| other == key),
            _ => (self.by_key.get_or_init(|| WriteIndex::of(writes))).find(writes, key),
        };
        Some(&writes[at?].1)
    }

    /// The writes that count from this key on, in order.
    fn from<'a>(&'a self, from: &[u8]) -> impl Iterator<Item = &'a Write> + use<'a> {
        let key = |at: &usize| &self.writes[*at].0;
        let sorted = self.sorted.get_or_init(|| {
            let mut sorted: Vec<usize> = (0..self.writes.len()).rev().collect();
            sorted.sort_by_key(key);
            sorted.dedup_by_key(|at| key(at));
            sorted
        });
        let first = sorted.partition_point(|at| **key(at) < *from);
        sorted[first..].iter().map(|at| &self.writes[*at])
    }
}

impl Layer {
    /// This entry, behind all others here, makes these writes.
    pub(crate) fn write(&mut self, index: u64, writes: Vec<Write>) {
        if writes.is_empty() {
            return;
        }
        let mut run = Run::of(index, true, writes);
        while self.runs.len() >= MANY_RUNS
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

    /// Everything is deleted by this entry.
    pub(crate) fn empty(&mut self, index: u64) {
        self.runs.clear();
        self.hides = Some(index);
    }

    /// What is below shows all entries up to this one. Those that stand in one run with later ones stay until these go: nothing that is below
    /// is newer.
    pub(crate) fn shown_upto(&mut self, index: u64) {
        while self.runs.front().is_some_and(|run| run.index <= index) {
            self.runs.pop_front();
        }
        self.hides.take_if(|at| *at <= index);
    }

    /// Takes the writes of this entry out, if it is the first here and no other stands with it.
    pub(crate) fn take(&mut self, index: u64) -> Option<Vec<Write>> {
        let first = self.runs.front()?;
        if first.index != index || !first.is_of_one {
            return None;
        }
        let run = self.runs.pop_front()?;
        Some(Arc::unwrap_or_clone(run).writes)
    }

    /// The slots from `at` on belong to another state now.
    pub(crate) fn cut(&mut self, at: u16) {
        for run in &mut self.runs {
            let kept = run.writes.iter().filter(|(key, _)| slot_of(key).0 < at);
            *run = Arc::new(Run::of(run.index, false, kept.cloned().collect()));
        }
    }

    pub(crate) fn empties(&self) -> bool {
        self.hides.is_some()
    }

    fn range<'a>(
        &'a self,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)> + use<'a> {
        let mut found: Vec<(&Bytes, &Option<Bytes>)> = Vec::new();
        let mut runs = 0;
        for run in self.runs.iter().rev() {
            let before = found.len();
            let within = run.from(from).take_while(|(key, _)| **key < *to);
            found.extend(within.map(|(key, value)| (key, value)));
            runs += usize::from(found.len() > before);
        }
        if runs > 1 {
            // It keeps the order of equal ones: the latest is first.
            found.sort_by_key(|(key, _)| *key);
            found.dedup_by_key(|(key, _)| *key);
        }
        found.into_iter()
    }

    /// What it makes of a key; none: nothing.
    fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let written = self.runs.iter().rev().find_map(|run| run.get(key));
        written.or(self.hides.map(|_| &None))
    }

    /// The first slot from this store key on that may have keys.
    fn first_slot(&self, from: &[u8]) -> Option<u16> {
        let first = |run: &Arc<Run>| {
            let written = run.from(from).filter(|(_, value)| value.is_some());
            let mut slots = written.map(|(key, _)| slot_of(key));
            slots.find_map(|(slot, is_head)| is_head.then_some(slot))
        };
        self.runs.iter().filter_map(first).min()
    }
}

/// What the store holds of one state.
#[derive(Clone, Copy)]
pub(crate) struct Plot<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) ground: &'a Ground,
}

fn unreadable(error: impl std::fmt::Display) -> Unreadable {
    Unreadable(error.to_string())
}

fn plain((key, value): Entry) -> Entry {
    (replot(&key, 0), value)
}

impl Plot<'_> {
    /// Has the engine bring near what it holds of these keys in memory: that of one while that of another is on its way.
    pub(crate) fn expect<'k>(&self, keys: impl Iterator<Item = &'k Bytes> + Clone) {
        let plot_of = |key: &Bytes| self.ground.plot_at(slot_of(key).0);
        let mut buffer = Vec::with_capacity(keys.clone().map(Bytes::len).sum());
        for key in keys.clone() {
            // What is of another shard is looked for in vain.
            put_replotted(&mut buffer, key, plot_of(key).unwrap_or(0));
        }
        let mut rest = &buffer[..];
        let replotted = keys.filter_map(|key| rest.split_off(..key.len()));
        self.store.expect(&Vec::from_iter(replotted));
    }

    /// Where the store has what lies between these keys of one slot; none: nothing there is part of the state.
    fn between(&self, from: &[u8], to: &[u8]) -> Option<(Bytes, Bytes)> {
        let plot = self.ground.plot_at(slot_of(from).0)?;
        let (from, to) = (replot(from, plot), replot(to, plot));
        (from < to).then_some((from, to))
    }

    /// The first of some slots that has keys in a plot. Other plots lie between them.
    fn first_used(
        &self,
        place: Place,
        slots: Range<u16>,
        plot: u32,
    ) -> Result<Option<u16>, Unreadable> {
        let (_, end) = place.heads(slots.end - 1, 0);
        let end = replot(&end, plot);
        let mut slot = slots.start;
        while slot < slots.end {
            let (from, _) = place.heads(slot, 0);
            let from = replot(&from, plot);
            let first = self.store.page(&from, &end, 1, usize::MAX);
            let Some((first, _)) = first.map_err(unreadable)?.pop() else {
                return Ok(None);
            };
            let (found, _) = slot_of(&first);
            match replot(&first, plot) == first && slot_of(&first).1 {
                true => return Ok(Some(found)),
                // Of this slot all is behind the heads that are looked for, or before them.
                false if first[..] > *replot(&place.heads(found, 0).0, plot) => slot = found + 1,
                false => slot = found,
            }
        }
        Ok(None)
    }
}

impl Table for Plot<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Unreadable> {
        match self.ground.plot_at(slot_of(key).0) {
            Some(plot) => replotted(key, plot, |key| self.store.get(key)).map_err(unreadable),
            None => Ok(None),
        }
    }

    fn see(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Unreadable> {
        match self.ground.plot_at(slot_of(key).0) {
            Some(plot) => {
                let seen = replotted(key, plot, |key| self.store.look(key, see));
                return seen.map_err(unreadable);
            }
            None => see(None),
        }
        Ok(())
    }

    fn range(&self, from: &[u8], to: &[u8], most: usize) -> Result<Vec<Entry>, Unreadable> {
        let Some((from, to)) = self.between(from, to) else {
            return Ok(Vec::new());
        };
        let page = self.store.page(&from, &to, most, usize::MAX);
        Ok(page.map_err(unreadable)?.into_iter().map(plain).collect())
    }

    /// The engines only read forwards: the whole range is read, which is short.
    fn range_back(&self, from: &[u8], to: &[u8], most: usize) -> Result<Vec<Entry>, Unreadable> {
        let Some((from, to)) = self.between(from, to) else {
            return Ok(Vec::new());
        };
        let all = self.store.page(&from, &to, usize::MAX, usize::MAX);
        let last = all.map_err(unreadable)?.into_iter().rev().take(most);
        Ok(last.map(plain).collect())
    }

    fn next_slot(&self, place: Place, slot: u16) -> Result<Option<u16>, Unreadable> {
        for (slots, plot) in self.ground.parts() {
            let slots = slot.max(slots.start)..slots.end;
            if !slots.is_empty()
                && let Some(found) = self.first_used(place, slots, plot)?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

/// Layers over a plot, the uppermost first.
#[derive(Clone, Copy)]
pub(crate) struct Layered<'a> {
    pub(crate) layers: &'a [&'a Layer],
    pub(crate) plot: Plot<'a>,
}

impl Layered<'_> {
    /// Reads the uppermost layer, and what is seen below it; none: there is no layer.
    fn over_others<T>(&self, read: impl FnOnce(&Layer, &dyn Table) -> T) -> Option<T> {
        let (layer, layers) = self.layers.split_first()?;
        let below = Layered {
            layers,
            plot: self.plot,
        };
        Some(match layer.empties() {
            true => read(layer, &Nothing),
            false => read(layer, &below),
        })
    }
}

impl Table for Layered<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Unreadable> {
        match self.layers.iter().find_map(|layer| layer.get(key)) {
            Some(written) => Ok(written.clone()),
            None => self.plot.get(key),
        }
    }

    fn see(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Unreadable> {
        match self.layers.iter().find_map(|layer| layer.get(key)) {
            Some(written) => see(written.as_deref()),
            None => return self.plot.see(key, see),
        }
        Ok(())
    }

    fn range(&self, from: &[u8], to: &[u8], most: usize) -> Result<Vec<Entry>, Unreadable> {
        let found = self.over_others(|layer, below| {
            range_over(below, |from, to| layer.range(from, to), (from, to), most)
        });
        found.unwrap_or_else(|| self.plot.range(from, to, most))
    }

    fn range_back(&self, from: &[u8], to: &[u8], most: usize) -> Result<Vec<Entry>, Unreadable> {
        let found = self.over_others(|layer, below| {
            range_back_over(below, |from, to| layer.range(from, to), (from, to), most)
        });
        found.unwrap_or_else(|| self.plot.range_back(from, to, most))
    }

    fn next_slot(&self, place: Place, slot: u16) -> Result<Option<u16>, Unreadable> {
        let (from, _) = place.heads(slot, 0);
        let mut least = None;
        for layer in self.layers {
            least = least.into_iter().chain(layer.first_slot(&from)).min();
            if layer.empties() {
                return Ok(least);
            }
        }
        let below = self.plot.next_slot(place, slot)?;
        Ok(least.into_iter().chain(below).min())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use rkv_storage::Faults;
    use rkv_storage::direct::Direct;
    use rkv_storage::memory::Memory;

    use super::*;

    /// Lost without it: a command does not see what the one before it wrote, or sees what FLUSHDB has deleted.
    #[test]
    fn upper_layers_hide_lower_ones() {
        let store = Direct::new(std::sync::Arc::new(Memory::new()), Faults::default());
        let key = |name: &str| Place::default().head(name.as_bytes());
        let value = |text: &'static str| Some(Bytes::from_static(text.as_bytes()));
        let mut batch = rkv_storage::Batch::default();
        batch.put(replot(&key("a"), 4), Bytes::from_static(b"store"));
        store.apply(&batch).unwrap();
        let (mut lower, mut upper) = (Layer::default(), Layer::default());
        let ground = Ground::new(0..rkv_ring::slot::SLOTS, 4);
        let get = |layers: Vec<&Layer>, name| {
            let plot = Plot {
                store: &store,
                ground: &ground,
            };
            let layers = &layers[..];
            Layered { layers, plot }.get(&key(name)).unwrap()
        };
        assert_eq!(get(vec![&upper, &lower], "a"), value("store"));
        lower.write(1, vec![(key("a"), value("lower"))]);
        assert_eq!(get(vec![&upper, &lower], "a"), value("lower"));
        upper.empty(2);
        upper.write(3, vec![(key("b"), value("upper"))]);
        assert_eq!(get(vec![&upper, &lower], "a"), None);
        assert_eq!(get(vec![&upper, &lower], "b"), value("upper"));
        upper.shown_upto(2);
        lower.shown_upto(1);
        assert_eq!(get(vec![&upper, &lower], "a"), value("store"));
        assert_eq!(get(vec![&upper, &lower], "b"), value("upper"));
    }

    proptest! {
        /// Lost without it: a command reads what was overwritten meanwhile, or misses what was written last.
        #[test]
        fn the_latest_write_of_each_key_is_seen(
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
                    layer.shown_upto(shown);
                    below = written.clone();
                    below.retain(|_, (at, _)| *at <= shown);
                }
            }
            // What is below counts where the layer has nothing.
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
            for (key, (index, value)) in written.range(from..to) {
                let found = range.iter().find(|(other, _)| *other == key);
                prop_assert!(*index <= shown || found.is_some());
                prop_assert!(found.is_none_or(|(_, found)| *found == value));
            }
        }
    }
}
