//! The ring's record of the change logs of quorum keyspaces.
//!
//! A *logged* keyspace has a hidden Raft keyspace, its *log*, which stores only change records.
//!
//! **Invariant:** a quorum keyspace has a log exactly if it is not staged, and has a retention or
//! the cluster has a consumer for it. The name and the number of a log are never reused.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::change_log::{ChangeLogChange, StandbyChange};
use crate::error::AdminError;
use crate::keyspace::{Keyspace, KeyspaceChange, Keyspaces, Rule};
use crate::ring::{Ring, is_false};

/// No valid keyspace name contains this.
const INFIX: &str = ":log-";

/// The consumers of all quorum keyspaces.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QuorumLog {
    /// Whether a quorum keyspace has ever been logged or staged. It prevents a downgrade.
    pub enabled: bool,
    /// Those of [`ChangeLog::consumers`](crate::ChangeLog::consumers) that read them too.
    pub consumers: BTreeSet<String>,
    /// The other site.
    pub pairing: Option<Pairing>,
}

/// An unbroken period in which two sites keep their tombstones for each other.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Pairing {
    /// Chosen by the primary, and equal on both sites.
    pub id: u64,
    /// The name under which the other site acknowledges records.
    pub consumer: String,
    /// Identifies an operator's last request to merge new bases. The higher of both sites counts.
    pub merge_request: u64,
    /// The keyspaces that exchange entries with the other site, by local number.
    pub links: BTreeMap<u32, Link>,
    /// Whether both sites are known to have [`Ring::timestamp_order`].
    #[serde(default, skip_serializing_if = "is_false")]
    pub timestamp_order: bool,
}

/// A keyspace's counterpart in the other site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Its number there.
    pub number: u32,
    /// The position in its log at which the local keyspace was copied from it, if it was.
    pub copied_at: Option<(u64, u64)>,
}

/// A change to [`QuorumLog`]. It applies even to a read-only cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuorumChange {
    /// Adds a consumer of both Raft and quorum keyspaces.
    AddConsumer(String),
    /// Replaces the pairing, and makes related changes in the same epoch.
    Pair {
        /// The change fails unless this is the current pairing.
        expected: Option<Pairing>,
        /// The new one.
        next: Option<Pairing>,
        /// A change of the cluster's role.
        standby: Option<Box<StandbyChange>>,
        /// Further changes to the keyspace table.
        keyspaces: Vec<KeyspaceChange>,
    },
    /// Copies a flush to a staged or linked keyspace.
    Flush {
        /// The keyspace's number.
        keyspace: u32,
        /// The flush watermark.
        floor: u64,
    },
}

impl QuorumLog {
    /// Returns whether no quorum keyspace has ever been logged or staged.
    pub fn is_default(&self) -> bool {
        *self == QuorumLog::default()
    }

    /// Returns the consumers for which the logs retain their records, including the other site.
    pub fn all_consumers(&self) -> impl Iterator<Item = &String> {
        let partner = self.pairing.iter().map(|it| &it.consumer);
        self.consumers.iter().chain(partner)
    }

    /// Returns the counterpart of a keyspace.
    pub fn link(&self, keyspace: u32) -> Option<&Link> {
        self.pairing.as_ref()?.links.get(&keyspace)
    }
}

/// Returns the name and the number of the keyspace that `name` is the log of, if it is a log.
pub fn source_of(name: &str) -> Option<(&str, u32)> {
    let (source, numbers) = name.split_once(INFIX)?;
    Some((source, numbers.split_once('-')?.0.parse().ok()?))
}

impl Keyspace {
    /// Returns the property `change_retention_s`, whatever the rule.
    #[doc(hidden)]
    pub fn retention_s(&self) -> Option<u32> {
        (self.policy.change_retention_s).or(self.properties.change_retention_s)
    }
}

impl Keyspaces {
    /// Returns the number of each logged keyspace, with the number and the entry of its log.
    #[doc(hidden)]
    pub fn logs(&self) -> impl Iterator<Item = (u32, (u32, &Keyspace))> {
        self.all()
            .filter_map(|log| Some((source_of(&log.1.name)?.1, log)))
    }

    /// Returns the log of a quorum keyspace.
    #[doc(hidden)]
    pub fn log_of(&self, keyspace: u32) -> Option<(u32, &Keyspace)> {
        self.logs().find(|it| it.0 == keyspace).map(|it| it.1)
    }

    /// Creates, updates and drops logs, so that the module's invariant holds.
    fn update_logs(&mut self, has_consumer: bool) -> Result<(), AdminError> {
        let logged: BTreeMap<_, _> = self
            .visible()
            .filter(|(_, it)| it.rule.is_eventual() && (has_consumer || it.retention_s().is_some()))
            .map(|(number, it)| (number, (it.name.clone(), it.retention_s())))
            .collect();
        let unused = self.logs().filter(|it| !logged.contains_key(&it.0));
        for number in Vec::from_iter(unused.map(|(_, log)| log.0)) {
            self.remove(number)?;
        }
        for (source, (name, retention_s)) in logged {
            let existing = self.log_of(source).map(|it| it.0);
            let number = existing.unwrap_or(self.highest().saturating_add(1));
            if existing.is_none() {
                self.add(Keyspace {
                    name: format!("{name}{INFIX}{source}-{number}"),
                    rule: Rule::Strong,
                    ..Keyspace::default()
                });
            }
            let log = self.0.get_mut(&number).expect("the log exists");
            log.policy.change_retention_s = retention_s;
        }
        Ok(())
    }
}

