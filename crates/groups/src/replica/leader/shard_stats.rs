//! Counts the keys and bytes in each slot of a leader's shard, to choose a split point.
//!
//! The leader scans some slots each second in a task, and starts over if there have been writes.
//! Key counts are updated on append and are therefore exact. Byte counts are as of the last scan.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rkv_storage::Store;
use rkv_storage::backend::covered;
use rkv_storage::key_encoding::after;
use rkv_types::{KeyPrefix, ReadError, Table as _};

use crate::machine::{Machine, guarded};
use crate::state::State;
use crate::store::layout;
use crate::store::overlay::{Layer, Layered, StoredTable};
use crate::store::prefix_map::PrefixMap;

/// Maximum number of entries scanned in one step.
const PAGE: usize = 20_000;
/// Maximum bytes of one slot's elements read in one step.
const PAGE_BYTES: usize = 16 << 20;
/// The cost in entries of the seeks for one slot on disk, and for a run of empty slots.
const SLOT_COST: usize = 100;
const EMPTY_RUN_COST: usize = 600;
/// Maximum number of keys that are held in memory at a time.
const HEADS_PER_READ: usize = 256;

/// Per-slot statistics and the progress of the scan.
#[derive(Debug, Default)]
pub(crate) struct ShardStats {
    /// Keys and bytes, by slot.
    slots: BTreeMap<u16, (i64, u64)>,
    /// The sizes that a state machine reports, by slot; `None` if it reports none.
    reported: Option<BTreeMap<u16, u64>>,
    /// When the latest scan started.
    started_at: u64,
    /// The next slot to scan; `None` between scans.
    next: Option<u16>,
    /// The store key at which to resume within that slot's elements, and the bytes counted so far.
    begun: Option<(Bytes, u64)>,
    /// Whether a full scan has completed.
    is_complete: bool,
    /// The last log index when the scan started.
    index: u64,
    /// The changes to the key counts since the running step began. `None` if no step is running or
    /// its result is obsolete.
    changes: Option<BTreeMap<u16, i64>>,
}

impl ShardStats {
    /// Records an entry's changes to the key counts.
    pub(super) fn record(&mut self, moved: &[(u16, i64)]) {
        for (slot, keys) in moved {
            if let Some(changes) = &mut self.changes {
                *changes.entry(*slot).or_default() += keys;
            }
            let is_counted = self.is_complete || self.next.is_some_and(|next| *slot < next);
            if is_counted {
                self.slots.entry(*slot).or_default().0 += keys;
            }
        }
    }

    /// Records a flush.
    pub(super) fn empty(&mut self) {
        self.slots.clear();
        self.changes = None;
    }

    /// Drops the slots from `at` onwards after a split.
    pub(super) fn cut(&mut self, at: u16) {
        self.slots.split_off(&at);
        if let Some(reported) = &mut self.reported {
            reported.split_off(&at);
        }
        self.changes = None;
    }

    /// Discards the statistics.
    pub(crate) fn reset(&mut self) {
        *self = ShardStats::default();
    }

    /// Returns the number of keys from this slot onwards; `None` before the first full scan.
    pub(crate) fn keys_from(&self, at: u16) -> Option<i64> {
        let keys = self.slots.range(at..).map(|(_, (keys, _))| keys);
        self.is_complete.then(|| keys.sum())
    }

    /// Returns whether the statistics are complete and reflect the entry at `last_index`.
    pub(crate) fn is_current(&self, last_index: u64) -> bool {
        self.counted_at().is_some() && self.index == last_index
    }

    /// Returns when the latest scan started, if it is complete.
    pub(crate) fn counted_at(&self) -> Option<u64> {
        (self.is_complete && self.next.is_none()).then_some(self.started_at)
    }

    /// Returns whether the statistics are out of date and no step is running.
    pub(crate) fn needs_step(&self, last_index: u64) -> bool {
        self.changes.is_none() && !self.is_current(last_index)
    }

    /// Returns the next step, which continues the scan or starts one.
    pub(super) fn begin_step(&mut self, now: u64, last_index: u64, slots: Range<u16>) -> CountStep {
        let first = self.next.unwrap_or_else(|| {
            (self.index, self.started_at) = (last_index, now);
            slots.start
        });
        // A split may have moved the end below the scan.
        let first = first.min(slots.end);
        (self.next, self.changes) = (Some(first), Some(BTreeMap::new()));
        CountStep {
            counts_seeks: self.is_complete,
            first,
            next: first,
            end: slots.end,
            begun: self.begun.take(),
            ..CountStep::default()
        }
    }

