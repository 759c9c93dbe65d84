//! Counts the snapshots after which a member has not caught up, for the alarm.

use std::collections::BTreeMap;

use rkv_raft::ReplicaId;

/// The number of failed snapshots that needs an operator. A single one has harmless causes.
const ALARMING_FAILURES: u32 = 2;

/// The number of snapshots that a leader has started for each member since it last kept up.
#[derive(Default)]
pub(super) struct Attempts(BTreeMap<ReplicaId, u32>);

impl Attempts {
    pub(super) fn record_start(&mut self, to: &ReplicaId) {
        *self.0.entry(to.clone()).or_default() += 1;
    }

    /// Forgets the members that are no longer behind.
    pub(super) fn retain(&mut self, is_behind: impl Fn(&ReplicaId) -> bool) {
        self.0.retain(|member, _| is_behind(member));
    }

    /// Returns the members that have needed yet another snapshot after [`ALARMING_FAILURES`].
    pub(super) fn repeating(&self) -> impl Iterator<Item = &ReplicaId> {
        let repeating = self
            .0
            .iter()
            .filter(|(_, starts)| **starts > ALARMING_FAILURES);
        repeating.map(|(member, _)| member)
    }
}
