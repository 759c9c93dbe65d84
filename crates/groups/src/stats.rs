//! Statistics for operators. No decision depends on them.
//!
//! - `leader`: the commands and scripts that leaders have evaluated.
//! - `raft`: elections and commit latency.
//! - `hot_keys`: the keys with the most commands.

pub(crate) mod hot_keys;
pub(crate) mod leader;
pub(crate) mod raft;
