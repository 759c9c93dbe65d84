//! The score index of a large sorted set: one entry per member, and [`Blocks`] that count them.
//!
//! A member's *rank key* is its 8-byte encoded score followed by its name. Range reads are clamped
//! to the lowest and highest rank keys, which the metadata record stores, because storage engines
//! are slow to skip tombstones.

use bytes::Bytes;

use super::block_cache::score_of;
use super::blocks::{Block, Blocks, END, under};
use crate::Evaluation;
use crate::elements::{Elements, Order};
use crate::encoding::head::{Ends, Split};
use crate::encoding::score;
use crate::error::Result;
use crate::store::changes::after;
use crate::store::key_layout::{Stem, Tag};

/// The offset, limit and direction of a range read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    pub(crate) skip: u64,
    pub(crate) max_count: u64,
    /// Whether to read in descending order.
    pub(crate) is_reverse: bool,
}

impl Window {
    pub(crate) const ALL: Window = Window {
        skip: 0,
        max_count: u64::MAX,
        is_reverse: false,
    };
    const FIRST: Window = Window {
        max_count: 1,
        ..Window::ALL
    };
    const LAST: Window = Window {
        is_reverse: true,
        ..Window::FIRST
    };
}

/// The score index of one sorted set.
pub(crate) struct Ranking {
    elements: Elements,
    members: Stem,
    blocks: Blocks,
}

impl Ranking {
    pub(crate) fn new(on: &Evaluation<'_>, key: &[u8], split: &Split) -> Ranking {
        let elements = Elements::of(key, split);
        let stem = |tag| elements.stem(on, tag);
        Ranking {
            elements,
            members: stem(Tag::Rank),
            blocks: Blocks::new(stem(Tag::Block)),
        }
    }

    /// Builds the index from all rank keys. Blocks are created by later insertions.
    pub(crate) fn begin(&self, on: &mut Evaluation<'_>, split: &mut Split, mut ranks: Vec<Bytes>) {
        ranks.sort();
        if let [lowest, .., highest] | [lowest @ highest] = &ranks[..] {
            split.ends = Ends::Scores {
                lowest: lowest.clone(),
                highest: highest.clone(),
            };
        }
        for rank in ranks {
            on.changes.put(under(&self.members, &rank), Bytes::new());
        }
    }

    /// Adds a member. `split.count` must already include it.
    pub(crate) fn insert(
        &self,
        on: &mut Evaluation<'_>,
        split: &mut Split,
        rank: &[u8],
    ) -> Result<()> {
        let entry = on.changes.join(&[&self.members, rank]);
        self.elements.put(on, entry, Bytes::new());
        let mut old_lowest = None;
        match &mut split.ends {
            Ends::Scores { lowest, .. } if split.count > 1 && rank < &lowest[..] => {
                old_lowest = Some(std::mem::replace(lowest, Bytes::copy_from_slice(rank)));
            }
            Ends::Scores { highest, .. } if split.count > 1 && rank > &highest[..] => {
                *highest = Bytes::copy_from_slice(rank);
            }
            Ends::Scores { .. } if split.count > 1 => {}
            ends => {
                let only = Bytes::copy_from_slice(rank);
                *ends = Ends::Scores {
                    lowest: only.clone(),
                    highest: only,
                }
            }
        }
        if self.blocks.recount(on, rank, 1) {
            return Ok(());
        }
        let max_count = on.context.limits.block_members;
        // Both are in the first block, but there may be tombstones of blocks between them.
        let block = match self.blocks.of(on, old_lowest.as_deref().unwrap_or(rank))? {
            Some(block) => Block {
                count: block.count + 1,
                ..block
            },
            None if split.count <= max_count => return Ok(()),
            None => Block::all(split.count),
        };
        match block.count <= max_count {
            true => self.blocks.put(on, &block),
            false => self.divide(on, split, block)?,
        }
        Ok(())
    }

