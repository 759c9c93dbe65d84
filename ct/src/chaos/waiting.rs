//! Waits for conditions.
//!
//! Only faults and the clients' pauses ([`rest`]) have a fixed duration.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub use rkv_testkit::holds_within;

/// Polling interval for cheap checks.
pub const FAST_POLL: Duration = Duration::from_millis(20);
/// Polling interval for checks that run the command line, which starts a process.
pub const SLOW_POLL: Duration = Duration::from_millis(250);

/// Polls, at least once, until there is a result. Returns `None` after `timeout`.
pub fn within<T>(
    timeout: Duration,
    interval: Duration,
    mut poll: impl FnMut() -> Option<T>,
) -> Option<T> {
    let begun = Instant::now();
    loop {
        let seen = poll();
        let left = timeout.saturating_sub(begun.elapsed());
        if seen.is_some() || left.is_zero() {
            return seen;
        }
        std::thread::park_timeout(interval.min(left));
    }
}

/// Sleeps for `timeout`, or until `stop` is set.
pub fn rest(timeout: Duration, stop: &AtomicBool) {
    holds_within(timeout, FAST_POLL, || stop.load(Ordering::Relaxed));
}
