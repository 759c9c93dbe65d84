//! Conditions on a string's current value: DELIFEQ, DELEX, DIGEST and the comparisons of SET.

use bytes::Bytes;
use rkv_resp::arguments::set::Comparison;
use rkv_resp::{CommandError, Reply};
use xxhash_rust::xxh3::xxh3_64;

use super::keys::del;
use crate::Evaluation;
use crate::error::{Result, reject};

/// The number of hexadecimal digits in a digest.
const DIGEST_DIGITS: usize = 16;

fn digest_of(value: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", xxh3_64(value))
}

/// Returns whether a string satisfies a comparison. A missing key differs from every operand. Fails
/// if the key exists and the operand of a digest comparison has the wrong length.
pub(super) fn is_satisfied(
    comparison: Comparison,
    value: Option<&[u8]>,
    operand: &[u8],
) -> Result<bool> {
    let is_equal = match (comparison, value) {
        (_, None) => false,
        (Comparison::Equal | Comparison::NotEqual, Some(value)) => value == operand,
        _ if operand.len() != DIGEST_DIGITS => {
            return reject("ERR must be exactly 16 hexadecimal characters");
        }
        (_, Some(value)) => operand.eq_ignore_ascii_case(digest_of(value).as_bytes()),
    };
    Ok(is_equal == matches!(comparison, Comparison::Equal | Comparison::DigestEqual))
}

pub(super) fn digest(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let current = on.string(&args[1])?;
    Ok(current.map_or(Reply::Null, |(value, _)| Reply::bulk(digest_of(&value))))
}

pub(super) fn delifeq(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    match on.string(&args[1])? {
        Some((value, _)) if value == args[2] => del(on, &args[..2]),
        _ => Ok(Reply::Integer(0)),
    }
}

pub(super) fn delex(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (option, operand) = match &args[2..] {
        [] => return del(on, args),
        [option, operand] => (option, operand),
        _ => return Err(CommandError::WrongArity("delex").into()),
    };
    let Some(head) = on.head(&args[1])? else {
        return Ok(Reply::Integer(0));
    };
    let Some(value) = on.value_of(&args[1], head)? else {
        return reject("ERR Key should be of string type if conditions are specified");
    };
    let Some(comparison) = Comparison::named(option) else {
        return reject("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    };
    match is_satisfied(comparison, Some(&value), operand)? {
        true => del(on, &args[..2]),
        false => Ok(Reply::Integer(0)),
    }
}
