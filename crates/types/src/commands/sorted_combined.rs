//! ZUNION, ZINTER, ZDIFF and their variants, which combine sorted sets and sets.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply, integer};

use super::reply_writer::ReplyWriter;
use super::sorted_ranges::store;
use crate::Evaluation;
use crate::encoding::entry_buffer::EntryBuffer;
use crate::encoding::head::Type;
use crate::encoding::score::{self, encode};
use crate::error::{Result, WRONG_TYPE, reject};
use crate::values::algebra::{Union, count_common, filter, find_matches};
use crate::values::members::Members;
use crate::values::sorted_set::score_of;

pub(super) fn zunion(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    reply_combined(on, args, "zunion", How::Union)
}

pub(super) fn zinter(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    reply_combined(on, args, "zinter", How::Intersection)
}

pub(super) fn zdiff(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    reply_combined(on, args, "zdiff", How::Difference)
}

pub(super) fn zunionstore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    stored(on, args, "zunionstore", How::Union)
}

pub(super) fn zinterstore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    stored(on, args, "zinterstore", How::Intersection)
}

pub(super) fn zdiffstore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    stored(on, args, "zdiffstore", How::Difference)
}

pub(super) fn zintercard(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let query = Query::parse(on, &args[1..], "zintercard", How::Intersection, Form::Count)?;
    let sets = query.sources.into_iter().map(|source| source.members);
    Ok(Reply::count(count_common(
        on,
        sets.collect(),
        query.max_count,
    )?))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum How {
    Union,
    Intersection,
    Difference,
}

/// How the result is used, which determines the accepted options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Shown,
    Stored,
    Count,
}

/// An input set and its weight.
struct Source {
    members: Members,
    weight: f64,
}

impl Source {
    /// Returns the weighted score of a member with this value. Those of a set have the score 1.
    fn score(&self, value: &[u8]) -> f64 {
        match self.members.kind {
            Type::Set => self.weight,
            _ => self.weight * score_of(value),
        }
    }
}

struct Query {
    how: How,
    sources: Vec<Source>,
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    max_count: usize,
}

fn reply_combined(
    on: &mut Evaluation<'_>,
    args: &[Bytes],
    command: &str,
    how: How,
) -> Result<Reply> {
    let query = Query::parse(on, &args[1..], command, how, Form::Shown)?;
    let mut reply = ReplyWriter::for_members(on, query.with_scores);
    let (names, scores) = query.combine(on)?;
    let mut order = Vec::from_iter(scores.iter().map(|score| encode(*score)).zip(0..));
    order.sort_unstable_by(|a, b| {
        a.0.cmp(&b.0)
            .then_with(|| names.get(a.1).0.cmp(names.get(b.1).0))
    });
    for (_, at) in order {
        reply.scored(names.get(at).0, scores[at])?;
    }
    Ok(reply.finish())
}

fn stored(on: &mut Evaluation<'_>, args: &[Bytes], command: &str, how: How) -> Result<Reply> {
    let query = Query::parse(on, &args[2..], command, how, Form::Stored)?;
    let (names, scores) = query.combine(on)?;
    let names = names.into_entries().map(|(name, _)| name);
    store(on, &args[1], names.zip(scores).collect())
}

impl Query {
    /// Parses the key count, the keys and the options.
    fn parse(
        on: &mut Evaluation<'_>,
        args: &[Bytes],
        command: &str,
        how: How,
        form: Form,
    ) -> Result<Query> {
        let keys = super::number(&args[0])?;
        if keys < 1 {
            return reject(format!(
                "ERR at least 1 input key is needed for '{command}' command"
            ));
        }
        let keys = usize::try_from(keys).unwrap_or(usize::MAX);
        let split = args[1..].split_at_checked(keys);
        let (keys, options) = split.ok_or(CommandError::Syntax)?;
        let sources = keys.iter().map(|key| source(on, key));
        let mut query = Query {
            how,
            sources: sources.collect::<Result<_>>()?,
            aggregate: |a, b| a + b,
            with_scores: false,
            max_count: usize::MAX,
        };
        query.read_options(options, form)?;
        Ok(query)
    }

