//! BLPOP and the other blocking commands. They are evaluated like their non-blocking forms. If one
//! finds no data, the group's leader parks the client until data arrives.

use bytes::Bytes;
use rkv_resp::arguments::node::MAX_TIMEOUT_MS;
use rkv_resp::{CommandError, Reply};

use super::first_of;
use super::lists::{end, lmpop, move_one};
use super::sorted_sets::{pop, zmpop};
use crate::command::Keys;
use crate::encoding::head::Type;
use crate::encoding::score;
use crate::error::{Result, reject};
use crate::values::list::{End, List};
use crate::values::sorted_set::SortedSet;
use crate::{Evaluation, ReadError, Spec};

pub(super) fn blpop(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    pop_first(on, args, End::Left)
}

pub(super) fn brpop(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    pop_first(on, args, End::Right)
}

pub(super) fn blmove(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (from, to) = (end(&args[3])?, end(&args[4])?);
    timeout_ms(&args[5])?;
    move_one(on, (&args[1], from), (&args[2], to))
}

pub(super) fn brpoplpush(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    timeout_ms(&args[3])?;
    move_one(on, (&args[1], End::Right), (&args[2], End::Left))
}

pub(super) fn blmpop(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    first_of(&args[2..], ["LEFT", "RIGHT"])?;
    timeout_ms(&args[1])?;
    lmpop(on, &args[1..])
}

pub(super) fn bzpopmin(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zpop_first(on, args, false)
}

pub(super) fn bzpopmax(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    zpop_first(on, args, true)
}

pub(super) fn bzmpop(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    first_of(&args[2..], ["MIN", "MAX"])?;
    timeout_ms(&args[1])?;
    zmpop(on, &args[1..])
}

/// Returns the timeout of a blocking command in milliseconds, where `u64::MAX` means no timeout.
pub(crate) fn waits_ms(keys: Keys, args: &[Bytes]) -> Option<u64> {
    let timeout = match keys {
        Keys::Streams => return super::stream_reads::waits_ms(args),
        Keys::Counted(_) => args.get(1)?,
        _ => args.last()?,
    };
    timeout_ms(timeout).ok()
}

impl Spec {
    /// Returns the keys on which a blocking command waits for data.
    pub fn awaited_keys<'a>(&self, args: &'a [Bytes]) -> Vec<&'a Bytes> {
        match self.keys {
            // The second key is the destination of a move.
            Keys::First(2) => Keys::First(1).keys_of(args),
            keys => keys.keys_of(args),
        }
    }
}

impl Evaluation<'_> {
    /// Returns the time after which a blocking command that has found nothing may find something,
    /// even if its keys do not change.
    #[doc(hidden)]
    pub fn ready_in_ms(&self) -> Option<u64> {
        self.ready_in_ms
    }

    /// Returns the [awaited keys](Spec::awaited_keys) that have the type from which the command
    /// reads. A change to any other key does not unblock it, not even with an error.
    pub fn ready_keys(&mut self, spec: &Spec, args: &[Bytes]) -> Result<Vec<Bytes>, ReadError> {
        let expected_type = match spec.row(args).map(|row| row.group) {
            Some("list") => Type::List,
            Some("sorted-set") => Type::SortedSet,
            _ => Type::Stream,
        };
        let mut ready = Vec::new();
        for key in spec.awaited_keys(args) {
            if self
                .stored_head(key)?
                .is_some_and(|head| head.kind == expected_type)
            {
                ready.push(key.clone());
            }
        }
        Ok(ready)
    }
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
        ms if ms >= MAX_TIMEOUT_MS as f64 => Err(CommandError::LongTimeout.into()),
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
