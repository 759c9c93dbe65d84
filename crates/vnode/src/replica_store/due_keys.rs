//! The keys that are due first in a replica's large slots, so that they can be freed without a scan.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;

/// The estimated memory of an element, apart from its key.
const OVERHEAD_BYTES: usize = 80;

/// The Unix time in milliseconds at which an entry is due, and its store key.
pub(crate) type DueKey = (u64, Bytes);

/// A set of due keys that knows its memory.
#[derive(Debug, Default)]
pub(super) struct DueKeys {
    keys: BTreeSet<DueKey>,
    bytes: usize,
}

impl DueKeys {
    /// Adds a copy of `key`, whose buffer may be that of a whole message.
    pub(super) fn insert(&mut self, at_ms: u64, key: &[u8]) {
        if self.keys.insert((at_ms, Bytes::copy_from_slice(key))) {
            self.bytes += OVERHEAD_BYTES + key.len();
        }
    }

    pub(super) fn remove(&mut self, at_ms: u64, key: &Bytes) {
        if !self.keys.is_empty() && self.keys.remove(&(at_ms, key.clone())) {
            self.bytes -= OVERHEAD_BYTES + key.len();
        }
    }

    /// Removes and returns the latest key, if the set exceeds `max_bytes`.
    pub(super) fn pop_excess(&mut self, max_bytes: usize) -> Option<DueKey> {
        if self.bytes <= max_bytes {
            return None;
        }
        let (at_ms, key) = self.keys.pop_last()?;
        self.bytes -= OVERHEAD_BYTES + key.len();
        Some((at_ms, key))
    }

    /// Returns the keys that follow `cursor`, or all, earliest first.
    pub(super) fn after(&self, cursor: Option<&DueKey>) -> impl Iterator<Item = &DueKey> + use<'_> {
        let start = cursor.map_or(Bound::Unbounded, Bound::Excluded);
        self.keys.range::<DueKey, _>((start, Bound::Unbounded))
    }
}
