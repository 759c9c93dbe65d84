//! GET, SET and other commands for strings.

use bytes::Bytes;
use rkv_kv::Write;
use rkv_resp::arguments::expire::{At, GetEx, Unit};
use rkv_resp::arguments::range::Range;
use rkv_resp::arguments::set::{Expire, SetOptions};
use rkv_resp::{Arguments, Reply};

use super::{CommandResult, Work, expiry, read};
use crate::quorum::multi_key::Each;
use crate::quorum::operation::KeyOp;
use crate::server::scope::Scope;

pub(super) fn get(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(Work::Key(args.take(1)?, KeyOp::Get))
}

pub(super) fn mget(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(Work::Each(Each::Get, args.rest(1)))
}

pub(super) fn setex(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    set_until(scope, args, true)
}

pub(super) fn psetex(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    set_until(scope, args, false)
}

pub(super) fn set(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let node_core = &scope.node_core;
    let options = SetOptions::parse(args.from(3))?;
    options.check_eventual(&scope.keyspace.name)?;
    let write = write_of(args.take(2)?, options.expire, node_core.wall_ms());
    Ok(Work::Key(args.take(1)?, KeyOp::Set(write)))
}

/// Returns the write for SET at time `wall_ms`. If the expiry time is in the past, the key expires
/// as soon as it is written.
fn write_of(value: Bytes, expire: Expire, wall_ms: u64) -> Write {
    let at_ms = match expire {
        Expire::Keep => return Write::ValueKeepingDeadline { body: value },
        Expire::Never => None,
        Expire::At(at_ms) => Some(at_ms),
        Expire::In(ms) => Some(wall_ms.saturating_add(ms)),
    };
    Write::Value { body: value, at_ms }
}

pub(super) fn mset(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    match args.all().len() % 2 {
        1 => Ok(Work::Each(Each::Set, args.rest(1))),
        _ => Err(args.wrong_number()),
    }
}

/// SETEX, PSETEX
fn set_until(scope: &Scope, args: &mut Arguments, in_seconds: bool) -> CommandResult<Work> {
    let unit = Unit {
        command: args.name().spec().text,
        in_seconds,
        from_now: true,
    };
    let expire = match unit.positive(&args.take(2)?)? {
        At::In(ms) | At::Unix(ms) => Expire::In(ms.unsigned_abs()),
    };
    let write = write_of(args.take(3)?, expire, scope.node_core.wall_ms());
    Ok(Work::Key(args.take(1)?, KeyOp::Set(write)))
}

pub(super) fn getex(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let change = GetEx::parse(args.from(2))?;
    let op = expiry::getex(change, scope.node_core.wall_ms());
    Ok(Work::Key(args.take(1)?, op))
}

/// GETRANGE, SUBSTR
pub(super) fn getrange(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let range = Range::parse(&args.take(2)?, &args.take(3)?)?;
    Ok(read(args.take(1)?, move |stored| {
        Reply::Bulk(stored.value().map_or(Bytes::new(), |value| range.of(value)))
    }))
}

/// Bit 0 is the most significant bit of the first byte. Bits beyond the value are 0.
pub(super) fn getbit(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let offset = args.integer(2).ok().and_then(|at| u32::try_from(at).ok());
    let Some(offset) = offset else {
        let text = "ERR bit offset is not an integer or out of range";
        return Ok(Work::Reply(Reply::error(text)));
    };
    Ok(read(args.take(1)?, move |stored| {
        let byte = stored
            .value()
            .and_then(|value| value.get(offset as usize / 8));
        let bit = byte.map_or(0, |byte| byte >> (7 - offset % 8) & 1);
        Reply::Integer(bit.into())
    }))
}

pub(super) fn strlen(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(read(args.take(1)?, |stored| {
        Reply::count(stored.value().map_or(0, Bytes::len))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_converts_expiry_options_to_absolute_time() {
        let until = |at_ms| Write::Value {
            body: "v".into(),
            at_ms,
        };
        let keeping = Write::ValueKeepingDeadline { body: "v".into() };
        for (expire, expected) in [
            (Expire::Never, until(None)),
            (Expire::In(500), until(Some(1_500))),
            (Expire::At(500), until(Some(500))),
            (Expire::Keep, keeping),
        ] {
            assert_eq!(write_of("v".into(), expire, 1_000), expected, "{expire:?}");
        }
    }
}
