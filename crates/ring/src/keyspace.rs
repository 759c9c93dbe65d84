//! The keyspace table, indexed by keyspace number.
//!
//! Each keyspace has a name, a rule, properties and a flush watermark ([`floors`]). Numbers are
//! never reused, so data of a dropped keyspace on a node that was down is never mistaken for data
//! of a later keyspace.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::error::{AdminError, bad_property};
use crate::member::NodeName;
use crate::ring::{
    WITH_CHANGE_LOG, WITH_COUNTERS, WITH_EVICTION, WITH_QUORUM_LOG, WITH_RAFT_CONTROL,
    WITH_RAFT_SERVICES, WITH_REGISTERED_KEYSPACES, WITH_REPLICA_CHANGES, WITH_SAFE_DEFAULTS,
    WITH_SERVER_STATE, WITH_STAGING, WITH_STRICT_QUORUMS, WITH_TIMESTAMP_ORDER,
};

mod default_n;
mod eviction;
pub mod floors;
pub mod group;
mod limit;
mod low_n;
mod machine;
mod members;
pub mod policy;
pub mod properties;
mod raft_options;
mod replica_change;
#[doc(hidden)]
pub mod service;
pub mod shards;
#[doc(hidden)]
pub mod staging;

pub use eviction::{Eviction, EvictionPolicy};
pub use floors::{DROPPED, FlushWatermarks};
pub use group::{Group, STANDALONE_DATABASES, STRONG_NAME, group_number, is_created_on_first_use};
pub use policy::{Policy, Usage};
pub use properties::{Properties, Quorum, Rule, Settings};
pub use raft_options::RaftOptions;
pub use replica_change::{ChangeStage, ReplicaChange};
pub use shards::{ListedShard, Shard, ShardChange, ShardRequest, Shards};

#[doc(hidden)]
pub use crate::compat::keyspace_names::*;

/// The number of the default keyspace, until a restore or a standby replaces its contents. The
/// table always has an entry with this number, which clients require.
pub const DEFAULT_KEYSPACE: u32 = 0;
/// The name of the default keyspace.
pub const DEFAULT_NAME: &str = "default";
/// The name of the Raft keyspace that stores the Redis users. It is not a valid [name](is_name),
/// so no application has a keyspace that could be mistaken for it.
pub const USERS_NAME: &str = "redis:users";
/// Count of numbers skipped after a forced recovery. It exceeds what a lost majority could
/// plausibly have assigned.
const RECOVERY_GAP: u32 = 1_000;
/// The first ring version with a keyspace table.
pub(crate) const TABLE_VERSION: u16 = 2;
/// The first ring version with shards and user-defined state machines.
const SHARDS_VERSION: u16 = 3;
/// The first ring version with multi-element strings (counters and siblings).
const TEXTS_VERSION: u16 = WITH_COUNTERS;
/// Maximum length of a keyspace name.
const MAX_NAME_BYTES: usize = 64;

/// A keyspace's entry in the ring. The fields are encoded by name, so that later releases can add
/// more. A new field must be omitted while it is unset, so that existing rings keep their digests.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Keyspace {
    /// The keyspace's name.
    pub name: String,
    /// The flush watermark, a hybrid time. Entries written at or below it are deleted. 0 if the
    /// keyspace was never flushed.
    #[serde(default)]
    pub floor: u64,
    /// How concurrent writes to a key are resolved. Fixed at creation.
    #[serde(default, skip_serializing_if = "Rule::is_default")]
    pub rule: Rule,
    /// Defaults for requests, and enabled features.
    #[serde(default, skip_serializing_if = "Properties::is_default")]
    pub properties: Properties,
    /// The change of the property `n` that is in progress, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_change: Option<ReplicaChange>,
    /// The first group of a Raft keyspace. `None` until the keyspace's first request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<Group>,
    /// The policy for splitting and merging shards.
    #[serde(default, skip_serializing_if = "Policy::is_default")]
    pub policy: Policy,
    /// The nodes chosen for the groups of all shards. Empty if the ring places them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub members: BTreeSet<NodeName>,
    /// Whether a user-defined state machine has one state per key, which allows sharding.
    #[serde(default, skip_serializing_if = "is_false")]
    pub has_keys: bool,
    /// The user-defined state machine, if its name differs from the keyspace's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The additional shards. By default there are none, and `group` serves all slots.
    #[serde(default, skip_serializing_if = "is_one")]
    pub shards: Shards,
    /// Whether the keyspace was dropped. The entry with the highest number is kept even then, so
    /// that the number is not reused.
    #[serde(default, skip_serializing_if = "is_false")]
    pub dropped: bool,
    /// Whether this staged quorum keyspace makes the replicas of its target reject writes.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "is_false")]
    pub fences_target: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_false(value: &bool) -> bool {
    !*value
}

