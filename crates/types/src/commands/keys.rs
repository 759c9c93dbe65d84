//! DEL, RENAME and the other commands for keys of any type.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply};
use rkv_ring::Slot;

use crate::elements::displaced::moved_to;
use crate::elements::hidden;
use crate::elements::{Elements, Order};
use crate::encoding::head::{Body, Head, Type};
use crate::error::{NO_SUCH_KEY, Result, reject};
use crate::store::changes::after;
use crate::store::key_layout::Tag;
use crate::{Evaluation, Format};

pub(super) fn del(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut deleted = 0;
    for key in &args[1..] {
        deleted += i64::from(on.delete_key(key)?);
    }
    Ok(Reply::Integer(deleted))
}

pub(super) fn exists(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut there = 0;
    for key in &args[1..] {
        there += i64::from(on.describe(key)?.is_some());
    }
    Ok(Reply::Integer(there))
}

pub(super) fn kind(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let name = on.describe(&args[1])?.map(|(kind, _)| kind.name());
    Ok(Reply::simple(name.unwrap_or("none")))
}

pub(super) fn rename(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(head) = on.head(&args[1])? else {
        return reject(NO_SUCH_KEY);
    };
    if args[1] != args[2] {
        move_to(on, &args[1], head, &args[2])?;
    }
    Ok(Reply::OK)
}

pub(super) fn renamenx(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(head) = on.head(&args[1])? else {
        return reject(NO_SUCH_KEY);
    };
    if on.head(&args[2])?.is_some() {
        return Ok(Reply::Integer(0));
    }
    move_to(on, &args[1], head, &args[2])?;
    Ok(Reply::Integer(1))
}

/// Renames a key. Its elements are keyed by collection ID, so they stay where they are, unless they
/// must follow it to another slot.
fn move_to(on: &mut Evaluation<'_>, from: &Bytes, mut head: Head, to: &Bytes) -> Result<()> {
    if let Body::Split(split) = &mut head.body {
        let may_displace = on.context.format >= Format::V2 && on.context.is_unsharded;
        if !may_displace && Slot::of(from) != Slot::of(to) {
            copy_to(on, from, &head, to)?;
            on.remove(from, &head);
            return Ok(());
        }
        on.displace(split, from, to)?;
    }
    on.delete_head(from);
    on.replace(to, head)
}

pub(super) fn copy(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut is_replacing = false;
    for (at, option) in args.iter().enumerate().skip(3) {
        match args.get(at + 1) {
            _ if option.eq_ignore_ascii_case(b"REPLACE") => is_replacing = true,
            Some(database) if option.eq_ignore_ascii_case(b"DB") => {
                super::number(database)?;
                return reject(
                    "ERR COPY does not support DB: a key can only be copied within its keyspace",
                );
            }
            _ => return Err(CommandError::Syntax.into()),
        }
    }
    if args[1] == args[2] {
        return reject("ERR source and destination objects are the same");
    }
    let Some(head) = on.head(&args[1])? else {
        return Ok(Reply::Integer(0));
    };
    if !is_replacing && on.head(&args[2])?.is_some() {
        return Ok(Reply::Integer(0));
    }
    copy_to(on, &args[1], &head, &args[2])?;
    Ok(Reply::Integer(1))
}

fn copy_to(on: &mut Evaluation<'_>, from: &Bytes, head: &Head, to: &Bytes) -> Result<()> {
    let Body::Split(split) = &head.body else {
        return on.replace(to, head.clone());
    };
    let (source, target) = (Elements::of(from, split), Elements::create(on, to));
    copy_elements(on, source, target, head.kind)?;
    let head = Head {
        body: Body::Split(target.split(split.count, split.ends.clone())),
        ..*head
    };
    on.replace(to, head)
}

/// Copies the entries of a collection, except hidden ones.
fn copy_elements(
    on: &mut Evaluation<'_>,
    source: Elements,
    target: Elements,
    kind: Type,
) -> Result<()> {
    const PAGE: usize = 1000;
    let prefix = on.context.place.collection(target.slot, target.id);
    let (first, end) = source.bounds(on);
    let mut next = match kind {
        // Score entries are rebuilt from the score index, which has no hidden members.
        Type::SortedSet => source.key(on, Tag::Rank, &[]),
        _ => Bytes::copy_from_slice(&first),
    };
    loop {
        let page = source.range(on, (&next, &end), Order::Ascending, PAGE)?;
        let Some((last, _)) = page.last() else {
            return Ok(());
        };
        next = after(last);
        for (key, value) in page {
            let target_key = moved_to(&prefix, &key);
            if let Some((key, score)) = hidden::score_entry(&target_key) {
                on.changes.put(key, score);
            }
            on.changes.put(target_key, value);
        }
    }
}
