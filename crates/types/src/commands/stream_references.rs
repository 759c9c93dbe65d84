//! Deletes entries with regard to consumer groups: XDELEX, XACKDEL, and trimming with DELREF or ACKED.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply, integer};

use super::streams::ids_of;
use crate::command::Keys::First;
use crate::error::{Result, reject};
use crate::values::consumers::Group;
use crate::values::stream::{Id, Stream};
use crate::{Evaluation, Order, Spec};

pub(super) const COMMANDS: &[Spec] = &[Spec::writes("rkv.xdelex", -5, First(1), replay)];

// The replies for one ID.
const NOT_FOUND: Reply = Reply::Integer(-1);
const DELETED: Reply = Reply::Integer(1);
const STILL_NEEDED: Reply = Reply::Integer(2);

/// The number of IDs that trimming with ACKED reads at a time.
const PAGE_ENTRIES: usize = 64;

/// The policy for an entry that a consumer group still refers to.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum References {
    /// KEEPREF: the entry is deleted, and stays pending.
    Keep,
    /// DELREF: the entry is deleted, and is no longer pending.
    Delete,
    /// ACKED: the entry stays.
    Respect,
}

impl References {
    pub(super) fn parse(word: &[u8]) -> Option<References> {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        match () {
            () if is("KEEPREF") => Some(References::Keep),
            () if is("DELREF") => Some(References::Delete),
            () if is("ACKED") => Some(References::Respect),
            () => None,
        }
    }
}

pub(super) fn xdelex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let stream = Stream::open(on, &args[1])?;
    delete(on, stream, None, parse(&args[2..])?)
}

pub(super) fn xackdel(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let stream = Stream::open(on, &args[1])?;
    delete(on, stream, Some(&args[2]), parse(&args[3..])?)
}

/// `RKV.XDELEX key KEEPREF|DELREF|ACKED (ANY | GROUP name) id...`: the form of XDELEX and XACKDEL that
/// an import sends, because earlier versions know no other.
fn replay(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let references = References::parse(&args[2]).ok_or(CommandError::Syntax)?;
    let (acknowledger, ids) = match &args[3..] {
        [word, ids @ ..] if word == "ANY" => (None, ids),
        [word, name, ids @ ..] if word == "GROUP" => (Some(name), ids),
        _ => return Err(CommandError::Syntax.into()),
    };
    let stream = Stream::open(on, &args[1])?;
    delete(on, stream, acknowledger, (references, ids)).map(|_| Reply::OK)
}

/// Parses a policy and `IDS count id...`, in any order.
fn parse(mut options: &[Bytes]) -> Result<(References, &[Bytes])> {
    let (mut references, mut ids) = (None, None);
    while let [option, tail @ ..] = options {
        options = match tail {
            [length, tail @ ..] if option.eq_ignore_ascii_case(b"IDS") => {
                let Some(Ok(length @ 1..)) = integer::parse(length).map(usize::try_from) else {
                    return reject("ERR Number of IDs must be a positive integer");
                };
                let Some((listed, tail)) = tail.split_at_checked(length) else {
                    return reject("ERR The `numids` parameter must match the number of arguments");
                };
                ids = Some(listed);
                tail
            }
            _ if references.is_none() => {
                references = Some(References::parse(option).ok_or(CommandError::Syntax)?);
                tail
            }
            _ => return Err(CommandError::Syntax.into()),
        };
    }
    Ok((
        references.unwrap_or(References::Keep),
        ids.ok_or(CommandError::Syntax)?,
    ))
}

