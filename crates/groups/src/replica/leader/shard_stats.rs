//! Counts the keys and bytes in each slot of a leader's shard, to choose a split point.
//!
//! The leader scans some slots each second in a task, and starts over if there have been writes.
//! Key counts are updated on append and are therefore exact. Byte counts are as of the last scan.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::HotKey;
use rkv_ring::keyspace::Usage;
use rkv_storage::Store;
use rkv_storage::backend::covered;
use rkv_storage::key_encoding::after;
use rkv_types::{KeyPrefix, ReadError, Table as _};

use crate::machine::{Machine, guarded};
use crate::replica::{Replica, ReplicaContext};
use crate::store::layout;
use crate::store::overlay::{Layered, StoredTable};
use crate::task::{ShouldYield, TaskLength};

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
    is_whole: bool,
    /// The last log index when the scan started.
    index: u64,
    /// The changes to the key counts since the running step began. `None` if no step is running or
    /// its result is obsolete.
    changes: Option<BTreeMap<u16, i64>>,
}

impl ShardStats {
    /// Records an entry's changes to the key counts.
    pub(crate) fn note(&mut self, moved: &[(u16, i64)]) {
        for (slot, keys) in moved {
            if let Some(changes) = &mut self.changes {
                *changes.entry(*slot).or_default() += keys;
            }
            let is_counted = self.is_whole || self.next.is_some_and(|next| *slot < next);
            if is_counted {
                self.slots.entry(*slot).or_default().0 += keys;
            }
        }
    }

    /// Records a flush.
    pub(crate) fn empty(&mut self) {
        self.slots.clear();
        self.changes = None;
    }

    /// Drops the slots from `at` onwards after a split.
    pub(crate) fn cut(&mut self, at: u16) {
        self.slots.split_off(&at);
        if let Some(reported) = &mut self.reported {
            reported.split_off(&at);
        }
        self.changes = None;
    }

    /// Discards the statistics after a merge.
    pub(crate) fn reset(&mut self) {
        *self = ShardStats::default();
    }

    /// Returns the number of keys from this slot onwards; `None` before the first full scan.
    pub(crate) fn keys_from(&self, at: u16) -> Option<i64> {
        let keys = self.slots.range(at..).map(|(_, (keys, _))| keys);
        self.is_whole.then(|| keys.sum())
    }

    /// Replaces the statistics of the slots that a step has covered.
    fn finish_step(&mut self, step: Step) {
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
        self.is_whole |= self.next.is_none();
        self.begun = step.begun;
    }

    fn bytes(&self) -> Option<u64> {
        let bytes = self.slots.values().map(|(_, bytes)| bytes);
        self.is_whole.then(|| bytes.sum())
    }

    fn reported_bytes(&self) -> Option<u64> {
        let sizes = self.reported.as_ref()?.values();
        Some(sizes.fold(0, |sum, size| sum.saturating_add(*size)))
    }

    /// Returns the slot that divides the keys most evenly; `None` if they share one slot or the
    /// first scan is incomplete.
    fn middle(&self) -> Option<u16> {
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
        parts.filter(|_| self.is_whole).map(|(slot, _)| slot)
    }
}

