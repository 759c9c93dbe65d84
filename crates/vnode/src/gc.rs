//! The background scans that free the space of a replica's dead data.
//!
//! Each scan owns its cursor, reads one page per tick, and returns the writes to submit.
//!
//! - `expiry`: replaces expired values with markers.
//! - `collections`: purges the elements of deleted collections.
//! - `reaping`: removes tombstones.
//! - `sweep`: deletes flushed entries.

pub(crate) mod collections;
pub(crate) mod expiry;
pub(crate) mod reaping;
pub(crate) mod sweep;
