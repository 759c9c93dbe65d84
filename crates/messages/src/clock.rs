//! A node's wall clock as its peers' clocks confirm or contradict it.

/// Maximum interval between two readings that are passed to the Raft groups.
const REPORT_INTERVAL_MS: u64 = 1_000;
/// A larger change of the wall clock against the monotonic clock is reported at once.
const REPORTED_CHANGE_MS: u64 = 100;

/// The Unix time at one instant of the monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// The monotonic time in milliseconds.
    pub at_ms: u64,
    /// The Unix time in milliseconds.
    pub unix_ms: u64,
    /// The evidence for it.
    pub source: ClockSource,
}

/// The origin of a [`ClockReading`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockSource {
    /// The local wall clock, which agrees with a majority of the live members.
    Agreed,
    /// The latest time that the clocks of a majority have reached. The true time may be later.
    LowerBound,
    /// The local wall clock, while too few peers have sent theirs.
    Unconfirmed,
}

impl ClockReading {
    /// Returns a reading of a wall clock that agrees with the majority.
    pub fn agreed(at_ms: u64, unix_ms: u64) -> ClockReading {
        ClockReading {
            at_ms,
            unix_ms,
            source: ClockSource::Agreed,
        }
    }

    /// Returns the Unix time at the monotonic time `now_ms`.
    pub fn unix_ms_at(&self, now_ms: u64) -> u64 {
        self.unix_ms
            .saturating_add(now_ms)
            .saturating_sub(self.at_ms)
    }

    /// Returns whether this reading must be reported, given the last one that was.
    pub fn supersedes(&self, last: &ClockReading) -> bool {
        self.at_ms >= last.at_ms + REPORT_INTERVAL_MS
            || self.source != last.source
            || self.unix_ms.abs_diff(last.unix_ms_at(self.at_ms)) > REPORTED_CHANGE_MS
    }
}
