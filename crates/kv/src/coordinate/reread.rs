//! Repeats a get whose key has expired while it ran; see [`crate::expire::timing`].

use std::sync::atomic::Ordering;

use rkv_quorum::{GetOutcome, GetPolicy};

use super::operation::{GetDone, Operation, ReadMode};
use super::{Coordinator, KeyLocation};
use crate::expire::timing::has_expired_during;

/// The parameters with which a get is repeated.
pub(super) struct Reread {
    pub(super) location: KeyLocation,
    pub(super) policy: GetPolicy,
    pub(super) mode: ReadMode,
}

impl Coordinator {
    /// Returns whether a get that has taken `read_ms` must be repeated.
    pub(super) fn needs_reread(&self, got: &GetOutcome, read_ms: u64) -> bool {
        let wall_ms = || self.router.wall_ms();
        (got.object.as_ref()).is_some_and(|it| has_expired_during(it.version(), read_ms, wall_ms))
    }

    /// Starts the second get, which is final.
    pub(super) fn reread(&self, reread: Reread, done: GetDone) {
        let mut operation = Operation::get(reread.location, (reread.policy, reread.mode), done);
        operation.is_reread = true;
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.start_batch(vec![operation]);
    }
}
