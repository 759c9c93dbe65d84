//! The state of a keyspace's change log, as the leader of its first shard reports it.

use serde::{Deserialize, Serialize};

/// The change log of one keyspace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangeLogReport {
    /// The name of the keyspace.
    pub keyspace: String,
    /// Its property `change_retention_s`.
    pub retention_s: u64,
    /// The size of the log, counting one replica of each shard. `None` if it is unknown.
    pub bytes: Option<u64>,
    /// The age of the oldest position that can be read. `None` if it is unknown.
    pub retained_ms: Option<u64>,
    /// Whether the size limit has removed changes that are younger than `retention_s`.
    pub is_truncated: bool,
    /// The backup and the standby clusters that read the log.
    pub consumers: Vec<ConsumerReport>,
    /// Why the state of the log could not be read.
    pub error: Option<String>,
    /// For a quorum keyspace, the age of the oldest write that the log may lack.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub export_lag_ms: Option<u64>,
    /// For a quorum keyspace in two sites, the age of the oldest tombstones that the other may need.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub horizon_lag_ms: Option<u64>,
}

/// The progress of a backup or a standby in one keyspace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerReport {
    /// `backup`, or a name that starts with `standby`.
    pub name: String,
    /// How far the consumer is behind the keyspace.
    pub lag_ms: u64,
    /// Whether changes were removed before the consumer read them.
    pub has_gap: bool,
    /// The long operation that the consumer is performing, with its progress.
    pub activity: Option<String>,
    /// The error of the consumer's last attempt, if it runs on the reporting node.
    pub error: Option<String>,
}

impl ConsumerReport {
    /// Returns whether the consumer is the continuous backup rather than a standby.
    pub fn is_backup(&self) -> bool {
        self.name == "backup"
    }
}
