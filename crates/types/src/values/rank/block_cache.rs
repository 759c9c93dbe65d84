//! The leader's cache of the rank index blocks of large sorted sets.
//!
//! Changing a member's score updates the counts of two blocks, and without the cache each would
//! take a range read to find. A rank sums the counts of all lower blocks. Every block records its
//! own bounds, so any subset of a set's blocks is useful.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::Write;
use crate::store::key_layout::{Stem, Tag, is_part};
use crate::values::rank::blocks::Block;

/// The number of blocks at which the cache is cleared. This covers a few million members.
const MAX_BLOCKS: usize = 8192;

/// A cache of recently read or written blocks, consistent with the table.
#[derive(Debug, Clone, Default)]
pub struct BlockCache {
    sets: BTreeMap<Stem, Set>,
    count: usize,
}

/// The cached blocks of one sorted set, ordered by end. Each is paired with the score of its end,
/// so that most comparisons need not dereference the block.
#[derive(Debug, Clone, Default)]
struct Set(Vec<(u64, Box<Block>)>);

impl Set {
    /// Returns `Ok` with the index of the block that ends at `end`, or `Err` with the index of the
    /// first that ends later.
    fn find(&self, end: &[u8]) -> Result<usize, usize> {
        let score = score_of(end);
        self.0.binary_search_by(|(other, block)| {
            other.cmp(&score).then_with(|| block.end[..].cmp(end))
        })
    }
}

/// Returns the first 8 bytes of a rank key or bound as an order-preserving integer.
#[inline]
pub(crate) fn score_of(rank: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|at| rank.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(rank.first_chunk().copied().unwrap_or_else(padded))
}

impl BlockCache {
    /// Drops the blocks that writes from outside an evaluation have changed.
    ///
    /// It adds none: the copy of a displaced collection also receives mirrored writes, which the
    /// cache does not see.
    pub fn follow(&mut self, writes: &[Write]) {
        for (key, _) in writes.iter().filter(|(key, _)| is_part(key, Tag::Block)) {
            if let Some((stem, end)) = key.split_first_chunk() {
                self.remove(stem, end);
            }
        }
    }

    /// Returns whether [`BlockCache::follow`] would change any cache.
    #[doc(hidden)]
    pub fn is_affected_by(writes: &[Write]) -> bool {
        writes.iter().any(|(key, _)| is_part(key, Tag::Block))
    }

    /// Clears the cache. Call this when the table is replaced.
    pub fn clear(&mut self) {
        *self = BlockCache::default();
    }

    /// Returns the cached block that contains `rank`.
    pub(crate) fn containing(&mut self, stem: &Stem, rank: &[u8]) -> Option<&mut Block> {
        let set = self.sets.get_mut(stem)?;
        let at = set
            .find(rank)
            .map_or_else(|later| later, |ending_here| ending_here + 1);
        let (_, block) = set.0.get_mut(at)?;
        (block.start[..] <= *rank).then_some(block)
    }

    /// Returns the cached block that ends at `end`, or else the one that contains `end`.
    pub(crate) fn ending_at(&self, stem: &Stem, end: &[u8]) -> Option<&Block> {
        let set = self.sets.get(stem)?;
        let (Ok(at) | Err(at)) = set.find(end);
        let (_, block) = set.0.get(at)?;
        (block.start[..] < *end).then_some(block)
    }

    /// Returns whether the set has a cached block, and there is space for `count` more.
    pub(crate) fn can_extend(&self, stem: &Stem, count: usize) -> bool {
        self.count + count < MAX_BLOCKS && self.sets.contains_key(stem)
    }

    /// Follows the cached blocks from the set's first, up to a gap or the one that ends at `end`.
    /// Returns the number of their members and the end of the last one.
    pub(crate) fn sum_from_first(&self, stem: &Stem, end: &[u8]) -> (u64, &[u8]) {
        let (mut count, mut reached) = (0, &[][..]);
        let blocks = self.sets.get(stem).map_or(&[][..], |set| {
            &set.0[..set.find(end).map_or_else(|later| later, |at| at + 1)]
        });
        for (_, block) in blocks {
            if block.start != reached {
                break;
            }
            (count, reached) = (count + block.count, &block.end);
        }
        (count, reached)
    }

    pub(crate) fn put(&mut self, stem: &Stem, block: &Block) {
        if self.count >= MAX_BLOCKS {
            self.clear();
        }
        // Copy the bounds, so that the cache does not keep a larger buffer alive.
        let mut end = Bytes::from([&block.start[..], &block.end].concat());
        let (start, count) = (end.split_to(block.start.len()), block.count);
        let block = Block { start, end, count };
        let set = self.sets.entry(*stem).or_default();
        match set.find(&block.end) {
            Ok(at) => *set.0[at].1 = block,
            Err(at) => {
                set.0.insert(at, (score_of(&block.end), Box::new(block)));
                self.count += 1;
            }
        }
    }

    pub(crate) fn remove(&mut self, stem: &Stem, end: &[u8]) {
        if let Some(set) = self.sets.get_mut(stem)
            && let Ok(at) = set.find(end)
        {
            set.0.remove(at);
            self.count -= 1;
            if set.0.is_empty() {
                self.sets.remove(stem);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_includes_its_start_and_excludes_its_end() {
        let (mut known, stem) = (BlockCache::default(), Stem::default());
        let rank = |member: &str| Bytes::from(format!("onescore{member}"));
        for (start, end, count) in [("h", "k", 3), ("b", "d", 1), ("d", "f", 2)] {
            let (start, end) = (rank(start), rank(end));
            known.put(&stem, &Block { start, end, count });
        }
        let members = ["a", "b", "d", "f", "g", "h", "k"].map(rank);
        let counts = members
            .clone()
            .map(|it| known.containing(&stem, &it).map_or(0, |it| it.count));
        assert_eq!(counts, [0, 1, 2, 0, 0, 3, 0]);
        let counts = members.map(|it| known.ending_at(&stem, &it).map_or(0, |it| it.count));
        assert_eq!(counts, [0, 0, 1, 2, 0, 0, 3]);
        known.remove(&stem, &rank("d"));
        assert_eq!(known.containing(&stem, &rank("b")), None);
    }
}
