//! Sorted set commands that work on rank, score or lexicographic ranges, such as ZRANGE and ZRANK.

pub(crate) mod shortlist;

use bytes::Bytes;
use rkv_resp::{CommandError, Reply};

use super::number;
use super::reply_writer::ReplyWriter;
use crate::Evaluation;
use crate::encoding::score::{self, encode};
use crate::error::{Result, reject};
use crate::store::changes::after;
use crate::values::rank::blocks::END;
use crate::values::rank::ranking::Window;
use crate::values::sorted_set::{MemberVisitor, Scored, SortedSet, collect, rank_key};

pub(super) fn zrange_command(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zrange(on, args, None, None)
}

pub(super) fn zrevrange(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zrange(on, args, Some(By::Rank), Some(true))
}

pub(super) fn zrangebyscore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zrange(on, args, Some(By::Score), Some(false))
}

pub(super) fn zrevrangebyscore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zrange(on, args, Some(By::Score), Some(true))
}

pub(super) fn zrangebylex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zrange(on, args, Some(By::Name), Some(false))
}

pub(super) fn zrevrangebylex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zrange(on, args, Some(By::Name), Some(true))
}

pub(super) fn zcount_command(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zcount(on, args, By::Score)
}

pub(super) fn zlexcount(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zcount(on, args, By::Name)
}

pub(super) fn zremrangebyrank(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zremrange(on, args, By::Rank)
}

pub(super) fn zremrangebyscore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zremrange(on, args, By::Score)
}

pub(super) fn zremrangebylex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zremrange(on, args, By::Name)
}

pub(super) fn zrank_command(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zrank(on, args, false)
}

pub(super) fn zrevrank(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zrank(on, args, true)
}

/// The kind of a range's bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

/// A range of a sorted set.
enum Range {
    /// An inclusive rank range. Negative ranks count from the end.
    Ranks(i64, i64),
    /// A half-open range of encoded scores.
    Scores(u64, u64),
    Names(Name, Name),
}

/// A bound of a lexicographic range. The names are assumed to ascend with the rank, as they do if
/// all members have the same score.
enum Name {
    Lowest,
    /// The boundary just before this name.
    From(Bytes),
    Highest,
}

impl Range {
    fn parse(by: By, min: &[u8], max: &[u8]) -> Result<Range> {
        match by {
            By::Rank => Ok(Range::Ranks(number(min)?, number(max)?)),
            By::Score => match (score_end(min, false), score_end(max, true)) {
                (Some(min), Some(max)) => Ok(Range::Scores(min, max)),
                _ => reject("ERR min or max is not a float"),
            },
            By::Name => match (Name::parse(min, false), Name::parse(max, true)) {
                (Some(min), Some(max)) => Ok(Range::Names(min, max)),
                _ => reject("ERR min or max not valid string range item"),
            },
        }
    }

    /// Returns the half-open range of rank keys. A rank range returns the whole key range.
    fn rank_keys(&self, on: &Evaluation<'_>, set: &SortedSet) -> Result<(Bytes, Bytes)> {
        match self {
            Range::Ranks(..) => Ok((Bytes::new(), Bytes::from_static(END))),
            Range::Scores(min, max) => {
                let bytes = |score: &u64| Bytes::copy_from_slice(&score.to_be_bytes());
                Ok((bytes(min), bytes(max)))
            }
            Range::Names(min, max) => {
                let score_at_end = |is_reverse| -> Result<f64> {
                    let window = Window {
                        is_reverse,
                        ..Window::FIRST
                    };
                    let end = set.read(on, (&[], END), window)?;
                    Ok(end.first().map_or(0.0, |(_, score)| *score))
                };
                let score = score_at_end(false)?;
                Ok(match score == score_at_end(true)? {
                    true => (min.rank_key(score), max.rank_key(score)),
                    false => (min.search(on, set)?, max.search(on, set)?),
                })
            }
        }
    }

