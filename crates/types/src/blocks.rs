//! Counted blocks of a large sorted set's members, in the order of their scores: so a rank is told without counting all.
//!
//! Each has an entry under the rank key before which it ends, which holds its count and where it begins. So the block of a
//! member is the first entry behind it, and the block before another is found by its key: engines need only read forwards.
//! Up to a block's size a set has none.

use bytes::{Buf, Bytes};

use crate::changes::after;
use crate::place::{Stem, joined};
use crate::ranking::{END, under};
use crate::refusal::Result;
use crate::{Changes, Entry, Evaluation, Table};

/// Blocks that are read at once.
const PAGE: usize = 64;

/// Neighbouring members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block {
    /// Where the block before it ends; nothing: it is the first.
    pub(crate) start: Bytes,
    /// Behind its last member; [`END`]: it is the last.
    pub(crate) end: Bytes,
    pub(crate) count: u64,
}

impl Block {
    /// All members as one.
    pub(crate) fn all(count: u64) -> Block {
        Block {
            start: Bytes::new(),
            end: Bytes::from_static(END),
            count,
        }
    }

    pub(crate) fn decode((key, mut value): Entry) -> Block {
        Block {
            end: key.slice(size_of::<Stem>()..),
            count: value.try_get_u32().unwrap_or_default().into(),
            start: value,
        }
    }

    /// Writes its entry.
    fn write(&self, stem: &Stem, changes: &mut Changes<'_>) {
        let count = u32::try_from(self.count).expect("a block has some hundred members");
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

    /// The block that a rank key belongs to; none where there are no blocks.
    pub(crate) fn of(&self, on: &Evaluation<'_>, rank: &[u8]) -> Result<Option<Block>> {
        // One that ends just behind it, or later.
        self.ending_at(on, &joined(&[rank, &[0]]))
    }

    /// The block that ends there, or else the one around it. The last is looked at first: where many members were taken from the end,
    /// deleted blocks lie before it.
    pub(crate) fn ending_at(&self, on: &Evaluation<'_>, end: &[u8]) -> Result<Option<Block>> {
        if let Some(known) = on.blocks.borrow().ending_at(&self.stem, end) {
            return Ok(Some(known.clone()));
        }
        let last = under(&self.stem, END);
        let found = match on.changes.get(&last)? {
            None => None,
            Some(value) => match Block::decode((last, value)) {
                last if &last.start[..] < end => Some(last),
                _ => self.read(on, end, END, 1)?.pop(),
            },
        };
        if let Some(block) = &found {
            on.blocks.borrow_mut().put(&self.stem, block);
        }
        Ok(found)
    }

    /// Changes the count of a rank key's block, if that is cached and need be neither divided nor joined then. False: nothing was done.
    pub(crate) fn recount(&self, on: &mut Evaluation<'_>, rank: &[u8], by: i64) -> bool {
        let Some(block) = on.blocks.get_mut().of(&self.stem, rank) else {
            return false;
        };
        let most = on.context.limits.block_members;
        let count = block.count.saturating_add_signed(by);
        if count > most || by < 0 && is_small(count, most) {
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

    /// Notes that a block has lost a member, and joins it with a neighbour if both hold little.
    pub(crate) fn shrink(&self, on: &mut Evaluation<'_>, mut block: Block) -> Result<()> {
        block.count -= 1;
        let most = on.context.limits.block_members;
        let neighbour = match is_small(block.count, most) {
            true => self.neighbour(on, &block)?,
            false => None,
        };
        let joined =
            neighbour.filter(|other| block.count == 0 || block.count + other.count < most * 3 / 4);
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

    /// The block behind another; before it where it is the last.
    fn neighbour(&self, on: &Evaluation<'_>, block: &Block) -> Result<Option<Block>> {
        match &block.end[..] == END {
            true if block.start.is_empty() => Ok(None),
            true => self.ending_at(on, &block.start),
            false => self.ending_at(on, &after(&block.end)),
        }
    }

    /// How many members the blocks before this start have, where `lowest` is the set's lowest rank key.
    pub(crate) fn before(&self, on: &Evaluation<'_>, lowest: &[u8], start: &[u8]) -> Result<u64> {
        let (mut before, mut from) = (0, after(lowest));
        while from[..] <= *start {
            let page = self.read(on, &from, start, PAGE)?;
            before += page.iter().map(|block| block.count).sum::<u64>();
            match page.last() {
                Some(last) if page.len() == PAGE => from = after(&last.end),
                _ => break,
            }
        }
        Ok(before)
    }

    /// Where the block of the member at this place among `count` begins, and how many members lie before it. `lowest` is
    /// the set's lowest rank key.
    pub(crate) fn at(
        &self,
        on: &Evaluation<'_>,
        lowest: &[u8],
        count: u64,
        place: u64,
    ) -> Result<(Bytes, u64)> {
        if place > count / 2 {
            return self.at_from_end(on, count, place);
        }
        let (mut before, mut from) = (0, after(lowest));
        loop {
            let page = self.read(on, &from, END, PAGE)?;
            let is_last = page.len() < PAGE;
            for block in page {
                if before + block.count > place {
                    return Ok((block.start, before));
                }
                before += block.count;
                from = after(&block.end);
            }
            if is_last {
                return Ok((Bytes::new(), 0));
            }
        }
    }

    fn at_from_end(&self, on: &Evaluation<'_>, count: u64, place: u64) -> Result<(Bytes, u64)> {
        let (mut before, mut end) = (count, Bytes::from_static(END));
        while let Some(block) = self.ending_at(on, &end)? {
            before -= block.count;
            if before <= place {
                return Ok((block.start, before));
            }
            end = block.start;
        }
        Ok((Bytes::new(), 0))
    }

    /// The first blocks that end from `from` to `to`, both within.
    fn read(&self, on: &Evaluation<'_>, from: &[u8], to: &[u8], most: usize) -> Result<Vec<Block>> {
        let to = under(&self.stem, &after(to));
        let entries = on.changes.range(&under(&self.stem, from), &to, most)?;
        Ok(entries.into_iter().map(Block::decode).collect())
    }
}

/// Whether a block of so many members is to be joined with a neighbour that has room.
fn is_small(count: u64, most: u64) -> bool {
    count == 0 || count < most / 4
}