impl Ring {
    /// Returns whether both sites accept writes to a keyspace, whatever their roles.
    #[doc(hidden)]
    pub fn is_shared(&self, keyspace: u32) -> bool {
        self.change_log.quorum.link(keyspace).is_some()
            && (self.keyspaces.0.get(&keyspace)).is_some_and(|it| it.properties.both_sites)
    }

    /// Returns whether writers may rely on [`Ring::timestamp_order`]. The nodes of a second site read
    /// the same entries, so that site must have it too.
    pub fn writes_in_timestamp_order(&self) -> bool {
        let pairing = self.change_log.quorum.pairing.as_ref();
        self.timestamp_order && pairing.is_none_or(|it| it.timestamp_order)
    }

    /// Applies a change. The caller must then call [`Ring::update_quorum_logs`].
    pub(crate) fn change_quorum_log(&mut self, change: &QuorumChange) -> Result<(), AdminError> {
        match change {
            QuorumChange::AddConsumer(name) => {
                let addition = ChangeLogChange::AddConsumer(name.clone());
                self.change_log = self.change_log.after(&addition)?;
                self.change_log.quorum.consumers.insert(name.clone());
            }
            QuorumChange::Pair {
                expected,
                next,
                standby,
                keyspaces,
            } => {
                if self.change_log.quorum.pairing != *expected {
                    return Err(AdminError::RoleChanged);
                }
                if let Some(standby) = standby {
                    self.change_log.replace_standby(standby)?;
                }
                self.change_log.quorum.pairing.clone_from(next);
                let before = self.keyspaces.clone();
                for change in standby.iter().flat_map(|it| &it.keyspaces).chain(keyspaces) {
                    self.keyspaces = self.keyspaces.after(change, self.replicas)?;
                }
                if !self.has_sole_member() {
                    self.keyspaces.begin_replica_changes(&before, self.epoch)?;
                }
            }
            QuorumChange::Flush { keyspace, floor } => {
                let is_staged = self.keyspaces.staged().any(|it| it.0 == *keyspace);
                if !is_staged && self.change_log.quorum.link(*keyspace).is_none() {
                    return Err(AdminError::RoleChanged);
                }
                self.keyspaces.raise(*keyspace, *floor);
            }
        }
        Ok(())
    }

    /// Derives the logs, and the features that they need, from the keyspaces and the consumers.
    pub(crate) fn update_quorum_logs(&mut self) -> Result<(), AdminError> {
        let (log, table) = (&mut self.change_log, &mut self.keyspaces);
        log.quorum.consumers.retain(|it| log.consumers.contains(it));
        if let Some(pairing) = &mut log.quorum.pairing {
            (pairing.links).retain(|number, _| table.0.get(number).is_some_and(|it| !it.dropped));
        }
        table.update_logs(log.quorum.all_consumers().next().is_some())?;
        for keyspace in table.0.values_mut().filter(|it| it.properties.both_sites) {
            // A standby cannot enable them on first use.
            keyspace.properties.collections |= keyspace.rule == Rule::Lww;
            log.quorum.enabled = true;
        }
        log.quorum.enabled |=
            table.logs().next().is_some() || table.staged().any(|it| it.1.rule.is_eventual());
        if log.quorum.enabled {
            (log.enabled, log.has_branches, self.lasting_ttls) = (true, true, true);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::{DEFAULT_NAME, Settings};

    fn apply(table: &mut Keyspaces, change: KeyspaceChange) -> Vec<String> {
        *table = table.after(&change, 3).unwrap();
        table.update_logs(false).unwrap();
        assert_eq!(table.visible().count(), 1);
        table.logs().map(|(_, log)| log.1.name.clone()).collect()
    }

    #[test]
    fn log_follows_the_retention_and_is_replaced_with_its_keyspace() {
        let retain = |seconds| KeyspaceChange::Set {
            name: DEFAULT_NAME.to_owned(),
            settings: Settings::of(&[("change_retention_s", seconds)]),
        };
        let table = &mut Keyspaces::default();
        assert_eq!(apply(table, retain("5")), ["default:log-0-1"]);
        assert!(apply(table, retain("0")).is_empty());
        assert_eq!(apply(table, retain("7")), ["default:log-0-2"]);
        table.raise(0, 99);
        let (name, settings) = (DEFAULT_NAME.to_owned(), Settings::default());
        assert_eq!(
            apply(table, KeyspaceChange::Stage { name, settings }),
            ["default:log-0-2"]
        );
        let staged = "default:staged-3".to_owned();
        assert_eq!(
            apply(table, KeyspaceChange::Swap { staged }),
            ["default:log-3-4"]
        );
        assert_eq!((table.default_number(), table.floors().of(3)), (3, 0));
        assert_eq!(table.log_of(3).unwrap().1.retention_s(), Some(7));
        assert!(table.0[&0].dropped);
    }
}
