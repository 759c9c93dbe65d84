//! The index by which a large sorted set is read in score order.
//!
//! - `ranking`: one entry per member.
//! - `blocks`: member counts for runs of those entries.
//! - `block_cache`: the leader's cache of the blocks.

pub(crate) mod block_cache;
pub(crate) mod blocks;
pub(crate) mod ranking;
