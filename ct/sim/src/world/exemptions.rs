//! Collects the exemptions that applied to a run.

use std::collections::BTreeSet;

use super::World;
use crate::exemptions::Exemption;
use crate::history::{GetResult, Put};

impl World {
    /// Returns the exemptions that have applied so far.
    pub(super) fn exemptions(&self) -> BTreeSet<Exemption> {
        let history = self.history.lock();
        let gets = || history.gets.iter().filter_map(|get| get.end.as_ref());
        let mut puts = history.puts.iter().filter_map(|put| put.end.as_ref());
        let has_fallback = gets().any(|(_, result)| matches!(result, GetResult::ByFallback))
            || puts.any(|(_, result)| matches!(result, Put::Acknowledged { fallback: true, .. }));
        let omits_votes = gets().any(|(_, result)| matches!(result, GetResult::VotesOmitted));
        let has_reset = self.counts.lock().has_inexact_read(&history.flushes);
        let has_lost_copy = self.replica_changes.lock().has_excused_write();
        let of_clients = [
            (Exemption::ClocksSkewed, self.tolerates_wrong_clocks()),
            (Exemption::FallbackVoted, has_fallback),
            (Exemption::VotesOmitted, omits_votes),
            (Exemption::CounterReset, has_reset),
            (Exemption::SoleCopyLost, has_lost_copy),
            (Exemption::TimerLate, self.services.has_late_timer),
        ];
        let all = of_clients.into_iter().chain(self.observer.exemptions());
        all.filter_map(|(exemption, applies)| applies.then_some(exemption))
            .collect()
    }
}
