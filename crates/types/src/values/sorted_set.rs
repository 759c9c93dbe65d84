//! Sorted sets, accessible by member and in score order.
//!
//! A packed set is sorted on demand. A large set maintains a [`Ranking`].

use bytes::{Buf, BufMut, Bytes};

use crate::encoding::head::{Ends, Split, Type};
use crate::encoding::score::{decode, encode};
use crate::error::Result;
use crate::store::key_layout::joined;
use crate::values::members::{Members, Parts};
use crate::values::rank::ranking::{Ranking, Window, is_at_an_end};
use crate::{Entry, Evaluation};

/// A member and its score.
pub(crate) type Scored = (Bytes, f64);

/// A sorted set opened for reading or writing. Empty if the key does not exist.
pub(crate) struct SortedSet {
    pub(crate) members: Members,
}

impl SortedSet {
    pub(crate) fn open(on: &mut Evaluation<'_>, key: &Bytes) -> Result<SortedSet> {
        let members = Members::open(on, key, Type::SortedSet)?;
        Ok(SortedSet { members })
    }

    /// Deletes `key`, whatever its type, and returns an empty set to replace it.
    pub(crate) fn replacing(on: &mut Evaluation<'_>, key: &Bytes) -> Result<SortedSet> {
        let members = Members::replacing(on, key, Type::SortedSet)?;
        Ok(SortedSet { members })
    }

    pub(crate) fn save(mut self, on: &mut Evaluation<'_>) -> Result<()> {
        self.members.split_if_large(on);
        self.begin_ranking(on)?;
        self.members.save(on);
        Ok(())
    }

    pub(crate) fn len(&self) -> u64 {
        self.members.len()
    }

    pub(crate) fn score(&self, on: &Evaluation<'_>, member: &[u8]) -> Result<Option<f64>> {
        Ok(self.members.get(on, member)?.map(score_of))
    }

    /// Like `score`, but caches the lookup for a following `put` of the same member.
    pub(crate) fn look(&mut self, on: &Evaluation<'_>, member: &[u8]) -> Result<Option<f64>> {
        self.members.look(on, member, |value| score_of(value))
    }

    /// Adds a member or updates its score.
    pub(crate) fn put(
        &mut self,
        on: &mut Evaluation<'_>,
        member: &Bytes,
        score: f64,
    ) -> Result<()> {
        let value = encode(score).to_be_bytes();
        let current = on.changes.join(&[&value]);
        let before = self.members.put(on, member, current)?;
        if before.as_deref() == Some(&value[..]) || self.begin_ranking(on)? {
            return Ok(());
        }
        let Some((ranking, split)) = self.ranking(on) else {
            return Ok(());
        };
        let rank = joined(&[&value, member]);
        let mut moves_an_end = false;
        if let Some(before) = before {
            let old = joined(&[&before, member]);
            moves_an_end = is_at_an_end(split, &old);
            // Insert first. If the member stays at its end of the set, the removal then need not
            // search for the next one among the tombstones of its earlier scores.
            split.count += 1;
            ranking.insert(on, split, &rank)?;
            split.count -= 1;
            ranking.remove(on, split, &old)?;
        } else {
            ranking.insert(on, split, &rank)?;
        }
        if moves_an_end || is_at_an_end(split, &rank) {
            self.members.note_change();
        }
        Ok(())
    }

    /// Deletes a member. Returns whether it existed.
    pub(crate) fn delete(&mut self, on: &mut Evaluation<'_>, member: &[u8]) -> Result<bool> {
        let Some(score) = self.members.delete(on, member)? else {
            return Ok(false);
        };
        if let Some((ranking, split)) = self.ranking(on) {
            ranking.remove(on, split, &joined(&[&score, member]))?;
        }
        Ok(true)
    }

