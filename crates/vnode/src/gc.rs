//! The background scans that free the space of a replica's dead data.
//!
//! Each scan owns its cursor, reads a limited amount per tick, and returns the writes to submit.
//!
//! - `expiry`: replaces expired values with markers.
//! - `collections`: purges the elements of deleted collections.
//! - `reaping`: removes tombstones.
//! - `proof`: establishes that all owners have the writes from before some time.
//! - `scan`: finds the entries for `expiry` and `reaping`.
//! - `sweep`: deletes flushed entries.

pub(crate) mod collections;
pub(crate) mod expiry;
pub(crate) mod proof;
pub(crate) mod reaping;
mod scan;
pub(crate) mod sweep;
