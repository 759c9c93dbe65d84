//! Counts the keys and bytes in each slot of a leader's shard, to choose where to split it.
//!
//! The leader walks its slots, some each second, and again when there were writes since. What is written meanwhile is counted as it is
//! appended, so the keys are exact; bytes are as of the last walk.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_ring::keyspace::Usage;
use rkv_storage::Store;
use rkv_storage::backend::covered;
use rkv_types::{Place, Table as _};

use super::Replica;
use crate::layers::Layered;
use crate::layout;

/// So many entries are looked at at once.
const PAGE: usize = 20_000;
/// And so many bytes of one slot's parts.
const PAGE_BYTES: usize = 16 << 20;

/// What is counted.
#[derive(Debug, Default)]
pub(super) struct Census {
    /// Keys and bytes, by slot.
    slots: BTreeMap<u16, (i64, u64)>,
    /// The slot that is looked at next; none: nothing is walked.
    next: Option<u16>,
    /// Its parts before this store key are counted already, with so many bytes.
    begun: Option<(Bytes, u64)>,
    /// Whether all slots were walked once.
    is_whole: bool,
    /// The last entry when the walk began.
    index: u64,
}

impl Census {
    /// An entry brings or takes so many keys.
    pub(super) fn note(&mut self, moved: &[(u16, i64)]) {
        for (slot, keys) in moved {
            let is_counted = self.is_whole || self.next.is_some_and(|next| *slot < next);
            if is_counted {
                self.slots.entry(*slot).or_default().0 += keys;
            }
        }
    }

    /// All keys are deleted.
    pub(super) fn empty(&mut self) {
        self.slots.clear();
    }

    /// The slots from `at` on are another group's.
    pub(super) fn cut(&mut self, at: u16) {
        self.slots.split_off(&at);
    }

    /// Other slots came.
    pub(super) fn begin_anew(&mut self) {
        *self = Census::default();
    }

    /// How many keys there are from this slot on; none: not all are counted.
    pub(super) fn keys_from(&self, at: u16) -> Option<i64> {
        let keys = self.slots.range(at..).map(|(_, (keys, _))| keys);
        self.is_whole.then(|| keys.sum())
    }

    /// Reads the next page of a slot's parts. With the last it returns how many entries that page had, and the bytes of all.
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

    /// The slot that parts the keys best; none: they share one, or not all are counted.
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
    /// Walks the next slots.
    pub(crate) fn count(&mut self) {
        let last = self.group.last();
        let Some(ahead) = &mut self.ahead else {
            return;
        };
        let census = &mut ahead.census;
        if census.next.is_none() && census.is_whole && census.index == last {
            return;
        }
        let slots = ahead.shard.slots();
        let mut next = census.next.unwrap_or_else(|| {
            census.index = last;
            slots.start
        });
        let layers = &[&ahead.above.layer, &self.state.fresh];
        let plot = self.state.table();
        let table = Layered { layers, plot };
        let (place, mut looked) = (Place::default(), 0);
        while looked < PAGE {
            let found = match table.next_slot(place, next) {
                Ok(found) => found.filter(|slot| slots.contains(slot)),
                Err(error) => return tracing::warn!(%error, "keys are counted later"),
            };
            // What was counted there before is gone.
            let behind = found.unwrap_or(slots.end);
            let gone: Vec<u16> = census
                .slots
                .range(next..behind)
                .map(|(it, _)| *it)
                .collect();
            for slot in gone {
                census.slots.remove(&slot);
            }
            let Some(slot) = found else {
                (census.next, census.is_whole) = (None, true);
                return;
            };
            // Parts are only counted as the store shows them.
            let parts = plot.ground.plot_at(slot).map_or(Some((0, 0)), |plot| {
                let [_, (from, to)] = layout::stretches(slot, plot);
                census.count_parts(&*self.state.store, &from, &to)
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
            census.slots.insert(slot, (heads.len() as i64, bytes));
            next = slot + 1;
        }
        census.next = Some(next);
    }

    /// Whether all slots are counted as they are.
    pub(crate) fn is_counted(&self) -> bool {
        let census = self.ahead.as_ref().map(|ahead| &ahead.census);
        census.is_some_and(|it| it.is_whole && it.next.is_none() && it.index == self.group.last())
    }

    /// What its shard is used for; none: not all is counted yet.
    pub(crate) fn usage(&self) -> Option<Usage> {
        let ahead = self.ahead.as_ref()?;
        Some(Usage {
            keys: u64::try_from(ahead.keys()).unwrap_or(0),
            bytes: ahead.census.bytes()?,
            load: ahead.load,
        })
    }

    /// Where to split it. Without keys that is in the middle of its slots.
    pub(crate) fn middle(&self) -> Option<u16> {
        let ahead = self.ahead.as_ref()?;
        let slots = ahead.shard.slots();
        let between = slots.start + (slots.end - slots.start) / 2;
        match ahead.keys() {
            0 => Some(between).filter(|at| *at > slots.start),
            _ => ahead.census.middle(),
        }
    }

    /// A second has passed: how many commands came in it?
    pub(crate) fn measure_load(&mut self) {
        let commands = std::mem::take(&mut self.commands);
        if let Some(ahead) = &mut self.ahead {
            // One busy second is no reason to split.
            ahead.load = (3 * ahead.load + commands) / 4;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a leader reads a hash of a million fields at once, and serves nobody meanwhile.
    #[test]
    fn the_parts_of_a_slot_are_counted_a_page_at_a_time() {
        let memory = std::sync::Arc::new(rkv_storage::memory::Memory::new());
        let store = rkv_storage::direct::Direct::new(memory, Default::default());
        let [_, (from, to)] = layout::stretches(7, 1);
        let mut batch = rkv_storage::Batch::default();
        for part in 0..2 * PAGE as u64 + 5 {
            let key = [&from[..], &[0; 9], &part.to_be_bytes()].concat();
            batch.put(key.into(), "value".into());
        }
        store.apply(&batch).unwrap();
        let mut census = Census::default();
        let counted = [(); 3].map(|()| census.count_parts(&store, &from, &to));
        assert_eq!(counted, [None, None, Some((5, batch.bytes() as u64))]);
        assert_eq!(
            census.count_parts(&store, &from, &to),
            None,
            "it begins anew"
        );
        let [_, (from, to)] = layout::stretches(7, 2);
        assert_eq!(
            census.count_parts(&store, &from, &to),
            Some((0, 0)),
            "flushed"
        );
    }

    /// Lost without it: a split gives all keys to one side, or counts keys that it does not have.
    #[test]
    fn keys_are_parted_in_the_middle() {
        let mut census = Census {
            slots: BTreeMap::from([(3, (10, 0)), (5, (10, 0)), (9, (1, 7)), (12, (9, 0))]),
            is_whole: true,
            ..Census::default()
        };
        assert_eq!((census.middle(), census.keys_from(5)), (Some(5), Some(20)));
        census.note(&[(12, 11), (5, -10)]);
        assert_eq!(
            (census.middle(), census.keys_from(12)),
            (Some(12), Some(20))
        );
        census.cut(4);
        assert_eq!((census.middle(), census.keys_from(4)), (None, Some(0)));
        census.begin_anew();
        assert_eq!(census.keys_from(0), None);
    }
}
