//! The members of a large sorted set by score: an entry each, and [`Blocks`] that count them.
//!
//! A member's *rank key* is its score's 8 bytes and its name. No range begins before the lowest member or ends behind the
//! highest, which the head knows: engines are slow where much was deleted.

use bytes::{BufMut, Bytes};
use rkv_ring::Slot;

use crate::blocks::{Block, Blocks};
use crate::changes::after;
use crate::head::{Ends, Split};
use crate::place::{Stem, Tag};
use crate::refusal::Result;
use crate::{Entry, Evaluation, Table};

/// Above all rank keys.
pub(crate) const END: &[u8] = &[0xff; 8];

/// What is shown of a range.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    pub(crate) skip: u64,
    pub(crate) most: u64,
    /// From its end on.
    pub(crate) is_reverse: bool,
}

impl Window {
    pub(crate) const ALL: Window = Window {
        skip: 0,
        most: u64::MAX,
        is_reverse: false,
    };
    const FIRST: Window = Window {
        most: 1,
        ..Window::ALL
    };
    const LAST: Window = Window {
        is_reverse: true,
        ..Window::FIRST
    };
}

/// The entries by score of one sorted set.
pub(crate) struct Ranking {
    members: Stem,
    blocks: Blocks,
}

impl Ranking {
    pub(crate) fn new(on: &Evaluation<'_>, key: &[u8], id: u64) -> Ranking {
        let slot = Slot::of(key).0;
        let stem = |tag| on.context.place.stem(slot, id, tag);
        Ranking {
            members: stem(Tag::Rank),
            blocks: Blocks::new(stem(Tag::Block)),
        }
    }

    /// Begins the ranking with all members; blocks come with the first that is added.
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

    /// Adds a member, which the set counts already.
    pub(crate) fn insert(
        &self,
        on: &mut Evaluation<'_>,
        split: &mut Split,
        rank: &[u8],
    ) -> Result<()> {
        let entry = on.changes.join(&[&self.members, rank]);
        on.changes.put(entry, Bytes::new());
        match &mut split.ends {
            Ends::Scores { lowest, .. } if split.count > 1 && rank < &lowest[..] => {
                *lowest = Bytes::copy_from_slice(rank);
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
        let most = on.context.limits.block_members;
        let block = match self.blocks.of(on, rank)? {
            Some(block) => Block {
                count: block.count + 1,
                ..block
            },
            None if split.count <= most => return Ok(()),
            None => Block::all(split.count),
        };
        match block.count <= most {
            true => self.blocks.put(on, &block),
            false => self.divide(on, split, block)?,
        }
        Ok(())
    }

    /// Makes two blocks of one.
    fn divide(&self, on: &mut Evaluation<'_>, split: &Split, block: Block) -> Result<()> {
        let half = block.count / 2;
        let window = Window {
            skip: half,
            ..Window::FIRST
        };
        let middle = self.read(on, split, (&block.start, &block.end), window)?;
        let middle = middle.first();
        let middle = middle.expect("a block has as many members as it says");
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

    /// Removes a member, which the set no longer counts.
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
            Some(block) => self.blocks.shrink(on, block),
            None => Ok(()),
        }
    }

    /// How many members lie below a rank key.
    pub(crate) fn below(&self, on: &Evaluation<'_>, split: &Split, rank: &[u8]) -> Result<u64> {
        let block = self.blocks.of(on, rank)?;
        let start = block.map_or(Bytes::new(), |block| block.start);
        let within = self.read(on, split, (&start, rank), Window::ALL)?;
        Ok(self.blocks.before(on, ends(split).0, &start)? + within.len() as u64)
    }

    /// The rank keys of so many members from this place on.
    pub(crate) fn at(
        &self,
        on: &Evaluation<'_>,
        split: &Split,
        place: u64,
        most: u64,
    ) -> Result<Vec<Bytes>> {
        let (start, before) = self.blocks.at(on, ends(split).0, split.count, place)?;
        let window = Window {
            skip: place - before,
            most,
            is_reverse: false,
        };
        self.read(on, split, (&start, END), window)
    }

    /// The rank keys from the first to before the second that the window shows.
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
        let wanted = usize::try_from(window.skip.saturating_add(window.most));
        let wanted = wanted.unwrap_or(usize::MAX);
        let entries = match window.is_reverse {
            false => {
                let (from, to) = (under(&self.members, from), under(&self.members, to));
                on.changes.range(&from, &to, wanted)?
            }
            true => self.read_back(on, from, to, wanted)?,
        };
        let skip = usize::try_from(window.skip).unwrap_or(usize::MAX);
        let ranks = entries.into_iter().skip(skip);
        Ok(ranks
            .map(|(key, _)| key.slice(self.members.len()..))
            .collect())
    }

    /// The last entries of a range, a block at a time: not every engine reads long ranges from their ends.
    fn read_back(
        &self,
        on: &Evaluation<'_>,
        from: &[u8],
        to: &[u8],
        wanted: usize,
    ) -> Result<Vec<Entry>> {
        let (mut found, mut to) = (Vec::new(), Bytes::copy_from_slice(to));
        while found.len() < wanted && from < &to[..] {
            let block = self.blocks.ending_at(on, &to)?;
            let start = block.map_or(Bytes::new(), |block| block.start);
            let start = Bytes::copy_from_slice(from.max(&start));
            let range = (under(&self.members, &start), under(&self.members, &to));
            let page = on
                .changes
                .range_back(&range.0, &range.1, wanted - found.len());
            found.extend(page?);
            to = start;
        }
        Ok(found)
    }
}

/// The lowest and the highest rank key.
fn ends(split: &Split) -> (&Bytes, &Bytes) {
    match &split.ends {
        Ends::Scores { lowest, highest } => (lowest, highest),
        _ => unreachable!("the ranking was begun"),
    }
}

/// Whether the head names this rank key.
pub(crate) fn is_at_an_end(split: &Split, rank: &[u8]) -> bool {
    let (lowest, highest) = ends(split);
    lowest == rank || highest == rank
}

/// A store key of this stem.
pub(crate) fn under(stem: &Stem, rank: &[u8]) -> Bytes {
    let mut key = Vec::with_capacity(stem.len() + rank.len());
    key.put_slice(stem);
    key.put_slice(rank);
    key.into()
}