    fn read_options(&mut self, mut options: &[Bytes], form: Form) -> Result<()> {
        let takes_weights = self.how != How::Difference && form != Form::Count;
        while let [option, rest @ ..] = options {
            options = rest;
            match (option.to_ascii_uppercase().as_slice(), rest) {
                (b"WEIGHTS", weights) if takes_weights && weights.len() >= self.sources.len() => {
                    let (weights, rest) = weights.split_at(self.sources.len());
                    for (source, weight) in self.sources.iter_mut().zip(weights) {
                        source.weight = match score::number(weight) {
                            Some(weight) => weight,
                            None => return reject("ERR weight value is not a float"),
                        };
                    }
                    options = rest;
                }
                (b"AGGREGATE", [name, rest @ ..]) if takes_weights => {
                    self.aggregate = aggregate(name)?;
                    options = rest;
                }
                (b"WITHSCORES", _) if form == Form::Shown => self.with_scores = true,
                (b"LIMIT", [max_count, rest @ ..]) if form == Form::Count => {
                    self.max_count = match integer::parse(max_count).map(usize::try_from) {
                        Some(Ok(0)) => usize::MAX,
                        Some(Ok(max_count)) => max_count,
                        _ => return reject("ERR LIMIT can't be negative"),
                    };
                    options = rest;
                }
                _ => return Err(CommandError::Syntax.into()),
            }
        }
        Ok(())
    }

    /// Returns the members of the result and their scores, not ordered by score.
    fn combine(mut self, on: &Evaluation<'_>) -> Result<(EntryBuffer, Vec<f64>)> {
        if self.how != How::Difference {
            self.sources.sort_by_key(|source| source.members.len());
        }
        match self.how {
            How::Union => self.union(on),
            How::Intersection => self.intersection(on),
            How::Difference => {
                let others = Vec::from_iter(self.sources.drain(1..).map(|source| source.members));
                let first = &self.sources[0];
                let mut rest = first.members.all(on)?;
                filter(on, &mut rest, &others, false)?;
                let scores = rest.iter().map(|(_, value)| first.score(value)).collect();
                Ok((rest, scores))
            }
        }
    }

    fn union(&self, on: &Evaluation<'_>) -> Result<(EntryBuffer, Vec<f64>)> {
        let sizes = self.sources.iter().map(|source| source.members.len());
        let (mut union, mut scores) = (Union::expecting(sizes.sum()), Vec::new());
        for source in &self.sources {
            source.members.visit_unordered(on, |member, value| {
                let score = a_number(source.score(value));
                match scores.get_mut(union.add(on, member)?) {
                    Some(current) => *current = a_number((self.aggregate)(*current, score)),
                    None => scores.push(score),
                }
                Ok(true)
            })?;
        }
        Ok((union.names, scores))
    }

    fn intersection(&self, on: &Evaluation<'_>) -> Result<(EntryBuffer, Vec<f64>)> {
        let smallest = &self.sources[0];
        let mut common = smallest.members.all(on)?;
        let mut scores = Vec::from_iter(
            common
                .iter()
                .map(|(_, value)| a_number(smallest.score(value))),
        );
        for source in &self.sources[1..] {
            let mut combined = vec![None; common.len()];
            find_matches(on, &common, &source.members, |at, value| {
                // Redis passes a NaN on to the aggregate function of an intersection.
                combined[at] = Some(a_number((self.aggregate)(scores[at], source.score(value))));
            })?;
            common.retain_at(|at| combined[at].is_some());
            scores = combined.into_iter().flatten().collect();
        }
        Ok((common, scores))
    }
}

fn aggregate(name: &[u8]) -> Result<fn(f64, f64) -> f64> {
    match name.to_ascii_uppercase().as_slice() {
        b"SUM" => Ok(|a, b| a + b),
        b"MIN" => Ok(f64::min),
        b"MAX" => Ok(f64::max),
        _ => Err(CommandError::Syntax.into()),
    }
}

/// Maps NaN to 0, as Redis does when infinities cancel out.
fn a_number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// Opens an input set or sorted set.
fn source(on: &mut Evaluation<'_>, key: &Bytes) -> Result<Source> {
    let kind = on.head(key)?.map_or(Type::SortedSet, |head| head.kind);
    let members = match kind {
        Type::SortedSet | Type::Set => Members::open(on, key, kind)?.charged(on)?,
        _ => return reject(WRONG_TYPE),
    };
    Ok(Source {
        members,
        weight: 1.0,
    })
}
