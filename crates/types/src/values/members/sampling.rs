//! Random selection of elements.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::listing::hash_in;
use super::{Members, Parts, UNIFORM, name_of};
use crate::encoding::entry_buffer::EntryRef;
use crate::encoding::head::Split;
use crate::error::Result;
use crate::store::key_layout::HASH_BYTES;
use crate::values::member_order::without_number;
use crate::{Entry, Evaluation, ReadError};

/// The number of different hashes.
const HASHES: u64 = 1 << (8 * HASH_BYTES);
/// The number of members after a random hash among which a large collection picks one.
const NEIGHBOURS: usize = 16;
/// A separate pick costs about as much as reading this many members in one pass.
const PICK_COST: usize = 64;
/// The number of random positions that a pick tries before it reads the collection from its start.
const PICK_ATTEMPTS: usize = 16;

impl Members {
    /// Returns a random element, or `None` if the collection is empty.
    pub(crate) fn pick(&self, on: &mut Evaluation<'_>) -> Result<Option<Entry>> {
        if let Some(split) = self.for_separate_picks(on) {
            for _ in 0..PICK_ATTEMPTS {
                if let Some(entry) = self.try_pick(on, split)? {
                    return Ok(Some(entry));
                }
            }
        }
        let draws = (self.len() > 0).then(|| (on.random_below(self.len() as usize), 0));
        Ok(self.pick_in_one_pass(on, Vec::from_iter(draws))?.pop())
    }

    /// Returns the descriptor if [`Members::try_pick`] is cheaper than a pass over the elements.
    fn for_separate_picks(&self, on: &Evaluation<'_>) -> Option<&Split> {
        let Parts::Split(split) = &self.parts else {
            return None;
        };
        let min_count = match split.has_hidden || self.has_expired_fields(on) {
            true => UNIFORM,
            false => 2 * PICK_COST as u64,
        };
        (self.len() > min_count).then_some(split)
    }

    /// Returns the element at a random position, or `None` if there is none.
    fn try_pick(&self, on: &mut Evaluation<'_>, split: &Split) -> Result<Option<Entry>> {
        if self.has_expired_fields(on) {
            let from = on.random() % HASHES;
            let (near, _) = on.briefly(|| self.page(on, from, NEIGHBOURS))?;
            let entry = near.iter().nth(on.random_below(near.len()));
            return entry.map(|entry| owned(on, entry)).transpose();
        }
        let (hashes, index) = if split.count > UNIFORM {
            (on.random() % HASHES..HASHES, on.random_below(NEIGHBOURS))
        } else {
            // Rejection sampling: each member has one bucket of hashes and one index in it. A
            // bucket exceeds three times its mean size with a probability below 1e-10.
            let buckets = split.count.div_ceil(NEIGHBOURS as u64);
            let (bucket, width) = (on.random() % buckets, HASHES.div_ceil(buckets));
            (
                bucket * width..(bucket + 1) * width,
                on.random_below(3 * NEIGHBOURS),
            )
        };
        let (mut seen, mut picked) = (0, None);
        let mut visit = |key: &[u8], stored: &[u8]| {
            let is_inside = hash_in(key) < hashes.end;
            if is_inside && seen == index {
                picked = Some(owned(on, (name_of(key), without_number(split, stored)))?);
            }
            seen += 1;
            Ok(is_inside && seen <= index)
        };
        self.visit_stored(on, split, hashes.start, index as u64 + 1, &mut visit)?;
        if picked.is_none() && split.count > UNIFORM {
            // Wrap around, so that the first members are as likely as the others.
            self.visit_stored(on, split, 0, NEIGHBOURS as u64, |key, stored| {
                if seen == index {
                    picked = Some(owned(on, (name_of(key), stored))?);
                }
                seen += 1;
                Ok(seen <= index)
            })?;
        }
        Ok(picked)
    }

    /// Returns whether `count` separate picks read less than one pass.
    fn picks_separately(&self, on: &Evaluation<'_>, count: usize) -> bool {
        count * PICK_COST < self.len() as usize
            && self.for_separate_picks(on).is_some()
            && !self.is_mostly_expired()
    }

    /// Returns `count` random elements, which may repeat.
    pub(crate) fn pick_repeated(
        &self,
        on: &mut Evaluation<'_>,
        count: usize,
    ) -> Result<Vec<Entry>> {
        on.hold(count * size_of::<Entry>())?;
        on.spend(count as u64, 0)?;
        if self.picks_separately(on, count) {
            let picks = (0..count).map(|_| self.pick(on));
            return picks.filter_map(Result::transpose).collect();
        }
        let len = self.len() as usize;
        let draws = Vec::from_iter((0..count).map(|at| (on.random_below(len), at)));
        self.pick_in_one_pass(on, draws)
    }

    /// Returns `count` distinct random elements, or all elements if there are fewer.
    pub(crate) fn pick_different(&self, on: &mut Evaluation<'_>, count: u64) -> Result<Vec<Entry>> {
        if count >= self.len() {
            return Ok(self.all(on)?.into_entries().collect());
        }
        let (len, count) = (self.len() as usize, count as usize);
        on.hold(count * size_of::<Entry>())?;
        on.spend(count as u64, 0)?;
        if !self.picks_separately(on, count) {
            // A Fisher-Yates shuffle that stores only the indexes that have moved.
            let mut moved = BTreeMap::new();
            let draws = (0..count).map(|at| {
                let (other, displaced) = (
                    at + on.random_below(len - at),
                    moved.remove(&at).unwrap_or(at),
                );
                match other == at {
                    true => (displaced, at),
                    false => (moved.insert(other, displaced).unwrap_or(other), at),
                }
            });
            let draws = draws.collect();
            return self.pick_in_one_pass(on, draws);
        }
        let (mut picked, mut seen) = (Vec::new(), BTreeSet::new());
        while picked.len() < count {
            picked.extend(
                self.pick(on)?
                    .filter(|(name, _)| count == 1 || seen.insert(name.clone())),
            );
        }
        Ok(picked)
    }

    /// Returns the elements with the drawn indexes. Each draw is an index in the collection and a
    /// position in the result.
    fn pick_in_one_pass(
        &self,
        on: &Evaluation<'_>,
        mut draws: Vec<(usize, usize)>,
    ) -> Result<Vec<Entry>> {
        if let Parts::Packed(parts) = &self.parts {
            return Ok(draws
                .iter()
                .map(|&(at, _)| (parts.name(at), parts.value(at)))
                .collect());
        } else if draws.is_empty() {
            return Ok(Vec::new());
        }
        draws.sort_unstable();
        let mut picked = vec![Entry::default(); draws.len()];
        let (mut pending, mut index) = (draws.chunk_by(|a, b| a.0 == b.0).peekable(), 0);
        self.visit_unordered(on, |name, value| {
            if let Some(same) = pending.next_if(|same| same[0].0 == index) {
                let entry = owned(on, (name, value))?;
                same.iter().for_each(|(_, at)| picked[*at] = entry.clone());
            }
            index += 1;
            Ok(pending.peek().is_some())
        })?;
        if pending.peek().is_some() {
            let text = "a collection has fewer elements than its metadata record says";
            return Err(ReadError(text.to_owned()).into());
        }
        Ok(picked)
    }
}

/// Copies an element, and charges its memory.
fn owned(on: &Evaluation<'_>, (name, value): EntryRef<'_>) -> Result<Entry> {
    on.hold(name.len() + value.len())?;
    Ok((Bytes::copy_from_slice(name), Bytes::copy_from_slice(value)))
}
