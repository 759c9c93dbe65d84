//! Counts elections and measures commit latency. No decision depends on these values.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Inclusive upper bounds of the commit latency buckets, in microseconds. One more bucket counts
/// longer durations.
pub const COMMIT_BOUNDS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// Maximum number of append times that a leader keeps. Further entries share the last one.
const MAX_APPEND_TIMES: usize = 1_024;

/// Totals over all replicas of a node since it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RaftMetrics {
    /// Terms in which a local replica became the leader.
    pub elections_won: u64,
    /// Terms in which a local replica learned of a leader, including itself.
    pub leader_changes: u64,
    /// Committed entries by latency, in the buckets of [`COMMIT_BOUNDS_US`]. Not cumulative.
    pub commit_buckets: [u64; COMMIT_BOUNDS_US.len() + 1],
    /// The sum of their latencies.
    pub commit_sum_us: u64,
}

/// Updates a node's [`RaftMetrics`].
#[derive(Debug, Default)]
pub(crate) struct RaftRecorder {
    /// The monotonic time of the driver's current turn. The groups' own clock has only
    /// milliseconds, which is longer than many commits.
    now_us: AtomicU64,
    metrics: Mutex<RaftMetrics>,
}

impl RaftRecorder {
    pub(crate) fn set_time(&self, now_us: u64) {
        self.now_us.store(now_us, Relaxed);
    }

    pub(crate) fn metrics(&self) -> MutexGuard<'_, RaftMetrics> {
        self.metrics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record_commits(&self, entries: u64, appended_us: u64) {
        let us = self.now_us.load(Relaxed).saturating_sub(appended_us);
        let bucket = COMMIT_BOUNDS_US.partition_point(|bound| *bound < us);
        let mut metrics = self.metrics();
        metrics.commit_buckets[bucket] += entries;
        metrics.commit_sum_us += us * entries;
    }
}

/// Observes one replica.
#[derive(Debug, Default)]
pub(crate) struct ReplicaObserver {
    /// The last term whose leader was counted.
    counted_term: u64,
    /// On the leader, the last index that was measured or was appended before it took over.
    measured: Option<u64>,
    /// The last index and the time of each turn that appended uncommitted entries.
    appended: VecDeque<(u64, u64)>,
}

impl ReplicaObserver {
    /// Records that the replica follows a leader in `term`, or none.
    pub(crate) fn follow(&mut self, term: u64, has_leader: bool, recorder: &RaftRecorder) {
        self.measured = None;
        self.appended.clear();
        if has_leader && term > self.counted_term {
            self.counted_term = term;
            recorder.metrics().leader_changes += 1;
        }
    }

    /// Records that the replica has become the leader of `term`, with a log that ends at `last`.
    pub(crate) fn lead(&mut self, term: u64, last: u64, recorder: &RaftRecorder) {
        self.follow(term, true, recorder);
        self.measured = Some(last);
        recorder.metrics().elections_won += 1;
    }

    /// Records the last index and the commit index of the log. Does nothing on a follower.
    pub(crate) fn advance(&mut self, last: u64, commit: u64, recorder: &RaftRecorder) {
        let Some(measured) = &mut self.measured else {
            return;
        };
        let is_full = self.appended.len() >= MAX_APPEND_TIMES;
        if last > self.appended.back().map_or(*measured, |(index, _)| *index) {
            match self.appended.back_mut() {
                Some((index, _)) if is_full => *index = last,
                _ => self
                    .appended
                    .push_back((last, recorder.now_us.load(Relaxed))),
            }
        }
        while let Some(&(index, appended_us)) = self.appended.front()
            && commit > *measured
        {
            let through = index.min(commit);
            recorder.record_commits(through - *measured, appended_us);
            *measured = through;
            if through == index {
                self.appended.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commits(recorder: &RaftRecorder) -> (u64, u64) {
        let metrics = recorder.metrics();
        (metrics.commit_buckets.iter().sum(), metrics.commit_sum_us)
    }

    #[test]
    fn each_entry_is_timed_from_its_append_to_its_commit() {
        let (mut observer, recorder) = (ReplicaObserver::default(), RaftRecorder::default());
        observer.lead(1, 10, &recorder);
        for (now_us, last, commit, expected) in [
            (1_000, 13, 9, (0, 0)),
            (1_100, 14, 11, (1, 100)),
            (1_400, 14, 14, (4, 100 + 2 * 400 + 300)),
            (9_000, 15, 15, (5, 1_200)),
        ] {
            recorder.set_time(now_us);
            observer.advance(last, commit, &recorder);
            assert_eq!(commits(&recorder), expected, "at {now_us}");
        }
        assert_eq!(recorder.metrics().commit_buckets[..3], [2, 0, 3]);
    }

    #[test]
    fn deposed_leader_times_nothing_and_each_term_counts_once() {
        let (mut observer, recorder) = (ReplicaObserver::default(), RaftRecorder::default());
        observer.lead(1, 0, &recorder);
        observer.advance(5, 0, &recorder);
        for (term, has_leader) in [(2, false), (3, true), (3, false), (3, true)] {
            observer.follow(term, has_leader, &recorder);
        }
        observer.advance(7, 7, &recorder);
        assert_eq!(commits(&recorder), (0, 0));
        let metrics = recorder.metrics();
        assert_eq!((metrics.elections_won, metrics.leader_changes), (1, 2));
    }

    #[test]
    fn append_times_are_bounded_and_no_entry_is_lost() {
        let (mut observer, recorder) = (ReplicaObserver::default(), RaftRecorder::default());
        observer.lead(1, 0, &recorder);
        (1..=5_000).for_each(|last| observer.advance(last, 0, &recorder));
        assert_eq!(observer.appended.len(), MAX_APPEND_TIMES);
        observer.advance(5_000, 5_000, &recorder);
        assert_eq!(commits(&recorder).0, 5_000);
    }
}
