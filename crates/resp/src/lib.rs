//! The Redis protocol: request parsing, command metadata and reply encoding.
//!
//! The crate is pure: it has no sockets, clock or store.
//!
//! **Invariant:** for any input, a parser yields the same requests or the same error however the
//! bytes are split into reads. It never panics, never allocates based on a declared length, and
//! examines each byte a bounded number of times.
//!
//! Modules, in the order in which a request passes through them:
//!
//! - [`frame`]: parses bytes into [`Request`]s.
//! - [`table`]: the command table, which declares every command once.
//! - [`command`], [`keys`]: the metadata of a command, and the positions of its keys.
//! - [`custom`]: the metadata of the commands that an application adds.
//! - [`names`]: fast lookup by command name.
//! - [`acl`]: access control rules.
//! - [`arguments`]: the input of a command handler, and the parsers for specific commands.
//! - [`change_feed`]: the names of the streams that watches read.
//! - [`integer`], [`glob`]: Redis's integer syntax and glob patterns.
//! - [`error`]: errors for invalid requests.
//! - [`describe`], [`markdown`]: the COMMAND replies and the command reference.
//! - [`reply`]: encodes a [`Reply`] in RESP2 or RESP3.
//! - [`reply_parser`]: parses replies, for clients.
//! - [`client`]: a blocking client on a stream that the caller supplies.

pub mod acl;
pub mod arguments;
pub mod change_feed;
pub mod client;
pub mod command;
mod compat;
pub mod custom;
pub mod describe;
pub mod error;
pub mod frame;
pub mod glob;
pub mod integer;
pub mod keys;
pub mod markdown;
pub mod names;
pub mod reply;
pub mod reply_parser;
pub mod table;
mod version;

pub use arguments::Arguments;
pub use command::{Name, Spec};
#[doc(hidden)]
pub use compat::*;
pub use error::CommandError;
pub use frame::{Args, Limits, ProtocolError, Request, RequestParser};
pub use reply::{Protocol, Reply};
pub use reply_parser::{ReplyError, ReplyLimits, ReplyParser};
pub use version::{REDIS_VERSION, REDIS_VERSION_NUMBER};
