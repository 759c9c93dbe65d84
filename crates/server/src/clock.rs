//! A node's monotonic clock, and the interval of its ticks.

use std::time::{Duration, Instant};

/// Interval between ticks.
pub(crate) const TICK: Duration = Duration::from_millis(25);

/// The first reading of the clock. It is not 0, so that times before startup can be represented.
const BEFORE_START_US: u64 = 10_000_000;

/// The clock of all timeouts and deadlines on a node. Its copies agree.
#[derive(Clone, Copy)]
pub(crate) struct MonotonicClock(Instant);

impl MonotonicClock {
    pub(crate) fn start() -> MonotonicClock {
        MonotonicClock(Instant::now())
    }

    pub(crate) fn now_us(self) -> u64 {
        BEFORE_START_US + self.0.elapsed().as_micros() as u64
    }

    pub(crate) fn now_ms(self) -> u64 {
        self.now_us() / 1_000
    }
}
