//! INCR and the other commands that treat strings as numbers.

use bytes::Bytes;
use rkv_resp::Reply;

use super::number;
use crate::command::Keys::First;
use crate::decimal::Decimal;
use crate::error::{OVERFLOW, Result, reject};
use crate::{Evaluation, Spec};

pub(super) const COMMANDS: &[Spec] = &[
    Spec::writes("incr", 2, First(1), |on, args| add(on, &args[1], 1)),
    Spec::writes("decr", 2, First(1), |on, args| add(on, &args[1], -1)),
    Spec::writes("incrby", 3, First(1), incrby),
    Spec::writes("decrby", 3, First(1), decrby),
    Spec::writes("incrbyfloat", 3, First(1), incrbyfloat),
];

fn incrby(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    add(on, &args[1], number(&args[2])?)
}

fn decrby(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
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

fn incrbyfloat(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (before, expires_at_ms) = match on.string(&args[1])? {
        Some((value, expires_at_ms)) => (value, expires_at_ms),
        None => (Bytes::from_static(b"0"), None),
    };
    let sum = Decimal::sum(Decimal::parse(&before)?, Decimal::parse(&args[2])?)?;
    on.put_string(&args[1], sum.clone(), expires_at_ms);
    Ok(Reply::Bulk(sum))
}
