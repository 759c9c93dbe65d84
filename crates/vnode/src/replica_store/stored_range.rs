//! Replaces the lookups of many incoming entries by one range read.
//!
//! The pages of a handoff or a rebuild are sorted, and their receiver has few entries between a
//! page's first and last key: only those that were written meanwhile.

use std::ops::Range;

use bytes::Bytes;
use rkv_storage::Store;
use rkv_storage::fetch::Read;
use rkv_storage::key_encoding::after;

use super::ReplicaStore;

/// The number of lookups that cost about as much as the range read.
const MIN_ITEMS: usize = 8;
/// Limits on the range read, which is wasted if the replica has many other entries there.
const MAX_ENTRIES: usize = 32;
const MAX_BYTES: usize = 32 << 10;

/// All entries that a replica has in a range.
#[derive(Default)]
pub(crate) struct StoredRange {
    keys: Range<Bytes>,
    entries: Vec<(Bytes, Bytes)>,
}

/// Returns the range from the first of `items` to the last, if it is worth a read.
fn range_of(items: &[(Bytes, Bytes)]) -> Option<Range<Bytes>> {
    match items {
        [(first, _), .., (last, _)] if items.len() >= MIN_ITEMS => Some(first.clone()..after(last)),
        _ => None,
    }
}

impl StoredRange {
    /// Returns the read that [`StoredRange::around`] performs.
    pub(crate) fn read_for(items: &[(Bytes, Bytes)]) -> Option<Read> {
        range_of(items).map(|keys| Read::page(&keys.start, &keys.end, MAX_ENTRIES, MAX_BYTES))
    }

    /// Reads the first part of the range of `items`. After an error, the result covers no key.
    pub(super) fn around(
        items: &[(Bytes, Bytes)],
        replica: &ReplicaStore,
        store: &dyn Store,
    ) -> StoredRange {
        let read = |Range { start, end }| {
            let page = replica
                .page_step(store, &start..&end, MAX_ENTRIES, MAX_BYTES)
                .ok()?;
            Some(StoredRange {
                keys: start..page.next.unwrap_or(end),
                entries: page.entries,
            })
        };
        range_of(items).and_then(read).unwrap_or_default()
    }

    /// Returns the entry of `key` or its absence, or `None` if the range does not cover it.
    pub(super) fn get(&self, key: &Bytes) -> Option<Option<Bytes>> {
        let at = self.entries.binary_search_by(|(stored, _)| stored.cmp(key));
        let entry = at.ok().map(|at| self.entries[at].1.clone());
        self.keys.contains(key).then_some(entry)
    }
}
