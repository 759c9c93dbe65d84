//! Keyspaces of Raft services.
//!
//! Such a keyspace has the name of its service and the property `partitions`. It starts with one
//! shard per partition, and those never split or merge, so a command may use all keys of its shard.

use super::policy::MAX_SHARDS;
use super::{KeyspaceChange, Keyspaces, Policy, Settings};
use crate::error::{AdminError, bad_property};
use crate::slot::PartitionCount;

/// The name of the property that marks the keyspace of a Raft service.
pub const PARTITIONS: &str = "partitions";

/// Parses the value of [`PARTITIONS`].
pub(super) fn partitions(text: &str) -> Result<PartitionCount, AdminError> {
    let count = text.parse().ok().filter(|count| *count <= MAX_SHARDS);
    let count = count.and_then(|count| PartitionCount::new(count).ok());
    count.ok_or_else(|| {
        bad_property(format!(
            "{PARTITIONS} must be a power of two from 8 to {MAX_SHARDS}, not {text:?}"
        ))
    })
}

impl Policy {
    /// Fails if a service's keyspace has a property that would move or delete its entries.
    pub(super) fn check_service(&self) -> Result<(), AdminError> {
        let limit = self
            .keys_per_shard
            .or(self.bytes_per_shard)
            .or(self.load_per_shard);
        match self.partitions {
            Some(_) if self.shards.is_some() || limit.is_some() => Err(bad_property(
                "the shards of a service are its partitions, and never split or merge",
            )),
            Some(_) if !self.eviction.is_default() => Err(bad_property(
                "the keyspace of a service cannot have eviction, which would delete its entries",
            )),
            _ => Ok(()),
        }
    }

    /// Like [`Policy::change`], for a keyspace that exists already.
    pub(super) fn alter(&mut self, settings: &Settings) -> Result<(), AdminError> {
        let before = self.partitions;
        self.change(settings)?;
        match self.partitions == before {
            true => Ok(()),
            false => Err(bad_property(format!(
                "{PARTITIONS} is fixed when the keyspace of a service is created"
            ))),
        }
    }
}

impl KeyspaceChange {
    /// Returns the change that creates the keyspace of a Raft service.
    #[doc(hidden)]
    pub fn create_service(name: &str, partitions: u16) -> KeyspaceChange {
        let partitions = partitions.to_string();
        KeyspaceChange::Create {
            name: name.to_owned(),
            settings: Settings::of(&[("rule", "strong"), (PARTITIONS, &partitions)]),
        }
    }
}

impl Keyspaces {
    /// Returns the partition count of the Raft service `name`, or `None` if it has no keyspace.
    #[doc(hidden)]
    pub fn service_partitions(&self, name: &str) -> Option<PartitionCount> {
        self.named(name)?.1.policy.partitions
    }

    /// Returns whether any keyspace belongs to a Raft service.
    pub(crate) fn has_services(&self) -> bool {
        self.all().any(|(_, it)| it.policy.partitions.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::WITH_RAFT_SERVICES;

    fn bank() -> Keyspaces {
        let create = KeyspaceChange::create_service("bank", 16);
        assert_eq!(create.version(), WITH_RAFT_SERVICES);
        Keyspaces::default().after(&create, 3).unwrap()
    }

    #[test]
    fn shards_of_a_service_are_its_partitions() {
        let begin = KeyspaceChange::Begin {
            name: "bank".to_owned(),
            group: 0,
            over: None,
            founder: "a".into(),
            store: 1,
            is_machine: false,
        };
        let table = bank().after(&begin, 3).unwrap();
        let (number, keyspace) = table.named("bank").unwrap();
        let count = table.service_partitions("bank").unwrap();
        let shards = keyspace.shards(number);
        assert_eq!(
            Vec::from_iter(shards.iter().map(|shard| shard.first..=shard.end - 1)),
            Vec::from_iter(count.partitions().map(|partition| count.slots(partition)))
        );
    }

    #[test]
    fn properties_that_would_move_or_delete_entries_are_rejected() {
        let set = |property, value| {
            let (name, settings) = ("bank".to_owned(), Settings::of(&[(property, value)]));
            bank().after(&KeyspaceChange::Set { name, settings }, 3)
        };
        for (property, value) in [
            ("partitions", "8"),
            ("partitions", "default"),
            ("shards", "1..64"),
            ("keys_per_shard", "10"),
            ("maxmemory", "1000000"),
        ] {
            assert!(set(property, value).is_err(), "{property}={value}");
        }
        assert!(set("partitions", "16").is_ok() && set("change_retention_s", "60").is_ok());
        for count in [0, 4, 12, 2_048] {
            let create = KeyspaceChange::create_service("bank", count);
            assert!(Keyspaces::default().after(&create, 3).is_err(), "{count}");
        }
    }
}
