//! Counts the keys and bytes in each slot of a leader's shard, to choose a split point.
//!
//! The leader scans some slots each second, and starts over if there have been writes. Key counts
//! are updated on append and are therefore exact. Byte counts are as of the last scan.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_ring::keyspace::Usage;
use rkv_storage::Store;
use rkv_storage::backend::covered;
use rkv_types::{KeyPrefix, Table as _};

use super::Replica;
use crate::layout;
use crate::overlay::Layered;

/// Maximum number of entries scanned in one step.
const PAGE: usize = 20_000;
/// Maximum bytes of one slot's elements read in one step.
const PAGE_BYTES: usize = 16 << 20;

/// Per-slot statistics and the progress of the scan.
#[derive(Debug, Default)]
pub(super) struct ShardStats {
    /// Keys and bytes, by slot.
    slots: BTreeMap<u16, (i64, u64)>,
    /// The next slot to scan; `None` between scans.
    next: Option<u16>,
    /// The store key at which to resume within that slot's elements, and the bytes counted so far.
    begun: Option<(Bytes, u64)>,
    /// Whether a full scan has completed.
    is_whole: bool,
    /// The last log index when the scan started.
    index: u64,
}

impl ShardStats {
    /// Records an entry's changes to the key counts.
    pub(super) fn note(&mut self, moved: &[(u16, i64)]) {
        for (slot, keys) in moved {
            let is_counted = self.is_whole || self.next.is_some_and(|next| *slot < next);
            if is_counted {
                self.slots.entry(*slot).or_default().0 += keys;
            }
        }
    }

    /// Records a flush.
    pub(super) fn empty(&mut self) {
        self.slots.clear();
    }

    /// Drops the slots from `at` onwards after a split.
    pub(super) fn cut(&mut self, at: u16) {
        self.slots.split_off(&at);
    }

    /// Discards the statistics after a merge.
    pub(super) fn reset(&mut self) {
        *self = ShardStats::default();
    }

    /// Returns the number of keys from this slot onwards; `None` before the first full scan.
    pub(super) fn keys_from(&self, at: u16) -> Option<i64> {
        let keys = self.slots.range(at..).map(|(_, (keys, _))| keys);
        self.is_whole.then(|| keys.sum())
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

    fn bytes(&self) -> Option<u64> {
        let bytes = self.slots.values().map(|(_, bytes)| bytes);
        self.is_whole.then(|| bytes.sum())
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

impl Replica {
    /// Scans the next slots.
    pub(crate) fn count(&mut self) {
        let last = self.group.last();
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        let stats = &mut leader_state.stats;
        if stats.next.is_none() && stats.is_whole && stats.index == last {
            return;
        }
        let slots = leader_state.shard.slots();
        let mut next = stats.next.unwrap_or_else(|| {
            stats.index = last;
            slots.start
        });
        let layers = &[&leader_state.above.layer, &self.state.fresh];
        let stored = self.state.table();
        let table = Layered { layers, stored };
        let (place, mut looked) = (KeyPrefix::default(), 0);
        while looked < PAGE {
            let found = match table.next_slot(place, next) {
                Ok(found) => found.filter(|slot| slots.contains(slot)),
                Err(error) => return tracing::warn!(%error, "failed to count keys; will retry"),
            };
            // The skipped slots are now empty.
            let behind = found.unwrap_or(slots.end);
            let gone: Vec<u16> = stats.slots.range(next..behind).map(|(it, _)| *it).collect();
            for slot in gone {
                stats.slots.remove(&slot);
            }
            let Some(slot) = found else {
                (stats.next, stats.is_whole) = (None, true);
                return;
            };
            // Elements are counted from the store only, without pending writes.
            let parts = stored
                .prefix_map
                .prefix_at(slot)
                .map_or(Some((0, 0)), |prefix| {
                    let [_, (from, to)] = layout::slot_ranges(slot, prefix);
                    stats.count_parts(&*self.state.store, &from, &to)
                });
            let Some(parts) = parts else {
                next = slot;
                break;
            };
            let (from, to) = place.heads(slot, 0);
            let Ok(heads) = table.range(&from, &to, usize::MAX) else {
                return;
            };
            looked += 1 + heads.len() + parts.0;
            let bytes = heads.iter().map(|(key, value)| key.len() + value.len());
            let bytes = bytes.sum::<usize>() as u64 + parts.1;
            stats.slots.insert(slot, (heads.len() as i64, bytes));
            next = slot + 1;
        }
        stats.next = Some(next);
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
        let mut stats = ShardStats::default();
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
