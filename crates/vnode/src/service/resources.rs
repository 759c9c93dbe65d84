//! The state that all user-defined services of a node share.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::aborts::AbortJournal;
use super::memory::ServiceMemory;

/// The memory limits, the abort journal and the timers' clock of one node.
#[derive(Default)]
pub struct ServiceResources {
    pub memory: ServiceMemory,
    pub aborts: AbortJournal,
    /// The time by which a test has advanced the timers. No other clock sees it.
    timer_offset_ms: AtomicU64,
    /// Whether a test controls the timers.
    has_test_clock: AtomicBool,
}

impl ServiceResources {
    /// Sets the time by which a test has advanced the timers.
    pub fn set_timer_offset(&self, offset_ms: u64) {
        self.timer_offset_ms.store(offset_ms, Ordering::Relaxed);
        self.has_test_clock.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_test_clock(&self) -> bool {
        self.has_test_clock.load(Ordering::Relaxed)
    }

    /// Returns the timers' clock at the given monotonic and Unix time.
    pub(crate) fn timer_clock(&self, now_ms: u64, wall_ms: u64) -> TimerClock {
        let offset_ms = self.timer_offset_ms.load(Ordering::Relaxed);
        TimerClock {
            now_ms: now_ms.saturating_add(offset_ms),
            wall_ms: wall_ms.saturating_add(offset_ms),
        }
    }
}

/// The time as timers and messages see it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimerClock {
    /// The monotonic time, for the delays after failures.
    pub(crate) now_ms: u64,
    /// The Unix time, for due times.
    pub(crate) wall_ms: u64,
}
