//! The background scans that free the space of a replica's dead data.
//!
//! Each scan owns its cursor, reads a page per slice, and returns the writes to submit.
//!
//! - `expiry`: replaces expired values with markers.
//! - `early_purges`: reopens the markers that a wrong clock has written.
//! - `collections`: purges the elements of deleted collections.
//! - `reaping`: removes tombstones.
//! - `absence`: delays reaping after a member's long absence.
//! - `finalize`: turns expiries into deletions while there is a second site.
//! - `proof`: establishes that all owners have the writes from before some time.
//! - `scan`: finds the entries for `expiry`, `early_purges`, `reaping` and `finalize`.
//! - `sweep`: deletes flushed entries.

pub(crate) mod absence;
pub(crate) mod collections;
pub(crate) mod early_purges;
pub(crate) mod expiry;
mod finalize;
pub(crate) mod proof;
pub(crate) mod reaping;
mod scan;
pub(crate) mod sweep;

use rkv_ring::NodeName;

/// The scans and proofs of one replica.
#[derive(Default)]
pub(crate) struct Collector {
    pub(crate) expiry_scan: expiry::ExpiryScan,
    pub(crate) early_purge_scan: early_purges::EarlyPurgeScan,
    pub(crate) purge: collections::CollectionPurge,
    pub(crate) reaping: reaping::Reaping,
    pub(crate) requested_proof: proof::RequestedProof,
    pub(crate) sweep: sweep::Sweep,
}

impl Collector {
    /// Returns whether a scan or reaping needs the next tick.
    pub(crate) fn is_in_progress(&self) -> bool {
        self.expiry_scan.is_in_progress()
            || self.early_purge_scan.is_in_progress()
            || self.reaping.is_in_progress()
    }

    /// Counts a completed exchange with `peer` towards both proofs.
    pub(crate) fn compared(&mut self, peer: &NodeName, began_ms: u64) {
        self.reaping.compared(peer, began_ms);
        self.requested_proof.compared(peer, began_ms);
    }
}
