//! A copy in memory of the node's metadata and of the engines' own records.
//!
//! These few entries share the first and last blocks of a table with data and Raft logs. No peer has
//! them, so without the copy any damage to those blocks would cost the whole store.
//!
//! **Invariant:** the copy equals the tree's entries outside [`REPLICA_KEYS`] whenever `writing` is
//! not held.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use lsm_tree::{AbstractTree as _, AnyTree, Guard as _, SeqNo};
use parking_lot::Mutex;

use super::read::contain;
use crate::integrity::loss::REPLICA_KEYS;

/// The copy; `None` if the entries were unreadable when the tree opened.
pub(super) struct Pinned(Option<Mutex<BTreeMap<Bytes, Bytes>>>);

impl Pinned {
    pub(super) fn load(tree: &AnyTree) -> Pinned {
        let entries = contain(|| {
            let first = tree.range(..REPLICA_KEYS.start, SeqNo::MAX, None);
            let last = tree.range(REPLICA_KEYS.end.., SeqNo::MAX, None);
            let copies = first.chain(last).map(|entry| {
                let (key, value) = entry.into_inner()?;
                Ok((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)))
            });
            copies.collect()
        });
        Pinned(entries.ok().map(Mutex::new))
    }

    /// Follows a put, or a delete if there is no `value`. The caller must hold `writing`.
    pub(super) fn record(&self, key: &[u8], value: Option<&[u8]>) {
        if let (Some(entries), Some(0 | 0xff)) = (&self.0, key.first()) {
            let key = Bytes::copy_from_slice(key);
            match value {
                Some(value) => entries.lock().insert(key, Bytes::copy_from_slice(value)),
                None => entries.lock().remove(&key),
            };
        }
    }

    /// Returns the parts of `ranges` that the copy cannot restore.
    pub(super) fn uncovered(&self, ranges: &[Range<Bytes>]) -> Vec<Range<Bytes>> {
        let parts = ranges.iter().cloned().map(|range| match self.0 {
            Some(_) => {
                range.start.max(REPLICA_KEYS.start.into())..range.end.min(REPLICA_KEYS.end.into())
            }
            None => range,
        });
        parts.filter(|part| !part.is_empty()).collect()
    }

    /// Returns the pinned entries in `ranges`.
    pub(super) fn entries_in(&self, ranges: &[Range<Bytes>]) -> BTreeMap<Bytes, Bytes> {
        let entries = self.0.iter().flat_map(|it| it.lock().clone());
        let is_inside = |key: &Bytes| ranges.iter().any(|range| range.contains(key));
        entries.filter(|(key, _)| is_inside(key)).collect()
    }
}
