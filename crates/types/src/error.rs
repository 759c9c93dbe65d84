//! Command failures: error replies, and storage read errors.

use std::borrow::Cow;

use rkv_resp::CommandError;

use crate::{Exceeded, ReadError};

/// The result of a step of a command.
pub(crate) type Result<T, E = Stop> = std::result::Result<T, E>;

/// The reason that a command stopped early.
#[derive(Debug)]
pub(crate) enum Stop {
    /// An error reply for the client, starting with its code.
    Rejected(Cow<'static, str>),
    /// A storage read failed or the budget is exceeded. The evaluation is aborted without a reply.
    Unreadable(ReadError),
}

/// This text and the following ones match Redis 7 byte for byte.
pub(crate) const WRONG_TYPE: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";
pub(crate) const NO_SUCH_KEY: &str = "ERR no such key";
pub(crate) const NOT_A_FLOAT: &str = "ERR value is not a valid float";
pub(crate) const OVERFLOW: &str = "ERR increment or decrement would overflow";
pub(crate) const NOT_NEGATABLE: &str =
    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
pub(crate) const NOT_FINITE: &str = "ERR increment would produce NaN or Infinity";
pub(crate) const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";

/// Fails the command with this error reply.
pub(crate) fn reject<T>(text: impl Into<Cow<'static, str>>) -> Result<T> {
    Err(Stop::Rejected(text.into()))
}

impl Stop {
    /// Converts the failure of background work, which has no client to reply to.
    pub(crate) fn into_read_error(self) -> ReadError {
        match self {
            Stop::Unreadable(error) => error,
            Stop::Rejected(text) => ReadError(text.into_owned()),
        }
    }
}

impl From<ReadError> for Stop {
    fn from(error: ReadError) -> Stop {
        Stop::Unreadable(error)
    }
}

impl From<Exceeded> for Stop {
    fn from(exceeded: Exceeded) -> Stop {
        Stop::Unreadable(exceeded.into())
    }
}

impl From<CommandError> for Stop {
    fn from(error: CommandError) -> Stop {
        Stop::Rejected(error.to_string().into())
    }
}
