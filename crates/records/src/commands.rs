//! The Redis commands that read a key in chunks and write it back.
//!
//! - [`KeyReader`] reads from a Raft keyspace or from any Redis server
//! - [`writes`] restores a record in a Raft keyspace
//! - [`PipeWriter`] writes records for `redis-cli --pipe`

mod pipe;
mod read;
mod write;

use bytes::Bytes;

pub use pipe::PipeWriter;
pub use read::{KeyReader, Kind, ReadError, text};
pub use write::{failed, writes};

fn word(text: impl Into<Bytes>) -> Bytes {
    text.into()
}

fn decimal(number: u64) -> Bytes {
    number.to_string().into()
}
