//! Recognises a segment that is part of a bulk load, such as a restore.
//!
//! Clients write to slots in no order, or to one slot. A bulk load passes through the slots in order,
//! and its entries are unlikely to be read soon, so they are kept out of the entry cache.

use super::streams::{SAMPLE_INTERVAL, Streams};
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
    /// The number of puts since the last jump.
    puts_in_order: u64,
    pub(super) streams: Streams,
}

impl SlotOrder {
    pub(super) fn record(&mut self, ops: &[Op]) {
        for op in ops
            .iter()
            .filter(|op| op.key().first() == Some(&(Space::Data as u8)))
        {
            let slot = Memory::shard_of(op.key());
            // The last shard has the keys without a slot.
            if slot == SHARDS - 1 {
                continue;
            }
            let last = std::mem::replace(&mut self.last, slot);
            // A sorted batch of unrelated keys advances too, but in larger steps.
            match slot.checked_sub(last) {
                Some(0) => {}
                Some(1) => self.advances += 1,
                _ => {
                    self.jumps += 1;
                    self.puts_in_order = 0;
                }
            }
            if let Op::Put(key, _) = op {
                self.puts_in_order += 1;
                if self.puts_in_order.is_multiple_of(SAMPLE_INTERVAL) {
                    self.streams.sample(key, op.bytes());
                }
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

    /// Returns the sorted puts of 20 slots.
    fn partition(first_slot: u16) -> Vec<Op> {
        let key =
            |n: u16| StoreKey::entry(Space::Data, 0, first_slot + n % 20, 0, &n.to_be_bytes());
        let mut keys: Vec<Bytes> = (0..2_000).map(key).collect();
        keys.sort();
        let value = Bytes::from_static(&[0; 100]);
        keys.into_iter()
            .map(|key| Op::Put(key, value.clone()))
            .collect()
    }

    #[test]
    fn interleaved_pages_yield_one_range_per_stream() {
        let streams = [partition(100), partition(500)];
        let mut order = SlotOrder::default();
        for page in 0..45 {
            for stream in &streams {
                order.record(&stream[22 * page..][..22]);
                // A client's write, which may be ahead of the stream.
                order.record(&stream[page * 977 % 2_000..][..1]);
            }
        }
        let ranges = order.streams.ranges(0);
        assert_eq!(ranges.len(), 2);
        for (range, stream) in ranges.iter().zip(&streams) {
            let is_covered = |op: &Op| range.keys.contains(op.key());
            assert!(stream[10..980].iter().all(is_covered));
            assert!(!stream[990..].iter().any(is_covered));
        }
    }

    #[test]
    fn unsorted_writes_to_one_slot_yield_no_range() {
        let mut order = SlotOrder::default();
        for n in 0..10_000u32 {
            let key = StoreKey::entry(Space::Data, 0, 7, 0, &n.to_be_bytes());
            order.record(&[Op::Put(key, Bytes::from_static(&[0; 100]))]);
        }
        assert!(order.streams.ranges(0).is_empty());
    }

    #[test]
    fn only_a_pass_through_the_slots_is_a_bulk_load() {
        assert!(is_bulk_load((0..10_000).map(|at| 500 + at / 100)));
        assert!(!is_bulk_load((0..10_000).map(|_| 7)));
        assert!(!is_bulk_load((0..10_000).map(|at| at % 2)));
        assert!(!is_bulk_load((0..10_000).map(|at| at % 512 * 31)));
    }
}
