//! The ring's record of a Raft keyspace's group: its bootstrap node and desired placement.
//!
//! The group's actual membership is recorded in its own Raft log, not in the ring.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Keyspace, Keyspaces, Rule, Shard};
use crate::error::{AdminError, bad_property};
use crate::member::NodeName;
use crate::slot::{SLOTS, Slot};

/// The name of the built-in Raft keyspace, which is created on its first request.
pub const STRONG_NAME: &str = "strong";

/// The keyspaces of the sixteen Redis databases in standalone mode, by database number.
pub const STANDALONE_DATABASES: [&str; 16] = [
    "redis-0",
    STRONG_NAME,
    "redis-2",
    "redis-3",
    "redis-4",
    "redis-5",
    "redis-6",
    "redis-7",
    "redis-8",
    "redis-9",
    "redis-10",
    "redis-11",
    "redis-12",
    "redis-13",
    "redis-14",
    "redis-15",
];

/// Returns whether the first request to `name` creates it as a Raft keyspace.
pub fn is_created_on_first_use(name: &str) -> bool {
    STANDALONE_DATABASES.contains(&name)
}

/// Returns the cluster-wide number of a keyspace's first group. The low 32 bits are reserved for
/// the numbers of its other shards.
pub fn group_number(keyspace: u32) -> u64 {
    u64::from(keyspace) << 32
}

/// The first group of a Raft keyspace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Incremented when the group is recovered after permanently losing a majority of its replicas.
    pub generation: u32,
    /// The node that bootstraps this generation.
    pub founder: NodeName,
    /// The ID of the store that bootstraps it. No other store on that node may do so.
    pub store: u64,
    /// The group should be placed on the replica set of this slot's partition.
    pub home: Slot,
}

impl Keyspaces {
    /// Records a new group of a Raft keyspace, or a group's next generation.
    pub(super) fn begin(
        &mut self,
        name: &str,
        (shard, over): (u32, Option<u32>),
        founder: &NodeName,
        store: u64,
        rule: Rule,
    ) -> Result<(), AdminError> {
        if shard > 0 {
            return self.begin_shard(name, (shard, over), founder, store);
        }
        let begins = is_created_on_first_use(name) || rule == Rule::Machine;
        if begins && self.named(name).is_none() {
            let name = self.free(name)?;
            self.add(Keyspace {
                name,
                rule,
                ..Keyspace::default()
            });
        }
        let (number, keyspace) = self.existing(name)?;
        // A request that names a state machine would create the keyspace again if it had been
        // dropped, so that of a registered keyspace names none.
        if keyspace.rule != rule && keyspace.machine.is_none() {
            let (is, requested) = (keyspace.rule.as_str(), rule.as_str());
            let reason = format!("keyspace {name:?} has rule={is}, not {requested}");
            return Err(bad_property(reason));
        }
        if keyspace.group.as_ref().map(|group| group.generation) != over {
            // Another node bootstrapped this generation first.
            let name = name.to_owned();
            return Err(AdminError::KeyspaceExists { name });
        }
        let hash = xxh3_64(format!("{number} {name}").as_bytes()) % u64::from(SLOTS);
        let group = Group {
            generation: over.map_or(1, |over| over + 1),
            founder: founder.clone(),
            store,
            home: Slot(u16::try_from(hash).expect("below the number of slots")),
        };
        let keyspace = self.0.get_mut(&number).expect("the keyspace exists");
        keyspace.group = Some(group);
        if over.is_none() {
            // The keyspace is empty, so it can start with its minimum shard count without
            // splitting.
            let least = u16::try_from(keyspace.policy.least()).unwrap_or(1);
            keyspace.shards = keyspace.shards.evenly(least, founder, store);
        }
        Ok(())
    }
}

impl Keyspaces {
    /// Records the next generation of a shard other than the first.
    fn begin_shard(
        &mut self,
        name: &str,
        (shard, over): (u32, Option<u32>),
        founder: &NodeName,
        store: u64,
    ) -> Result<(), AdminError> {
        let number = self.existing(name)?.0;
        let keyspace = self.0.get_mut(&number).expect("the keyspace exists");
        let mut all = keyspace.shards.beside.values_mut();
        let is_it = |it: &&mut Shard| it.group == shard && Some(it.generation) == over;
        let Some(shard) = all.find(is_it) else {
            // Another node bootstrapped this generation first.
            let name = name.to_owned();
            return Err(AdminError::KeyspaceExists { name });
        };
        shard.generation += 1;
        shard.founder = Some((founder.clone(), store));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::KeyspaceChange;
    use super::*;

    #[test]
    fn only_one_store_bootstraps_each_generation() {
        let begin = |name: &str, over, node: &str| KeyspaceChange::Begin {
            name: name.to_owned(),
            group: 0,
            over,
            founder: node.into(),
            store: 7,
            is_machine: false,
        };
        let first = Keyspaces::default()
            .after(&begin("strong", None, "a"), 3)
            .unwrap();
        let group = |all: &Keyspaces| all.named("strong").unwrap().1.group.clone().unwrap();
        assert_eq!(
            (group(&first).generation, group(&first).founder),
            (1, "a".into())
        );
        let late = first.after(&begin("strong", None, "b"), 3);
        assert_eq!(
            late.map_err(|refusal| refusal.word()),
            Err("keyspace_exists")
        );
        let next = first.after(&begin("strong", Some(1), "b"), 3).unwrap();
        assert_eq!(
            (group(&next).generation, group(&next).founder),
            (2, "b".into())
        );
        assert_eq!(group(&next).home, group(&first).home);
        let words = ["default", "orders"].map(|name| {
            let begun = next.after(&begin(name, None, "a"), 3);
            begun.unwrap_err().word()
        });
        assert_eq!(words, ["bad_property", "no_such_keyspace"]);
    }

    #[test]
    fn redis_database_is_created_and_bootstrapped_by_one_change() {
        let create = KeyspaceChange::Create {
            name: "redis-3".to_owned(),
            settings: super::super::Settings::of(&[("rule", "strong")]),
        };
        let begin = KeyspaceChange::Begin {
            name: "redis-3".to_owned(),
            group: 0,
            over: None,
            founder: "a".into(),
            store: 7,
            is_machine: false,
        };
        let created = Keyspaces::default().after(&create, 3).unwrap();
        let expected = created.after(&begin, 3).unwrap();
        assert_eq!(Keyspaces::default().after(&begin, 3), Ok(expected));
    }

    #[test]
    fn state_machine_cannot_share_a_data_keyspace() {
        let begin = |name: &str| KeyspaceChange::Begin {
            name: name.to_owned(),
            group: 0,
            over: None,
            founder: "a".into(),
            store: 7,
            is_machine: true,
        };
        let first = Keyspaces::default().after(&begin("store"), 3).unwrap();
        let (_, keyspace) = first.named("store").unwrap();
        assert_eq!(
            (keyspace.rule, keyspace.group.is_some()),
            (Rule::Machine, true)
        );
        let words = ["default", "a b"].map(|name| {
            let begun = first.after(&begin(name), 3);
            begun.unwrap_err().word()
        });
        assert_eq!(words, ["bad_property", "bad_name"]);
    }
}
