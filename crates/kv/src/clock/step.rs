//! Notices a forward step of the wall clock before the next tick does.
//!
//! Until that tick, the peers' clocks still seem to agree with this node's. A write in between would
//! see live keys as expired, and its timestamp would make that expiry final on all replicas.

use std::sync::atomic::{AtomicI64, Ordering};

/// The value of [`StepDetector::offset_ms`] while there is no peer that could contradict the clock.
const UNWATCHED: i64 = i64::MIN;

/// Compares the wall clock with the monotonic clock.
pub(super) struct StepDetector {
    max_drift_ms: i64,
    /// Wall-clock time minus monotonic time at the last tick.
    offset_ms: AtomicI64,
}

impl StepDetector {
    pub(super) fn new(max_drift_ms: u64) -> StepDetector {
        StepDetector {
            max_drift_ms: max_drift_ms as i64,
            offset_ms: AtomicI64::new(UNWATCHED),
        }
    }

    /// Records the clocks of a tick, which has accounted for all earlier steps.
    pub(super) fn tick(&self, now_ms: u64, wall_ms: u64, has_peers: bool) {
        let offset_ms = match has_peers {
            true => wall_ms as i64 - now_ms as i64,
            false => UNWATCHED,
        };
        self.offset_ms.store(offset_ms, Ordering::Release);
    }

    /// Returns the size of a forward step since the last tick, if it exceeds the tolerated drift.
    /// `read_clocks` returns the monotonic and the wall-clock time.
    pub(super) fn forward_step_ms(&self, read_clocks: impl FnOnce() -> (u64, u64)) -> Option<i64> {
        let offset_ms = self.offset_ms.load(Ordering::Acquire);
        if offset_ms == UNWATCHED {
            return None;
        }
        let (now_ms, wall_ms) = read_clocks();
        let step_ms = wall_ms as i64 - now_ms as i64 - offset_ms;
        (step_ms > self.max_drift_ms).then_some(step_ms)
    }
}
