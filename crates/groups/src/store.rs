//! How a node's groups are laid out in its store, and how replicas read and write it.
//!
//! - `layout`: the keys of logs and states. `opening` reads the logs at startup.
//! - `log_gaps`: repairs logs that have lost entries, at startup.
//! - `missing_commits`: the commits that peers have reported and the logs lack.
//! - `prefixes` and `prefix_map`: allocate key prefixes, and map a replica's slots to them.
//! - `entry_chunks`: large log entries.
//! - `write_queue`: a replica's writes, in order. `space` describes full stores.
//! - `overlay`: pending writes on top of the stored table.
//! - `read_view`: a consistent view for reads on a worker.
//! - `probe`: finds the reads that would wait for the disk.
//! - `read_guard`: detects corruption in a replica's state.

pub(crate) mod entry_chunks;
pub(crate) mod layout;
pub(crate) mod log_gaps;
pub(crate) mod missing_commits;
pub(crate) mod opening;
pub(crate) mod overlay;
pub(crate) mod prefix_map;
pub(crate) mod prefixes;
pub(crate) mod probe;
pub(crate) mod read_guard;
pub(crate) mod read_view;
pub(crate) mod space;
pub(crate) mod write_queue;

use bytes::Bytes;
use rkv_storage::Error;
use serde::Serialize;

pub(crate) fn to_msgpack(value: &impl Serialize) -> Bytes {
    let to_msgpack = rmp_serde::to_vec_named(value);
    to_msgpack.expect("a plain structure").into()
}

pub(crate) fn corrupt(description: impl std::fmt::Display) -> Error {
    Error::Corrupt(format!("in a Raft keyspace: {description}"))
}

/// Returns a copy that does not retain the original buffer.
pub(crate) fn detached(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
