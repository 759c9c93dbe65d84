//! Recognises a segment that is part of a bulk load, such as a restore.
//!
//! Clients write to slots in no order, or to one slot. A bulk load passes through the slots in order,
//! and its entries are unlikely to be read soon, so they are kept out of the entry cache.

use crate::backend::Op;
use crate::engines::memory::{Memory, SHARDS};
use crate::key_encoding::Space;

/// Minimum number of slots that a bulk load passes in one segment.
const MIN_ADVANCES: u64 = 32;
/// Minimum number of steps to the next slot for each jump to another one.
const ADVANCES_PER_JUMP: u64 = 16;

/// The order of the slots that a segment has written to.
#[derive(Debug, Default)]
pub(super) struct SlotOrder {
    last: usize,
    advances: u64,
    jumps: u64,
}

impl SlotOrder {
    pub(super) fn record(&mut self, ops: &[Op]) {
        let keys = ops.iter().map(Op::key);
        let data = keys.filter(|key| key.first() == Some(&(Space::Data as u8)));
        // The last shard has the keys without a slot.
        for slot in data
            .map(|key| Memory::shard_of(key))
            .filter(|it| *it < SHARDS - 1)
        {
            let last = std::mem::replace(&mut self.last, slot);
            // A sorted batch of unrelated keys advances too, but in larger steps.
            match slot.checked_sub(last) {
                Some(0) => {}
                Some(1) => self.advances += 1,
                _ => self.jumps += 1,
            }
        }
    }

    pub(super) fn is_bulk_load(&self) -> bool {
        self.advances >= MIN_ADVANCES.max(self.jumps * ADVANCES_PER_JUMP)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::StoreKey;

    fn is_bulk_load(slots: impl Iterator<Item = u16>) -> bool {
        let put = |slot| Op::Put(StoreKey::entry(Space::Data, 0, slot, 0, b"k"), Bytes::new());
        let mut order = SlotOrder::default();
        slots.for_each(|slot| order.record(&[put(slot), Op::Delete(StoreKey::meta(b"m"))]));
        order.is_bulk_load()
    }

    #[test]
    fn only_a_pass_through_the_slots_is_a_bulk_load() {
        assert!(is_bulk_load((0..10_000).map(|at| 500 + at / 100)));
        assert!(!is_bulk_load((0..10_000).map(|_| 7)));
        assert!(!is_bulk_load((0..10_000).map(|at| at % 2)));
        assert!(!is_bulk_load((0..10_000).map(|at| at % 512 * 31)));
    }
}
