//! Finds the stream consumers that a command creates as a side effect.

use bytes::Bytes;

use crate::error::{Result, Stop};
use crate::values::consumers::Group;
use crate::values::stream::Stream;
use crate::{Evaluation, ReadError};

/// Returns the group and the consumer that XREADGROUP, XCLAIM or XAUTOCLAIM names.
pub(super) fn named_by<'a>(name: &str, args: &'a [Bytes]) -> Option<[&'a Bytes; 2]> {
    let at = match name {
        "xclaim" | "xautoclaim" => 2,
        "xreadgroup" => {
            1 + args
                .iter()
                .position(|it| it.eq_ignore_ascii_case(b"group"))?
        }
        _ => return None,
    };
    Some([args.get(at)?, args.get(at + 1)?])
}

/// Returns whether `key` is a stream with this group and consumer.
pub(super) fn exists(
    on: &mut Evaluation<'_>,
    key: &Bytes,
    [group, consumer]: [&Bytes; 2],
) -> Result<bool, ReadError> {
    let mut find = || -> Result<bool> {
        let Some(stream) = Stream::open(on, key)? else {
            return Ok(false);
        };
        let Some(mut group) = Group::open(on, &stream, group)? else {
            return Ok(false);
        };
        Ok(group.consumer(on, &stream, consumer)?.is_some())
    };
    match find() {
        Ok(exists) => Ok(exists),
        Err(Stop::Rejected(_)) => Ok(false),
        Err(Stop::Unreadable(error)) => Err(error),
    }
}