    /// Replaces the statistics of the slots that a step has covered.
    pub(crate) fn finish_step(&mut self, step: CountStep) {
        let Some(changes) = self.changes.take() else {
            return;
        };
        let covered = self.slots.range(step.first..step.next);
        for slot in covered.map(|(slot, _)| *slot).collect::<Vec<u16>>() {
            self.slots.remove(&slot);
        }
        self.slots.extend(step.slots);
        if let Some(sizes) = step.reported {
            let reported = self.reported.get_or_insert_default();
            reported.retain(|slot, _| !(step.first..step.next).contains(slot));
            reported.extend(sizes);
        }
        for (slot, keys) in changes.range(step.first..step.next) {
            self.slots.entry(*slot).or_default().0 += keys;
        }
        self.next = (step.next < step.end).then_some(step.next);
        self.is_complete |= self.next.is_none();
        self.begun = step.begun;
    }

    pub(super) fn bytes(&self) -> Option<u64> {
        let bytes = self.slots.values().map(|(_, bytes)| bytes);
        self.is_complete.then(|| bytes.sum())
    }

    /// Returns the size of a shard with `keys` keys. During the first scan, it is extrapolated from
    /// the slots so far; `None` if they have no key.
    pub(super) fn estimated_bytes(&self, keys: u64) -> Option<u64> {
        self.bytes().or_else(|| {
            let sampled_keys: i64 = self.slots.values().map(|(keys, _)| keys).sum();
            let sampled_bytes: u64 = self.slots.values().map(|(_, bytes)| bytes).sum();
            let bytes_per_key = sampled_bytes.checked_div(u64::try_from(sampled_keys).ok()?)?;
            Some(bytes_per_key.saturating_mul(keys))
        })
    }

    pub(super) fn reported_bytes(&self) -> Option<u64> {
        let sizes = self.reported.as_ref()?.values();
        Some(sizes.fold(0, |sum, size| sum.saturating_add(*size)))
    }

    /// Returns the slot that divides the keys most evenly; `None` if they share one slot or the
    /// first scan is incomplete.
    pub(super) fn middle(&self) -> Option<u16> {
        let used = self.slots.iter().filter(|(_, (keys, _))| *keys > 0);
        let all: i64 = used.clone().map(|(_, (keys, _))| keys).sum();
        let mut below = 0;
        let behind = used.map(|(slot, (keys, _))| {
            below += keys;
            (*slot, below - keys)
        });
        let parts = behind
            .skip(1)
            .min_by_key(|(_, below)| (all - 2 * below).abs());
        parts.filter(|_| self.is_complete).map(|(slot, _)| slot)
    }
}

/// One step of a scan, which runs in a task.
#[derive(Debug, Default)]
pub(crate) struct CountStep {
    /// Whether seeks count towards [`PAGE`]. Not in the first scan, which a split waits for.
    counts_seeks: bool,
    first: u16,
    /// The first slot that has not been counted.
    next: u16,
    /// The end of the shard.
    end: u16,
    /// See [`ShardStats::begun`].
    begun: Option<(Bytes, u64)>,
    /// The keys and bytes of the non-empty slots from `first` to `next`.
    slots: Vec<(u16, (i64, u64))>,
    /// The sizes that a state machine reports for those slots.
    reported: Option<Vec<(u16, u64)>>,
}

/// Returns the size that a state machine reports for a serialized state, or for its initial state.
fn reported_size(machine: &dyn Machine, state: Option<&[u8]>) -> Option<u64> {
    guarded(|| Ok(machine.state(state)?.reported_size())).ok()?
}

impl CountStep {
    fn run(&mut self, table: &Layered<'_>, machine: Option<&dyn Machine>) -> Result<(), ReadError> {
        // States are decoded only for a machine that reports sizes.
        let machine = machine.filter(|machine| reported_size(*machine, None).is_some());
        self.reported = machine.map(|_| Vec::new());
        let (key_prefix, stored, mut cost) = (KeyPrefix::default(), table.stored, 0);
        while cost < PAGE {
            let next_used = table.next_slot(key_prefix, self.next)?;
            let Some(slot) = next_used.filter(|slot| *slot < self.end) else {
                self.next = self.end;
                break;
            };
            self.next = slot;
            // Elements are counted from the store only, without pending writes.
            let prefix = stored.prefix_map.prefix_at(slot);
            let parts = prefix.map_or(Some((0, 0)), |prefix| {
                let [_, (from, to)] = layout::slot_ranges(slot, prefix);
                self.count_parts(stored.store, &from, &to)
            });
            let Some((parts, mut bytes)) = parts else {
                break;
            };
            // A slot's keys are counted in one step, because later changes are known only by slot.
            let ((mut from, to), mut keys) = (key_prefix.heads(slot, 0), 0);
            let mut reported = 0_u64;
            loop {
                let heads = table.range(&from, &to, HEADS_PER_READ)?;
                let sizes = heads.iter().map(|(key, value)| key.len() + value.len());
                bytes += sizes.sum::<usize>() as u64;
                keys += heads.len();
                if let Some(machine) = machine {
                    for (key, state) in &heads {
                        let size = reported_size(machine, Some(state));
                        let size = size.unwrap_or((key.len() + state.len()) as u64);
                        reported = reported.saturating_add(size);
                    }
                }
                match heads.get(HEADS_PER_READ - 1) {
                    Some((last, _)) => from = after(last),
                    None => break,
                }
            }
            let seeks = match (self.counts_seeks, keys) {
                (false, _) => 1,
                (true, 0) => EMPTY_RUN_COST,
                (true, _) => SLOT_COST,
            };
            cost += seeks + keys + parts;
            self.slots.push((slot, (keys as i64, bytes)));
            if let Some(sizes) = &mut self.reported {
                sizes.push((slot, reported));
            }
            self.next = slot + 1;
        }
        Ok(())
    }