/// Deletes entries. With an `acknowledger`, it considers only that group's pending entries, and
/// acknowledges them first.
fn delete(
    on: &mut Evaluation<'_>,
    stream: Option<Stream>,
    acknowledger: Option<&Bytes>,
    (references, ids): (References, &[Bytes]),
) -> Result<Reply> {
    let none_found = || Ok(Reply::Array(vec![NOT_FOUND; ids.len()]));
    let Some(mut stream) = stream else {
        return none_found();
    };
    let mut groups = match (references, acknowledger) {
        (References::Keep, None) => Vec::new(),
        (References::Keep, Some(name)) => Vec::from_iter(Group::open(on, &stream, name)?),
        _ => Group::all(on, &stream)?,
    };
    let own = groups.iter().position(|it| Some(&it.name) == acknowledger);
    if acknowledger.is_some() && own.is_none() {
        return none_found();
    }
    let pending_before = Vec::from_iter(groups.iter().map(|it| it.pending));
    let (count_before, mut replies) = (stream.count, Vec::with_capacity(ids.len()));
    for id in ids_of(ids)? {
        if let Some(own) = own
            && !groups[own].acknowledge(on, &stream, id)?
        {
            replies.push(NOT_FOUND);
            continue;
        }
        if references == References::Delete {
            on.spend(groups.len() as u64, 0)?;
            for group in &mut groups {
                group.acknowledge(on, &stream, id)?;
            }
        }
        if references == References::Respect && is_needed(on, &stream, &groups, id)? {
            replies.push(STILL_NEEDED);
        } else if stream.delete(on, id)? || own.is_some() {
            replies.push(DELETED);
        } else {
            replies.push(NOT_FOUND);
        }
    }
    for (group, pending) in groups.iter().zip(pending_before) {
        if group.pending != pending {
            group.save(on, &stream);
        }
    }
    if stream.count != count_before {
        stream.save(on);
    }
    Ok(Reply::Array(replies))
}

/// Returns whether a group has yet to read or to acknowledge `id`.
fn is_needed(on: &Evaluation<'_>, stream: &Stream, groups: &[Group], id: Id) -> Result<bool> {
    on.spend(groups.len() as u64, 0)?;
    for group in groups {
        if group.last < id || group.get(on, stream, id)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the oldest `count` entries, which must exist, and acknowledges them for all groups.
pub(super) fn trim_with_references(
    on: &mut Evaluation<'_>,
    stream: &mut Stream,
    count: u64,
) -> Result<u64> {
    let last = count.checked_sub(1).map(|index| stream.id_at(on, index));
    let Some(last) = last.transpose()?.flatten() else {
        return Ok(0);
    };
    for mut group in Group::all(on, stream)? {
        let pending_before = group.pending;
        for (id, _) in group.pending_of(on, stream, (stream.first(), last), usize::MAX, None)? {
            if on.briefly(|| stream.get(on, id))?.is_some() {
                group.acknowledge(on, stream, id)?;
            }
        }
        if group.pending != pending_before {
            group.save(on, stream);
        }
    }
    stream.trim(on, count, last.checked_add(1)).map(|()| count)
}

/// Deletes the oldest `max_count` of the entries up to `last` that no group needs. Returns their number.
///
/// Invariant: an entry stays unless every group has read it and none has it pending.
pub(super) fn trim_acknowledged(
    on: &mut Evaluation<'_>,
    stream: &mut Stream,
    last: Id,
    max_count: u64,
) -> Result<u64> {
    if max_count == 0 {
        return Ok(0);
    }
    let groups = Group::all(on, stream)?;
    let last = groups.iter().map(|it| it.last).fold(last, Id::min);
    // The entries before the first pending one are deleted as a range.
    let mut end = last.saturating_add(1);
    for group in &groups {
        let first = group.pending_of(on, stream, (stream.first(), end), 1, None)?;
        end = first.first().map_or(end, |(id, _)| *id);
    }
    let mut count = stream.count_below(on, end, max_count)?;
    stream.trim(on, count, (count < max_count).then_some(end))?;
    let mut next = Some(end);
    while let Some(from) = next.filter(|_| count < max_count) {
        let mut ids = Vec::new();
        stream.visit(on, (from, last), Order::Ascending, PAGE_ENTRIES, |id, _| {
            ids.push(id);
            Ok(())
        })?;
        next = ids.get(PAGE_ENTRIES - 1).and_then(|id| id.checked_add(1));
        for id in ids {
            if count < max_count && !is_needed(on, stream, &groups, id)? {
                stream.trim_entry(on, id)?;
                count += 1;
            }
        }
    }
    Ok(count)
}
