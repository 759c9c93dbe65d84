//! Detects that this process has not run for a while, for example because it was stopped.
//!
//! Clients may have timed out meanwhile, and may have sent newer writes to other nodes.

use std::sync::atomic::{AtomicU64, Ordering};

use rkv_storage::stall_factor;

/// The shortest gap between two ticks that counts as a stall.
const MIN_STALL_MS: u64 = 500;
/// The time that a node gets after a stall to read the input that arrived during it.
const BACKLOG_MS: u64 = 1_000;

/// Tracks the gaps between a node's ticks. Times are monotonic, and 0 means never.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    last_tick_ms: AtomicU64,
    last_stall_end_ms: AtomicU64,
}

impl StallDetector {
    pub(crate) fn tick(&self, now_ms: u64) {
        if let Some(end_ms) = self.last_stall_end_ms(now_ms) {
            self.last_stall_end_ms.store(end_ms, Ordering::Relaxed);
        }
        self.last_tick_ms.store(now_ms, Ordering::Release);
    }

    /// Returns when the latest stall ended. That is `now_ms` until the first tick after it, which
    /// may run later than the tasks that handle requests.
    pub(crate) fn last_stall_end_ms(&self, now_ms: u64) -> Option<u64> {
        let last_tick_ms = self.last_tick_ms.load(Ordering::Acquire);
        if last_tick_ms != 0 && now_ms >= last_tick_ms + stall_factor::scale_ms(MIN_STALL_MS) {
            return Some(now_ms);
        }
        Some(self.last_stall_end_ms.load(Ordering::Relaxed)).filter(|end_ms| *end_ms != 0)
    }

    /// Returns whether input that is read at `now_ms` may have waited through a stall.
    pub(crate) fn has_just_stalled(&self, now_ms: u64) -> bool {
        self.last_stall_end_ms(now_ms)
            .is_some_and(|end_ms| now_ms < end_ms + BACKLOG_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_is_reported_before_the_next_tick_and_until_the_backlog_is_read() {
        let detector = StallDetector::default();
        assert!(!detector.has_just_stalled(10_000));
        detector.tick(10_000);
        assert!(!detector.has_just_stalled(10_400));
        assert!(detector.has_just_stalled(13_000));
        for now_ms in (13_000..14_000).step_by(100) {
            detector.tick(now_ms);
            assert!(detector.has_just_stalled(now_ms));
        }
        assert!(!detector.has_just_stalled(14_000));
        assert_eq!(detector.last_stall_end_ms(14_000), Some(13_000));
    }
}