    fn visit(
        &self,
        on: &Evaluation<'_>,
        set: &SortedSet,
        mut window: Window,
        visit: &mut MemberVisitor<'_>,
    ) -> Result<()> {
        if let Range::Ranks(first, last) = *self {
            let Some((first, last)) = super::index_range((first, last), set.len()) else {
                return Ok(());
            };
            (window.skip, window.max_count) = (first, last - first + 1);
        }
        let (from, to) = self.rank_keys(on, set)?;
        set.visit(on, (&from, &to), window, visit)
    }
}

/// Parses a score bound into the encoded inclusive start or exclusive end of a range.
fn score_end(text: &[u8], is_max: bool) -> Option<u64> {
    let (text, is_outside) = match text {
        [b'(', text @ ..] => (text, true),
        text => (text, false),
    };
    // As with C's `strtod`, an empty string is 0.
    let score = if text.is_empty() {
        0.0
    } else {
        score::saturating(text.trim_ascii_start())?
    };
    Some(encode(score) + u64::from(is_outside != is_max))
}

impl Name {
    fn parse(text: &[u8], is_max: bool) -> Option<Name> {
        match text {
            b"-" => Some(Name::Lowest),
            b"+" => Some(Name::Highest),
            [sign @ (b'(' | b'['), name @ ..] => {
                Some(Name::From(match (*sign == b'(') != is_max {
                    true => after(name),
                    false => Bytes::copy_from_slice(name),
                }))
            }
            _ => None,
        }
    }

    /// Returns the rank key of the bound among different scores, by a binary search.
    fn search(&self, on: &Evaluation<'_>, set: &SortedSet) -> Result<Bytes> {
        let Name::From(name) = self else {
            return Ok(self.rank_key(0.0));
        };
        let (mut low, mut high, mut bound) = (0, set.len(), Bytes::from_static(END));
        while low < high {
            let middle = low + (high - low) / 2;
            let (member, score) = set.at(on, middle, 1)?.pop().unwrap_or_default();
            if member < *name {
                low = middle + 1;
            } else {
                (high, bound) = (middle, rank_key(&encode(score).to_be_bytes(), &member));
            }
        }
        Ok(bound)
    }

    /// Returns the rank key of the bound if all members have this score.
    fn rank_key(&self, score: f64) -> Bytes {
        match self {
            Name::Lowest => Bytes::new(),
            Name::From(name) => rank_key(&encode(score).to_be_bytes(), name),
            Name::Highest => Bytes::from_static(END),
        }
    }
}

/// The parsed arguments of the ZRANGE family, after the key.
struct Query {
    range: Range,
    window: Window,
    with_scores: bool,
}

impl Query {
    fn parse(
        args: &[Bytes],
        by: Option<By>,
        is_reverse: Option<bool>,
        is_stored: bool,
    ) -> Result<Query> {
        let (mut by, mut is_reverse, mut with_scores) = (by, is_reverse, false);
        let (mut offset, mut limit) = (0, -1);
        let mut rest = &args[2..];
        while let [option, tail @ ..] = rest {
            rest = tail;
            match (option.to_ascii_uppercase().as_slice(), tail) {
                (b"WITHSCORES", _) if !is_stored => with_scores = true,
                (b"LIMIT", [skip, max_count, tail @ ..]) => {
                    (offset, limit) = (number(skip)?, number(max_count)?);
                    rest = tail;
                }
                (b"REV", _) if is_reverse.is_none() => is_reverse = Some(true),
                (b"BYSCORE", _) if by.is_none() => by = Some(By::Score),
                (b"BYLEX", _) if by.is_none() => by = Some(By::Name),
                _ => return Err(CommandError::Syntax.into()),
            }
        }
        let (by, is_reverse) = (by.unwrap_or(By::Rank), is_reverse.unwrap_or(false));
        if limit != -1 && by == By::Rank {
            return reject(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            );
        } else if with_scores && by == By::Name {
            return reject("ERR syntax error, WITHSCORES not supported in combination with BYLEX");
        }
        let (min, max) = match is_reverse && by != By::Rank {
            true => (&args[1], &args[0]),
            false => (&args[0], &args[1]),
        };
        Ok(Query {
            range: Range::parse(by, min, max)?,
            window: Window {
                skip: u64::try_from(offset).unwrap_or(u64::MAX),
                max_count: u64::try_from(limit).unwrap_or(u64::MAX),
                is_reverse,
            },
            with_scores,
        })
    }
}

