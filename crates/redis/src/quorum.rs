//! Executes operations on quorum keyspaces, through the node core.
//!
//! - `operation`: an operation on one key.
//! - `multi_key`: splits a request into such operations.
//! - `collections`: hashes, sets and sorted sets.
//! - `prefetch`: looks ahead at the keys of buffered requests.
//! - `hot_keys`: samples the commands for hot keys.

pub(crate) mod collections;
pub(crate) mod hot_keys;
pub(crate) mod multi_key;
pub(crate) mod operation;
pub(crate) mod prefetch;
