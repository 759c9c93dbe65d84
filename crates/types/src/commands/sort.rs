//! SORT and SORT_RO: sort a list, set or sorted set, optionally by the values of other keys.

use std::cmp::Ordering;

use bytes::{BufMut, Bytes, BytesMut};
use rkv_resp::{CommandError, Reply};

use super::number;
use crate::Evaluation;
use crate::encoding::head::Type;
use crate::encoding::score;
use crate::error::{Result, WRONG_TYPE, reject};
use crate::store::budget::ELEMENT_BYTES;
use crate::values::list::{End, List};
use crate::values::members::Members;
use crate::values::sorted_set::SortedSet;

pub(super) fn sort(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    execute(on, args, true)
}

pub(super) fn sort_ro(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    execute(on, args, false)
}

fn execute(on: &mut Evaluation<'_>, args: &[Bytes], may_store: bool) -> Result<Reply> {
    let query = Query::parse(&args[2..], may_store)?;
    let results = query.run(on, &args[1])?;
    let to_reply = |result: Option<Bytes>| result.map_or(Reply::Null, Reply::Bulk);
    match &query.store {
        Some(key) => store(on, key, results),
        None => Ok(Reply::Array(results.into_iter().map(to_reply).collect())),
    }
}

/// The options of SORT.
#[derive(Default)]
struct Query {
    by: Option<Pattern>,
    /// BY has no `*`, so the elements keep their order.
    is_unsorted: bool,
    get: Vec<Pattern>,
    limit: Option<(i64, i64)>,
    is_alpha: bool,
    is_reverse: bool,
    store: Option<Bytes>,
}

/// A BY or GET pattern, such as `weight_*` or `user_*->age`.
enum Pattern {
    /// `#`: the element itself.
    Element,
    /// A pattern without `*`, which refers to no key.
    Nothing,
    Key {
        before: Bytes,
        suffix: Bytes,
        field: Option<Bytes>,
    },
}

/// The sort key of an element.
enum Weight {
    Number(f64),
    Text(Option<Bytes>),
}

impl Query {
    fn parse(mut args: &[Bytes], may_store: bool) -> Result<Query> {
        let mut query = Query::default();
        while let [option, rest @ ..] = args {
            args = rest;
            match (option.to_ascii_uppercase().as_slice(), rest) {
                (b"ASC", _) => query.is_reverse = false,
                (b"DESC", _) => query.is_reverse = true,
                (b"ALPHA", _) => query.is_alpha = true,
                (b"LIMIT", [skip, max_count, rest @ ..]) => {
                    query.limit = Some((number(skip)?, number(max_count)?));
                    args = rest;
                }
                (b"STORE", [key, rest @ ..]) if may_store => {
                    query.store = Some(key.clone());
                    args = rest;
                }
                (b"BY", [pattern, rest @ ..]) => {
                    query.is_unsorted |= !pattern.contains(&b'*');
                    query.by = (!query.is_unsorted).then(|| Pattern::parse(pattern));
                    args = rest;
                }
                (b"GET", [pattern, rest @ ..]) => {
                    query.get.push(Pattern::parse(pattern));
                    args = rest;
                }
                _ => return Err(CommandError::Syntax.into()),
            }
        }
        Ok(query)
    }

    /// Returns the sorted elements, or the values of their GET patterns.
    fn run(&self, on: &mut Evaluation<'_>, key: &Bytes) -> Result<Vec<Option<Bytes>>> {
        let (kind, mut elements) = elements(on, key)?;
        // A set is unordered, but STORE and scripts need a deterministic order.
        let is_named =
            self.is_unsorted && kind == Type::Set && (self.store.is_some() || !on.is_for_client);
        if !self.is_unsorted || is_named {
            elements = self.sorted(on, elements, self.is_alpha || is_named)?;
        } else if self.is_reverse && kind != Type::Set {
            elements.reverse();
        }
        let (skip, max_count) = self.limit.unwrap_or((0, -1));
        let size = |number: i64| usize::try_from(number).ok();
        let elements = elements.into_iter().skip(size(skip).unwrap_or(0));
        let elements = elements.take(size(max_count).unwrap_or(usize::MAX));
        if self.get.is_empty() {
            return Ok(elements.map(Some).collect());
        }
        let mut results = Vec::new();
        for element in elements {
            on.hold(self.get.len() * ELEMENT_BYTES)?;
            for pattern in &self.get {
                results.push(pattern.read(on, &element)?);
            }
        }
        Ok(results)
    }

