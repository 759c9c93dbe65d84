//! EXPIRE, TTL and the other key expiry commands.

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_resp::arguments::expire::{ExpireIf, GetEx, Unit, condition};

use crate::Evaluation;
use crate::encoding::head::Head;
use crate::error::Result;

pub(super) fn expire_command(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    expire(on, args, "expire", true, true)
}

pub(super) fn pexpire(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    expire(on, args, "pexpire", false, true)
}

pub(super) fn expireat(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    expire(on, args, "expireat", true, false)
}

pub(super) fn pexpireat(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    expire(on, args, "pexpireat", false, false)
}

pub(super) fn ttl(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    time(on, args, |_, ttl_ms| seconds(ttl_ms))
}

pub(super) fn pttl(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    time(on, args, |_, ttl_ms| ttl_ms)
}

pub(super) fn expiretime(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    time(on, args, |expires_at, _| seconds(expires_at))
}

pub(super) fn pexpiretime(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    time(on, args, |expires_at, _| expires_at)
}

/// Returns whether this expiry time has passed.
pub(super) fn is_past(on: &Evaluation<'_>, expires_at_ms: Option<u64>) -> bool {
    expires_at_ms.is_some_and(|expires_at| expires_at <= on.context.expiry_clock_ms())
}

fn expire(
    on: &mut Evaluation<'_>,
    args: &[Bytes],
    command: &'static str,
    in_seconds: bool,
    from_now: bool,
) -> Result<Reply> {
    let condition = condition(&args[3..])?;
    let unit = Unit {
        command,
        in_seconds,
        from_now,
    };
    let expires_at_ms = on.context.log_time_of(unit.at(&args[2])?);
    let Some(head) = on.head(&args[1])? else {
        return Ok(Reply::Integer(0));
    };
    let current = head.expires_at_ms;
    let is_met = match condition {
        ExpireIf::Always => true,
        ExpireIf::Unset => current.is_none(),
        ExpireIf::Set => current.is_some(),
        ExpireIf::Later => current.is_some_and(|current| expires_at_ms > current),
        ExpireIf::Sooner => current.is_none_or(|current| expires_at_ms < current),
        ExpireIf::SetAndSooner => current.is_some_and(|current| expires_at_ms < current),
    };
    if is_met {
        set_expiry(on, &args[1], head, Some(expires_at_ms));
    }
    Ok(Reply::Integer(is_met.into()))
}

/// Sets or removes a key's expiry time. A time in the past deletes the key.
fn set_expiry(on: &mut Evaluation<'_>, key: &Bytes, head: Head, expires_at_ms: Option<u64>) {
    if is_past(on, expires_at_ms) {
        on.remove(key, &head);
    } else {
        on.put_expiry(key, head, expires_at_ms);
    }
}

/// Replies with the result of `to_number` for the key's expiry time and remaining TTL.
fn time(on: &mut Evaluation<'_>, args: &[Bytes], to_number: fn(u64, u64) -> u64) -> Result<Reply> {
    Ok(match on.describe(&args[1])?.map(|(_, ms)| ms) {
        None => Reply::Integer(-2),
        Some(None) => Reply::Integer(-1),
        Some(Some(expires_at)) => {
            let unix_ms = on.context.clock_offset.to_unix(expires_at);
            Reply::count(to_number(unix_ms, on.context.ttl_ms(expires_at)))
        }
    })
}

fn seconds(ms: u64) -> u64 {
    ms.saturating_add(500) / 1000
}

pub(super) fn persist(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    match on.head(&args[1])? {
        Some(head) if head.expires_at_ms.is_some() => {
            set_expiry(on, &args[1], head, None);
            Ok(Reply::Integer(1))
        }
        _ => Ok(Reply::Integer(0)),
    }
}

pub(super) fn getex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let options = GetEx::parse(&args[2..])?;
    let Some((value, current)) = on.string(&args[1])? else {
        return Ok(Reply::Null);
    };
    let expires_at_ms = match options {
        GetEx::Read => current,
        GetEx::Persist => None,
        GetEx::Expire(at) => Some(on.context.log_time_of(at?)),
    };
    if expires_at_ms != current
        && let Some(head) = on.head(&args[1])?
    {
        set_expiry(on, &args[1], head, expires_at_ms);
    }
    Ok(Reply::Bulk(value))
}
