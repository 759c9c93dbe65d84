//! Detects a claimant that is reachable but makes no progress.
//!
//! A claimant with a failing or stalled disk still replies to pings and gossips, but it cannot
//! propose, because its own vote must be persisted first. If a request or report leads to neither a
//! reply nor a new epoch within a timeout, the claimant is replaced as if it had failed. A false
//! positive only costs a ballot, since safety does not depend on which member proposes.

use super::Cluster;
use crate::claimant;

/// Timeout for an unresponsive claimant, in detection times. Two epoch intervals are added to it.
const TIMEOUT_DETECTIONS: u64 = 3;

/// The time since which this member has been waiting for the claimant.
#[derive(Debug, Default)]
pub(super) struct ClaimantLiveness {
    waiting_since: Option<u64>,
}

impl ClaimantLiveness {
    /// Starts the timer, if it is not running, after sending a request or report to the claimant.
    pub(super) fn await_claimant(&mut self, now: u64) {
        self.waiting_since.get_or_insert(now);
    }

    /// Stops the timer because the claimant replied or a ring was chosen.
    pub(super) fn claimant_responded(&mut self) {
        self.waiting_since = None;
    }
}

impl Cluster {
    /// Returns whether the claimant has timed out. Always `false` on a member that cannot take
    /// over, which keeps sending to the claimant.
    pub(super) fn is_claimant_unresponsive(&self, now: u64) -> bool {
        let timeout =
            TIMEOUT_DETECTIONS * self.config.detection_ms + 2 * self.config.epoch_interval_ms;
        let waiting_since = self.claimant_liveness.waiting_since;
        let (ring, suspected) = (&self.stored.ring, &self.learner.suspected);
        waiting_since.is_some_and(|since| now >= since + timeout)
            && claimant::takeover_rank(ring, &self.me.name, suspected).is_some()
    }
}
