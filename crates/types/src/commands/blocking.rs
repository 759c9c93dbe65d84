//! BLPOP and the other blocking commands. They are evaluated like their non-blocking forms. If one
//! finds no data, the group's leader parks the client until data arrives.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply};

use super::first_of;
use super::lists::{end, lmpop, move_one};
use super::sorted_sets::{pop, zmpop};
use crate::command::Keys::{ButLast, Counted, First};
use crate::error::{Result, reject};
use crate::list::{End, List};
use crate::sorted_set::SortedSet;
use crate::{Evaluation, Spec, score};

pub(super) const COMMANDS: &[Spec] = &[
    Spec::writes("blpop", -3, ButLast, |on, args| {
        pop_first(on, args, End::Left)
    }),
    Spec::writes("brpop", -3, ButLast, |on, args| {
        pop_first(on, args, End::Right)
    }),
    Spec::writes("blmove", 6, First(2), |on, args| {
        let (from, to) = (end(&args[3])?, end(&args[4])?);
        timeout_ms(&args[5])?;
        move_one(on, (&args[1], from), (&args[2], to))
    }),
    Spec::writes("brpoplpush", 4, First(2), |on, args| {
        timeout_ms(&args[3])?;
        move_one(on, (&args[1], End::Right), (&args[2], End::Left))
    }),
    Spec::writes("blmpop", -5, Counted(2), |on, args| {
        first_of(&args[2..], ["LEFT", "RIGHT"])?;
        timeout_ms(&args[1])?;
        lmpop(on, &args[1..])
    }),
    Spec::writes("bzpopmin", -3, ButLast, |on, args| {
        zpop_first(on, args, false)
    }),
    Spec::writes("bzpopmax", -3, ButLast, |on, args| {
        zpop_first(on, args, true)
    }),
    Spec::writes("bzmpop", -5, Counted(2), |on, args| {
        first_of(&args[2..], ["MIN", "MAX"])?;
        timeout_ms(&args[1])?;
        zmpop(on, &args[1..])
    }),
];

/// Returns whether the named command can block.
pub(crate) fn may_wait(name: &str) -> bool {
    matches!(name, "xread" | "xreadgroup") || COMMANDS.iter().any(|spec| spec.name == name)
}

/// Returns the command's timeout in milliseconds, where `u64::MAX` means no timeout.
pub(crate) fn waits_ms(args: &[Bytes]) -> Option<u64> {
    let (name, last) = (args.first()?, args.last()?);
    // The first letter rules out most commands.
    if !matches!(name.first()?, b'b' | b'B' | b'x' | b'X') {
        return None;
    }
    let timeout = match name.to_ascii_lowercase().as_slice() {
        b"blpop" | b"brpop" | b"bzpopmin" | b"bzpopmax" | b"blmove" | b"brpoplpush" => last,
        b"blmpop" | b"bzmpop" => args.get(1)?,
        b"xread" | b"xreadgroup" => return super::stream_reads::waits_ms(args),
        _ => return None,
    };
    timeout_ms(timeout).ok()
}

fn timeout_ms(argument: &[u8]) -> Result<u64> {
    let Some(seconds) = score::saturating(argument) else {
        return reject("ERR timeout is not a float or out of range");
    };
    match (seconds * 1_000.0).ceil() {
        // A timeout that is too short for an `f64` must not become infinite.
        0.0 if score::number(argument).is_none() => Ok(1),
        0.0 => Ok(u64::MAX),
        ..0.0 => reject("ERR timeout is negative"),
        ms if ms >= i64::MAX as f64 => reject("ERR timeout is out of range"),
        ms => Ok(ms as u64),
    }
}

fn timeout_and_keys(args: &[Bytes]) -> Result<&[Bytes]> {
    match args {
        [_, keys @ .., timeout] => timeout_ms(timeout).map(|_| keys),
        _ => Err(CommandError::Syntax.into()),
    }
}

fn pop_first(on: &mut Evaluation<'_>, args: &[Bytes], end: End) -> Result<Reply> {
    for key in timeout_and_keys(args)? {
        let mut list = List::open(on, key)?;
        if let Some(element) = list.pop(on, end, 1)?.pop() {
            list.save(on);
            return Ok(Reply::bulks([key.clone(), element]));
        }
    }
    Ok(Reply::NullArray)
}

fn zpop_first(on: &mut Evaluation<'_>, args: &[Bytes], is_max: bool) -> Result<Reply> {
    for key in timeout_and_keys(args)? {
        let set = SortedSet::open(on, key)?;
        if set.len() == 0 {
            continue;
        }
        if let Some((member, score)) = pop(on, set, 1, is_max)?.pop() {
            let reply = vec![
                Reply::Bulk(key.clone()),
                Reply::Bulk(member),
                Reply::Double(score),
            ];
            return Ok(Reply::Array(reply));
        }
    }
    Ok(Reply::NullArray)
}
