//! Detects a slow disk.
//!
//! The writer records when each group starts and finishes. A group that takes a second is slow on
//! any disk. The disk is reported as slow for a while afterwards, because slowness rarely affects
//! only one group.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::problem::{Problem, ProblemKind};
use crate::stall_factor;

/// A group that takes at least this long is slow.
const SLOW_THRESHOLD: Duration = Duration::from_secs(1);

/// How long the disk is reported as slow after the last slow group.
const RECOVERY_PERIOD: Duration = Duration::from_secs(20);

/// Tracks the commit latency of a writer.
#[derive(Debug, Default)]
pub(crate) struct DiskLatency(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When the current group started.
    began: Option<Instant>,
    /// The end time and duration of the last slow group.
    slow: Option<(Instant, Duration)>,
    /// See [`Store::write_time`](crate::Store::write_time).
    write_time: Duration,
}

impl DiskLatency {
    /// Records the start of a group.
    pub(crate) fn group_started(&self, now: Instant) {
        self.0.lock().began = Some(now);
    }

    /// Records that the current group was committed or has failed.
    pub(crate) fn group_finished(&self, now: Instant) {
        let mut state = self.0.lock();
        let took = state.began.take().map(|began| now.duration_since(began));
        if let Some(took) = took.filter(|took| *took >= stall_factor::scale(SLOW_THRESHOLD)) {
            state.slow = Some((now, took));
        }
    }

    pub(crate) fn add_write_time(&self, time: Duration) {
        self.0.lock().write_time += time;
    }

    pub(crate) fn write_time(&self) -> Duration {
        self.0.lock().write_time
    }

    /// Returns a problem if the current group or a recent one is slow.
    pub(crate) fn problem(&self, now: Instant) -> Option<Problem> {
        let state = self.0.lock();
        let in_progress = state
            .began
            .map(|began| now.saturating_duration_since(began));
        let slow = match in_progress.filter(|waits| *waits >= stall_factor::scale(SLOW_THRESHOLD)) {
            Some(waits) => waits,
            None => {
                let (finished_at, took) = state.slow?;
                (now.saturating_duration_since(finished_at) < RECOVERY_PERIOD).then_some(took)?
            }
        };
        Some(Problem {
            kind: ProblemKind::DiskSlow,
            what: format!("the disk is slow: writes take {} s", slow.as_secs()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_disk_is_reported_until_it_recovers() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let latency = DiskLatency::default();
        let is_slow = |ms| latency.problem(at(ms)).is_some();
        latency.group_started(at(0));
        latency.group_finished(at(900));
        assert!(!is_slow(10_000), "the group took under a second");
        latency.group_started(at(10_000));
        assert!(
            !is_slow(10_900) && is_slow(11_000),
            "the group is in progress"
        );
        latency.group_finished(at(13_000));
        assert!(is_slow(32_900) && !is_slow(33_000));
    }
}