fn is_one(shards: &Shards) -> bool {
    *shards == Shards::default()
}

impl Keyspace {
    /// Fails if a keyspace with `rule=siblings` enables collections or counters.
    fn check_rule(&self) -> Result<(), AdminError> {
        let Properties {
            collections,
            counters,
            ..
        } = self.properties;
        if self.rule != Rule::Siblings || !(collections || counters) {
            return Ok(());
        }
        let reason = "a keyspace with rule=siblings stores only plain values: hashes, sets, sorted sets and \
         counters require rule=lww";
        Err(bad_property(reason))
    }
}

/// A change to the keyspace table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceChange {
    /// Creates a keyspace.
    Create {
        /// The keyspace's name.
        name: String,
        /// Its rule and properties.
        settings: Settings,
    },
    /// Changes the properties of a keyspace.
    Set {
        /// The keyspace's name.
        name: String,
        /// The properties to change.
        settings: Settings,
    },
    /// Bootstraps a group of a Raft keyspace, or the group's next generation. Creates the
    /// built-in keyspace `strong` if necessary.
    Begin {
        /// The keyspace's name.
        name: String,
        /// The group's number within the keyspace.
        #[serde(default)]
        group: u32,
        /// The lost generation to replace. `None` if the keyspace has no group yet.
        over: Option<u32>,
        /// The bootstrap node.
        founder: NodeName,
        /// The ID of the bootstrap node's store.
        store: u64,
        /// Whether the keyspace holds a user-defined state machine. If so, it is created if
        /// necessary.
        #[serde(default, skip_serializing_if = "is_false")]
        is_machine: bool,
    },
    /// Creates the keyspace for a user-defined state machine with one state per key. Its group is
    /// bootstrapped separately.
    Machines {
        /// The keyspace's name.
        name: String,
        /// Its policy.
        settings: Settings,
    },
    /// Creates a keyspace for a user-defined state machine, under any name. Its group is
    /// bootstrapped separately.
    Register {
        /// The keyspace's name.
        name: String,
        /// The state machine's name.
        machine: String,
        /// Whether the state machine has one state per key.
        has_keys: bool,
        /// The keyspace's policy.
        settings: Settings,
    },
    /// Requests a split or merge of shards, or reports its outcome.
    Shards {
        /// The keyspace's name.
        name: String,
        /// The request or report.
        change: ShardChange,
    },
    /// Chooses the nodes of a keyspace's Raft groups.
    Members {
        /// The keyspace's name.
        name: String,
        /// The choice that this one replaces. The change fails if another has been made since.
        expected: BTreeSet<NodeName>,
        /// The new choice. Empty to let the ring place the groups.
        members: BTreeSet<NodeName>,
    },
    /// Drops a keyspace with all of its keys.
    Drop {
        /// The keyspace's name.
        name: String,
    },
    /// Ends the current stage of a change of n.
    EndStage {
        /// The keyspace's name.
        name: String,
        /// The change whose stage is complete.
        change: ReplicaChange,
    },
    /// Creates an empty staged keyspace for a keyspace, and drops any earlier one.
    #[doc(hidden)]
    Stage {
        /// The name of the keyspace to replace.
        name: String,
        /// The properties that differ from its own. A quorum keyspace keeps them after the swap.
        settings: Settings,
    },
    /// Gives a staged keyspace the name and the properties of its target, and drops that.
    #[doc(hidden)]
    Swap {
        /// The name of the staged keyspace.
        staged: String,
    },
    /// Makes a quorum keyspace reject writes until its staged keyspace is swapped in or dropped.
    /// The ring must have [`Ring::timestamp_order`](crate::Ring::timestamp_order), so that no older
    /// release reads it.
    #[doc(hidden)]
    Fence {
        /// The name of the staged keyspace.
        staged: String,
    },
}

