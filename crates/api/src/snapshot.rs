//! The first line of `GET /v1/snapshot`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The point in time that a snapshot shows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The shards of each keyspace, in slot order. A keyspace that has never been used has none.
    pub snapshot: BTreeMap<String, Vec<ShardPosition>>,
}

/// The state of one shard in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPosition {
    /// The number of the shard's Raft group.
    pub group: u64,
    /// The generation of that group.
    pub generation: u32,
    /// The first and the last slot.
    pub slots: [u16; 2],
    /// The last log entry that the snapshot includes.
    pub index: u64,
    /// The Unix time in milliseconds at which TTLs were evaluated.
    pub time_ms: u64,
}
