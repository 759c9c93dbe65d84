//! The checkpoints by which nodes recognise an older copy of a store.

use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::history_names::*;

/// A point in the history of one store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreCheckpoint {
    /// The boot that wrote the checkpoint.
    pub boot: u64,
    /// The Unix time of writing, raised if necessary to exceed that of the previous checkpoint.
    pub time_ms: u64,
}

/// A node's knowledge of its own store's history and of the receiver's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryReport {
    /// The sender's latest checkpoint, which replaces the one that the receiver remembers.
    pub sender: Option<StoreCheckpoint>,
    /// The last checkpoint that the receiver has announced to the sender.
    pub receiver: Option<StoreCheckpoint>,
    /// The Unix time at which the cluster last prepared to reap tombstones, or 0.
    pub reaping_ms: u64,
}
