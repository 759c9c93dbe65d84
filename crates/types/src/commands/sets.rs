//! Set commands.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply, integer};

use super::random::Count;
use super::reply_writer::{ReplyWriter, Shape};
use super::scan::scan;
use super::{counted_keys, positive};
use crate::Evaluation;
use crate::encoding::entry_buffer::EntryBuffer;
use crate::encoding::head::Type;
use crate::error::{Result, reject};
use crate::values::algebra::{Union, count_common, filter};
use crate::values::member_order::sort_leading_integers;
use crate::values::members::Members;

pub(super) fn smembers(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut reply = ReplyWriter::new(on, Shape::Set);
    open(on, &args[1])?.visit(on, |member, _| reply.bulk(member))?;
    Ok(reply.finish())
}

pub(super) fn sismember(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let is_member = open(on, &args[1])?.contains(on, &args[2])?;
    Ok(Reply::Integer(is_member.into()))
}

pub(super) fn scard(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    Ok(Reply::count(open(on, &args[1])?.len()))
}

pub(super) fn sinter(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let members = intersection(on, &args[1..])?;
    set_reply(on, &members)
}

pub(super) fn sunion(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let members = union(on, &args[1..])?;
    set_reply(on, &members)
}

pub(super) fn sdiff(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let members = difference(on, &args[1..])?;
    set_reply(on, &members)
}

pub(super) fn sinterstore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let members = intersection(on, &args[2..])?;
    store(on, &args[1], members)
}

pub(super) fn sunionstore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let members = union(on, &args[2..])?;
    store(on, &args[1], members)
}

pub(super) fn sdiffstore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let members = difference(on, &args[2..])?;
    store(on, &args[1], members)
}

pub(super) fn sscan(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    scan(on, args, Type::Set)
}

fn open(on: &mut Evaluation<'_>, key: &Bytes) -> Result<Members> {
    Members::open(on, key, Type::Set)
}

fn set_reply(on: &Evaluation<'_>, members: &EntryBuffer) -> Result<Reply> {
    let mut reply = ReplyWriter::new(on, Shape::Set);
    members
        .iter()
        .try_for_each(|(member, _)| reply.bulk(member))?;
    Ok(reply.finish())
}

pub(super) fn sadd(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut set = open(on, &args[1])?;
    let before = set.len();
    for member in &args[2..] {
        set.put(on, member, Bytes::new())?;
    }
    let added = set.len() - before;
    if added > 0 {
        set.save(on);
    }
    Ok(Reply::count(added))
}

pub(super) fn srem(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut set = open(on, &args[1])?;
    let before = set.len();
    for member in &args[2..] {
        set.delete(on, member)?;
    }
    let removed = before - set.len();
    set.save(on);
    Ok(Reply::count(removed))
}

pub(super) fn smismember(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let set = open(on, &args[1])?;
    let mut replies = Vec::with_capacity(args.len() - 2);
    for member in &args[2..] {
        replies.push(Reply::Integer(set.contains(on, member)?.into()));
    }
    Ok(Reply::Array(replies))
}

pub(super) fn spop(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let requested = match &args[2..] {
        [] => None,
        [requested] => Some(positive(requested)?),
        _ => return Err(CommandError::Syntax.into()),
    };
    let mut set = open(on, &args[1])?;
    let picked = set.pick_different(on, requested.unwrap_or(1))?;
    for (member, _) in &picked {
        set.delete_existing(on, member)?;
    }
    set.save(on);
    let mut members = picked.into_iter().map(|(member, _)| Reply::Bulk(member));
    Ok(match requested {
        Some(_) => Reply::Set(members.collect()),
        None => members.next().unwrap_or(Reply::Null),
    })
}

pub(super) fn srandmember(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    match &args[2..] {
        [] => {
            let picked = open(on, &args[1])?.pick(on)?;
            Ok(picked.map_or(Reply::Null, |(member, _)| Reply::Bulk(member)))
        }
        [requested] => {
            let requested = Count::parse(requested)?;
            let picked = requested.pick(&open(on, &args[1])?, on)?;
            Ok(Reply::bulks(picked.into_iter().map(|(member, _)| member)))
        }
        _ => Err(CommandError::Syntax.into()),
    }
}

pub(super) fn smove(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let member = &args[3];
    if on.head(&args[1])?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let (mut from, mut to) = (open(on, &args[1])?, open(on, &args[2])?);
    if from.get(on, member)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    if args[1] != args[2] {
        from.delete(on, member)?;
        from.save(on);
        if to.get(on, member)?.is_none() {
            to.put(on, member, Bytes::new())?;
            to.save(on);
        }
    }
    Ok(Reply::Integer(1))
}

/// Opens every set, so that a wrong type is reported regardless of the other keys' contents.
fn open_all(on: &mut Evaluation<'_>, keys: &[Bytes]) -> Result<Vec<Members>> {
    let open_one = |key| open(on, key).and_then(|set| set.charged(on));
    keys.iter().map(open_one).collect()
}

fn intersection(on: &mut Evaluation<'_>, keys: &[Bytes]) -> Result<EntryBuffer> {
    let mut sets = open_all(on, keys)?;
    sets.sort_by_key(Members::len);
    let mut common = sets[0].all(on)?;
    filter(on, &mut common, &sets[1..], true)?;
    Ok(common)
}

fn union(on: &mut Evaluation<'_>, keys: &[Bytes]) -> Result<EntryBuffer> {
    let sets = open_all(on, keys)?;
    let mut union = Union::expecting(sets.iter().map(Members::len).sum());
    for set in sets {
        set.visit(on, |member, _| union.add(on, member).map(drop))?;
    }
    sort_leading_integers(&mut union.names);
    Ok(union.names)
}

fn difference(on: &mut Evaluation<'_>, keys: &[Bytes]) -> Result<EntryBuffer> {
    let sets = open_all(on, keys)?;
    let mut rest = sets[0].all(on)?;
    filter(on, &mut rest, &sets[1..], false)?;
    sort_leading_integers(&mut rest);
    Ok(rest)
}

fn store(on: &mut Evaluation<'_>, key: &Bytes, members: EntryBuffer) -> Result<Reply> {
    let mut set = Members::replacing(on, key, Type::Set)?;
    for (member, value) in members.into_entries() {
        set.put(on, &member, value)?;
    }
    let stored = set.len();
    set.save(on);
    Ok(Reply::count(stored))
}

pub(super) fn sintercard(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (keys, options) = counted_keys(&args[1..])?;
    let mut max_count = 0;
    for option in options.chunks(2) {
        max_count = match option {
            [name, max_count] if name.eq_ignore_ascii_case(b"LIMIT") => {
                match integer::parse(max_count).map(usize::try_from) {
                    Some(Ok(max_count)) => max_count,
                    _ => return reject("ERR LIMIT can't be negative"),
                }
            }
            _ => return Err(CommandError::Syntax.into()),
        };
    }
    let max_count = if max_count == 0 {
        usize::MAX
    } else {
        max_count
    };
    let sets = open_all(on, keys)?;
    Ok(Reply::count(count_common(on, sets, max_count)?))
}