impl KeyspaceChange {
    /// Returns the ring version that a node must support to handle this change.
    pub(crate) fn version(&self) -> u16 {
        match self {
            KeyspaceChange::Create { settings, .. }
            | KeyspaceChange::Set { settings, .. }
            | KeyspaceChange::Stage { settings, .. }
                if settings.quorum() == Some(Quorum::Sloppy) =>
            {
                WITH_SAFE_DEFAULTS
            }
            KeyspaceChange::Create { settings, .. }
                if settings.0.contains_key(service::PARTITIONS) =>
            {
                WITH_RAFT_SERVICES
            }
            KeyspaceChange::Create { settings, .. } | KeyspaceChange::Set { settings, .. }
                if settings.0.contains_key("sites") =>
            {
                WITH_QUORUM_LOG
            }
            KeyspaceChange::Create { settings, .. } | KeyspaceChange::Set { settings, .. }
                if settings.0.contains_key("change_retention_s") =>
            {
                WITH_CHANGE_LOG
            }
            KeyspaceChange::Stage { .. } | KeyspaceChange::Swap { .. } => WITH_STAGING,
            KeyspaceChange::Fence { .. } => WITH_TIMESTAMP_ORDER,
            KeyspaceChange::EndStage { .. } => WITH_REPLICA_CHANGES,
            KeyspaceChange::Create { name, .. } if name == USERS_NAME => WITH_SERVER_STATE,
            KeyspaceChange::Members { .. } => WITH_RAFT_CONTROL,
            KeyspaceChange::Create { settings, .. }
            | KeyspaceChange::Set { settings, .. }
            | KeyspaceChange::Machines { settings, .. }
                if RaftOptions::PROPERTIES
                    .iter()
                    .any(|name| settings.0.contains_key(*name)) =>
            {
                WITH_RAFT_CONTROL
            }
            KeyspaceChange::Create { settings, .. } | KeyspaceChange::Set { settings, .. }
                if Eviction::PROPERTIES
                    .iter()
                    .any(|name| settings.0.contains_key(*name)) =>
            {
                WITH_EVICTION
            }
            KeyspaceChange::Register { .. } => WITH_REGISTERED_KEYSPACES,
            KeyspaceChange::Machines { .. }
            | KeyspaceChange::Shards { .. }
            | KeyspaceChange::Begin {
                is_machine: true, ..
            } => SHARDS_VERSION,
            KeyspaceChange::Create { settings, .. } | KeyspaceChange::Set { settings, .. }
                if settings.0.contains_key("quorum") =>
            {
                WITH_STRICT_QUORUMS
            }
            KeyspaceChange::Create { settings, .. } | KeyspaceChange::Set { settings, .. }
                if settings.0.contains_key("counters")
                    || settings.0.get("rule").is_some_and(|it| it == "siblings") =>
            {
                TEXTS_VERSION
            }
            _ => TABLE_VERSION,
        }
    }
}

/// All keyspaces, by number. Numbers are never reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Keyspaces(pub BTreeMap<u32, Keyspace>);

/// The implicit table of a ring without one: only `default`, never flushed.
impl Default for Keyspaces {
    fn default() -> Keyspaces {
        let default = Keyspace {
            name: DEFAULT_NAME.to_owned(),
            ..Keyspace::default()
        };
        Keyspaces(BTreeMap::from([(DEFAULT_KEYSPACE, default)]))
    }
}

impl Keyspaces {
    /// Returns whether this is the implicit table. It is not encoded, so that older rings keep
    /// their digests.
    pub fn is_default(&self) -> bool {
        *self == Keyspaces::default()
    }

    /// Returns whether the table contains only `default` and its watermark, which every release can
    /// read.
    pub fn is_plain(&self) -> bool {
        let mut plain = Keyspaces::default();
        plain.raise(DEFAULT_KEYSPACE, self.floor_of_default());
        *self == plain
    }