/// One step of a scan, which runs in a task.
#[derive(Debug, Default)]
struct Step {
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

impl Step {
    fn run(&mut self, table: &Layered<'_>, machine: Option<&dyn Machine>) -> Result<(), ReadError> {
        // States are decoded only for a machine that reports sizes.
        let machine = machine.filter(|machine| reported_size(*machine, None).is_some());
        self.reported = machine.map(|_| Vec::new());
        let (place, stored, mut looked) = (KeyPrefix::default(), table.stored, 0);
        while looked < PAGE {
            let found = table.next_slot(place, self.next)?;
            let Some(slot) = found.filter(|slot| *slot < self.end) else {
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
            let ((mut from, to), mut keys) = (place.heads(slot, 0), 0);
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
            looked += seeks + keys + parts;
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

impl Replica {
    /// Schedules the next step of the scan, unless one is running or the statistics are current.
    pub(crate) fn count(&mut self) {
        let leader_state = self.leader_state.as_ref();
        let is_idle = leader_state.is_some_and(|it| it.stats.changes.is_none());
        self.apply_queue.is_count_due = is_idle && !self.is_counted();
    }

    /// Returns when the latest scan started, if it is complete.
    pub(crate) fn counted_at(&self) -> Option<u64> {
        let stats = &self.leader_state.as_ref()?.stats;
        (stats.is_whole && stats.next.is_none()).then_some(stats.started_at)
    }

    /// Starts a step. No entry is applied meanwhile, so the store and the copied layers together
    /// show the state at the last appended entry.
    pub(crate) fn start_count(&mut self, env: &mut ReplicaContext<'_>) {
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        let (stats, slots) = (&mut leader_state.stats, leader_state.shard.slots());
        let first = stats.next.unwrap_or_else(|| {
            (stats.index, stats.started_at) = (self.group.last(), env.now);
            slots.start
        });
        // A split may have moved the end below the scan.
        let first = first.min(slots.end);
        (stats.next, stats.changes) = (Some(first), Some(BTreeMap::new()));
        let mut step = Step {
            counts_seeks: stats.is_whole && !self.state.store.is_volatile(),
            first,
            next: first,
            end: slots.end,
            begun: stats.begun.take(),
            slots: Vec::new(),
            reported: None,
        };
        let running = self.state.running.as_ref();
        let machine = running.map(|it| Arc::clone(&it.machine));
        let (above, fresh) = (leader_state.above.layer.clone(), self.state.fresh.clone());
        let (store, prefix_map) = (self.state.store.clone(), self.state.prefix_map.clone());
        let count = move |_: ShouldYield<'_>| {
            let stored = StoredTable::new(&*store, &prefix_map);
            let layers = &[&above, &fresh];
            if let Err(error) = step.run(&Layered { layers, stored }, machine.as_deref()) {
                tracing::warn!(%error, "failed to count keys; will retry");
            }
            step
        };
        self.spawn_exclusive(TaskLength::Long, env, count, |replica, step, _| {
            if let Some(leader_state) = &mut replica.leader_state {
                leader_state.stats.finish_step(step);
            }
        });
    }

    /// Returns whether the statistics are complete and current.
    pub(crate) fn is_counted(&self) -> bool {
        let stats = self
            .leader_state
            .as_ref()
            .map(|leader_state| &leader_state.stats);
        stats.is_some_and(|it| it.is_whole && it.next.is_none() && it.index == self.group.last())
    }

    /// Returns the shard's usage; `None` on a follower or before the first full scan.
    pub(crate) fn usage(&self) -> Option<Usage> {
        let leader_state = self.leader_state.as_ref()?;
        Some(Usage {
            keys: u64::try_from(leader_state.keys()).unwrap_or(0),
            bytes: leader_state.stats.bytes()?,
            reported_bytes: leader_state.stats.reported_bytes(),
            load: leader_state.load,
        })
    }

    /// Returns the split point. For an empty shard, that is the middle of its slot range.
    pub(crate) fn middle(&self) -> Option<u16> {
        let leader_state = self.leader_state.as_ref()?;
        let slots = leader_state.shard.slots();
        let between = slots.start + (slots.end - slots.start) / 2;
        match leader_state.keys() {
            0 => Some(between).filter(|at| *at > slots.start),
            _ => leader_state.stats.middle(),
        }
    }

    /// Returns the keys with the most commands. Empty on a follower.
    pub(crate) fn hot_keys(&self, now: u64) -> Vec<HotKey> {
        let leader_state = self.leader_state.as_ref();
        leader_state.map_or(Vec::new(), |it| it.hot_keys.hottest(now))
    }

    /// Updates the load average. Called once a second.
    pub(crate) fn measure_load(&mut self) {
        let commands = std::mem::take(&mut self.commands);
        if let Some(leader_state) = &mut self.leader_state {
            // Smooth it, so that one busy second does not cause a split.
            leader_state.load = (3 * leader_state.load + commands) / 4;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_of_a_slot_are_counted_in_pages() {
        let memory = std::sync::Arc::new(rkv_storage::memory::Memory::new());
        let store = rkv_storage::direct::Direct::new(memory, Default::default());
        let [_, (from, to)] = layout::slot_ranges(7, 1);
        let mut batch = rkv_storage::Batch::default();
        for part in 0..2 * PAGE as u64 + 5 {
            let key = [&from[..], &[0; 9], &part.to_be_bytes()].concat();
            batch.put(key.into(), "value".into());
        }
        store.apply(&batch).unwrap();
        let mut stats = Step::default();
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
            is_whole: true,
            ..ShardStats::default()
        };
        assert_eq!((stats.middle(), stats.keys_from(5)), (Some(5), Some(20)));
        stats.note(&[(12, 11), (5, -10)]);
        assert_eq!((stats.middle(), stats.keys_from(12)), (Some(12), Some(20)));
        stats.cut(4);
        assert_eq!((stats.middle(), stats.keys_from(4)), (None, Some(0)));
        stats.reset();
        assert_eq!(stats.keys_from(0), None);
    }
}
