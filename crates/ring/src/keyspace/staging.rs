//! Replaces the contents of a keyspace in one epoch.
//!
//! A restore or a standby fills a *staged* keyspace, which clients cannot see, and then swaps it in.
//! Its name contains its number, so a late request for one never reaches its successor.
//!
//! **Invariant:** the name of a keyspace leads to its old contents until the swap, and to the staged
//! ones afterwards. The caller requests the swap only once those are complete.

use super::{DEFAULT_KEYSPACE, Keyspace, Keyspaces, Rule, Settings};
use crate::error::{AdminError, bad_property};
use crate::quorum_log::source_of;

/// No valid [name](super::is_name) contains this.
const INFIX: &str = ":staged-";

/// Returns the name of the keyspace with this number that is staged for `target`.
pub fn staged_name(target: &str, number: u32) -> String {
    format!("{target}{INFIX}{number}")
}

/// Returns the keyspace that `name` is to replace. `None` unless it is that of a staged keyspace.
pub fn target_of(name: &str) -> Option<&str> {
    name.split_once(INFIX).map(|(target, _)| target)
}

impl Keyspaces {
    /// Like [`Keyspaces::all`], without the staged keyspaces and the logs of quorum keyspaces.
    #[doc(hidden)]
    pub fn visible(&self) -> impl Iterator<Item = (u32, &Keyspace)> {
        self.all()
            .filter(|(_, it)| target_of(&it.name).is_none() && source_of(&it.name).is_none())
    }

    /// Returns the staged keyspaces.
    #[doc(hidden)]
    pub fn staged(&self) -> impl Iterator<Item = (u32, &Keyspace)> {
        self.all().filter(|(_, it)| target_of(&it.name).is_some())
    }

    /// Returns the keyspace that is staged for `target`, if there is one.
    #[doc(hidden)]
    pub fn staged_for(&self, target: &str) -> Option<(u32, &Keyspace)> {
        self.all()
            .find(|(_, it)| target_of(&it.name) == Some(target))
    }

    pub(super) fn stage(
        &mut self,
        name: &str,
        settings: &Settings,
        replicas: u8,
    ) -> Result<(), AdminError> {
        let (_, target) = self.existing(name)?;
        if target.rule == Rule::Machine || target_of(name).is_some() || source_of(name).is_some() {
            return Err(bad_property(
                "only a keyspace with rule=strong, lww or siblings can be replaced",
            ));
        }
        let mut staged = Keyspace {
            name: staged_name(name, self.highest().saturating_add(1)),
            rule: target.rule,
            properties: target.properties,
            policy: target.policy,
            members: target.members.clone(),
            ..Keyspace::default()
        };
        if staged.rule.is_eventual() {
            staged.properties.change(settings, replicas)?;
            staged.check_rule()?;
        } else {
            staged.shards = target.shards.of_successor();
            staged.policy.alter(settings)?;
        }
        self.unstage(name)?;
        self.add(staged);
        Ok(())
    }

    /// Drops the keyspace that is staged for `target`, if there is one.
    pub(super) fn unstage(&mut self, target: &str) -> Result<(), AdminError> {
        let staged = self.staged_for(target).map(|(number, _)| number);
        staged.map_or(Ok(()), |number| self.remove(number))
    }

    pub(super) fn fence(&mut self, staged: &str) -> Result<(), AdminError> {
        let (number, keyspace) = self.existing(staged)?;
        if target_of(staged).is_none() || !keyspace.rule.is_eventual() {
            return Err(bad_property("the keyspace is not a staged quorum keyspace"));
        }
        let keyspace = self.0.get_mut(&number).expect("the keyspace exists");
        keyspace.fences_target = true;
        Ok(())
    }

