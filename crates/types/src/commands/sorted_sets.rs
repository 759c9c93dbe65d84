//! Sorted set commands that work on individual members, such as ZADD, ZSCORE and ZPOPMIN.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply};
use smallvec::SmallVec;

use super::random::{self, Count};
use super::scan::scan;
use super::{first_of, positive};
use crate::Evaluation;
use crate::encoding::head::Type;
use crate::encoding::score;
use crate::error::{Result, reject};
use crate::values::rank::blocks::END;
use crate::values::rank::ranking::Window;
use crate::values::sorted_set::{Scored, SortedSet, score_of};

pub(super) fn zadd_command(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zadd(on, args, false)
}

pub(super) fn zincrby(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zadd(on, args, true)
}

pub(super) fn zscore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let score = SortedSet::open(on, &args[1])?.score(on, &args[2])?;
    Ok(score.map_or(Reply::Null, Reply::Double))
}

pub(super) fn zcard(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    Ok(Reply::count(SortedSet::open(on, &args[1])?.len()))
}

pub(super) fn zpopmin(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zpop(on, args, false)
}

pub(super) fn zpopmax(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zpop(on, args, true)
}

pub(super) fn zscan(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    scan(on, args, Type::SortedSet)
}

/// Returns a reply of member-score pairs.
pub(super) fn scored(members: Vec<Scored>) -> Reply {
    let pair = |(member, score)| (Reply::Bulk(member), Reply::Double(score));
    Reply::Pairs(members.into_iter().map(pair).collect())
}

/// The options of ZADD.
#[derive(Default)]
struct Options {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    incr: bool,
}

impl Options {
    /// Parses the leading options, and returns them with the score-member pairs.
    fn parse(args: &[Bytes], incr: bool) -> Result<(Options, &[[Bytes; 2]])> {
        let mut options = Options {
            incr,
            ..Options::default()
        };
        let mut rest = args;
        while let [option, tail @ ..] = rest
            && option.first().is_some_and(u8::is_ascii_alphabetic)
        {
            let flag = match option.to_ascii_uppercase().as_slice() {
                b"NX" => &mut options.nx,
                b"XX" => &mut options.xx,
                b"GT" => &mut options.gt,
                b"LT" => &mut options.lt,
                b"CH" => &mut options.ch,
                b"INCR" => &mut options.incr,
                _ => break,
            };
            *flag = true;
            rest = tail;
        }
        let Options { nx, xx, gt, lt, .. } = options;
        match rest.as_chunks() {
            ([], _) | (_, [_, ..]) => Err(CommandError::Syntax.into()),
            _ if nx && xx => reject("ERR XX and NX options at the same time are not compatible"),
            _ if (nx && (gt || lt)) || (gt && lt) => {
                reject("ERR GT, LT, and/or NX options at the same time are not compatible")
            }
            ([_, _, ..], _) if options.incr => {
                reject("ERR INCR option supports a single increment-element pair")
            }
            (pairs, _) => Ok((options, pairs)),
        }
    }

    /// Returns the score to store for a member, or `None` if the options prevent the update.
    fn next(&self, before: Option<f64>, score: f64) -> Result<Option<f64>> {
        let Some(before) = before else {
            return Ok((!self.xx).then_some(score));
        };
        if self.nx {
            return Ok(None);
        }
        let score = if self.incr { before + score } else { score };
        if score.is_nan() {
            return reject("ERR resulting score is not a number (NaN)");
        }
        let is_rejected = (self.gt && score <= before) || (self.lt && score >= before);
        Ok((!is_rejected).then_some(score))
    }
}

