//! Decides which Raft replica has the newest state of a slot.
//!
//! A Raft keyspace has no tombstones, so a delete shows only as an absence in the newest replica.
//! The replicas of one group are ordered as in an election. Different groups have the same slot if
//! a replica has missed a split or a merge, and then the later change wins. A change in an outdated
//! log counts for nothing, because it may never have been committed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rkv_groups::salvage::{LogEnd, Provenance};

/// The order of all replicas of one keyspace.
#[derive(Default)]
pub(super) struct Ranking {
    /// The greatest end among the logs of each group.
    log_ends: BTreeMap<u64, LogEnd>,
    /// The groups that others have absorbed.
    absorbed: BTreeSet<u64>,
}

impl Ranking {
    pub(super) fn new(replicas: &[&Provenance]) -> Ranking {
        let mut ranking = Ranking::default();
        for replica in replicas {
            let end = ranking.log_ends.entry(replica.group).or_default();
            *end = replica.log_end.max(*end);
        }
        for replica in replicas {
            if !ranking.has_later_log(replica) {
                ranking.absorbed.extend(&replica.absorbed);
            }
        }
        ranking
    }

    fn has_later_log(&self, replica: &Provenance) -> bool {
        self.log_ends.get(&replica.group) > Some(&replica.log_end)
    }

    /// Returns whether another replica shows that this one's history has continued.
    pub(super) fn is_outdated(&self, replica: &Provenance) -> bool {
        self.has_later_log(replica)
            || !replica.is_split_off && self.absorbed.contains(&replica.group)
    }

    /// Returns a key that sorts the replicas of a slot from the newest to the oldest.
    pub(super) fn age(&self, replica: &Provenance) -> impl Ord + use<> {
        (
            self.is_outdated(replica),
            Reverse(replica.changed_ms),
            replica.is_split_off,
            Reverse(replica.log_end),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(group: u64, (term, index): (u64, u64), changed_ms: u64) -> Provenance {
        let log_end = LogEnd {
            generation: 1,
            term,
            index,
        };
        Provenance {
            group,
            log_end,
            changed_ms,
            ..Provenance::default()
        }
    }

    fn split_off(parent: Provenance) -> Provenance {
        Provenance {
            is_split_off: true,
            ..parent
        }
    }

    fn is_newer(one: &Provenance, other: &Provenance) -> bool {
        let ranking = Ranking::new(&[one, other]);
        ranking.age(one) < ranking.age(other)
    }

    #[test]
    fn later_term_wins_over_a_longer_log_and_later_generation_over_both() {
        assert!(is_newer(&replica(1, (2, 6), 0), &replica(1, (2, 5), 0)));
        assert!(is_newer(&replica(1, (3, 5), 0), &replica(1, (2, 9), 0)));
        let mut recovered = replica(1, (1, 1), 0);
        recovered.log_end.generation += 1;
        assert!(is_newer(&recovered, &replica(1, (2, 9), 0)));
    }

    #[test]
    fn new_group_of_a_split_wins_over_its_parent() {
        let child = replica(2, (1, 3), 50);
        assert!(is_newer(&child, &replica(1, (4, 90), 0)));
        assert!(is_newer(&child, &split_off(replica(1, (4, 99), 50))));
    }

    #[test]
    fn split_of_a_deposed_leader_is_ignored() {
        assert!(is_newer(
            &replica(1, (3, 9), 0),
            &split_off(replica(1, (2, 9), 50))
        ));
    }

    #[test]
    fn absorbed_group_loses_although_its_clock_was_ahead() {
        let mut left = replica(1, (1, 9), 50);
        left.absorbed.insert(2);
        assert!(is_newer(&left, &replica(2, (5, 99), 70)));
    }
}
