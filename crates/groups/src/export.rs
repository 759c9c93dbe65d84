//! Reads the data of Raft keyspaces out of a cluster.
//!
//! - [`frozen`]: snapshots of shards at one point in time, for backups.
//! - `diverged`: the data of a stale generation, before it is deleted.

pub(crate) mod diverged;
pub mod frozen;