    /// Returns the ring version that a node must support to read this table.
    pub(crate) fn version(&self) -> u16 {
        let is_new = |keyspace: &Keyspace| {
            let has_shards = !keyspace.policy.is_default() || !is_one(&keyspace.shards);
            keyspace.rule == Rule::Machine || has_shards || keyspace.properties.collections
        };
        let has_texts =
            |keyspace: &Keyspace| keyspace.properties.counters || keyspace.rule == Rule::Siblings;
        let is_strict = |keyspace: &Keyspace| keyspace.properties.quorum == Quorum::Strict;
        let is_controlled = |it: &Keyspace| !it.members.is_empty() || !it.policy.raft.is_default();
        let is_registered =
            |keyspace: &Keyspace| keyspace.machine.is_some() || keyspace.policy.is_tuned();
        let evicts = |keyspace: &Keyspace| !keyspace.policy.eviction.is_default();
        let is_changing = |keyspace: &Keyspace| keyspace.replica_change.is_some();
        match self.is_plain() {
            true => 1,
            false if self.has_sloppy_quorum() => WITH_SAFE_DEFAULTS,
            false if self.has_services() => WITH_RAFT_SERVICES,
            false if self.staged().next().is_some() => WITH_STAGING,
            false if self.retains_changes() => WITH_CHANGE_LOG,
            false if self.has_users() => WITH_SERVER_STATE,
            false if self.0.values().any(is_changing) => WITH_REPLICA_CHANGES,
            false if self.0.values().any(is_controlled) => WITH_RAFT_CONTROL,
            false if self.0.values().any(evicts) => WITH_EVICTION,
            false if self.0.values().any(is_registered) => WITH_REGISTERED_KEYSPACES,
            false if self.0.values().any(is_strict) => WITH_STRICT_QUORUMS,
            false if self.0.values().any(has_texts) => TEXTS_VERSION,
            false if self.0.values().any(is_new) => SHARDS_VERSION,
            false => TABLE_VERSION,
        }
    }

    /// Returns whether a keyspace has the property `quorum=sloppy`.
    pub(crate) fn has_sloppy_quorum(&self) -> bool {
        let mut keyspaces = self.0.values();
        keyspaces.any(|keyspace| keyspace.properties.quorum == Quorum::Sloppy)
    }

    /// Returns whether a keyspace has the property `change_retention_s`.
    pub(crate) fn retains_changes(&self) -> bool {
        self.all()
            .any(|(_, keyspace)| keyspace.policy.change_retention_s.is_some())
    }

    fn floor_of_default(&self) -> u64 {
        let default = self.0.get(&DEFAULT_KEYSPACE);
        default.map_or(0, |keyspace| keyspace.floor)
    }

    /// Returns the keyspaces that have not been dropped, in order of number.
    pub fn all(&self) -> impl Iterator<Item = (u32, &Keyspace)> {
        let keyspace = self.0.iter().map(|(number, keyspace)| (*number, keyspace));
        keyspace.filter(|(_, keyspace)| !keyspace.dropped)
    }

    /// Returns the number and entry of the keyspace called `name`, or `None` if there is none.
    pub fn named(&self, name: &str) -> Option<(u32, &Keyspace)> {
        self.all().find(|(_, keyspace)| keyspace.name == name)
    }

    /// Returns the current number of the keyspace `default`.
    #[doc(hidden)]
    pub fn default_number(&self) -> u32 {
        self.named(DEFAULT_NAME).map_or(DEFAULT_KEYSPACE, |it| it.0)
    }

    /// Returns whether the table lists the keyspace [`USERS_NAME`].
    pub fn has_users(&self) -> bool {
        self.named(USERS_NAME).is_some()
    }

    /// Raises a keyspace's flush watermark to at least `floor`. Returns whether the keyspace
    /// exists.
    pub fn raise(&mut self, keyspace: u32, floor: u64) -> bool {
        let entry = self.0.get_mut(&keyspace).filter(|entry| !entry.dropped);
        let Some(entry) = entry else {
            return false;
        };
        entry.floor = entry.floor.max(floor);
        true
    }

