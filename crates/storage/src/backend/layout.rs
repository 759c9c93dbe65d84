//! The disk layout of a store, and the result of a compaction.

/// The layout of an engine's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// Layout 1, which earlier versions can open. The store keeps it until
    /// [`Store::upgrade_layout`](crate::Store::upgrade_layout) is called.
    Released,
    /// Entries are being moved to layout 2. Earlier versions reject the directory.
    Migrating {
        /// Estimated progress, from 0 to 99.
        percent: u8,
    },
    /// Layout 2, or an engine that has only one layout.
    Current,
}

/// The size of a store before and after a compaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Compacted {
    /// Size in bytes before the compaction.
    pub before_bytes: u64,
    /// Size in bytes after the compaction.
    pub after_bytes: u64,
}

impl Compacted {
    /// Returns the result for a store of `bytes` that has nothing to compact.
    pub fn unchanged(bytes: u64) -> Compacted {
        Compacted {
            before_bytes: bytes,
            after_bytes: bytes,
        }
    }
}
