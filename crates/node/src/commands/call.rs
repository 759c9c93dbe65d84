//! The input and the errors of a command's handler.

use std::fmt::Display;
use std::str::FromStr;

use bytes::Bytes;
use rkv_client::Client;

/// One request, which has passed the checks of arity and permissions.
#[derive(Debug)]
pub struct Call {
    pub(super) client: Client,
    pub(super) args: Vec<Bytes>,
}

impl Call {
    /// Returns an in-process client of this node. The caller's SELECT does not affect it.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns all arguments. The command name has position 0.
    pub fn args(&self) -> &[Bytes] {
        &self.args
    }

    /// Returns an argument. Fails if it is missing or not UTF-8.
    pub fn text(&self, position: usize) -> Result<&str, CommandError> {
        let arg = self.args.get(position);
        let arg = arg.ok_or_else(|| invalid(position, "it is missing"))?;
        str::from_utf8(arg).map_err(|error| invalid(position, error))
    }

    /// Parses an argument, such as a number.
    pub fn parse<T: FromStr<Err: Display>>(&self, position: usize) -> Result<T, CommandError> {
        let text = self.text(position)?;
        text.parse().map_err(|error| invalid(position, error))
    }
}

fn invalid(position: usize, reason: impl Display) -> CommandError {
    CommandError::new("ERR", format!("invalid argument {position}: {reason}"))
}

/// The error reply of a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CommandError(String);

impl CommandError {
    /// Creates an error. `code` is an uppercase word, such as `ERR`.
    pub fn new(code: &str, message: impl Display) -> CommandError {
        CommandError(format!("{code} {message}"))
    }
}

/// The code is `UNKNOWN` if the failed call may have been applied, and otherwise `ERR`. It is never
/// `TRYAGAIN`, which would make cluster clients repeat the handler's earlier calls.
impl From<rkv_client::Error> for CommandError {
    fn from(error: rkv_client::Error) -> CommandError {
        match error.was_maybe_applied() {
            true => CommandError::new("UNKNOWN", error),
            false => CommandError::new("ERR", error),
        }
    }
}
