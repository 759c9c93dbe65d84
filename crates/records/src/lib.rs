//! Records: keys with their complete values, as export, import, backup and restore transfer them.
//!
//! Every source of values produces [`Record`]s and every sink consumes them, so each format is
//! converted in one place. The crate is pure: callers send the commands and supply the files.
//!
//! A large collection is split into chunks, one record each. Every record after the first is a
//! *continuation*, which appends to the earlier ones. Memory use is therefore bounded by the chunk
//! size, however large the key is.
//!
//! In reading order:
//!
//! - `record`, `stream`: [`Record`], its [`Content`], and their division into chunks
//! - `order`: the [order](sort_key) of an export; [`service`]: the keys of a service's entries
//! - `json`: records as lines of text
//! - [`commands`]: the Redis commands that read and write a record
//! - `key_export`: [`KeyExport`], which pages through one key
//! - [`rdb`]: records as the values of an RDB file
//! - `stored`: records from and to the values in a node's store
//! - [`adjust`]: changes the values that a cluster cannot store as they are
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

pub mod adjust;
pub mod commands;
#[cfg(feature = "json")]
pub mod json;
mod key_export;
mod order;
pub mod rdb;
mod record;
pub mod service;
mod stored;
mod stream;

pub use key_export::{KeyExport, PageJoiner, Paging};
pub use order::{key_at, position, sort_key};
pub use record::{Content, Field, Record, RequiredLimits};
pub use stream::{Consumer, Group, Pending, Stream, parse_stream_id};

/// The approximate maximum size of a chunk. A single larger element gets a chunk of its own.
pub const MAX_CHUNK_BYTES: usize = 1 << 20;

/// The maximum size of a state of a Raft-backed machine that can be exported and restored.
pub const MAX_STATE_BYTES: usize = 512 << 20;

/// The ring version from which records have the complete state of a stream.
pub const WITH_STREAM_DETAILS: u16 = 9;

/// The size that an element is assumed to take, apart from its strings.
const ELEMENT_OVERHEAD: usize = 8;

/// Keeps the elements that fit in a chunk, and at least one. Returns the rest, if any.
fn cut<T>(all: &mut Vec<T>, bytes: impl Fn(&T) -> usize) -> Option<Vec<T>> {
    let mut sum = 0;
    let mut fits = |it: &T| {
        sum += bytes(it) + ELEMENT_OVERHEAD;
        sum <= MAX_CHUNK_BYTES
    };
    let at = all.iter().take_while(|it| fits(it)).count().max(1);
    let rest = (at < all.len()).then(|| all.split_off(at))?;
    // Otherwise each chunk keeps the capacity for all later ones.
    all.shrink_to_fit();
    Some(rest)
}