    /// Reads the next page of a slot's elements. After the last page, returns that page's entry
    /// count and the total bytes.
    fn count_parts(&mut self, store: &dyn Store, from: &[u8], to: &[u8]) -> Option<(usize, u64)> {
        let begun = self.begun.take();
        let begun = begun.filter(|(next, _)| (from..to).contains(&&next[..]));
        let (from, before) = begun
            .as_ref()
            .map_or((from, 0), |(next, bytes)| (&next[..], *bytes));
        let page = store.page(from, to, PAGE, PAGE_BYTES).unwrap_or_default();
        let bytes = page.iter().map(|(key, value)| key.len() + value.len());
        let bytes = before + bytes.sum::<usize>() as u64;
        let next = covered(&page, to, PAGE, PAGE_BYTES);
        self.begun = (next != to).then_some((next, bytes));
        self.begun.is_none().then_some((page.len(), bytes))
    }
}

/// A step with its inputs. No entry may be applied while it runs, so that the store and the copied
/// layers together show the state at the last appended entry.
pub(crate) struct CountTask {
    step: CountStep,
    layers: [Layer; 2],
    store: Arc<dyn Store>,
    prefix_map: Arc<PrefixMap>,
    machine: Option<Arc<dyn Machine>>,
}

impl CountTask {
    pub(super) fn new(mut step: CountStep, unapplied: &Layer, state: &State) -> CountTask {
        step.counts_seeks &= !state.store.is_volatile();
        CountTask {
            step,
            layers: [unapplied.clone(), state.fresh.clone()],
            store: state.store.clone(),
            prefix_map: state.prefix_map.clone(),
            machine: state.running.as_ref().map(|it| it.machine.clone()),
        }
    }

    pub(crate) fn run(mut self) -> CountStep {
        let stored = StoredTable::new(&*self.store, &self.prefix_map);
        let layers = &self.layers.each_ref();
        if let Err(error) = self
            .step
            .run(&Layered { layers, stored }, self.machine.as_deref())
        {
            tracing::warn!(
                target: "rkv_groups::replica::shard_stats",
                %error, "failed to count keys; will retry"
            );
        }
        self.step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_of_a_slot_are_counted_in_pages() {
        let memory = std::sync::Arc::new(rkv_storage::engines::memory::Memory::new());
        let store = rkv_storage::store::direct::Direct::new(memory, Default::default());
        let [_, (from, to)] = layout::slot_ranges(7, 1);
        let mut batch = rkv_storage::Batch::default();
        for part in 0..2 * PAGE as u64 + 5 {
            let key = [&from[..], &[0; 9], &part.to_be_bytes()].concat();
            batch.put(key.into(), "value".into());
        }
        store.apply(&batch).unwrap();
        let mut stats = CountStep::default();
        let counted = [(); 3].map(|()| stats.count_parts(&store, &from, &to));
        assert_eq!(counted, [None, None, Some((5, batch.bytes() as u64))]);
        assert_eq!(
            stats.count_parts(&store, &from, &to),
            None,
            "the scan restarts"
        );
        let [_, (from, to)] = layout::slot_ranges(7, 2);
        assert_eq!(
            stats.count_parts(&store, &from, &to),
            Some((0, 0)),
            "flushed"
        );
    }

    #[test]
    fn split_point_divides_keys_evenly() {
        let mut stats = ShardStats {
            slots: BTreeMap::from([(3, (10, 0)), (5, (10, 0)), (9, (1, 7)), (12, (9, 0))]),
            is_complete: true,
            ..ShardStats::default()
        };
        assert_eq!((stats.middle(), stats.keys_from(5)), (Some(5), Some(20)));
        stats.record(&[(12, 11), (5, -10)]);
        assert_eq!((stats.middle(), stats.keys_from(12)), (Some(12), Some(20)));
        stats.cut(4);
        assert_eq!((stats.middle(), stats.keys_from(4)), (None, Some(0)));
        stats.reset();
        assert_eq!(stats.keys_from(0), None);
    }
}