    /// Splits a block into two halves.
    fn divide(&self, on: &mut Evaluation<'_>, split: &Split, block: Block) -> Result<()> {
        let half = block.count / 2;
        let window = Window {
            skip: half,
            ..Window::FIRST
        };
        let middle = self.read(on, split, (&block.start, &block.end), window)?;
        let middle = middle.first();
        let middle = middle.expect("a block's count matches its members");
        let upper = Block {
            start: middle.clone(),
            end: block.end,
            count: block.count - half,
        };
        let lower = Block {
            start: block.start,
            end: middle.clone(),
            count: half,
        };
        self.blocks.put(on, &lower);
        self.blocks.put(on, &upper);
        Ok(())
    }

    /// Removes a member. `split.count` must already exclude it.
    pub(crate) fn remove(
        &self,
        on: &mut Evaluation<'_>,
        split: &mut Split,
        rank: &[u8],
    ) -> Result<()> {
        let entry = on.changes.join(&[&self.members, rank]);
        on.changes.delete(entry);
        let (lowest, highest) = ends(split);
        let next = match rank {
            _ if split.count == 0 => None,
            rank if split.count == 1 && rank == &lowest[..] => Some(highest.clone()),
            _ if split.count == 1 => Some(lowest.clone()),
            rank if rank == &lowest[..] => {
                let above = (&after(rank)[..], END);
                self.read(on, split, above, Window::FIRST)?.pop()
            }
            rank if rank == &highest[..] => self.read(on, split, (&[], rank), Window::LAST)?.pop(),
            _ => None,
        };
        if let (Some(next), Ends::Scores { lowest, highest }) = (next, &mut split.ends) {
            let end = if rank == &lowest[..] { lowest } else { highest };
            *end = next;
        }
        if self.blocks.recount(on, rank, -1) {
            return Ok(());
        }
        match self.blocks.of(on, rank)? {
            Some(block) => {
                let count = block.count - 1;
                self.blocks.put_shrunk(on, Block { count, ..block })
            }
            None => Ok(()),
        }
    }

    /// Removes the members in `from..to`, of which there must be some, by hiding their entries.
    /// Returns their number. Only the range's blocks are deleted one by one.
    pub(crate) fn hide(
        mut self,
        on: &mut Evaluation<'_>,
        split: &mut Split,
        (from, to): (&[u8], &[u8]),
    ) -> Result<u64> {
        let (lowest, highest) = (ends(split).0.clone(), ends(split).1.clone());
        let end = after(&highest);
        let (from, to) = (from.max(&lowest), to.min(&end));
        let before = split.count;
        if from == lowest && to == end {
            // Saving the empty set drops all its entries.
            (split.count, split.has_hidden) = (0, true);
            return Ok(before);
        }
        let merged = self.blocks.merge(on, from, to)?;
        let block = merged.clone().unwrap_or(Block::all(before));
        let below = self.read(on, split, (&block.start, from), Window::ALL)?;
        let above = self.read(on, split, (to, &block.end), Window::ALL)?;
        let count = (below.len() + above.len()) as u64;
        let new_lowest = match from == lowest {
            true => self.read(on, split, (to, END), Window::FIRST)?.pop(),
            false => None,
        };
        let new_highest = match to == end {
            true => self.read(on, split, (&[], from), Window::LAST)?.pop(),
            false => None,
        };
        let (from, to) = (under(&self.members, from), under(&self.members, to));
        self.elements.hide(on, &from, &to)?;
        split.ends = Ends::Scores {
            lowest: new_lowest.unwrap_or(lowest),
            highest: new_highest.unwrap_or(highest),
        };
        (split.count, split.has_hidden) = (before - (block.count - count), true);
        match merged.map(|block| Block { count, ..block }) {
            Some(block) if count > on.context.limits.block_members => {
                self.divide(on, split, block)?
            }
            Some(block) => self.blocks.put_shrunk(on, block)?,
            None => {}
        }
        Ok(before - split.count)
    }

