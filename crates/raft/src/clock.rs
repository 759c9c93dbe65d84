//! The log time: a Unix time in milliseconds that never decreases, even across leader changes.
//!
//! It advances from the last entry by the leader's monotonic clock, and follows the wall clock only
//! while that is trusted. A leader whose wall clock is a year ahead therefore does not expire every
//! key that has a TTL.

/// A replica's source of log time.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LogClock {
    /// The log time at monotonic time `at`.
    time_ms: u64,
    at: u64,
    /// The wall clock minus the monotonic clock. `None` while the wall clock is not trusted.
    wall_offset_ms: Option<u64>,
}

impl LogClock {
    /// Returns the log time for an entry appended at `now`.
    pub(crate) fn time_ms(&self, now: u64) -> u64 {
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
