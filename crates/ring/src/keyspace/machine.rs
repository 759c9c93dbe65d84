//! Keyspaces of user-defined state machines, which the embedding application creates.
//!
//! A state machine with a single state always has one shard. One with a state per key splits and
//! merges like a Raft keyspace.

use super::{Eviction, Keyspace, Keyspaces, Policy, Rule, Settings};
use crate::error::{AdminError, bad_property};

impl Keyspaces {
    /// Creates a keyspace for a state machine.
    pub(super) fn register(
        &mut self,
        name: &str,
        machine: &str,
        has_keys: bool,
        settings: &Settings,
    ) -> Result<(), AdminError> {
        let name = self.free(name)?;
        let mut policy = Policy::default();
        policy.change(settings)?;
        let created = Keyspace {
            machine: (machine != name).then(|| machine.to_owned()),
            name,
            rule: Rule::Machine,
            policy,
            has_keys,
            ..Keyspace::default()
        };
        created.check_machine_policy()?;
        self.add(created);
        Ok(())
    }
}

impl Keyspace {
    /// Returns the name of the keyspace's state machine, or `None` if it has another rule.
    pub fn machine_name(&self) -> Option<&str> {
        (self.rule == Rule::Machine).then(|| self.machine.as_deref().unwrap_or(&self.name))
    }

    /// Fails if a state machine with a single state has a sharding policy, or if any has a limit.
    pub(super) fn check_machine_policy(&self) -> Result<(), AdminError> {
        if !self.policy.eviction.is_default() {
            let reason = "the states of a state machine are never evicted";
            return Err(Eviction::unsupported("eviction", reason));
        }
        if self.policy.partitions.is_some() {
            return Err(bad_property(
                "a state machine has shards, and no partitions",
            ));
        }
        if self.policy.change_retention_s.is_some() {
            let reason = "change_retention_s needs rule=strong: a state machine has no change log";
            return Err(bad_property(reason));
        }
        let rest = Policy {
            stale_reads: None,
            raft: Default::default(),
            ..self.policy
        };
        match self.has_keys || rest.is_default() {
            true => Ok(()),
            false => Err(bad_property(format!(
                "state machine {} has a single state, which is never split: only \
                 stale_reads and the Raft options can be set",
                self.name
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::KeyspaceChange;
    use super::*;

    fn set(name: &str, settings: &[(&str, &str)]) -> KeyspaceChange {
        KeyspaceChange::Set {
            name: name.to_owned(),
            settings: Settings::of(settings),
        }
    }

    fn machines(name: &str, settings: &[(&str, &str)]) -> KeyspaceChange {
        KeyspaceChange::Machines {
            name: name.to_owned(),
            settings: Settings::of(settings),
        }
    }

    #[test]
    fn only_keyed_state_machines_can_be_sharded() {
        let begin = |name: &str| KeyspaceChange::Begin {
            name: name.to_owned(),
            group: 0,
            over: None,
            founder: "a".into(),
            store: 7,
            is_machine: true,
        };
        let all = Keyspaces::default().after(&begin("store"), 3).unwrap();
        let stock = machines("stock", &[("shards", "1..16"), ("keys_per_shard", "100")]);
        let all = all.after(&stock, 3).unwrap();
        let all = all.after(&begin("stock"), 3).unwrap();
        let most = |all: &Keyspaces, name: &str| all.named(name).unwrap().1.policy.most();
        assert_eq!((most(&all, "store"), most(&all, "stock")), (1, 16));
        assert!(all.named("stock").unwrap().1.group.is_some());

        let fewer = all.after(&set("stock", &[("shards", "1..4")]), 3).unwrap();
        assert_eq!(most(&fewer, "stock"), 4);
        let split = all.after(&set("store", &[("shards", "2")]), 3);
        assert!(split.unwrap_err().message().contains("never split"));
        let set = all.after(&set("store", &[("stale_reads", "false")]), 3);
        assert!(
            !set.unwrap()
                .named("store")
                .unwrap()
                .1
                .policy
                .takes_stale_reads()
        );
    }

    #[test]
    fn registered_keyspace_needs_version_9_and_is_not_recreated_by_a_late_request() {
        let register = |has_keys| KeyspaceChange::Register {
            name: "eu".to_owned(),
            machine: "stock".to_owned(),
            has_keys,
            settings: Settings::of(&[("shards", "2")]),
        };
        let none = Keyspaces::default();
        let error = none.after(&register(false), 3).unwrap_err();
        assert!(error.message().contains("never split"));
        let all = none.after(&register(true), 3).unwrap();
        assert_eq!((register(true).version(), all.version()), (9, 9));
        assert_eq!(all.named("eu").unwrap().1.machine_name(), Some("stock"));

        let begin = KeyspaceChange::Begin {
            name: "eu".to_owned(),
            group: 0,
            over: None,
            founder: "a".into(),
            store: 7,
            is_machine: false,
        };
        assert!(all.after(&begin, 3).is_ok());
        let name = "eu".to_owned();
        let dropped = all.after(&KeyspaceChange::Drop { name }, 3).unwrap();
        let error = dropped.after(&begin, 3).unwrap_err();
        assert_eq!((error.word(), dropped.version()), ("no_such_keyspace", 2));
    }

    #[test]
    fn tuning_properties_need_version_9_while_they_are_set() {
        let all = Keyspaces::default().after(&machines("stock", &[]), 3);
        let all = all.unwrap();
        for name in [
            "missing_key_load",
            "stats_interval_s",
            "check_interval_s",
            "cooldown_s",
        ] {
            let tuned = all.after(&set("stock", &[(name, "2")]), 3).unwrap();
            let reset = tuned.after(&set("stock", &[(name, "default")]), 3).unwrap();
            assert_eq!((tuned.version(), reset.version()), (9, 3), "{name}");
        }
    }

    #[test]
    fn invalid_state_machine_name_or_policy_is_rejected() {
        let all = Keyspaces::default().after(&machines("stock", &[]), 3);
        let all = all.unwrap();
        let word = |change| all.after(&change, 3).unwrap_err().word();
        assert_eq!(word(machines("stock", &[])), "keyspace_exists");
        assert_eq!(word(machines("a b", &[])), "bad_name");
        assert_eq!(word(machines("b", &[("shards", "3..2")])), "bad_property");
    }
}
