//! The rank index of a large sorted set: consecutive blocks of members in score order, each with a
//! member count. A rank is computed by summing block counts instead of counting members.
//!
//! ```text
//!  rank keys:   a b c d | e f g | h i j k l
//!  block key:           e       h           END    (exclusive end)
//!  block value: 4, ""     3, e    5, h             (count, start)
//! ```
//!
//! A block is stored under the rank key at which it ends. The block of a member is therefore the
//! first block entry after the member's rank key, and the previous block is found by a point lookup
//! of `start`. A set that has never exceeded the
//! block size has no blocks.

use std::ops::ControlFlow;

use bytes::{Buf, BufMut, Bytes};

use crate::error::Result;
use crate::store::changes::after;
use crate::store::key_layout::{Stem, joined};
use crate::{Changes, Entry, Evaluation, Order, Table};

/// An upper bound on all rank keys.
pub(crate) const END: &[u8] = &[0xff; 8];

/// The number of blocks per range read.
const PAGE: usize = 64;
/// The number of blocks at the high end within which ranks are counted from that end.
const NEAR_END: usize = 8;

/// A run of consecutive members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block {
    /// The inclusive start, which is the end of the previous block. Empty for the first block.
    pub(crate) start: Bytes,
    /// The exclusive end. [`END`] for the last block.
    pub(crate) end: Bytes,
    pub(crate) count: u64,
}

impl Block {
    /// Returns a single block that covers the whole set.
    pub(crate) fn all(count: u64) -> Block {
        Block {
            start: Bytes::new(),
            end: Bytes::from_static(END),
            count,
        }
    }

    fn copied(start: &[u8], end: &[u8], count: u64) -> Block {
        let [start, end] = [start, end].map(Bytes::copy_from_slice);
        Block { start, end, count }
    }

    pub(crate) fn decode((key, mut value): Entry) -> Block {
        Block {
            end: key.slice(size_of::<Stem>()..),
            count: value.try_get_u32().unwrap_or_default().into(),
            start: value,
        }
    }

    /// Writes the block's entry.
    fn write(&self, stem: &Stem, changes: &mut Changes<'_>) {
        let count = u32::try_from(self.count).expect("a block's count fits in u32");
        let key = changes.join(&[stem, &self.end]);
        let value = changes.join(&[&count.to_be_bytes(), &self.start]);
        changes.put(key, value);
    }
}

/// The blocks of one sorted set.
pub(crate) struct Blocks {
    stem: Stem,
}

impl Blocks {
    pub(crate) fn new(stem: Stem) -> Blocks {
        Blocks { stem }
    }

    /// Returns the block that contains `rank`, or `None` if the set has no blocks.
    pub(crate) fn containing(&self, on: &Evaluation<'_>, rank: &[u8]) -> Result<Option<Block>> {
        // Find the first block that ends after `rank`.
        self.ending_at(on, &joined(&[rank, &[0]]))
    }

    /// Returns the block that ends at `end`, or else the block that contains `end`.
    ///
    /// The last block is checked first, because after many pops from the high end a range read
    /// would have to skip the tombstones of deleted blocks.
    pub(crate) fn ending_at(&self, on: &Evaluation<'_>, end: &[u8]) -> Result<Option<Block>> {
        if let Some(cached) = on.blocks.borrow().ending_at(&self.stem, end) {
            return Ok(Some(cached.clone()));
        }
        let last = under(&self.stem, END);
        let stored = match on.changes.get(&last)? {
            None => None,
            Some(value) => match Block::decode((last, value)) {
                last if &last.start[..] < end => Some(last),
                _ => self.read(on, end, END, 1)?.pop(),
            },
        };
        if let Some(block) = &stored {
            on.blocks.borrow_mut().put(&self.stem, block);
        }
        Ok(stored)
    }

    /// Returns whether one cached block contains both rank keys.
    pub(crate) fn share_cached_block(
        &self,
        on: &mut Evaluation<'_>,
        one: &[u8],
        other: &[u8],
    ) -> bool {
        let block = on.blocks.get_mut().containing(&self.stem, one);
        block.is_some_and(|block| block.start[..] <= *other && *other < block.end[..])
    }

