//! Keeps the releases before 0.7 from starting on a ring that they do not support.
//!
//! They ignore the fields that they do not know, and save the ring without them. The node's ring
//! then differs from its peers' ring of the same epoch, which is a fork under any later release too.
//! They do refuse a store of a newer format, so the store's format follows the ring's version.

use std::path::PathBuf;

use rkv_ring::{Ring, WITH_TIMESTAMP_ORDER};

/// Marks a store while the node's ring is too new for the old releases.
pub(crate) struct DowngradeGuard {
    storage_dir: PathBuf,
    /// Whether the store is marked; `None` if unknown.
    is_marked: Option<bool>,
}

impl DowngradeGuard {
    /// Creates the guard of an open store, and applies the node's current `ring`.
    pub(crate) fn new(storage_dir: PathBuf, ring: &Ring) -> DowngradeGuard {
        let mut guard = DowngradeGuard {
            storage_dir,
            is_marked: None,
        };
        guard.follow(ring);
        guard
    }

    /// Marks the store, or removes the mark from a node that has joined an older cluster. A failure
    /// must not hold up the ring, so it is only logged, and the next call tries again.
    pub(crate) fn follow(&mut self, ring: &Ring) {
        let needs_mark = ring.version() >= WITH_TIMESTAMP_ORDER;
        if self.is_marked == Some(needs_mark) {
            return;
        }
        let result = rkv_storage::disk::exclude_old_releases(&self.storage_dir, needs_mark);
        if let Err(error) = &result {
            tracing::warn!(%error, "failed to record which releases can open the data directory");
        }
        self.is_marked = result.is_ok().then_some(needs_mark);
    }
}
