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
use crate::store::key_layout::{Stem, Tag, joined};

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
    pub(crate) const FIRST: Window = Window {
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

    /// Builds the index from the encoded scores and the names of all members.
    pub(crate) fn begin(
        &self,
        on: &mut Evaluation<'_>,
        split: &mut Split,
        mut ranks: Vec<(u64, &[u8])>,
    ) -> Result<()> {
        ranks.sort_unstable();
        let key =
            |(score, member): &(u64, &[u8])| Bytes::from([&score.to_be_bytes(), *member].concat());
        if let [lowest, .., highest] | [lowest @ highest] = &ranks[..] {
            split.ends = Ends::Scores {
                lowest: key(lowest),
                highest: key(highest),
            };
        }
        for (score, member) in &ranks {
            on.spend(0, member.len())?;
            let entry = on
                .changes
                .join(&[&self.members, &score.to_be_bytes(), member]);
            on.changes.put(entry, Bytes::new());
        }
        let max_count = on.context.limits.block_members;
        if ranks.len() as u64 > max_count {
            let mut blocks = ranks
                .chunks(max_count.div_ceil(2).max(1) as usize)
                .peekable();
            let mut start = Bytes::new();
            while let Some(members) = blocks.next() {
                let end = blocks
                    .peek()
                    .map_or(Bytes::from_static(END), |next| key(&next[0]));
                let (start, count) = (
                    std::mem::replace(&mut start, end.clone()),
                    members.len() as u64,
                );
                self.blocks.put(on, &Block { start, end, count });
            }
        }
        Ok(())
    }

    /// Moves a member from the rank key `old` to `new`.
    pub(crate) fn replace(
        &self,
        on: &mut Evaluation<'_>,
        split: &mut Split,
        old: &[u8],
        new: &[u8],
    ) -> Result<()> {
        let (lowest, highest) = ends(split);
        let is_inner = |rank: &[u8]| lowest[..] < *rank && *rank < highest[..];
        if is_inner(old) && is_inner(new) && self.blocks.share_cached_block(on, old, new) {
            let [old, new] = [old, new].map(|rank| on.changes.join(&[&self.members, rank]));
            self.elements.put(on, new, Bytes::new());
            on.changes.delete(old);
            return Ok(());
        }
        // Insert first. If the member stays at its end of the set, the removal then need not
        // search for the next one among the tombstones of its earlier scores.
        split.count += 1;
        self.insert(on, split, new)?;
        split.count -= 1;
        self.remove(on, split, old)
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
        let first_rank = old_lowest.as_deref().unwrap_or(rank);
        let block = match self.blocks.containing(on, first_rank)? {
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
        let middle = self.first(on, split, (&block.start, &block.end), window)?;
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
                self.first(on, split, above, Window::FIRST)?
            }
            rank if rank == &highest[..] => self.first(on, split, (&[], rank), Window::LAST)?,
            _ => None,
        };
        if let (Some(next), Ends::Scores { lowest, highest }) = (next, &mut split.ends) {
            let end = if rank == &lowest[..] { lowest } else { highest };
            *end = next;
        }
        if self.blocks.recount(on, rank, -1) {
            return Ok(());
        }
        match self.blocks.containing(on, rank)? {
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
        let below = self.count(on, split, (&block.start, from), block.count)?;
        let above = self.count(on, split, (to, &block.end), block.count)?;
        let count = below + above;
        let new_lowest = match from == lowest {
            true => self.first(on, split, (to, END), Window::FIRST)?,
            false => None,
        };
        let new_highest = match to == end {
            true => self.first(on, split, (&[], from), Window::LAST)?,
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
        let block = self.blocks.containing(on, rank)?;
        let block = block.unwrap_or(Block::all(split.count));
        let set = (&lowest[..], split.count);
        let before = self.blocks.before(on, set, &block, is_cached)?;
        let (first, last) = ((&block.start).max(lowest), (&block.end).min(highest));
        if is_in_upper_half(rank, first, last) {
            let above = self.count(on, split, (rank, &block.end), block.count)?;
            return Ok(before + block.count - above);
        }
        let below = self.count(on, split, (&block.start, rank), block.count)?;
        Ok(before + below)
    }

    /// Passes the rank keys in `from..to` that `window` selects to `visit`, which must not read the
    /// table. Skips whole blocks by their counts.
    pub(crate) fn select(
        &self,
        on: &Evaluation<'_>,
        split: &Split,
        (from, to): (&[u8], &[u8]),
        window: Window,
        mut visit: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let (lowest, highest) = ends(split);
        let is_whole = *from <= lowest[..] && highest[..] < *to;
        if window.skip >= split.count || window.max_count == 0 {
            return Ok(());
        } else if is_whole && window.skip + 1 == split.count {
            return visit(if window.is_reverse { lowest } else { highest });
        } else if window.skip < on.context.limits.block_members / 2 {
            return self.visit(on, split, (from, to), window, visit);
        }
        let index = match window.is_reverse {
            false => self.below(on, split, from)?.checked_add(window.skip),
            true => self.below(on, split, to)?.checked_sub(window.skip + 1),
        };
        let Some(index) = index.filter(|index| *index < split.count) else {
            return Ok(());
        };
        let (block, before) = self.blocks.at(on, lowest, split.count, index)?;
        let (range, skip) = match window.is_reverse {
            false => ((&block.start[..], to), index - before),
            true => ((from, &block.end[..]), before + block.count - 1 - index),
        };
        self.visit(on, split, range, Window { skip, ..window }, visit)
    }

    /// Returns the rank key that a window of one member selects.
    fn first(
        &self,
        on: &Evaluation<'_>,
        split: &Split,
        range: (&[u8], &[u8]),
        window: Window,
    ) -> Result<Option<Bytes>> {
        let mut first = None;
        self.visit(on, split, range, window, |rank| {
            first = Some(Bytes::copy_from_slice(rank));
            Ok(())
        })?;
        Ok(first)
    }

    /// Counts the members in a range, up to `max_count`.
    fn count(
        &self,
        on: &Evaluation<'_>,
        split: &Split,
        range: (&[u8], &[u8]),
        max_count: u64,
    ) -> Result<u64> {
        let (mut count, window) = (
            0,
            Window {
                max_count,
                ..Window::ALL
            },
        );
        self.visit(on, split, range, window, |_| {
            count += 1;
            Ok(())
        })?;
        Ok(count)
    }

    /// Like [`Ranking::select`], without the blocks.
    fn visit(
        &self,
        on: &Evaluation<'_>,
        split: &Split,
        (from, to): (&[u8], &[u8]),
        window: Window,
        mut visit: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let (lowest, highest) = ends(split);
        let end = joined(&[highest, &[0]]);
        let (from, to) = (from.max(lowest), to.min(&end));
        let (order, outermost) = match window.is_reverse {
            false => (Order::Ascending, &lowest[..]),
            true => (Order::Descending, &highest[..]),
        };
        let (mut seen, needed) = (0, window.skip.saturating_add(window.max_count));
        if from >= to || window.max_count == 0 {
            return Ok(());
        } else if needed == 1 && (from..to).contains(&outermost) {
            return visit(outermost);
        }
        let [from, to] = [from, to].map(|rank| joined(&[&self.members, rank]));
        self.elements.visit(
            on,
            (&from, &to),
            order,
            needed.min(split.count + 1),
            |key, _| {
                seen += 1;
                if seen > window.skip {
                    visit(&key[size_of::<Stem>()..])?;
                }
                Ok(seen < needed)
            },
        )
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
