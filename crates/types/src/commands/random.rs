//! The count argument and random selection of HRANDFIELD, SRANDMEMBER and ZRANDMEMBER.

use bytes::Bytes;
use rkv_resp::{CommandError, integer};

use crate::error::{NOT_NEGATABLE, Result, reject};
use crate::values::members::Members;
use crate::{Entry, Evaluation};

/// The maximum count when repeats are allowed. Redis has no limit and can run out of memory.
const MAX_REPEATED: u64 = 1 << 20;

/// The number of members requested, either distinct or with repeats.
#[derive(Debug, Clone, Copy)]
pub(super) enum Count {
    Different(u64),
    Repeated(u64),
}

impl Count {
    pub(super) fn parse(argument: &[u8]) -> Result<Count> {
        let count = integer::parse(argument).ok_or(CommandError::NotInteger)?;
        match count {
            0.. => Ok(Count::Different(count.unsigned_abs())),
            i64::MIN => reject(NOT_NEGATABLE),
            _ => Ok(Count::Repeated(count.unsigned_abs())),
        }
    }

    pub(super) fn pick(self, members: &Members, on: &mut Evaluation<'_>) -> Result<Vec<Entry>> {
        match self {
            Count::Different(count) => members.pick_different(on, count),
            Count::Repeated(_) if members.len() == 0 => Ok(Vec::new()),
            Count::Repeated(count) if count > MAX_REPEATED => reject("ERR value is out of range"),
            Count::Repeated(count) => members.pick_repeated(on, count as usize),
        }
    }
}

/// Returns whether `option` follows the count. Fails for any other option.
pub(super) fn with(options: &[Bytes], option: &str, count: Count) -> Result<bool> {
    const MAX_COUNT: u64 = i64::MAX as u64 / 2;
    match options {
        [] => Ok(false),
        [only] if only.eq_ignore_ascii_case(option.as_bytes()) => match count {
            Count::Different(count) | Count::Repeated(count) if count > MAX_COUNT => {
                reject("ERR value is out of range")
            }
            _ => Ok(true),
        },
        _ => Err(CommandError::Syntax.into()),
    }
}
