//! Decides how long group commit waits for more writes before it syncs.
//!
//! A caller often sends its next write as soon as the previous one completes. With fifty such
//! callers, a writer that never waits syncs for about twenty at a time, and the others wait for
//! nearly two syncs. So if a sync takes longer than the rest of a group's work, the next group
//! starts when it has as many jobs as were in flight at the last commit, or after the duration of
//! one sync. A single caller never waits. If the wait times out, it backs off exponentially.

use std::time::{Duration, Instant};

use crate::Backoff;

/// Maximum wait for more jobs, however slow the disk is.
const MAX_WAIT: Duration = Duration::from_millis(2);

/// A wait that ends when `jobs` jobs are queued, or at `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) jobs: usize,
    pub(crate) until: Instant,
}

/// Measurements of recent groups.
#[derive(Debug, Default)]
pub(crate) struct CommitWait {
    /// Number of jobs in flight when the last group was committed.
    in_flight: usize,
    /// How long to wait for that many jobs.
    timeout: Duration,
    backoff: Backoff,
}

impl CommitWait {
    /// Records a committed group. Its sync took `synced_in` and its other work took `rest`.
    pub(crate) fn committed(&mut self, in_flight: usize, synced_in: Duration, rest: Duration) {
        self.in_flight = in_flight;
        self.timeout = if synced_in > rest {
            synced_in.min(MAX_WAIT)
        } else {
            Duration::ZERO
        };
    }

    /// Returns the wait for the next group, or `None` if it should start with the first job.
    pub(crate) fn wait(&self, now: Instant) -> Option<Wait> {
        let is_worth_it = self.in_flight > 1 && !self.timeout.is_zero() && !self.backoff.rests();
        is_worth_it.then(|| Wait {
            jobs: self.in_flight,
            until: now + self.timeout,
        })
    }

    /// Records that a group started with `jobs` jobs after the wait `waited`.
    pub(crate) fn group_started(&mut self, waited: Option<Wait>, jobs: usize) {
        match waited {
            None => self.backoff.skip(),
            Some(waited) => self.backoff.tried(jobs < waited.jobs),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn waits_only_for_concurrent_callers_when_sync_dominates() {
        let now = Instant::now();
        let mut commit_wait = CommitWait::default();
        assert_eq!(commit_wait.wait(now), None, "no measurements yet");
        commit_wait.committed(1, MS, MS / 4);
        assert_eq!(commit_wait.wait(now), None, "a single caller");
        commit_wait.committed(50, MS / 4, MS);
        assert_eq!(commit_wait.wait(now), None, "the sync does not dominate");
        commit_wait.committed(50, MS, MS / 4);
        let wait = commit_wait.wait(now);
        let expected = Wait {
            jobs: 50,
            until: now + MS,
        };
        assert_eq!(wait, Some(expected));
        commit_wait.group_started(wait, 50);
        commit_wait.committed(50, 1_000 * MS, MS);
        assert_eq!(commit_wait.wait(now).unwrap().until, now + MAX_WAIT);
    }

    #[test]
    fn backs_off_when_waits_time_out() {
        let now = Instant::now();
        let mut commit_wait = CommitWait::default();
        let mut waits = 0;
        for _ in 0..10_000 {
            let wait = commit_wait.wait(now);
            waits += u32::from(wait.is_some());
            commit_wait.group_started(wait, 3);
            commit_wait.committed(5, MS, MS / 4);
        }
        assert!((30..100).contains(&waits), "{waits}");
        let wait = loop {
            match commit_wait.wait(now) {
                None => commit_wait.group_started(None, 3),
                wait => break wait,
            }
        };
        commit_wait.group_started(wait, 5);
        assert!(
            commit_wait.wait(now).is_some(),
            "waiting resumes after a success"
        );
    }
}
