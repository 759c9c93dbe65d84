//! The progress of [forced recoveries](super::force_recovery) on one node.
//!
//! **Invariant:** a report counts only if it arrived after the suspicion and under the same ring.

use std::collections::{BTreeMap, BTreeSet};

use rkv_raft::GroupId;
use rkv_ring::NodeName;

#[derive(Default)]
pub(super) struct Recovery {
    /// Groups that appear to be lost, with the nodes that have reported their replicas since.
    suspected: BTreeMap<GroupId, BTreeSet<NodeName>>,
    /// See [`Event::AcceptLoss`](crate::Event::AcceptLoss).
    pub(super) accepted: BTreeSet<GroupId>,
    /// Maps a replica's group to the next generation, which inherits its data.
    pub(super) successions: BTreeMap<GroupId, GroupId>,
}

impl Recovery {
    /// Suspects that a group is lost. Returns whether that is new, and who has reported since.
    pub(super) fn suspect(&mut self, group_id: GroupId) -> (bool, &BTreeSet<NodeName>) {
        let is_new = !self.suspected.contains_key(&group_id);
        (is_new, self.suspected.entry(group_id).or_default())
    }

    pub(super) fn clear_suspicion(&mut self, group_id: GroupId) {
        self.suspected.remove(&group_id);
    }

    /// Records that a node has reported its replicas. Returns whether any group awaited that.
    pub(super) fn record_report(&mut self, from: &NodeName) -> bool {
        let reporters = self.suspected.values_mut();
        reporters.fold(false, |is_new, nodes| is_new | nodes.insert(from.clone()))
    }

    pub(super) fn ring_changed(&mut self, is_listed: impl Fn(&GroupId) -> bool) {
        self.suspected.clear();
        self.accepted.retain(is_listed);
    }

    /// Returns whether a group is about to inherit the data of a local replica.
    pub(super) fn is_successor(&self, group_id: GroupId) -> bool {
        self.successions.values().any(|next| *next == group_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::GROUP;

    #[test]
    fn report_counts_only_after_the_suspicion_and_under_the_same_ring() {
        let (mut recovery, node) = (Recovery::default(), NodeName::from("b"));
        assert!(!recovery.record_report(&node));
        assert_eq!(recovery.suspect(GROUP), (true, &BTreeSet::new()));
        assert!(recovery.record_report(&node));
        assert!(!recovery.record_report(&node));
        assert_eq!(recovery.suspect(GROUP), (false, &BTreeSet::from([node])));
        recovery.ring_changed(|_| true);
        assert_eq!(recovery.suspect(GROUP), (true, &BTreeSet::new()));
    }
}
