//! The log time: a time in milliseconds that never decreases, even across leader changes.
//!
//! It advances from the last entry by the leader's monotonic clock, and follows the driver's clock
//! only while that is trusted. It is Unix time unless the driver has logged an offset.

use serde::{Deserialize, Serialize};

/// The relation of the log time to Unix time, as a leader has recorded it in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedClock {
    /// The log time minus Unix time.
    pub offset_ms: i64,
    /// Whether the leader had no confirmed wall clock, so that the offset may be outdated.
    pub is_detached: bool,
}

impl LoggedClock {
    /// Returns whether the log time is Unix time.
    pub fn is_unix(&self) -> bool {
        *self == LoggedClock::default()
    }
}

/// A replica's source of log time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogClock {
    /// The log time at monotonic time `at`.
    time_ms: u64,
    at: u64,
    /// The wall clock minus the monotonic clock. `None` while the wall clock is not trusted.
    wall_offset_ms: Option<u64>,
}

impl LogClock {
    /// Returns the log time for an entry appended at `now`.
    pub fn time_ms(&self, now: u64) -> u64 {
        match self.wall_offset_ms {
            Some(offset) => self.time_ms.max(now + offset),
            None => self.time_ms + now.saturating_sub(self.at),
        }
    }

    /// Continues from `time_ms`, the time of the last log entry.
    pub(crate) fn advance_to(&mut self, now: u64, time_ms: u64) {
        self.time_ms = time_ms;
        self.at = now;
    }

    /// Records a wall clock reading, or `None` if the wall clock is not trusted.
    pub(crate) fn set(&mut self, now: u64, unix_ms: Option<u64>) {
        self.time_ms = self.time_ms(now);
        self.at = now;
        self.wall_offset_ms = unix_ms.map(|unix| unix.saturating_sub(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_time_advances_without_a_trusted_clock_and_never_decreases() {
        let mut clock = LogClock::default();
        clock.set(10, Some(5_000));
        assert_eq!(clock.time_ms(20), 5_010);
        clock.set(20, None);
        assert_eq!(clock.time_ms(30), 5_020);
        clock.advance_to(30, 9_000);
        assert_eq!(clock.time_ms(40), 9_010);
        clock.set(40, Some(5_030));
        assert_eq!(clock.time_ms(50), 9_010);
    }
}
