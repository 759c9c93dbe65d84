//! Waits in real time for the work of other threads and processes.

use std::time::{Duration, Instant};

/// Checks `condition` every `interval`. Returns `false` if it has not held within `timeout`.
pub fn holds_within(
    timeout: Duration,
    interval: Duration,
    mut condition: impl FnMut() -> bool,
) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(interval);
    }
    true
}

/// Waits until `condition` holds. Panics after a minute.
#[track_caller]
pub fn eventually(condition: impl FnMut() -> bool) {
    let (timeout, interval) = (Duration::from_secs(60), Duration::from_millis(5));
    assert!(holds_within(timeout, interval, condition), "timed out");
}