    /// Returns the table after `change`, for a ring with the given replica count. Fails if the
    /// change is invalid.
    pub fn after(&self, change: &KeyspaceChange, replicas: u8) -> Result<Keyspaces, AdminError> {
        let mut next = self.clone();
        match change {
            KeyspaceChange::Create { name, settings } => next.create(name, settings, replicas)?,
            KeyspaceChange::Set { name, settings } => {
                let (number, keyspace) = self.existing(name)?;
                let mut keyspace = keyspace.clone();
                match keyspace.rule {
                    Rule::Lww | Rule::Siblings => {
                        keyspace.properties.change(settings, replicas)?;
                        keyspace.check_rule()?;
                    }
                    Rule::Strong => keyspace.policy.alter(settings)?,
                    Rule::Machine => {
                        keyspace.policy.alter(settings)?;
                        keyspace.check_machine_policy()?;
                    }
                }
                next.0.insert(number, keyspace);
            }
            KeyspaceChange::Begin {
                name,
                group,
                over,
                founder,
                store,
                is_machine,
            } => {
                let rule = match is_machine {
                    true => Rule::Machine,
                    false => Rule::Strong,
                };
                next.begin(name, (*group, *over), founder, *store, rule)?;
            }
            KeyspaceChange::Machines { name, settings } => {
                next.register(name, name, true, settings)?;
            }
            KeyspaceChange::Register {
                name,
                machine,
                has_keys,
                settings,
            } => next.register(name, machine, *has_keys, settings)?,
            KeyspaceChange::Shards { name, change } => next.change_shards(name, change)?,
            KeyspaceChange::Members {
                name,
                expected,
                members,
            } => next.choose_members(name, (expected, members))?,
            KeyspaceChange::Drop { name } => {
                next.unstage(name)?;
                next.remove(self.existing(name)?.0)?;
            }
            KeyspaceChange::Stage { name, settings } => next.stage(name, settings, replicas)?,
            KeyspaceChange::Swap { staged } => next.swap(staged)?,
            KeyspaceChange::Fence { staged } => next.fence(staged)?,
            KeyspaceChange::EndStage { name, change } => next.end_stage(name, *change)?,
        }
        for (_, keyspace) in next.all() {
            keyspace.check_min_majority(replicas)?;
        }
        Ok(next)
    }

    fn existing(&self, name: &str) -> Result<(u32, &Keyspace), AdminError> {
        self.named(name).ok_or_else(|| AdminError::NoSuchKeyspace {
            keyspace: u32::MAX,
            name: name.to_owned(),
        })
    }

    fn create(&mut self, name: &str, settings: &Settings, replicas: u8) -> Result<(), AdminError> {
        let is_for_users = name == USERS_NAME;
        let name = match is_for_users {
            true => self.unused(name)?,
            false => self.free(name)?,
        };
        let (rule, settings) = Rule::taken_from(settings)?;
        if is_for_users && rule != Rule::Strong {
            return Err(AdminError::BadName { name });
        }
        let (mut properties, mut policy) = (Properties::default(), Policy::default());
        match rule {
            Rule::Strong => policy.change(&settings)?,
            Rule::Lww | Rule::Siblings | Rule::Machine => properties.change(&settings, replicas)?,
        }
        let created = Keyspace {
            name,
            rule,
            properties,
            policy,
            ..Keyspace::default()
        };
        created.check_rule()?;
        self.add(created);
        Ok(())
    }

    /// Returns `name` if it is valid and unused.
    fn free(&self, name: &str) -> Result<String, AdminError> {
        if !is_name(name) {
            let name = name.to_owned();
            return Err(AdminError::BadName { name });
        }
        self.unused(name)
    }

    fn unused(&self, name: &str) -> Result<String, AdminError> {
        let name = name.to_owned();
        match self.named(&name) {
            Some(_) => Err(AdminError::KeyspaceExists { name }),
            None => Ok(name),
        }
    }

    pub(crate) fn add(&mut self, created: Keyspace) {
        let number = self.highest().saturating_add(1);
        self.0
            .retain(|number, it| !it.dropped || *number == DEFAULT_KEYSPACE);
        self.0.insert(number, created);
    }

    pub(crate) fn remove(&mut self, number: u32) -> Result<(), AdminError> {
        let keyspace = &self.0[&number];
        let is_strong = keyspace.rule == Rule::Strong && keyspace.name == STRONG_NAME;
        if keyspace.name == DEFAULT_NAME || is_strong {
            let name = keyspace.name.clone();
            return Err(AdminError::BuiltIn { name });
        }
        let is_highest = number == self.highest();
        self.0.remove(&number);
        if is_highest {
            let gone = Keyspace {
                dropped: true,
                ..Keyspace::default()
            };
            self.0.insert(number, gone);
        }
        Ok(())
    }

