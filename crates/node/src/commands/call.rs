//! The input and the errors of a command's handler.

use std::fmt::{self, Display};
use std::str::FromStr;

use bytes::Bytes;
use rkv_client::Client;
use rkv_redis::CustomRequest;

/// The codes with which a server says that it has not executed a command. Clients may retry it.
const REJECTION_CODES: [&str; 12] = [
    "ASK",
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "MOVED",
    "NOAUTH",
    "NOPERM",
    "NOREPLICAS",
    "OOM",
    "READONLY",
    "TRYAGAIN",
];

/// One request, which has passed the checks of arity and permissions.
///
/// Requires the Cargo feature `redis`.
#[derive(Debug)]
pub struct Call {
    pub(super) client: Client,
    pub(super) request: CustomRequest,
}

impl Call {
    /// Returns a client for the caller's database: the keyspace that a GET on the same connection
    /// would read.
    pub fn database(&self) -> Client {
        self.client.keyspace(self.keyspace())
    }

    /// Returns the name of the keyspace of the caller's [`database`](Call::database).
    pub fn keyspace(&self) -> &str {
        &self.request.keyspace
    }

    /// Returns the caller's ACL user. Without a login, it is `default` for a Redis client and
    /// `(rust-client)` for a Rust client.
    pub fn user(&self) -> &str {
        &self.request.user
    }

    /// Returns an in-process client of this node, for state machines, services and named keyspaces.
    /// Its own keyspace is `default`; [`database`](Call::database) has the caller's keys.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns all arguments. The command name has position 0.
    pub fn args(&self) -> &[Bytes] {
        &self.request.args
    }

    /// Returns an argument. Fails if it is missing or not UTF-8.
    pub fn text(&self, position: usize) -> Result<&str, CommandError> {
        let arg = self.args().get(position);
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
    CommandError {
        is_deliberate: false,
        ..CommandError::new("ERR", format!("invalid argument {position}: {reason}"))
    }
}

/// The error reply of a command.
///
/// `?` turns a failed call or an invalid argument into an `ERR` reply if the handler has written
/// nothing. Once it may have written through the clients of its [`Call`], the code is
/// `UNKNOWN` instead. Every call of a vnode service counts as a write.
///
/// An error from [`new`](CommandError::new) is sent unchanged. The exception is a code that denies
/// the execution, such as `TRYAGAIN`, which also becomes `UNKNOWN` after a write.
///
/// A Rust client cannot distinguish these two origins of `ERR`, so its
/// [`was_maybe_applied`](rkv_client::Error::was_maybe_applied) is `true` for both.
///
/// Requires the Cargo feature `redis`.
#[derive(Debug, Clone)]
pub struct CommandError {
    text: String,
    /// Whether the handler has chosen this reply.
    is_deliberate: bool,
    source: Option<rkv_client::Error>,
}

impl Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for CommandError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.source.as_ref()?)
    }
}

impl PartialEq for CommandError {
    fn eq(&self, other: &CommandError) -> bool {
        self.text == other.text
    }
}

impl Eq for CommandError {}

impl CommandError {
    /// Creates an error. `code` is an uppercase word, such as `ERR`.
    pub fn new(code: &str, message: impl Display) -> CommandError {
        CommandError::verbatim(format!("{code} {message}"))
    }

    pub(super) fn verbatim(text: String) -> CommandError {
        CommandError {
            text,
            is_deliberate: true,
            source: None,
        }
    }

    /// Adapts the error of a handler that may have written.
    pub(super) fn after_write(self) -> CommandError {
        let (code, message) = self.text.split_once(' ').unwrap_or((&self.text, ""));
        if code == "UNKNOWN" || self.is_deliberate && !REJECTION_CODES.contains(&code) {
            return self;
        }
        let text = format!("UNKNOWN the command may have been applied in part: {message}");
        CommandError { text, ..self }
    }
}

/// The code is `UNKNOWN` if the failed call may have been applied, and otherwise `ERR`. It is never
/// `TRYAGAIN`, which would make cluster clients repeat the handler's earlier calls.
impl From<rkv_client::Error> for CommandError {
    fn from(error: rkv_client::Error) -> CommandError {
        let code = match error.was_maybe_applied() {
            true => "UNKNOWN",
            false => "ERR",
        };
        CommandError {
            text: format!("{code} {error}"),
            is_deliberate: false,
            source: Some(error),
        }
    }
}
