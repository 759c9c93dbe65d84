//! String commands.

use bytes::Bytes;
use rkv_resp::arguments::expire::Unit;
use rkv_resp::arguments::range::Range;
use rkv_resp::arguments::set::{Condition, Expire, SetOptions};
use rkv_resp::{Reply, integer};

use super::comparisons::is_satisfied;
use super::expiry::is_past;
use super::reply_writer::{ReplyWriter, Shape};
use super::{number, pairs};
use crate::Evaluation;
use crate::error::{Result, reject};
use crate::evaluation::peek::Peeked;
use crate::values::string::StringValue;

pub(super) fn get(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let current = on.string(&args[1])?;
    Ok(current.map_or(Reply::Null, |(value, _)| Reply::Bulk(value)))
}

pub(super) fn set(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let options = SetOptions::parse(&args[3..])?;
    let before = match options.get {
        true => Some(get(on, args)?),
        false => None,
    };
    let is_met = is_met(on, &args[1], options.condition, &args[3..])?;
    if is_met {
        put_expiring(on, &args[1], &args[2], options.expire)?;
    }
    Ok(match before {
        Some(before) => before,
        None if is_met => Reply::OK,
        None => Reply::Null,
    })
}

pub(super) fn msetex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let count = integer::parse(&args[1]).and_then(|count| i32::try_from(count).ok());
    let Some(count @ 1..) = count else {
        return reject("ERR invalid numkeys value");
    };
    let Some((entries, options)) = args[2..].split_at_checked(2 * count as usize) else {
        return reject("ERR wrong number of key-value pairs");
    };
    let (pairs, parsed) = (
        pairs(entries, "msetex")?,
        SetOptions::parse_msetex(options)?,
    );
    for (key, _) in pairs.clone() {
        if !is_met(on, key, parsed.condition, options)? {
            return Ok(Reply::Integer(0));
        }
    }
    for (key, value) in pairs {
        put_expiring(on, key, value, parsed.expire)?;
    }
    Ok(Reply::Integer(1))
}

/// Returns whether `key` satisfies a condition that was parsed from `options`.
fn is_met(
    on: &mut Evaluation<'_>,
    key: &Bytes,
    condition: Option<Condition>,
    options: &[Bytes],
) -> Result<bool> {
    match condition {
        None => Ok(true),
        Some(Condition::IfAbsent) => Ok(on.head(key)?.is_none()),
        Some(Condition::IfPresent) => Ok(on.head(key)?.is_some()),
        Some(Condition::IfValue(comparison, operand)) => {
            let current = on.string(key)?.map(|(value, _)| value);
            is_satisfied(comparison, current.as_deref(), &options[operand])
        }
    }
}

/// Like [`put`], with the expiry option of SET.
fn put_expiring(on: &mut Evaluation<'_>, key: &Bytes, value: &Bytes, expire: Expire) -> Result<()> {
    let expires_at_ms = match expire {
        Expire::Never => None,
        Expire::Keep => on.head(key)?.and_then(|current| current.expires_at_ms),
        Expire::At(ms) => Some(on.context.clock_offset.to_log(ms)),
        Expire::In(ms) => Some(on.context.now_ms.saturating_add(ms)),
    };
    put(on, key, value, expires_at_ms)
}

/// Replaces the key, whatever its type. If the expiry time has passed, deletes it instead.
fn put(
    on: &mut Evaluation<'_>,
    key: &Bytes,
    value: &Bytes,
    expires_at_ms: Option<u64>,
) -> Result<()> {
    if is_past(on, expires_at_ms) {
        on.delete_key(key)?;
        return Ok(());
    }
    on.replace_with_string(key, value.clone(), expires_at_ms)
}

pub(super) fn setnx(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let is_absent = on.head(&args[1])?.is_none();
    if is_absent {
        put(on, &args[1], &args[2], None)?;
    }
    Ok(Reply::Integer(is_absent.into()))
}

pub(super) fn setex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    set_for(on, args, "setex", true)
}

pub(super) fn psetex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    set_for(on, args, "psetex", false)
}

fn set_for(
    on: &mut Evaluation<'_>,
    args: &[Bytes],
    command: &'static str,
    in_seconds: bool,
) -> Result<Reply> {
    let unit = Unit {
        command,
        in_seconds,
        from_now: true,
    };
    let expires_at_ms = on.context.log_time_of(unit.positive(&args[2])?);
    put(on, &args[1], &args[3], Some(expires_at_ms))?;
    Ok(Reply::OK)
}

pub(super) fn getset(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let before = get(on, args)?;
    put(on, &args[1], &args[2], None)?;
    Ok(before)
}

pub(super) fn getdel(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let before = get(on, args)?;
    on.delete_key(&args[1])?;
    Ok(before)
}

pub(super) fn mget(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut reply = ReplyWriter::new(on, Shape::Array);
    for key in &args[1..] {
        match on.peek(key, |value, _| reply.bulk(value))? {
            Peeked::Missing => reply.optional(None)?,
            Peeked::Plain(added) => added?,
            Peeked::Other(head) => reply.optional(on.value_of(key, head)?.as_deref())?,
        }
    }
    Ok(reply.finish())
}

pub(super) fn mset(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    for (key, value) in pairs(&args[1..], "mset")? {
        put(on, key, value, None)?;
    }
    Ok(Reply::OK)
}

pub(super) fn msetnx(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let pairs = pairs(&args[1..], "msetnx")?;
    for (key, _) in pairs.clone() {
        if on.head(key)?.is_some() {
            return Ok(Reply::Integer(0));
        }
    }
    for (key, value) in pairs {
        put(on, key, value, None)?;
    }
    Ok(Reply::Integer(1))
}

pub(super) fn append(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let string = StringValue::open(on, &args[1])?;
    let offset = string.len();
    overwrite(on, string, offset, &args[2])
}

/// Writes `part` at `offset`, and replies with the string's new length.
fn overwrite(
    on: &mut Evaluation<'_>,
    mut string: StringValue,
    offset: usize,
    part: &[u8],
) -> Result<Reply> {
    string.grow(on, offset.saturating_add(part.len()))?;
    string.write(on, offset, part)?;
    let length = string.len();
    string.save(on);
    Ok(Reply::count(length))
}

pub(super) fn strlen(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    Ok(Reply::count(
        match on.peek(&args[1], |value, _| value.len())? {
            Peeked::Missing => 0,
            Peeked::Plain(length) => length,
            Peeked::Other(head) => StringValue::of(args[1].clone(), Some(head))?.len(),
        },
    ))
}

pub(super) fn getrange(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let range = Range::parse(&args[2], &args[3])?;
    let string = StringValue::open(on, &args[1])?;
    Ok(Reply::Bulk(string.read(on, range.within(string.len()))?))
}

pub(super) fn setrange(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Ok(offset) = usize::try_from(number(&args[2])?) else {
        return reject("ERR offset is out of range");
    };
    let string = StringValue::open(on, &args[1])?;
    match args[3].is_empty() {
        true => Ok(Reply::count(string.len())),
        false => overwrite(on, string, offset, &args[3]),
    }
}