    /// Adjusts the count of the block that contains `rank`, if the block is cached and would need
    /// neither a split nor a merge. Otherwise does nothing and returns `false`.
    pub(crate) fn recount(&self, on: &mut Evaluation<'_>, rank: &[u8], by: i64) -> bool {
        let Some(block) = on.blocks.get_mut().containing(&self.stem, rank) else {
            return false;
        };
        let max_count = on.context.limits.block_members;
        let count = block.count.saturating_add_signed(by);
        if count > max_count || by < 0 && is_small(count, max_count) {
            return false;
        }
        block.count = count;
        block.write(&self.stem, &mut on.changes);
        true
    }

    pub(crate) fn put(&self, on: &mut Evaluation<'_>, block: &Block) {
        on.blocks.get_mut().put(&self.stem, block);
        block.write(&self.stem, &mut on.changes);
    }

    fn delete(&self, on: &mut Evaluation<'_>, end: &[u8]) {
        on.blocks.get_mut().remove(&self.stem, end);
        on.changes.delete(under(&self.stem, end));
    }

    /// Returns one block in place of all that overlap `from..to`, or `None` if the set has no
    /// blocks. Deletes all of them but the last, which the caller must overwrite.
    pub(crate) fn merge(
        &self,
        on: &mut Evaluation<'_>,
        from: &[u8],
        to: &[u8],
    ) -> Result<Option<Block>> {
        let Some(mut merged) = self.containing(on, from)? else {
            return Ok(None);
        };
        while merged.end[..] < *to {
            let page = self.read(on, &after(&merged.end), END, PAGE)?;
            if page.is_empty() {
                break;
            }
            for next in page.into_iter().take_while(|next| next.start[..] < *to) {
                self.delete(on, &merged.end);
                (merged.end, merged.count) = (next.end, merged.count + next.count);
            }
        }
        Ok(Some(merged))
    }

    /// Writes a block that has lost members, and merges it with a neighbour if both are small.
    pub(crate) fn put_shrunk(&self, on: &mut Evaluation<'_>, mut block: Block) -> Result<()> {
        let max_count = on.context.limits.block_members;
        let neighbour = match is_small(block.count, max_count) {
            true => self.neighbour(on, &block)?,
            false => None,
        };
        let joined = neighbour
            .filter(|other| block.count == 0 || block.count + other.count < max_count * 3 / 4);
        if let Some(other) = joined {
            let inner = block.end.clone().min(other.end.clone());
            self.delete(on, &inner);
            block = Block {
                start: block.start.min(other.start),
                end: block.end.max(other.end),
                count: block.count + other.count,
            };
        }
        match block.count {
            0 => self.delete(on, &block.end),
            _ => self.put(on, &block),
        }
        Ok(())
    }

    /// Returns the next block, or the previous one if `block` is the last.
    fn neighbour(&self, on: &Evaluation<'_>, block: &Block) -> Result<Option<Block>> {
        match &block.end[..] == END {
            true if block.start.is_empty() => Ok(None),
            true => self.ending_at(on, &block.start),
            false => self.ending_at(on, &after(&block.end)),
        }
    }

    /// Returns the number of members below `block`, in a set of `count` members whose lowest rank
    /// key is `lowest`. `fills_cache`: the set is used repeatedly, so blocks are worth caching.
    pub(crate) fn before(
        &self,
        on: &Evaluation<'_>,
        (lowest, count): (&[u8], u64),
        block: &Block,
        fills_cache: bool,
    ) -> Result<u64> {
        let (mut before, from) = {
            let cache = on.blocks.borrow();
            let (cached, reached) = cache.sum_from_first(&self.stem, &block.start);
            if *reached == block.start {
                return Ok(cached);
            }
            (cached, after(reached.max(lowest)))
        };
        // The top of a leaderboard is ranked without reading the blocks below it.
        let (mut above, mut blocks, mut is_last) = (0, 0, false);
        self.visit(
            on,
            (&block.end, END),
            Order::Ascending,
            NEAR_END,
            |_, end, count| {
                (above, blocks, is_last) = (above + count, blocks + 1, end == END);
                blocks < NEAR_END
            },
        )?;
        if is_last {
            return Ok(count - above);
        }
        let expected = expected_blocks(on, count);
        self.visit(
            on,
            (&from, &block.start),
            Order::Ascending,
            expected,
            |start, end, count| {
                before += count;
                if fills_cache && self.is_cached(on) {
                    on.blocks
                        .borrow_mut()
                        .put(&self.stem, &Block::copied(start, end, count));
                }
                true
            },
        )?;
        Ok(before)
    }

