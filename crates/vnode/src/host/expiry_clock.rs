//! The Unix time by which this node judges expiry.
//!
//! It is the local wall clock, plus a correction if the peers have found that clock to be wrong. The
//! correction belongs to the clock as it was at its last review. After a step, the time therefore
//! follows the monotonic clock until the next review. Otherwise live keys would read as expired in
//! between, or expired keys as live.

use std::sync::atomic::{AtomicI64, Ordering};

use crate::world::World;

/// The value of [`ExpiryClock::anchor_ms`] while no peer could contradict the wall clock.
const UNANCHORED: i64 = i64::MIN;
/// The most by which two readings of both clocks differ through rounding to milliseconds.
const ROUNDING_MS: u64 = 2;

/// The result of the last comparison of the wall clock with the peers' clocks.
pub(super) struct ExpiryClock {
    /// The largest change of the wall clock that is followed without a review.
    max_step_ms: u64,
    /// The offset that is added to the wall clock.
    correction_ms: AtomicI64,
    /// Corrected time minus monotonic time.
    anchor_ms: AtomicI64,
}

impl ExpiryClock {
    pub(super) fn new(max_drift_ms: u64) -> ExpiryClock {
        ExpiryClock {
            max_step_ms: max_drift_ms + 2 * ROUNDING_MS,
            correction_ms: AtomicI64::new(0),
            anchor_ms: AtomicI64::new(UNANCHORED),
        }
    }

    /// Records a review, at which the wall clock was `wall_offset_ms` ahead of the monotonic clock.
    /// With `None`, later steps take effect immediately.
    ///
    /// A reader may see only one of the two stores. It then uses the old or the new anchor, and
    /// never a time that neither supports.
    pub(super) fn review(&self, correction_ms: i64, wall_offset_ms: Option<i64>) {
        // This runs for every message, so avoid writing the shared cache line needlessly.
        if self.correction_ms.load(Ordering::Relaxed) != correction_ms {
            self.correction_ms.store(correction_ms, Ordering::Release);
        }
        let anchor_ms = wall_offset_ms.map_or(UNANCHORED, |offset_ms| offset_ms + correction_ms);
        if self.anchor_ms.load(Ordering::Relaxed).abs_diff(anchor_ms) > ROUNDING_MS {
            self.anchor_ms.store(anchor_ms, Ordering::Release);
        }
    }

    /// Returns the Unix time in milliseconds.
    pub(super) fn unix_ms(&self, env: &dyn World) -> u64 {
        let (corrected_ms, step_ms) = self.read(env);
        corrected_ms.saturating_add_signed(-step_ms)
    }

    /// Returns the size of a forward step of the wall clock since the last review.
    pub(super) fn forward_step_ms(&self, env: &dyn World) -> Option<i64> {
        let (_, step_ms) = self.read(env);
        (step_ms > 0).then_some(step_ms)
    }

    /// Returns the corrected wall clock, and its step since the last review, or 0.
    fn read(&self, env: &dyn World) -> (u64, i64) {
        let correction_ms = self.correction_ms.load(Ordering::Acquire);
        let anchor_ms = self.anchor_ms.load(Ordering::Acquire);
        let corrected_ms = env.wall_ms().saturating_add_signed(correction_ms);
        if anchor_ms == UNANCHORED {
            return (corrected_ms, 0);
        }
        // The monotonic clock is read last, so that a pause in between is never a forward step.
        let step_ms = corrected_ms as i64 - env.now_ms() as i64 - anchor_ms;
        match step_ms.unsigned_abs() > self.max_step_ms {
            true => (corrected_ms, step_ms),
            false => (corrected_ms, 0),
        }
    }
}
