//! ZUNION, ZINTER, ZDIFF and their variants, which combine sorted sets and sets.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_resp::{CommandError, Reply, integer};

use super::sorted_ranges::store;
use super::sorted_sets::members_reply;
use crate::Evaluation;
use crate::encoding::head::Type;
use crate::encoding::score::{self, encode};
use crate::error::{Result, WRONG_TYPE, reject};
use crate::values::members::Members;
use crate::values::sorted_set::{Scored, score_of};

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
    Ok(Reply::count(query.members(on)?.len().min(query.max_count)))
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
    members: Vec<Scored>,
    weight: f64,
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
    let mut members = query.members(on)?;
    members.sort_by_cached_key(|(member, score)| (encode(*score), member.clone()));
    Ok(members_reply(members, query.with_scores))
}

fn stored(on: &mut Evaluation<'_>, args: &[Bytes], command: &str, how: How) -> Result<Reply> {
    let query = Query::parse(on, &args[2..], command, how, Form::Stored)?;
    let members = query.members(on)?;
    store(on, &args[1], members)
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

    /// Returns the members of the result, not ordered by score.
    fn members(&self, on: &Evaluation<'_>) -> Result<Vec<Scored>> {
        if self.how == How::Difference {
            let (first, others) = self.sources.split_first().expect("there is a key");
            let others = others.iter().flat_map(|source| &source.members);
            let others: BTreeMap<_, _> = others.map(|(member, score)| (member, score)).collect();
            let rest = first.members.iter();
            let rest = rest.filter(|(member, _)| !others.contains_key(member));
            return Ok(rest.cloned().collect());
        }
        let mut sources: Vec<&Source> = self.sources.iter().collect();
        sources.sort_by_key(|source| source.members.len());
        let mut combined: BTreeMap<&Bytes, (f64, usize)> = BTreeMap::new();
        for source in &sources {
            for (member, score) in &source.members {
                on.spend(1, member.len())?;
                let weighted = source.weight * score;
                // Redis passes a NaN on to the aggregate function of an intersection.
                let score = match self.how {
                    How::Intersection => weighted,
                    _ => a_number(weighted),
                };
                let merge = |current: &mut (f64, usize)| {
                    *current = (a_number((self.aggregate)(current.0, score)), current.1 + 1);
                };
                combined
                    .entry(member)
                    .and_modify(merge)
                    .or_insert((a_number(score), 1));
            }
        }
        let min_count = if self.how == How::Union {
            1
        } else {
            sources.len()
        };
        let selected = combined
            .into_iter()
            .filter(|(_, (_, times))| *times >= min_count);
        Ok(selected
            .map(|(member, (score, _))| (member.clone(), score))
            .collect())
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

/// Reads an input sorted set, or a set whose members all get the score 1.
fn source(on: &mut Evaluation<'_>, key: &Bytes) -> Result<Source> {
    let kind = on.head(key)?.map_or(Type::SortedSet, |head| head.kind);
    let members = match kind {
        Type::SortedSet | Type::Set => Members::open(on, key, kind)?.charged(on)?.all(on)?,
        _ => return reject(WRONG_TYPE),
    };
    let score = |value: Bytes| {
        if kind == Type::Set {
            1.0
        } else {
            score_of(value)
        }
    };
    let members = members
        .into_iter()
        .map(|(member, value)| (member, score(value)));
    Ok(Source {
        members: members.collect(),
        weight: 1.0,
    })
}
