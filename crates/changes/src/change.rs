//! The effect of a log entry on one key, as a watch reports it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Position;

/// A change. The writes of one log entry to one key coalesce into one change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Its unique position.
    pub position: Position,
    /// What happened.
    pub kind: ChangeKind,
    /// The key; empty for a flush.
    pub key: Bytes,
    /// The new value, if the key is a string that is not stored in segments.
    pub value: Option<Bytes>,
    /// Whether no further change of the same log entry matches the filter.
    pub is_last: bool,
}

/// The kind of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// The key was created, or its value or TTL was written.
    Put,
    /// A command deleted the key, or found that it had expired.
    Delete,
    /// The key expired.
    Expire,
    /// The key was evicted.
    Evict,
    /// All keys of a shard were deleted. Every filter matches it.
    Flush {
        /// The half-open range of their slots.
        slots: (u16, u16),
    },
}

impl ChangeKind {
    /// Returns the lowercase name.
    pub fn name(self) -> &'static str {
        match self {
            ChangeKind::Put => "put",
            ChangeKind::Delete => "delete",
            ChangeKind::Expire => "expire",
            ChangeKind::Evict => "evict",
            ChangeKind::Flush { .. } => "flush",
        }
    }
}

/// The keys that a watch follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyFilter {
    /// All keys with this prefix.
    Prefix(Bytes),
    /// One key.
    Key(Bytes),
}

impl KeyFilter {
    /// Returns whether the watch follows `key`.
    pub fn matches(&self, key: &[u8]) -> bool {
        match self {
            KeyFilter::Prefix(prefix) => key.starts_with(prefix),
            KeyFilter::Key(watched) => watched == key,
        }
    }
}