    fn sorted(
        &self,
        on: &mut Evaluation<'_>,
        elements: Vec<Bytes>,
        is_alpha: bool,
    ) -> Result<Vec<Bytes>> {
        let mut weighted = Vec::with_capacity(elements.len());
        for element in elements {
            let text = match &self.by {
                Some(by) => by.read(on, &element)?,
                None => Some(element.clone()),
            };
            let weight = match is_alpha {
                true => Weight::Text(text),
                false => Weight::Number(weight(text.as_deref())?),
            };
            weighted.push((weight, element));
        }
        let compare = |a: &(Weight, Bytes), b: &(Weight, Bytes)| match self.is_reverse {
            true => order(b, a),
            false => order(a, b),
        };
        // Different elements can tie only under BY with ALPHA, and then keep their order.
        if let Some((skip, count @ 0..)) = self.limit.filter(|_| !is_alpha || self.by.is_none())
            && let Ok(end) = usize::try_from(skip.max(0).saturating_add(count))
            && end < weighted.len()
        {
            weighted.select_nth_unstable_by(end, compare);
            weighted.truncate(end);
        }
        weighted.sort_by(compare);
        Ok(weighted.into_iter().map(|(_, element)| element).collect())
    }
}

impl Pattern {
    fn parse(text: &Bytes) -> Pattern {
        if text.as_ref() == b"#" {
            return Pattern::Element;
        }
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return Pattern::Nothing;
        };
        let suffix = text.slice(star + 1..);
        let arrow = suffix.windows(2).position(|two| two == b"->");
        // A `->` without a field name is part of the key.
        let arrow = arrow.filter(|arrow| suffix.len() > arrow + 2);
        Pattern::Key {
            before: text.slice(..star),
            field: arrow.map(|arrow| suffix.slice(arrow + 2..)),
            suffix: suffix.slice(..arrow.unwrap_or(suffix.len())),
        }
    }

    /// Looks up the pattern for `element`. Returns `None` if the key or field is missing or the key
    /// has another type.
    fn read(&self, on: &mut Evaluation<'_>, element: &Bytes) -> Result<Option<Bytes>> {
        let (before, suffix, field) = match self {
            Pattern::Element => return Ok(Some(element.clone())),
            Pattern::Nothing => return Ok(None),
            Pattern::Key {
                before,
                suffix,
                field,
            } => (before, suffix, field),
        };
        let mut key = BytesMut::with_capacity(before.len() + element.len() + suffix.len());
        for part in [before, element, suffix] {
            key.put_slice(part);
        }
        let key = key.freeze();
        on.spend(1, key.len())?;
        match (on.head(&key)?, field) {
            (Some(head), Some(field)) if head.kind == Type::Hash => {
                Members::open(on, &key, Type::Hash)?.get(on, field)
            }
            (Some(head), None) => on.value_of(&key, head),
            _ => Ok(None),
        }
    }
}

fn elements(on: &mut Evaluation<'_>, key: &Bytes) -> Result<(Type, Vec<Bytes>)> {
    let kind = match on.head(key)? {
        Some(head) => head.kind,
        None => return Ok((Type::List, Vec::new())),
    };
    let elements = match kind {
        Type::List => List::open(on, key)?.read(on, 0, u64::MAX)?,
        Type::Set => {
            let members = Members::open(on, key, Type::Set)?.all(on)?;
            members.into_entries().map(|(member, _)| member).collect()
        }
        Type::SortedSet => {
            let set = SortedSet::open(on, key)?;
            let members = set.at(on, 0, set.len())?;
            members.into_iter().map(|(member, _)| member).collect()
        }
        _ => return reject(WRONG_TYPE),
    };
    Ok((kind, elements))
}

/// Parses a numeric weight. A missing or empty value is 0, as with C's `strtod`.
fn weight(text: Option<&[u8]>) -> Result<f64> {
    match text {
        None | Some(b"") => Ok(0.0),
        Some(text) => {
            match score::number(text.trim_ascii_start()).filter(|it| !it.is_subnormal()) {
                Some(weight) => Ok(weight),
                None => reject("ERR One or more scores can't be converted into double"),
            }
        }
    }
}

/// Compares by weight. Equal numeric weights are ordered by element, for a deterministic result.
fn order(a: &(Weight, Bytes), b: &(Weight, Bytes)) -> Ordering {
    match (&a.0, &b.0) {
        (Weight::Number(x), Weight::Number(y)) => {
            let by_number = x.partial_cmp(y).expect("no weight is NaN");
            by_number.then_with(|| a.1.cmp(&b.1))
        }
        (Weight::Text(x), Weight::Text(y)) => x.cmp(y),
        _ => unreachable!("all weights have the same kind"),
    }
}

/// Replaces `key` with a list of the results and replies with its length. Missing values become
/// empty strings.
fn store(on: &mut Evaluation<'_>, key: &Bytes, results: Vec<Option<Bytes>>) -> Result<Reply> {
    on.delete_key(key)?;
    let mut list = List::open(on, key)?;
    for element in results {
        on.spend(1, 0)?;
        list.push(on, End::Right, &element.unwrap_or_default());
    }
    let length = list.len();
    list.save(on);
    Ok(Reply::count(length))
}
