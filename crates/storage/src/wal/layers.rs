//! Merges the memtables with the engine for range reads.
//!
//! The memtables hold the most recent values and tombstones, which shadow the engine's entries.

use std::collections::BTreeMap;
use std::iter::Peekable;

use bytes::Bytes;

use super::log::value_of;
use crate::backend::Scan;
use crate::error::Error;

/// The newest memtable entry of each key.
pub(super) type Overlay = BTreeMap<Bytes, Bytes>;

/// Decodes a memtable entry. Returns `None` for a tombstone.
pub(super) fn value(stored: &Bytes) -> Option<Bytes> {
    value_of(stored).map(|value| stored.slice_ref(value))
}

/// Merges `overlay` into an engine page that covers the same range.
pub(super) fn merge_page(page: Vec<(Bytes, Bytes)>, overlay: Overlay) -> Vec<(Bytes, Bytes)> {
    if overlay.is_empty() {
        return page;
    }
    let mut merged: BTreeMap<Bytes, Bytes> = page.into_iter().collect();
    for (key, stored) in overlay {
        match value(&stored) {
            Some(value) => merged.insert(key, value),
            None => merged.remove(&key),
        };
    }
    merged.into_iter().collect()
}

/// An engine scan merged with an overlay.
pub(super) struct MergedScan {
    overlay: Peekable<std::collections::btree_map::IntoIter<Bytes, Bytes>>,
    engine: Peekable<Scan>,
}

impl MergedScan {
    pub(super) fn new(overlay: Overlay, engine: Scan) -> MergedScan {
        MergedScan {
            overlay: overlay.into_iter().peekable(),
            engine: engine.peekable(),
        }
    }
}

impl Iterator for MergedScan {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let below = match self.engine.peek() {
                Some(Err(_)) => return self.engine.next(),
                Some(Ok((key, _))) => Some(key),
                None => None,
            };
            let is_next = |key: &Bytes| below.is_none_or(|below| key <= below);
            let Some((key, stored)) = self.overlay.next_if(|(key, _)| is_next(key)) else {
                return self.engine.next();
            };
            let hides = |entry: &Result<(Bytes, Bytes), Error>| {
                entry.as_ref().is_ok_and(|(below, _)| *below == key)
            };
            self.engine.next_if(hides);
            if let Some(value) = value(&stored) {
                return Some(Ok((key, value)));
            }
        }
    }
}
