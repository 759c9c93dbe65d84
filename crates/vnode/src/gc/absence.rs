//! Keeps the tombstones that a member has missed during a long absence for another grace period.
//!
//! A store that starts on an older copy is merged if that copy is younger than half of the grace
//! period (`crate::history`). A copy that is taken while its node catches up is young, but lacks
//! tombstones that are old enough to be reaped at once.
//!
//! **Invariant:** those tombstones are reaped only a grace period after all members are up again.
//! By then a copy from the first half of that period is too old to be merged.

use serde::{Deserialize, Serialize};

/// The record of this node's contact with the other members. Its times are Unix times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Absence {
    /// When all members were last seen up. `None` if they never were.
    all_up_ms: Option<u64>,
    hold: Option<Hold>,
}

/// A long absence whose tombstones are still kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Hold {
    /// The latest deletion time of a tombstone that the absent member has.
    cutoff_ms: u64,
    /// When the absence ended.
    ended_ms: u64,
}

impl Absence {
    /// Records that all members are up. Returns whether a long absence has just ended.
    pub(crate) fn record_all_up(&mut self, wall_ms: u64, grace_ms: u64) -> bool {
        // A shorter absence leaves as long again to catch up before a copy becomes unsafe.
        let long_ms = grace_ms / 4;
        if let Some(hold) = &mut self.hold {
            // The clock may have been stepped back.
            hold.ended_ms = hold.ended_ms.min(wall_ms);
        }
        let began_ms = self.all_up_ms.replace(wall_ms).unwrap_or(wall_ms);
        if wall_ms.saturating_sub(began_ms) < long_ms {
            self.hold
                .take_if(|hold| wall_ms - hold.ended_ms >= grace_ms);
            return false;
        }
        // The member may also lack the deletes from shortly before it was suspected.
        let cutoff_ms = began_ms.saturating_sub(long_ms).min(self.max_cutoff_ms());
        self.hold = Some(Hold {
            cutoff_ms,
            ended_ms: wall_ms,
        });
        true
    }

    /// Returns the latest deletion time of a tombstone that may be reaped.
    pub(crate) fn max_cutoff_ms(&self) -> u64 {
        self.hold.map_or(u64::MAX, |hold| hold.cutoff_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE_MS: u64 = 1_000;

    fn stay_up(absence: &mut Absence, times: std::ops::Range<u64>) {
        for wall_ms in times.step_by(100) {
            absence.record_all_up(wall_ms, GRACE_MS);
        }
    }

    #[test]
    fn tombstones_of_a_long_absence_are_kept_for_a_grace_period_after_its_end() {
        let mut absence = Absence::default();
        stay_up(&mut absence, 5_000..6_001);
        assert!(!absence.record_all_up(6_200, GRACE_MS));
        assert_eq!(absence.max_cutoff_ms(), u64::MAX);
        assert!(absence.record_all_up(9_000, GRACE_MS));
        stay_up(&mut absence, 9_000..10_000);
        assert!(absence.max_cutoff_ms() < 6_200);
        stay_up(&mut absence, 10_000..10_001);
        assert_eq!(absence.max_cutoff_ms(), u64::MAX);
    }

    #[test]
    fn clock_that_was_ahead_does_not_prolong_the_hold() {
        let mut absence = Absence::default();
        stay_up(&mut absence, 5_000..5_001);
        assert!(absence.record_all_up(900_000, GRACE_MS));
        stay_up(&mut absence, 5_100..6_101);
        assert_eq!(absence.max_cutoff_ms(), u64::MAX);
    }
}
