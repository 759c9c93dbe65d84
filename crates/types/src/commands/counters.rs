//! INCR and the other commands that treat strings as numbers.

use bytes::Bytes;
use rkv_resp::Reply;

use super::number;
use crate::Evaluation;
use crate::error::{OVERFLOW, Result, reject};
use crate::values::decimal::Decimal;

pub(super) fn incr(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    add(on, &args[1], 1)
}

pub(super) fn decr(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    add(on, &args[1], -1)
}

pub(super) fn incrby(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    add(on, &args[1], number(&args[2])?)
}

pub(super) fn decrby(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    match number(&args[2])?.checked_neg() {
        Some(more) => add(on, &args[1], more),
        None => reject("ERR decrement would overflow"),
    }
}

fn add(on: &mut Evaluation<'_>, key: &Bytes, more: i64) -> Result<Reply> {
    let (number, expires_at_ms) = on.number(key)?.unwrap_or_default();
    let Some(sum) = number.checked_add(more) else {
        return reject(OVERFLOW);
    };
    on.put_number(key, sum, expires_at_ms);
    Ok(Reply::Integer(sum))
}

pub(super) fn incrbyfloat(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (before, expires_at_ms) = match on.string(&args[1])? {
        Some((value, expires_at_ms)) => (value, expires_at_ms),
        None => (Bytes::from_static(b"0"), None),
    };
    let sum = Decimal::sum(Decimal::parse(&before)?, Decimal::parse(&args[2])?)?;
    on.put_string(&args[1], sum.clone(), expires_at_ms);
    Ok(Reply::Bulk(sum))
}
