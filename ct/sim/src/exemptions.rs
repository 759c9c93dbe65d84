//! Counts the runs in which a check did not apply, so that exemptions cannot hollow out a sweep.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The largest share of a sweep's runs to which one waiver may apply.
pub const MAX_WAIVED_PERCENT: u64 = 10;
/// Smaller sweeps exceed that share by chance, so it does not apply to them.
pub const MIN_RUNS: u64 = 200;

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
    /// A fallback voted in a get or a put, whose quorum need not intersect others.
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

    /// Fails if a waiver applied to more than [`MAX_WAIVED_PERCENT`] of at least [`MIN_RUNS`] runs.
    pub fn check(&self) -> Result<(), String> {
        let mut excessive = Exemption::WAIVERS.to_vec();
        excessive.retain(|waiver| 100 * self.count(waiver) > MAX_WAIVED_PERCENT * self.runs);
        if self.runs < MIN_RUNS || excessive.is_empty() {
            return Ok(());
        }
        let shares = self.shares(&excessive);
        Err(format!(
            "checks were waived in over {MAX_WAIVED_PERCENT} % of the runs: {shares}"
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
    fn small_sweeps_and_exempt_requests_have_no_limit() {
        assert_eq!(check(Exemption::GroupLost, 2, 10), Ok(()));
        assert_eq!(check(Exemption::FallbackVoted, 300, 300), Ok(()));
    }
}
