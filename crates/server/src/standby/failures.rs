//! Decides when the errors of a comparison have lasted long enough to be reported.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The time without a successful step from which a keyspace's comparison counts as failing.
const FAILURE_AFTER: Duration = Duration::from_secs(60);

/// The start of the first of each keyspace's consecutive failed steps. It outlasts a comparison that
/// starts again.
#[derive(Default)]
pub(super) struct FailureTimer(BTreeMap<String, Instant>);

impl FailureTimer {
    /// Records a step that has failed. Returns whether the failure must be reported.
    pub(super) fn fail(&mut self, keyspace: &str, started: Instant, now: Instant) -> bool {
        let since = *self.0.entry(keyspace.to_owned()).or_insert(started);
        now.duration_since(since) >= FAILURE_AFTER
    }

    /// Records a step that has succeeded, or waits for a copy.
    pub(super) fn reset(&mut self, keyspace: &str) {
        self.0.remove(keyspace);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_reported_after_a_minute_without_a_success_in_that_keyspace() {
        let (mut timer, start) = (FailureTimer::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!timer.fail("a", at(0), at(1)));
        timer.reset("b");
        assert!(!timer.fail("a", at(58), at(59)));
        assert!(timer.fail("a", at(59), at(60)));
        timer.reset("a");
        assert!(!timer.fail("a", at(61), at(62)));
        assert!(timer.fail("hung", at(0), at(60)));
    }
}