fn zrange(
    on: &mut Evaluation<'_>,
    args: &[Bytes],
    by: Option<By>,
    is_reverse: Option<bool>,
) -> Result<Reply> {
    let query = Query::parse(&args[2..], by, is_reverse, false)?;
    let set = SortedSet::open(on, &args[1])?;
    let mut reply = ReplyWriter::for_members(on, query.with_scores);
    query
        .range
        .visit(on, &set, query.window, &mut |member, score| {
            reply.scored(member, score)
        })?;
    Ok(reply.finish())
}

pub(super) fn zrangestore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let query = Query::parse(&args[3..], None, None, true)?;
    let source = SortedSet::open(on, &args[2])?;
    let members = collect(on, |visit| {
        query.range.visit(on, &source, query.window, visit)
    })?;
    store(on, &args[1], members)
}

/// Replaces `key` with a sorted set of distinct `members` and replies with its size.
pub(super) fn store(on: &mut Evaluation<'_>, key: &Bytes, members: Vec<Scored>) -> Result<Reply> {
    SortedSet::store(on, key, &members)?;
    Ok(Reply::count(members.len()))
}

fn zcount(on: &mut Evaluation<'_>, args: &[Bytes], by: By) -> Result<Reply> {
    let range = Range::parse(by, &args[2], &args[3])?;
    let set = SortedSet::open(on, &args[1])?;
    if set.len() == 0 {
        return Ok(Reply::Integer(0));
    }
    let (from, to) = range.rank_keys(on, &set)?;
    let below = set.below(on, &from)?;
    Ok(Reply::count(set.below(on, &to)?.saturating_sub(below)))
}

fn zremrange(on: &mut Evaluation<'_>, args: &[Bytes], by: By) -> Result<Reply> {
    let range = Range::parse(by, &args[2], &args[3])?;
    let mut set = SortedSet::open(on, &args[1])?;
    let (from, to) = match range {
        Range::Ranks(first, last) => {
            let Some((first, last)) = super::index_range((first, last), set.len()) else {
                return Ok(Reply::Integer(0));
            };
            (
                rank_key_at(on, &set, first)?,
                after(&rank_key_at(on, &set, last)?),
            )
        }
        _ => range.rank_keys(on, &set)?,
    };
    let removed = set.delete_range(on, (&from, &to))?;
    set.save(on)?;
    Ok(Reply::count(removed))
}

/// Returns the rank key of the member at an index, which must be in range.
fn rank_key_at(on: &Evaluation<'_>, set: &SortedSet, index: u64) -> Result<Bytes> {
    let (member, score) = set.at(on, index, 1)?.pop().unwrap_or_default();
    Ok(rank_key(&encode(score).to_be_bytes(), &member))
}

fn zrank(on: &mut Evaluation<'_>, args: &[Bytes], is_reverse: bool) -> Result<Reply> {
    let with_score = match &args[3..] {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"WITHSCORE") => true,
        [_] => return Err(CommandError::Syntax.into()),
        _ if is_reverse => return Err(CommandError::WrongArity("zrevrank").into()),
        _ => return Err(CommandError::WrongArity("zrank").into()),
    };
    let set = SortedSet::open(on, &args[1])?;
    let score = match set.score(on, &args[2])? {
        Some(score) => score,
        None if with_score => return Ok(Reply::NullArray),
        None => return Ok(Reply::Null),
    };
    let rank = rank_key(&encode(score).to_be_bytes(), &args[2]);
    let below = set.below(on, &rank)?;
    let rank = Reply::count(match is_reverse {
        true => set.len() - 1 - below,
        false => below,
    });
    Ok(match with_score {
        true => Reply::Array(vec![rank, Reply::Double(score)]),
        false => rank,
    })
}
