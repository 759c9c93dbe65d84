//! The nodes that an operator has chosen for the Raft groups of a keyspace.
//!
//! The choice applies to all shards, so splits and merges keep it. It also outlives a chosen node's
//! membership in the cluster: `rkv-groups` places a substitute until a node of that name returns.

use std::collections::BTreeSet;

use super::{Keyspace, Keyspaces};
use crate::error::{AdminError, bad_property};
use crate::member::NodeName;

impl Keyspaces {
    /// Replaces the chosen members of a keyspace, provided that they still are `expected`.
    pub(super) fn choose_members(
        &mut self,
        name: &str,
        (expected, members): (&BTreeSet<NodeName>, &BTreeSet<NodeName>),
    ) -> Result<(), AdminError> {
        let (number, keyspace) = self.existing(name)?;
        if keyspace.rule.is_eventual() {
            let reason = format!("keyspace {name:?} is not replicated with Raft");
            return Err(bad_property(reason));
        }
        if keyspace.members != *expected && keyspace.members != *members {
            let name = name.to_owned();
            return Err(AdminError::ChangeInProgress { name });
        }
        let changed = Keyspace {
            members: members.clone(),
            ..keyspace.clone()
        };
        self.0.insert(number, changed);
        Ok(())
    }
}

impl Keyspace {
    /// Fails if the groups would have too few members to acknowledge a write.
    pub(super) fn check_min_majority(&self, replicas: u8) -> Result<(), AdminError> {
        let members = match self.members.len() {
            0 => u64::from(replicas),
            chosen => chosen as u64,
        };
        match self.policy.raft.min_majority {
            Some(required) if required > members => Err(bad_property(format!(
                "min_majority={required} cannot be met by {members} members: lower it, or \
                 choose more members"
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{KeyspaceChange, Settings};
    use super::*;

    fn choose(name: &str, expected: &[&str], members: &[&str]) -> KeyspaceChange {
        let nodes = |names: &[&str]| names.iter().map(|it| NodeName::from(*it)).collect();
        KeyspaceChange::Members {
            name: name.to_owned(),
            expected: nodes(expected),
            members: nodes(members),
        }
    }

    fn orders(property: (&str, &str)) -> Keyspaces {
        let create = KeyspaceChange::Create {
            name: "orders".to_owned(),
            settings: Settings::of(&[("rule", "strong"), property]),
        };
        Keyspaces::default().after(&create, 3).unwrap()
    }

    #[test]
    fn concurrent_choices_do_not_overwrite_each_other() {
        let (before, first) = (
            orders(("shards", "default")),
            choose("orders", &[], &["a", "b"]),
        );
        let all = before.after(&first, 3).unwrap();
        assert_eq!((first.version(), all.version()), (9, 9));
        assert_eq!(all.after(&first, 3).as_ref(), Ok(&all), "a retry succeeds");
        let second = all.after(&choose("orders", &[], &["c"]), 3);
        assert_eq!(second.unwrap_err().word(), "change_in_progress");
        let reset = all.after(&choose("orders", &["a", "b"], &[]), 3);
        assert_eq!(reset, Ok(before));
    }

    #[test]
    fn members_need_a_raft_keyspace_and_must_satisfy_min_majority() {
        let all = orders(("min_majority", "2"));
        for change in [
            choose("default", &[], &["a"]),
            choose("orders", &[], &["a"]),
        ] {
            assert_eq!(all.after(&change, 3).unwrap_err().word(), "bad_property");
        }
    }
}