pub(super) fn zadd(on: &mut Evaluation<'_>, args: &[Bytes], incr: bool) -> Result<Reply> {
    let (options, pairs) = Options::parse(&args[2..], incr)?;
    let mut scores = SmallVec::<[_; 4]>::with_capacity(pairs.len());
    for [score, member] in pairs {
        scores.push((score::parse(score)?, member));
    }
    let mut set = SortedSet::open(on, &args[1])?;
    let (mut added, mut updated, mut last) = (0, 0, None);
    for (score, member) in scores {
        let before = set.look(on, member)?;
        last = options.next(before, score)?;
        if let Some(score) = last {
            set.put(on, member, score)?;
            added += i64::from(before.is_none());
            updated += i64::from(before.is_some_and(|before| before != score));
        }
    }
    if added + updated > 0 {
        set.save(on)?;
    }
    Ok(match options.incr {
        true => last.map_or(Reply::Null, Reply::Double),
        false if options.ch => Reply::Integer(added + updated),
        false => Reply::Integer(added),
    })
}

pub(super) fn zmscore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let set = SortedSet::open(on, &args[1])?;
    let mut scores = Vec::with_capacity(args.len() - 2);
    for member in &args[2..] {
        let score = set.score(on, member)?;
        scores.push(score.map_or(Reply::Null, Reply::Double));
    }
    Ok(Reply::Array(scores))
}

pub(super) fn zrem(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut set = SortedSet::open(on, &args[1])?;
    let mut removed = 0;
    for member in &args[2..] {
        removed += i64::from(set.delete(on, member)?);
    }
    set.save(on)?;
    Ok(Reply::Integer(removed))
}

/// Pops the members with the lowest or highest scores, and saves the set.
pub(super) fn pop(
    on: &mut Evaluation<'_>,
    mut set: SortedSet,
    max_count: u64,
    is_max: bool,
) -> Result<Vec<Scored>> {
    let window = Window {
        skip: 0,
        max_count: max_count.min(set.len()),
        is_reverse: is_max,
    };
    let popped = set.read(on, (&[], END), window)?;
    set.delete_consecutive(on, &popped)?;
    set.save(on)?;
    Ok(popped)
}

fn zpop(on: &mut Evaluation<'_>, args: &[Bytes], is_max: bool) -> Result<Reply> {
    let max_count = match &args[2..] {
        [] => None,
        [max_count] => Some(positive(max_count)?),
        _ => return Err(CommandError::Syntax.into()),
    };
    let set = SortedSet::open(on, &args[1])?;
    let mut popped = pop(on, set, max_count.unwrap_or(1), is_max)?;
    Ok(match (max_count, popped.pop()) {
        (_, None) => Reply::EMPTY,
        (None, Some((member, score))) => {
            Reply::Array(vec![Reply::Bulk(member), Reply::Double(score)])
        }
        (Some(_), Some(last)) => {
            popped.push(last);
            scored(popped)
        }
    })
}

pub(super) fn zmpop(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (keys, is_max, max_count) = first_of(&args[1..], ["MIN", "MAX"])?;
    for key in keys {
        let set = SortedSet::open(on, key)?;
        if set.len() > 0 {
            let pair =
                |(member, score)| Reply::Array(vec![Reply::Bulk(member), Reply::Double(score)]);
            let popped = pop(on, set, max_count, is_max)?;
            let popped = Reply::Array(popped.into_iter().map(pair).collect());
            return Ok(Reply::Array(vec![Reply::Bulk(key.clone()), popped]));
        }
    }
    Ok(Reply::NullArray)
}

pub(super) fn zrandmember(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(requested) = args.get(2) else {
        let picked = SortedSet::open(on, &args[1])?.members.pick(on)?;
        return Ok(picked.map_or(Reply::Null, |(member, _)| Reply::Bulk(member)));
    };
    let requested = Count::parse(requested)?;
    let with_scores = random::with(&args[3..], "WITHSCORES", requested)?;
    let set = SortedSet::open(on, &args[1])?;
    let picked = requested.pick(&set.members, on)?.into_iter();
    Ok(match with_scores {
        true => scored(
            picked
                .map(|(member, score)| (member, score_of(score)))
                .collect(),
        ),
        false => Reply::bulks(picked.map(|(member, _)| member)),
    })
}