    /// Deletes the members in a half-open range of rank keys, and returns their number.
    pub(crate) fn delete_range(
        &mut self,
        on: &mut Evaluation<'_>,
        range: (&[u8], &[u8]),
    ) -> Result<u64> {
        let max_count = match self.members.parts {
            Parts::Split(_) if on.should_hide(self.len()) => on.context.limits.inline_deletes + 1,
            _ => u64::MAX,
        };
        let members = self.read(
            on,
            range,
            Window {
                max_count,
                ..Window::ALL
            },
        )?;
        if on.should_hide(members.len() as u64)
            && let Some((ranking, split)) = self.ranking(on)
        {
            let count = ranking.hide(on, split, range)?;
            self.members.note_change();
            return Ok(count);
        }
        for (member, _) in &members {
            self.delete(on, member)?;
        }
        Ok(members.len() as u64)
    }

    /// Returns the members in a half-open range of rank keys that `window` selects.
    pub(crate) fn read(
        &self,
        on: &Evaluation<'_>,
        range: (&[u8], &[u8]),
        window: Window,
    ) -> Result<Vec<Scored>> {
        let ranks = match &self.members.parts {
            Parts::Split(split) => {
                Ranking::new(on, &self.members.key, split).read(on, split, range, window)?
            }
            Parts::Packed(parts) => {
                let mut ranks = sorted(parts);
                ranks.retain(|rank| range.0 <= &rank[..] && &rank[..] < range.1);
                if window.is_reverse {
                    ranks.reverse();
                }
                cut(ranks, window.skip, window.max_count)
            }
        };
        Ok(ranks.into_iter().map(scored).collect())
    }

    /// Returns the number of members below `rank`.
    pub(crate) fn below(&self, on: &Evaluation<'_>, rank: &[u8]) -> Result<u64> {
        match &self.members.parts {
            Parts::Split(split) => {
                Ranking::new(on, &self.members.key, split).below(on, split, rank)
            }
            Parts::Packed(parts) => {
                let ranks = sorted(parts);
                Ok(ranks.partition_point(|other| &other[..] < rank) as u64)
            }
        }
    }

    /// Returns a limited number of members in ascending score order, starting at an index.
    pub(crate) fn at(
        &self,
        on: &Evaluation<'_>,
        index: u64,
        max_count: u64,
    ) -> Result<Vec<Scored>> {
        let ranks = match &self.members.parts {
            Parts::Split(split) => {
                Ranking::new(on, &self.members.key, split).at(on, split, index, max_count)?
            }
            Parts::Packed(parts) => cut(sorted(parts), index, max_count),
        };
        Ok(ranks.into_iter().map(scored).collect())
    }

    /// Returns the score index, or `None` for a packed set.
    fn ranking(&mut self, on: &Evaluation<'_>) -> Option<(Ranking, &mut Split)> {
        match &mut self.members.parts {
            Parts::Split(split) => Some((Ranking::new(on, &self.members.key, split), split)),
            Parts::Packed(_) => None,
        }
    }

    /// Builds the score index if the set has just been split. Returns whether it did.
    fn begin_ranking(&mut self, on: &mut Evaluation<'_>) -> Result<bool> {
        match &self.members.parts {
            Parts::Split(split) if split.ends == Ends::None => {}
            _ => return Ok(false),
        }
        let ranks = sorted(&self.members.all(on)?);
        if let Some((ranking, split)) = self.ranking(on) {
            ranking.begin(on, split, ranks);
        }
        self.members.note_change();
        Ok(true)
    }
}

/// Returns the key by which members are ordered: the encoded score, then the name.
pub(crate) fn rank_key(score: &[u8], member: &[u8]) -> Bytes {
    let mut rank = Vec::with_capacity(score.len() + member.len());
    rank.put_slice(score);
    rank.put_slice(member);
    rank.into()
}

fn sorted(parts: &[Entry]) -> Vec<Bytes> {
    let ranks = parts.iter().map(|(member, score)| rank_key(score, member));
    let mut ranks: Vec<_> = ranks.collect();
    ranks.sort();
    ranks
}

fn cut(ranks: Vec<Bytes>, skip: u64, max_count: u64) -> Vec<Bytes> {
    let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    ranks
        .into_iter()
        .skip(size(skip))
        .take(size(max_count))
        .collect()
}

fn scored(mut rank: Bytes) -> Scored {
    let score = decode(rank.get_u64());
    (rank, score)
}

pub(crate) fn score_of(mut value: impl Buf) -> f64 {
    decode(value.try_get_u64().unwrap_or_default())
}
