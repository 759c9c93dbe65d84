//! Allocates the key prefixes of replicas' states, and deletes the data under released ones.
//!
//! A replica switches to a new prefix to flush its state or install a snapshot. The old data is
//! deleted in the background. Each unreferenced range has a marker record, written before any data
//! under it, so that a partial state is found after a crash.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_storage::{Batch, Error, Op, Store, StoreKey};

use crate::layout;
use crate::prefix_map::PrefixRange;

const NAME: &[u8] = b"groups/plot/";
/// Maximum number of keys deleted from a slot in one step.
const PAGE: usize = 1_024;
/// Maximum number of slots scanned in one step.
const MAX_SLOTS_PER_STEP: usize = 512;

/// The prefix allocator of a node.
pub(crate) struct Prefixes {
    store: Arc<dyn Store>,
    last: u32,
    /// Ranges to delete, each with the number of slots already done.
    given_up: BTreeMap<PrefixRange, usize>,
    /// The range whose deletion batch is in flight.
    busy: Option<PrefixRange>,
    again_at: u64,
}

fn name(
    PrefixRange {
        prefix,
        first,
        last,
    }: PrefixRange,
) -> Bytes {
    let slots = [first.to_be_bytes(), last.to_be_bytes()].concat();
    StoreKey::meta(&[NAME, &prefix.to_be_bytes(), &slots].concat())
}

fn read_name(key: &[u8]) -> Option<PrefixRange> {
    let [a, b, c, d, e, f, g, h] = *key.last_chunk()?;
    Some(PrefixRange {
        prefix: u32::from_be_bytes([a, b, c, d]),
        first: u16::from_be_bytes([e, f]),
        last: u16::from_be_bytes([g, h]),
    })
}

impl Prefixes {
    /// Opens the allocator. `used` lists the prefixes that replicas refer to.
    pub(crate) fn open(
        store: Arc<dyn Store>,
        used: impl Iterator<Item = u32>,
    ) -> Result<Prefixes, Error> {
        let (from, to) = (StoreKey::meta(NAME), name(PrefixRange::whole(u32::MAX)));
        let noted = store.page(&from, &to, usize::MAX, usize::MAX)?;
        let noted = noted.iter().filter_map(|(key, _)| read_name(key));
        let noted: Vec<PrefixRange> = noted.collect();
        let mut prefixes = Prefixes {
            store,
            last: used
                .chain(noted.iter().map(|piece| piece.prefix))
                .max()
                .unwrap_or(0),
            given_up: BTreeMap::new(),
            busy: None,
            again_at: 0,
        };
        noted
            .into_iter()
            .for_each(|piece| prefixes.abandoned(piece));
        Ok(prefixes)
    }

    /// Allocates an unused prefix.
    pub(crate) fn allocate(&mut self) -> u32 {
        self.last += 1;
        self.last
    }

    /// Returns the write that marks a range as unreferenced.
    pub(crate) fn unused(piece: PrefixRange) -> Op {
        Op::Put(name(piece), Bytes::new())
    }

    /// Returns the write that removes that marker.
    pub(crate) fn used(piece: PrefixRange) -> Op {
        Op::Delete(name(piece))
    }

    /// Schedules the deletion of a range whose marker is stored and that gets no more writes.
    pub(crate) fn abandoned(&mut self, piece: PrefixRange) {
        self.given_up.insert(piece, 0);
    }

    pub(crate) fn due(&self) -> Option<u64> {
        (self.busy.is_none() && !self.given_up.is_empty()).then_some(self.again_at)
    }

    /// Returns the next batch of deletions.
    pub(crate) fn step(&mut self, now: u64) -> Option<Batch> {
        if self.due().is_none_or(|due| due > now) {
            return None;
        }
        let (&piece, &done) = self.given_up.first_key_value()?;
        let mut batch = Batch::default();
        let slots = layout::slots(piece.first, piece.last);
        let (mut left, mut looked) = (slots.skip(done).peekable(), 0);
        while let Some(&slot) = left.peek()
            && looked < MAX_SLOTS_PER_STEP
        {
            let Ok(is_empty) = self.empty_slot(piece.prefix, slot, &mut batch) else {
                self.again_at = now + 1_000;
                return None;
            };
            if !is_empty {
                break;
            }
            left.next();
            looked += 1;
        }
        if left.peek().is_none() {
            self.given_up.remove(&piece);
            batch.delete(name(piece));
        } else {
            self.given_up.insert(piece, done + looked);
        }
        if batch.is_empty() {
            return None;
        }
        self.busy = Some(piece);
        Some(batch)
    }

    /// Adds deletions for one slot of a prefix. Returns `false` if more entries remain.
    fn empty_slot(&self, prefix: u32, slot: u16, batch: &mut Batch) -> Result<bool, Error> {
        for (from, to) in layout::slot_ranges(slot, prefix) {
            let page = self.store.page(&from, &to, PAGE, usize::MAX)?;
            let is_all = page.len() < PAGE;
            page.into_iter().for_each(|(key, _)| batch.delete(key));
            if !is_all {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Handles the result of the last batch.
    pub(crate) fn ended(&mut self, now: u64, result: &Result<(), Error>) {
        if let Some(piece) = self.busy.take()
            && result.is_err()
        {
            self.abandoned(piece);
            self.again_at = now + 1_000;
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_storage::Faults;
    use rkv_storage::direct::Direct;
    use rkv_storage::memory::Memory;
    use rkv_types::KeyPrefix;

    use super::*;

    #[test]
    fn released_prefix_is_deleted_and_others_are_kept() {
        let store: Arc<dyn Store> =
            Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()));
        let mut prefixes = Prefixes::open(store.clone(), [3].into_iter()).unwrap();
        let (mine, other) = (prefixes.allocate(), prefixes.allocate());
        assert_eq!((mine, other), (4, 5));
        let mut batch = Batch::default();
        batch.ops.push(Prefixes::unused(PrefixRange::whole(mine)));
        for number in 0..2_000_u32 {
            let prefix = [3, mine, other][number as usize % 3];
            let key = KeyPrefix {
                plot: prefix,
                ..KeyPrefix::default()
            }
            .head(&number.to_be_bytes());
            batch.put(key, Bytes::new());
        }
        batch.put(layout::note(mine, layout::Note::Applied, &[]), Bytes::new());
        store.apply(&batch).unwrap();
        let mut prefixes = Prefixes::open(store.clone(), [3, other].into_iter()).unwrap();
        while prefixes.due().is_some() {
            if let Some(batch) = prefixes.step(0) {
                store.apply(&batch).unwrap();
                prefixes.ended(0, &Ok(()));
            }
        }
        let (from, to) = layout::states();
        let left = store.page(&from, &to, usize::MAX, usize::MAX).unwrap();
        let left: Vec<Bytes> = left.into_iter().map(|(key, _)| key).collect();
        assert_eq!(left.len(), 1_333);
        assert!(left.iter().all(|key| layout::prefix_of(key) != Some(mine)));
        assert_eq!(prefixes.due(), None);
        assert_eq!(store.get(&name(PrefixRange::whole(mine))).unwrap(), None);
    }
}
