//! Detects members whose ring is on another branch of this cluster's history.
//!
//! A node on an older copy of its directory has forgotten its votes, and can choose a second ring
//! for an epoch together with nodes that missed the first. One keyspace number can then mean
//! different keyspaces, so the two sides must exchange no data.
//!
//! **Invariant:** within a lineage, a node adopts no ring that reassigns or withdraws a keyspace
//! number that it uses.

use std::collections::BTreeMap;

use super::{Cluster, Conflict, ConflictScope};
use crate::keyspace::Keyspaces;
use crate::keyspace::staging::target_of;
use crate::member::{NodeName, Status};
use crate::ring::Ring;

/// Returns whether some sequence of changes leads from `earlier` to the numbers of `later`.
fn keeps_numbers(earlier: &Keyspaces, later: &Keyspaces) -> bool {
    let names = BTreeMap::from_iter(later.all().map(|(number, it)| (number, it.name.as_str())));
    later.highest() >= earlier.highest()
        && earlier.all().all(|(number, it)| {
            let is_same = |name: &&str| *name == it.name || Some(*name) == target_of(&it.name);
            names.get(&number).is_none_or(is_same)
        })
}

impl Cluster {
    /// Returns whether `ring`, a later epoch of this lineage, cannot descend from the current one.
    pub(super) fn is_on_other_branch(&self, ring: &Ring) -> bool {
        let mine = &self.stored.ring;
        ring.epoch.0 == mine.epoch.0 + 1 && ring.parent != self.digest
            || self.config.conflict_scope != ConflictScope::Off
                && !keeps_numbers(&mine.keyspaces, &ring.keyspaces)
    }

    /// Records that `node` is on another branch, until it has this node's ring or is replaced.
    pub(super) fn record_fork(&mut self, node: &NodeName) {
        if self.config.conflict_scope != ConflictScope::Off
            && let Some(member) = self.stored.ring.members.get(node)
            && member.status != Status::Joining
        {
            self.learner.forked.insert(node.clone(), member.incarnation);
        }
    }

    /// Returns the conflict with the members on another branch, if there are any.
    pub(super) fn fork(&self) -> Option<Conflict> {
        let members = Vec::from_iter(self.learner.forked.keys().cloned());
        (!members.is_empty()).then(|| Conflict {
            rejects_requests: 2 * members.len() > self.stored.ring.electorate().count(),
            members,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::{KeyspaceChange, Settings};

    #[test]
    fn only_a_reassigned_or_withdrawn_number_shows_a_fork() {
        let create = |name: &str| {
            let (name, settings) = (name.to_owned(), Settings::default());
            Keyspaces::default()
                .after(&KeyspaceChange::Create { name, settings }, 3)
                .unwrap()
        };
        let (empty, with_a, name) = (Keyspaces::default(), create("a"), "a".to_owned());
        let dropped = with_a.after(&KeyspaceChange::Drop { name }, 3).unwrap();
        assert!(keeps_numbers(&empty, &with_a) && keeps_numbers(&with_a, &dropped));
        assert!(!keeps_numbers(&with_a, &create("b")) && !keeps_numbers(&with_a, &empty));
    }
}
