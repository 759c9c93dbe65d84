//! Counts the runs in which a check did not apply, so that exemptions cannot hollow out a sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The largest share of a sweep's runs to which one waiver may apply.
pub const MAX_WAIVED_PERCENT: u64 = 10;
/// Smaller sweeps exceed that share by chance, so they get the margin of `MAX_CHANCE`.
pub const MIN_RUNS: u64 = 200;
/// The probability with which such a sweep may fail, if its scenario has exactly that share.
const MAX_CHANCE: f64 = 0.01;

/// A reason for which a run skipped or weakened a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exemption {
    /// More disks were lost at once than a quorum tolerates. Reads and durability are unchecked.
    QuorumLost,
    /// A Raft group lost more stores than it tolerates. Replies and placement are unchecked.
    GroupLost,
    /// Expired values outlasted the deadline for purging, after several clocks had been stepped.
    PurgingPaused,
    /// Purging may cause repairs: replicas moved, a marker is dated in the future, or a paused
    /// replica keeps elements of a deleted collection.
    RepairsAllowed,
    /// Several clocks were wrong at once, and their skew is tolerated in a Raft keyspace's TTLs.
    ClocksSkewed,
    /// A node lost data, and a write had only one copy: it preceded the join, or had a low n.
    SoleCopyLost,
    /// A fallback voted in a sloppy get or put, whose quorum need not intersect others.
    FallbackVoted,
    /// A get overlapped a flush or the drop of its keyspace, or met a hint from before a flush, so
    /// its outcome omits votes.
    VotesOmitted,
    /// A delete or a flush may have removed increments, so a counter has bounds but no exact value.
    CounterReset,
    /// A whole site was rolled back, cloned or recovered by force, and lost the writes that it had
    /// not passed on.
    SiteRolledBack,
    /// A site purged an expired element before it was paired, and a later write replaced the TTL.
    PurgedBeforePairing,
    /// A site's clocks went back to before the expiry of a purged value, so it merged a second base.
    ClocksWentBack,
    /// A timer outlasted the run, because it was set by a fast clock that no peer could contradict.
    TimerLate,
}

impl Exemption {
    /// The exemptions that suspend a check for the rest of a run.
    pub const WAIVERS: [Exemption; 5] = [
        Exemption::QuorumLost,
        Exemption::GroupLost,
        Exemption::PurgingPaused,
        Exemption::RepairsAllowed,
        Exemption::ClocksSkewed,
    ];

    /// The exemptions of individual requests. The check still applies to later requests.
    pub const OF_REQUESTS: [Exemption; 8] = [
        Exemption::SoleCopyLost,
        Exemption::FallbackVoted,
        Exemption::VotesOmitted,
        Exemption::CounterReset,
        Exemption::SiteRolledBack,
        Exemption::PurgedBeforePairing,
        Exemption::ClocksWentBack,
        Exemption::TimerLate,
    ];
}

/// The number of a sweep's runs to which each exemption applied. Displays as percentages.
#[derive(Debug, Default)]
pub struct ExemptionCounts {
    runs: u64,
    counts: BTreeMap<Exemption, u64>,
}

impl ExemptionCounts {
    /// Records the exemptions of one run.
    pub fn record(&mut self, exemptions: &BTreeSet<Exemption>) {
        self.runs += 1;
        for exemption in exemptions {
            *self.counts.entry(*exemption).or_default() += 1;
        }
    }

    /// Fails if a waiver applied to more than [`MAX_WAIVED_PERCENT`] of the runs. With fewer than
    /// [`MIN_RUNS`], the excess must be too large for chance.
    pub fn check(&self) -> Result<(), String> {
        let limit = max_waived_runs(self.runs);
        let mut excessive = Exemption::WAIVERS.to_vec();
        excessive.retain(|waiver| self.count(waiver) > limit);
        if excessive.is_empty() {
            return Ok(());
        }
        let shares = self.shares(&excessive);
        Err(format!(
            "checks were waived in over {limit} of {} runs: {shares}",
            self.runs
        ))
    }

    fn count(&self, exemption: &Exemption) -> u64 {
        self.counts.get(exemption).copied().unwrap_or(0)
    }

    fn shares(&self, exemptions: &[Exemption]) -> String {
        let share = |exemption| {
            let percent = 100.0 * self.count(exemption) as f64 / self.runs.max(1) as f64;
            format!("{exemption:?} {percent:.1} %")
        };
        Vec::from_iter(exemptions.iter().map(share)).join(", ")
    }
}

/// Returns the number of `runs` to which one waiver may apply.
fn max_waived_runs(runs: u64) -> u64 {
    if runs >= MIN_RUNS {
        return runs * MAX_WAIVED_PERCENT / 100;
    }
    // The quantile of the binomial distribution.
    let share = MAX_WAIVED_PERCENT as f64 / 100.0;
    let mut chance_of_count = (1.0 - share).powi(runs as i32);
    let mut chance_of_more = 1.0 - chance_of_count;
    let mut count = 0;
    while chance_of_more > MAX_CHANCE {
        chance_of_count *= (runs - count) as f64 / (count + 1) as f64 * share / (1.0 - share);
        chance_of_more -= chance_of_count;
        count += 1;
    }
    count
}

impl fmt::Display for ExemptionCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "runs with a waiver: {}",
            self.shares(&Exemption::WAIVERS)
        )?;
        write!(
            f,
            "runs with exempt requests: {}",
            self.shares(&Exemption::OF_REQUESTS)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(exemption: Exemption, exempt: u64, runs: u64) -> Result<(), String> {
        let mut counts = ExemptionCounts::default();
        for run in 0..runs {
            counts.record(&BTreeSet::from_iter((run < exempt).then_some(exemption)));
        }
        counts.check()
    }

    #[test]
    fn sweep_fails_if_a_waiver_applies_to_over_a_tenth_of_its_runs() {
        assert_eq!(check(Exemption::GroupLost, 30, 300), Ok(()));
        let error = check(Exemption::GroupLost, 31, 300).unwrap_err();
        assert!(error.ends_with("GroupLost 10.3 %"), "{error}");
    }

    #[test]
    fn small_sweep_fails_if_chance_cannot_explain_its_waivers() {
        for (limit, runs) in [(2, 4), (4, 12), (10, 50), (18, 100)] {
            assert_eq!(check(Exemption::GroupLost, limit, runs), Ok(()));
            assert!(check(Exemption::GroupLost, limit + 1, runs).is_err());
        }
    }

    #[test]
    fn exempt_requests_have_no_limit() {
        assert_eq!(check(Exemption::FallbackVoted, 300, 300), Ok(()));
    }
}