    /// Returns the number of members below `rank`.
    pub(crate) fn below(&self, on: &Evaluation<'_>, split: &Split, rank: &[u8]) -> Result<u64> {
        match ends(split) {
            (lowest, _) if *rank <= lowest[..] => return Ok(0),
            (_, highest) if *rank > highest[..] => return Ok(split.count),
            (_, highest) if *rank == highest[..] => return Ok(split.count - 1),
            _ => {}
        }
        let (lowest, highest) = ends(split);
        let is_cached = self.blocks.is_cached(on);
        let block = self.blocks.of(on, rank)?;
        let block = block.unwrap_or(Block::all(split.count));
        let set = (&lowest[..], split.count);
        let before = self.blocks.before(on, set, &block, is_cached)?;
        let (first, last) = ((&block.start).max(lowest), (&block.end).min(highest));
        if is_in_upper_half(rank, first, last) {
            let above = self.read(on, split, (rank, &block.end), Window::ALL)?;
            return Ok(before + block.count - above.len() as u64);
        }
        let below = self.read(on, split, (&block.start, rank), Window::ALL)?;
        Ok(before + below.len() as u64)
    }

    /// Returns a limited number of rank keys, starting at an index.
    pub(crate) fn at(
        &self,
        on: &Evaluation<'_>,
        split: &Split,
        index: u64,
        max_count: u64,
    ) -> Result<Vec<Bytes>> {
        match ends(split) {
            (lowest, _) if index == 0 && max_count == 1 => return Ok(vec![lowest.clone()]),
            (_, highest) if index + 1 == split.count && max_count > 0 => {
                return Ok(vec![highest.clone()]);
            }
            _ => {}
        }
        let (start, before) = self.blocks.at(on, ends(split).0, split.count, index)?;
        let window = Window {
            skip: index - before,
            max_count,
            is_reverse: false,
        };
        self.read(on, split, (&start, END), window)
    }

    /// Returns the rank keys in `from..to` that `window` selects.
    pub(crate) fn read(
        &self,
        on: &Evaluation<'_>,
        split: &Split,
        (from, to): (&[u8], &[u8]),
        window: Window,
    ) -> Result<Vec<Bytes>> {
        let (lowest, highest) = ends(split);
        let end = after(highest);
        let (from, to) = (from.max(lowest), to.min(&end));
        let read_size = usize::try_from(window.skip.saturating_add(window.max_count));
        let read_size = read_size.unwrap_or(usize::MAX);
        if from >= to {
            return Ok(Vec::new());
        }
        let order = match window.is_reverse {
            false => Order::Ascending,
            true => Order::Descending,
        };
        let (from, to) = (under(&self.members, from), under(&self.members, to));
        let entries = self.elements.range(on, (&from, &to), order, read_size)?;
        let skip = usize::try_from(window.skip).unwrap_or(usize::MAX);
        let ranks = entries.into_iter().skip(skip);
        Ok(ranks
            .map(|(key, _)| key.slice(self.members.len()..))
            .collect())
    }
}

/// Returns the lowest and highest rank keys.
fn ends(split: &Split) -> (&Bytes, &Bytes) {
    match &split.ends {
        Ends::Scores { lowest, highest } => (lowest, highest),
        _ => unreachable!("the score index has been built"),
    }
}

/// Estimates from the scores whether fewer members are between `rank` and `last` than between
/// `first` and `rank`.
fn is_in_upper_half(rank: &[u8], first: &[u8], last: &[u8]) -> bool {
    let [score, first, last] = [rank, first, last].map(|it| score::decode(score_of(it)));
    score - first > last - score
}

/// Returns whether `rank` is the lowest or highest rank key.
pub(crate) fn is_at_an_end(split: &Split, rank: &[u8]) -> bool {
    let (lowest, highest) = ends(split);
    lowest == rank || highest == rank
}
