//! Detects a read of the engine that never returns.
//!
//! Each running read counts in one of two generations. A check starts a new generation once the
//! older one is empty, so that one stays occupied only as long as a single read lasts.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::layers::reopen::REOPEN_TIMEOUT;

/// The most that the time between two checks counts, because the process may have been suspended.
const MAX_CHECK_GAP: Duration = Duration::from_secs(2);

/// The running reads of an engine.
#[derive(Default)]
pub(super) struct ReadWatchdog {
    /// The index of the generation that new reads join.
    current: AtomicUsize,
    running: [AtomicUsize; 2],
    /// The time of the last check, and how long the older generation had been occupied by then.
    wait: Mutex<Option<(Instant, Duration)>>,
}

/// Counts a read until it is dropped.
struct RunningRead<'a>(&'a AtomicUsize);

impl Drop for RunningRead<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl ReadWatchdog {
    /// Runs `read`, which must be of a bounded size.
    pub(super) fn watch<T>(&self, read: impl FnOnce() -> T) -> T {
        let count = &self.running[self.current.load(Relaxed)];
        count.fetch_add(1, Relaxed);
        let _running = RunningRead(count);
        read()
    }

    /// Returns whether a read has lasted for [`REOPEN_TIMEOUT`]. Call it at least once a second.
    pub(super) fn is_hung(&self, now: Instant) -> bool {
        let mut wait = self.wait.lock();
        let older = 1 - self.current.load(Relaxed);
        let waited = match *wait {
            Some((checked_at, waited)) if self.running[older].load(Relaxed) > 0 => {
                waited + now.saturating_duration_since(checked_at).min(MAX_CHECK_GAP)
            }
            _ => {
                self.current.store(older, Relaxed);
                Duration::ZERO
            }
        };
        *wait = Some((now, waited));
        waited >= REOPEN_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_read_of_a_minute_is_hung() {
        let (watchdog, start) = (ReadWatchdog::default(), Instant::now());
        let is_hung_at = |second: u64| watchdog.is_hung(start + Duration::from_secs(second));
        assert!(!(0..100).any(|second| watchdog.watch(|| is_hung_at(second))));
        watchdog.watch(|| {
            let first = (100..200).find(|second| watchdog.watch(|| is_hung_at(*second)));
            assert_eq!(first, Some(160));
        });
        assert!(!is_hung_at(200));
    }

    #[test]
    fn suspension_of_the_process_is_no_hung_read() {
        let (watchdog, start) = (ReadWatchdog::default(), Instant::now());
        let is_hung_at = |second: u64| watchdog.is_hung(start + Duration::from_secs(second));
        assert!(!watchdog.watch(|| [0, 1, 3_600].into_iter().any(is_hung_at)));
    }
}
