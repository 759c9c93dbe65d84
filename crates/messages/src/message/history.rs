//! The marks by which nodes recognise an older copy of a store.

use serde::{Deserialize, Serialize};

/// A point in the history of one store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryMark {
    /// The boot that wrote the mark.
    pub boot: u64,
    /// The Unix time of writing, raised if necessary to exceed that of the previous mark.
    pub time_ms: u64,
}

/// A node's knowledge of its own store's history and of the receiver's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryReport {
    /// The sender's latest mark, which replaces the one that the receiver remembers.
    pub sender: Option<HistoryMark>,
    /// The last mark that the receiver has announced to the sender.
    pub receiver: Option<HistoryMark>,
    /// The Unix time at which the cluster last prepared to reap tombstones, or 0.
    pub reaping_ms: u64,
}
