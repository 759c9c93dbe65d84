//! Sorted sets, accessible by member and in score order.
//!
//! A packed set is sorted on demand. A large set maintains a [`Ranking`].

use bytes::{Buf, BufMut, Bytes};

use crate::Evaluation;
use crate::encoding::head::{Ends, Split, Type};
use crate::encoding::score::{decode, encode};
use crate::error::Result;
use crate::store::key_layout::joined;
use crate::values::members::{Members, Parts};
use crate::values::rank::block_cache::score_of as encoded_score;
use crate::values::rank::blocks::END;
use crate::values::rank::ranking::{Ranking, Window, is_at_an_end};

/// A member and its score.
pub(crate) type Scored = (Bytes, f64);

/// Receives a member and its score. It must not read the table.
pub(crate) type MemberVisitor<'a> = dyn FnMut(&[u8], f64) -> Result<()> + 'a;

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

    /// Replaces `key`, whatever its type, with distinct members. Builds the score index in one pass.
    pub(crate) fn store(on: &mut Evaluation<'_>, key: &Bytes, members: &[Scored]) -> Result<()> {
        let mut set = SortedSet::replacing(on, key)?;
        for (member, score) in members {
            let score = on.changes.join(&[&encode(*score).to_be_bytes()]);
            set.members.put(on, member, score)?;
        }
        set.members.split_if_large(on);
        if let Some((ranking, split)) = set.ranking(on) {
            let ranks = members
                .iter()
                .map(|(member, score)| (encode(*score), &member[..]));
            ranking.begin(on, split, ranks.collect())?;
        }
        set.save(on)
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
        self.members.see(on, member, |value| score_of(value))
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
            ranking.replace(on, split, &old, &rank)?;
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

    /// Deletes the members that [`SortedSet::read`] has just returned.
    pub(crate) fn delete_consecutive(
        &mut self,
        on: &mut Evaluation<'_>,
        members: &[Scored],
    ) -> Result<()> {
        // Removing an end of the set takes a search for the new one, so the first member goes last.
        for (member, score) in members.iter().skip(1).chain(members.first()) {
            self.members.delete_existing(on, member)?;
            if let Some((ranking, split)) = self.ranking(on) {
                ranking.remove(on, split, &joined(&[&encode(*score).to_be_bytes(), member]))?;
            }
        }
        Ok(())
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
        self.delete_consecutive(on, &members)?;
        Ok(members.len() as u64)
    }

    /// Returns the members in a half-open range of rank keys that `window` selects.
    pub(crate) fn read(
        &self,
        on: &Evaluation<'_>,
        range: (&[u8], &[u8]),
        window: Window,
    ) -> Result<Vec<Scored>> {
        collect(on, |visit| self.visit(on, range, window, visit))
    }

    /// Like [`SortedSet::read`], without copying the members.
    pub(crate) fn visit(
        &self,
        on: &Evaluation<'_>,
        range: (&[u8], &[u8]),
        window: Window,
        visit: &mut MemberVisitor<'_>,
    ) -> Result<()> {
        let parts = match &self.members.parts {
            Parts::Packed(parts) => parts,
            Parts::Split(split) => {
                return Ranking::new(on, &self.members.key, split).select(
                    on,
                    split,
                    range,
                    window,
                    |rank| {
                        let (score, member) = decode_rank(rank);
                        visit(member, decode(score))
                    },
                );
            }
        };
        on.spend(parts.len() as u64 / 8, 0)?;
        let range = decode_rank(range.0)..decode_rank(range.1);
        let mut ranks = Vec::from_iter(parts.iter().map(rank_of));
        ranks.retain(|rank| range.contains(rank));
        let order = |a: &(u64, &[u8]), b: &(u64, &[u8])| {
            if window.is_reverse {
                b.cmp(a)
            } else {
                a.cmp(b)
            }
        };
        let end = window.skip.saturating_add(window.max_count);
        if end < ranks.len() as u64 {
            ranks.select_nth_unstable_by(end as usize, order);
            ranks.truncate(end as usize);
        }
        ranks.sort_unstable_by(order);
        let mut selected = ranks
            .into_iter()
            .skip(usize::try_from(window.skip).unwrap_or(usize::MAX));
        selected.try_for_each(|(score, member)| visit(member, decode(score)))
    }

    /// Returns the number of members below `rank`.
    pub(crate) fn below(&self, on: &Evaluation<'_>, rank: &[u8]) -> Result<u64> {
        match &self.members.parts {
            Parts::Split(split) => {
                Ranking::new(on, &self.members.key, split).below(on, split, rank)
            }
            Parts::Packed(parts) => {
                let rank = decode_rank(rank);
                Ok(parts.iter().filter(|entry| rank_of(*entry) < rank).count() as u64)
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
        let window = Window {
            skip: index,
            max_count,
            is_reverse: false,
        };
        self.read(on, (&[], END), window)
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
        let all = self.members.all(on)?;
        if let Some((ranking, split)) = self.ranking(on) {
            ranking.begin(on, split, all.iter().map(rank_of).collect())?;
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

/// Returns the encoded score and the name in a rank key or bound, which compare like the key.
#[inline]
fn decode_rank(rank: &[u8]) -> (u64, &[u8]) {
    (
        encoded_score(rank),
        rank.get(size_of::<u64>()..).unwrap_or_default(),
    )
}

/// Like [`decode_rank`], for a member and its stored score.
#[inline]
fn rank_of<'a>((member, score): (&'a [u8], &[u8])) -> (u64, &'a [u8]) {
    (encoded_score(score), member)
}

/// Returns copies of the members that `read` visits, and charges their memory.
pub(crate) fn collect(
    on: &Evaluation<'_>,
    read: impl FnOnce(&mut MemberVisitor<'_>) -> Result<()>,
) -> Result<Vec<Scored>> {
    let mut members = Vec::new();
    read(&mut |member, score| {
        on.hold_element(member.len())?;
        members.push((Bytes::copy_from_slice(member), score));
        Ok(())
    })?;
    Ok(members)
}

pub(crate) fn score_of(mut value: impl Buf) -> f64 {
    decode(value.try_get_u64().unwrap_or_default())
}