    pub(super) fn swap(&mut self, staged: &str) -> Result<(), AdminError> {
        let name = target_of(staged).ok_or_else(|| bad_property("the keyspace is not staged"))?;
        let ((number, staged), (old_number, old)) = (self.existing(staged)?, self.existing(name)?);
        let replacement = Keyspace {
            group: staged.group.clone(),
            shards: staged.shards.clone(),
            floor: staged.floor,
            properties: staged.properties,
            replica_change: staged.replica_change,
            ..old.clone()
        };
        self.0.remove(&old_number);
        if old_number == DEFAULT_KEYSPACE {
            self.0.entry(old_number).or_default().dropped = true;
        }
        self.0.insert(number, replacement);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::{KeyspaceChange, STRONG_NAME, ShardChange};
    use crate::ring::WITH_STAGING;

    fn created(name: &str) -> Keyspaces {
        let (name, settings) = (
            name.to_owned(),
            Settings::of(&[("rule", "strong"), ("shards", "2..4")]),
        );
        Keyspaces::default()
            .after(&KeyspaceChange::Create { name, settings }, 3)
            .unwrap()
    }

    #[test]
    fn only_the_last_staged_keyspace_takes_over_the_name_and_the_properties() {
        let mut all = created(STRONG_NAME);
        let old = all.named(STRONG_NAME).unwrap().1.clone();
        for _ in 0..2 {
            all.stage(STRONG_NAME, &Settings::of(&[("shards", "1")]), 3)
                .unwrap();
            assert_eq!(all.named(STRONG_NAME), Some((1, &old)));
            assert_eq!((all.visible().count(), all.staged().count()), (2, 1));
            assert_eq!(all.version(), WITH_STAGING);
        }
        assert!(all.swap(STRONG_NAME).is_err() && all.swap("strong:staged-2").is_err());
        all.swap("strong:staged-3").unwrap();
        let (number, new) = all.named(STRONG_NAME).unwrap();
        assert_eq!((number, new.policy), (3, old.policy));
        assert!(all.floors().is_dropped(1) && all.version() < WITH_STAGING);
        assert!(all.swap("strong:staged-3").is_err());
    }

    #[test]
    fn staged_keyspace_needs_a_target_and_is_dropped_with_it() {
        let mut all = created("a");
        all.stage("a", &Settings::default(), 3).unwrap();
        for name in ["b", "a:staged-2"] {
            assert!(all.stage(name, &Settings::default(), 3).is_err(), "{name}");
        }
        let all = all
            .after(
                &KeyspaceChange::Drop {
                    name: "a".to_owned(),
                },
                3,
            )
            .unwrap();
        assert_eq!((all.all().count(), all.highest()), (1, 2));
    }

    #[test]
    fn fence_ends_with_its_staged_keyspace() {
        let (mut all, staged) = (Keyspaces::default(), "default:staged-1");
        all.stage("default", &Settings::default(), 3).unwrap();
        assert!(all.fence("default").is_err());
        all.fence(staged).unwrap();
        assert!(all.floors().is_fenced(0) && !all.floors().is_fenced(1));
        assert_eq!(all.floors().of(0), 0);
        let mut abandoned = all.clone();
        abandoned.unstage("default").unwrap();
        all.swap(staged).unwrap();
        assert!(!abandoned.floors().is_fenced(0) && !all.floors().is_fenced(1));
    }

    #[test]
    fn late_reports_of_the_replaced_shards_are_rejected() {
        let mut all = created("a");
        all.stage("a", &Settings::default(), 3).unwrap();
        for name in ["a", "a:staged-2"] {
            all.begin(name, (0, None), &"node".into(), 1, Rule::Strong)
                .unwrap();
        }
        let before = all.clone();
        all.swap("a:staged-2").unwrap();
        for report in [
            ShardChange::IsSplit { group: 2, at: 9 },
            ShardChange::IsMerged { left: 0, right: 1 },
        ] {
            assert!(before.clone().change_shards("a", &report).is_ok());
            assert!(all.change_shards("a", &report).is_err(), "{report:?}");
        }
    }
}