    /// Skips the keyspace and group numbers that lost rings may have assigned.
    pub(crate) fn leave_gap(&mut self) {
        let next = self.highest().saturating_add(RECOVERY_GAP);
        self.0
            .retain(|number, it| !it.dropped || *number == DEFAULT_KEYSPACE);
        let split = self
            .0
            .values_mut()
            .filter(|keyspace| keyspace.policy.most() > 1);
        split.for_each(|keyspace| keyspace.shards.last += RECOVERY_GAP);
        let gone = Keyspace {
            dropped: true,
            ..Keyspace::default()
        };
        self.0.insert(next, gone);
    }

    /// Returns the highest keyspace number ever assigned.
    pub fn highest(&self) -> u32 {
        let last = self.0.last_key_value();
        last.map_or(DEFAULT_KEYSPACE, |(number, _)| *number)
    }

    /// Returns the flush watermarks of all keyspaces.
    pub fn floors(&self) -> FlushWatermarks {
        FlushWatermarks::of_table(&self.0)
    }
}

/// Returns whether `name` is a valid keyspace name: 1 to 64 ASCII letters, digits or `-_.@`.
pub fn is_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    !name.is_empty() && name.len() <= MAX_NAME_BYTES && name.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(name: &str, settings: &[(&str, &str)]) -> KeyspaceChange {
        KeyspaceChange::Create {
            name: name.to_owned(),
            settings: Settings::of(settings),
        }
    }

    fn drop_it(name: &str) -> KeyspaceChange {
        KeyspaceChange::Drop {
            name: name.to_owned(),
        }
    }

    #[test]
    fn flush_watermark_never_decreases() {
        let mut all = Keyspaces::default();
        assert!(all.is_default() && all.floors().is_empty());
        assert!(all.raise(DEFAULT_KEYSPACE, 7) && all.raise(DEFAULT_KEYSPACE, 3));
        assert_eq!(
            (all.floors().of(DEFAULT_KEYSPACE), all.floors().of(9)),
            (7, 0)
        );
        assert!(!all.raise(9, 1) && !all.is_default() && all.is_plain());
    }

    #[test]
    fn keyspace_numbers_are_never_reused() {
        let mut all = Keyspaces::default();
        let mut seen = Vec::new();
        for _ in 0..3 {
            for name in ["a", "b"] {
                all = all.after(&create(name, &[]), 3).unwrap();
                seen.push(all.named(name).unwrap().0);
            }
            for name in ["b", "a"] {
                all = all.after(&drop_it(name), 3).unwrap();
            }
            assert!(!all.is_plain() && all.all().count() == 1 && all.0.len() <= 2);
        }
        assert_eq!(seen, [1, 2, 3, 4, 5, 6]);
        let floors = all.floors();
        assert!(seen.iter().all(|number| floors.of(*number) == DROPPED));
        assert_eq!((floors.of(0), floors.of(7), floors.highest()), (0, 0, 0));
        assert!(!all.raise(6, 1), "a dropped keyspace is not flushed");
        all.leave_gap();
        let all = all.after(&create("a", &[]), 3).unwrap();
        assert!(all.named("a").unwrap().0 > 1_000 && all.floors().is_dropped(7));
    }

    #[test]
    fn new_features_raise_the_ring_version() {
        let create = |settings| create("a", settings);
        let version = |change| {
            let after = Keyspaces::default().after(&change, 3).unwrap();
            (change.version(), after.version())
        };
        assert_eq!(Keyspaces::default().version(), 1);
        assert_eq!(version(create(&[])), (2, 2));
        assert_eq!(version(create(&[("rule", "strong")])), (2, 2));
        let split = [("rule", "strong"), ("shards", "2")];
        assert_eq!(version(create(&split)), (2, 3));
        let machines = KeyspaceChange::Machines {
            name: "a".to_owned(),
            settings: Settings::default(),
        };
        assert_eq!(version(machines), (3, 3));
        assert_eq!(version(create(&[("counters", "true")])), (4, 4));
        assert_eq!(version(create(&[("rule", "siblings")])), (4, 4));
    }

    #[test]
    fn keyspace_of_the_users_is_strong_and_raises_the_version_while_it_exists() {
        let empty = Keyspaces::default();
        assert!(empty.after(&create(USERS_NAME, &[]), 3).is_err());
        let change = create(USERS_NAME, &[("rule", "strong")]);
        let all = empty.after(&change, 3).unwrap();
        assert_eq!((change.version(), all.version()), (10, 10));
        assert_eq!(all.after(&change, 3).unwrap_err().word(), "keyspace_exists");
        assert_eq!(all.after(&drop_it(USERS_NAME), 3).unwrap().version(), 2);
    }

    /// An older claimant would accept the property without recording it.
    #[test]
    fn sloppy_quorum_is_recorded_and_needs_members_that_know_it_as_a_choice() {
        let settings = Settings::of(&[("quorum", "sloppy")]);
        let change = KeyspaceChange::Set {
            name: DEFAULT_NAME.to_owned(),
            settings: settings.clone(),
        };
        let sloppy = Keyspaces::default().after(&change, 3).unwrap();
        assert_eq!(change.version(), WITH_SAFE_DEFAULTS);
        assert_eq!(sloppy.version(), WITH_SAFE_DEFAULTS);
        let (_, keyspace) = sloppy.named(DEFAULT_NAME).unwrap();
        assert_eq!(keyspace.properties.set(), settings);
    }

    #[test]
    fn strict_quorum_raises_the_version_only_while_it_is_set() {
        let set = |value| KeyspaceChange::Set {
            name: DEFAULT_NAME.to_owned(),
            settings: Settings::of(&[("quorum", value)]),
        };
        for value in ["strict", "Strict", " STRICT "] {
            let strict = Keyspaces::default().after(&set(value), 3).unwrap();
            assert_eq!((set(value).version(), strict.version()), (8, 8));
            let shown = strict.named(DEFAULT_NAME).unwrap().1.properties.set();
            assert_eq!(shown, Settings::of(&[("quorum", "strict")]));
            for unset in ["owners", "default"] {
                assert!(strict.after(&set(unset), 3).unwrap().is_default());
            }
        }
        let error = Keyspaces::default().after(&set("all"), 3).unwrap_err();
        assert!(error.message().contains("`owners`, `sloppy` or `strict`"));
        let strong = create("a", &[("rule", "strong"), ("quorum", "strict")]);
        assert!(Keyspaces::default().after(&strong, 3).is_err());
    }

    #[test]
    fn invalid_changes_are_rejected_with_specific_errors() {
        let all = Keyspaces::default().after(&create("a", &[("n", "2"), ("w", "2")]), 3);
        let all = all.unwrap();
        let word = |change| all.after(&change, 3).map_err(|refusal| refusal.word());
        let set = |name: &str, settings: &[(&str, &str)]| KeyspaceChange::Set {
            name: name.to_owned(),
            settings: Settings::of(settings),
        };
        assert_eq!(word(create("a", &[])), Err("keyspace_exists"));
        assert_eq!(word(create("default", &[])), Err("keyspace_exists"));
        for name in ["", "a b", "ä", "x=1", &"x".repeat(65)] {
            assert_eq!(word(create(name, &[])), Err("bad_name"), "{name}");
        }
        for (property, value) in [
            ("n", "4"),
            ("n", "0"),
            ("n", "-1"),
            ("w", "0"),
            ("w", "many"),
            ("ttl_ms", "0"),
            ("notfound_ok", "perhaps"),
            ("colour", "red"),
            ("shards", "2"),
            ("rule", "none"),
        ] {
            let created = create("b", &[(property, value)]);
            assert_eq!(word(created), Err("bad_property"), "{property}={value}");
        }
        assert_eq!(word(set("a", &[("w", "3")])), Err("bad_property"), "n is 2");
        assert_eq!(word(set("a", &[("rule", "lww")])), Err("bad_property"));
        assert_eq!(word(set("b", &[])), Err("no_such_keyspace"));
        assert_eq!(
            word(set("a", &[("collections", "false")])),
            Err("bad_property")
        );
        assert_eq!(
            word(set("a", &[("counters", "false")])),
            Err("bad_property")
        );
        let mixed = [("rule", "siblings"), ("counters", "true")];
        assert_eq!(word(create("b", &mixed)), Err("bad_property"));
        assert_eq!(word(drop_it("b")), Err("no_such_keyspace"));
        assert_eq!(word(drop_it("default")), Err("built_in"));
        let back = all.after(&set("a", &[("w", "default"), ("ttl_ms", "9")]), 3);
        let properties = back.unwrap().named("a").unwrap().1.properties;
        assert_eq!((properties.w, properties.ttl_ms), (None, Some(9)));
    }
}
