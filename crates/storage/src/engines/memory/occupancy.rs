//! Records which shards have entries, so that a read of an empty one takes no lock and no cache
//! miss, and a range read passes 64 of them at a time.

use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicU64, Ordering};

use super::SHARDS;
use crate::backend::page::Direction;

/// One bit per shard.
pub(super) struct Occupancy(Box<[AtomicU64; SHARDS.div_ceil(64)]>);

impl Occupancy {
    pub(super) fn new() -> Occupancy {
        Occupancy(Box::new(std::array::from_fn(|_| AtomicU64::new(0))))
    }

    #[inline]
    pub(super) fn contains(&self, shard: usize) -> bool {
        self.0[shard / 64].load(Ordering::Acquire) >> (shard % 64) & 1 == 1
    }

    /// The caller must hold the shard's write lock.
    #[inline]
    pub(super) fn set(&self, shard: usize, has_entries: bool) {
        if self.contains(shard) != has_entries {
            self.0[shard / 64].fetch_xor(1 << (shard % 64), Ordering::AcqRel);
        }
    }

    /// Returns those of `shards` that have entries.
    pub(super) fn among(
        &self,
        shards: RangeInclusive<usize>,
        direction: Direction,
    ) -> impl Iterator<Item = usize> {
        let mut shards = *shards.start()..*shards.end() + 1;
        std::iter::from_fn(move || match direction {
            Direction::Forward => self.take_first(&mut shards),
            Direction::Backward => shards.rfind(|shard| self.contains(*shard)),
        })
    }

    fn take_first(&self, shards: &mut Range<usize>) -> Option<usize> {
        while shards.start < shards.end {
            let bits = self.0[shards.start / 64].load(Ordering::Acquire) >> (shards.start % 64);
            if bits != 0 {
                shards.start += bits.trailing_zeros() as usize;
                return shards.next();
            }
            shards.start = (shards.start | 63) + 1;
        }
        None
    }
}