    /// Returns whether the cache has blocks of this set, and space for another page of them.
    pub(crate) fn is_cached(&self, on: &Evaluation<'_>) -> bool {
        on.blocks.borrow().can_extend(&self.stem, PAGE)
    }

    /// Finds the block that holds the member at the given index, in a set of `count` members.
    /// Returns it and the number of members before it. `lowest` is the set's lowest rank key.
    pub(crate) fn at(
        &self,
        on: &Evaluation<'_>,
        lowest: &[u8],
        count: u64,
        index: u64,
    ) -> Result<(Block, u64)> {
        let Some(last) = self.ending_at(on, END)? else {
            return Ok((Block::all(count), 0));
        };
        let rest = count - last.count;
        let (order, distance) = match index {
            _ if index >= rest => return Ok((last, rest)),
            _ if index > rest / 2 => (Order::Descending, rest - 1 - index),
            _ => (Order::Ascending, index),
        };
        let (mut passed, mut target) = (0, (Block::all(count), 0));
        let ends = (&joined(&[lowest, &[0]])[..], &last.start[..]);
        self.visit(
            on,
            ends,
            order,
            expected_blocks(on, distance),
            |start, end, count| {
                passed += count;
                if passed > distance {
                    let before = match order {
                        Order::Ascending => passed - count,
                        Order::Descending => rest - passed,
                    };
                    target = (Block::copied(start, end, count), before);
                }
                passed <= distance
            },
        )?;
        Ok(target)
    }

    /// Passes the start, end and count of each block whose end is in `from..=to` to `visit`, until
    /// it returns `false`.
    fn visit(
        &self,
        on: &Evaluation<'_>,
        (from, to): (&[u8], &[u8]),
        order: Order,
        expected: usize,
        mut visit: impl FnMut(&[u8], &[u8], u64) -> bool,
    ) -> Result<()> {
        let (from, to) = (joined(&[&self.stem, from]), joined(&[&self.stem, to, &[0]]));
        let mut visitor = |key: &[u8], mut value: &[u8]| {
            let count = value.try_get_u32().unwrap_or_default().into();
            match visit(value, &key[size_of::<Stem>()..], count) {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        };
        Ok(on
            .changes
            .visit(&from, &to, order, expected, &mut visitor)?)
    }

    /// Returns the first blocks whose end is in `from..=to`.
    fn read(
        &self,
        on: &Evaluation<'_>,
        from: &[u8],
        to: &[u8],
        max_count: usize,
    ) -> Result<Vec<Block>> {
        let to = under(&self.stem, &after(to));
        let entries = on.changes.range(&under(&self.stem, from), &to, max_count)?;
        Ok(entries.into_iter().map(Block::decode).collect())
    }
}

/// Estimates the number of blocks that hold `members`. Most have at least half the maximum size.
fn expected_blocks(on: &Evaluation<'_>, members: u64) -> usize {
    (members / on.context.limits.block_members.div_ceil(2) + 1) as usize
}

/// Returns whether a block of `count` members should be merged with a neighbour that has capacity.
fn is_small(count: u64, max_count: u64) -> bool {
    count == 0 || count < max_count / 4
}

/// Returns the store key made of `stem` and `rank`.
pub(crate) fn under(stem: &Stem, rank: &[u8]) -> Bytes {
    let mut key = Vec::with_capacity(stem.len() + rank.len());
    key.put_slice(stem);
    key.put_slice(rank);
    key.into()
}
