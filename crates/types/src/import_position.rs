//! The replication position of a keyspace that is being imported from a running Redis server.
//!
//! The position is an opaque value in one entry that belongs to no key. It is written in the same
//! log entry as the imported commands, so the two never disagree.

use bytes::Bytes;

use crate::key_layout::Tag;
use crate::{Context, Evaluation, KeyPrefix, ReadError, Table};

fn entry_key() -> Bytes {
    KeyPrefix::default().part(0, 0, Tag::Import, &[])
}

/// Returns the stored position; `None` unless an import is in progress.
pub fn import_position(table: &dyn Table) -> Result<Option<Bytes>, ReadError> {
    table.get(&entry_key())
}

impl Evaluation<'_> {
    /// Stores the position of an import. An empty one ends the import.
    pub fn set_import_position(&mut self, position: Bytes) {
        match position.is_empty() {
            true => self.changes.delete(entry_key()),
            false => self.changes.put(entry_key(), position),
        }
    }
}

impl Context {
    /// Returns the time with which expiry times are compared. It stands still for an importer,
    /// whose source may have renewed a TTL that has passed here, and sends its own deletions.
    #[inline]
    pub(crate) fn expiry_clock_ms(&self) -> u64 {
        if self.is_importer { 0 } else { self.now_ms }
    }
}
