//! The protocols that find and repair the differences between replicas.
//!
//! - [`anti_entropy`]: one exchange with a peer.
//! - [`merkle_diff`], `chunk_diff`, [`range_diff`]: its stages, which find the slots, the parts of
//!   a large slot and the keys that differ.
//! - `schedule`: when a serving replica compares itself with which peer.
//! - `backfill`: sends all entries to the other owners while a keyspace's n changes.
//! - [`catch_up`]: when a recovering replica counts towards read quorums again.
//! - `custody`: whether a node that no longer runs a service has the only copy of its entries.

pub mod anti_entropy;
pub(crate) mod backfill;
pub mod catch_up;
pub(crate) mod chunk_diff;
pub(crate) mod custody;
pub mod merkle_diff;
pub mod range_diff;
pub(crate) mod schedule;
