//! Tracks the progress and rate of a transfer. For display only.

use std::collections::VecDeque;

use rkv_messages::message::Totals;

/// The window over which the rate is averaged.
const WINDOW_MS: u64 = 5_000;
/// The minimum interval between samples.
const SAMPLE_INTERVAL_MS: u64 = 250;

/// An amount of data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Amount {
    /// The number of entries.
    pub entries: u64,
    /// The size of their keys and values in bytes.
    pub bytes: u64,
}

impl Amount {
    /// Returns the amount of one entry.
    pub fn one(key: &[u8], value: &[u8]) -> Amount {
        Amount {
            entries: 1,
            bytes: (key.len() + value.len()) as u64,
        }
    }
}

impl From<Totals> for Amount {
    fn from(totals: Totals) -> Amount {
        Amount {
            entries: totals.entries,
            bytes: totals.bytes,
        }
    }
}

impl std::ops::AddAssign for Amount {
    fn add_assign(&mut self, other: Amount) {
        self.entries += other.entries;
        self.bytes += other.bytes;
    }
}

/// The progress of a transfer.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    done: Amount,
    /// Samples of time and entry count, oldest first.
    samples: VecDeque<(u64, u64)>,
}

impl Progress {
    /// Starts measuring at `now_ms`, unless already started.
    pub fn begin(&mut self, now_ms: u64) {
        if self.samples.is_empty() {
            self.samples.push_back((now_ms, self.done.entries));
        }
    }

    /// Counts `before` as done without affecting the rate, and restarts measuring at `now_ms`.
    pub fn begin_behind(&mut self, now_ms: u64, before: Amount) {
        self.done += before;
        self.samples.clear();
        self.begin(now_ms);
    }

    /// Records that `moved` was transferred.
    pub fn add(&mut self, now_ms: u64, moved: Amount) {
        self.done += moved;
        let newest = self.samples.back();
        if newest.is_none_or(|(at_ms, _)| now_ms.saturating_sub(*at_ms) >= SAMPLE_INTERVAL_MS) {
            self.samples.push_back((now_ms, self.done.entries));
        }
        while self.samples.len() > 1 && self.is_old(now_ms, 0) {
            self.samples.pop_front();
        }
    }

    fn is_old(&self, now_ms: u64, at: usize) -> bool {
        let sample = self.samples.get(at);
        sample.is_some_and(|(at_ms, _)| now_ms.saturating_sub(*at_ms) > WINDOW_MS)
    }

    /// Returns the amount transferred so far.
    pub fn done(&self) -> Amount {
        self.done
    }

    /// Returns the rate in entries per second over the last five seconds.
    pub fn entries_per_s(&self, now_ms: u64) -> u64 {
        let fresh = (0..self.samples.len()).find(|at| !self.is_old(now_ms, *at));
        let Some((at_ms, entries)) = fresh.and_then(|at| self.samples.get(at)) else {
            return 0;
        };
        let moved = self.done.entries - entries;
        moved * 1_000 / now_ms.saturating_sub(*at_ms).max(SAMPLE_INTERVAL_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(entries: u64) -> Amount {
        Amount { entries, bytes: 0 }
    }

    #[test]
    fn rate_covers_only_the_recent_window() {
        let mut progress = Progress::default();
        progress.begin(10_000);
        assert_eq!(progress.entries_per_s(10_000), 0);
        for step in 1..=100 {
            progress.add(10_000 + step * 100, entries(20));
        }
        let now_ms = 20_000;
        assert_eq!(progress.done(), entries(2_000));
        let rate = progress.entries_per_s(now_ms);
        assert!((190..=210).contains(&rate), "{rate} of 200 a second");
        let slower = progress.entries_per_s(now_ms + 4_000);
        assert!((1..rate / 2).contains(&slower), "{slower} after a stall");
        assert_eq!(progress.entries_per_s(now_ms + 6_000), 0, "stalled");
        assert!(
            progress.samples.len() <= 22,
            "{} samples",
            progress.samples.len()
        );
    }
}
