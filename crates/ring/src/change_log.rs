//! The cluster-wide state of the change log: its consumers, and the cluster's role as a standby.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::error::AdminError;
use crate::keyspace::{KeyspaceChange, Keyspaces, Rule};
use crate::quorum_log::{QuorumChange, QuorumLog};

/// Maximum number of consumers.
pub const MAX_CONSUMERS: usize = 16;
/// Maximum length of a consumer's name.
const MAX_CONSUMER_NAME_BYTES: usize = 128;
/// Maximum length of [`StandbyRecord::state`].
const MAX_STATE_BYTES: usize = 256 * 1024;

/// The ring's record of the change log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ChangeLog {
    /// Whether shards may store change records, mirror positions and fences. The first use of any
    /// of them sets it. It is never cleared, because older releases cannot read that state.
    pub enabled: bool,
    /// The consumers for which all Redis-type Raft keyspaces retain their changes.
    pub consumers: BTreeSet<String>,
    /// The cluster's role.
    pub standby: StandbyRecord,
    /// Whether shards record the branches of their history, so that consumers detect a fork. It is
    /// set with `enabled` if all members support it, or else by an upgrade, and is never cleared.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_branches: bool,
    /// The consumers of quorum keyspaces.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "QuorumLog::is_default")]
    pub quorum: QuorumLog,
}

/// A compare-and-set register for the cluster's role as a primary or standby.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StandbyRecord {
    /// The number of times that the record has been replaced.
    pub version: u64,
    /// Whether the cluster rejects writes, and changes to the definitions of mirrored keyspaces.
    pub read_only: bool,
    /// The state of the standby protocol, which the ring does not interpret. It has no secrets.
    pub state: Vec<u8>,
}

/// A change to [`ChangeLog`]. Each one also sets [`ChangeLog::enabled`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeLogChange {
    /// Changes nothing else.
    Enable,
    /// Adds the named consumer, unless it is listed.
    AddConsumer(String),
    /// Removes the named consumer, if it is listed.
    RemoveConsumer(String),
    /// Replaces the standby record, and makes related changes in the same epoch.
    Standby(Box<StandbyChange>),
    /// Changes the consumers of quorum keyspaces.
    #[doc(hidden)]
    Quorum(Box<QuorumChange>),
}

/// An atomic change that fails unless the version of `record` directly follows the current one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StandbyChange {
    /// The new record.
    pub record: StandbyRecord,
    /// The consumers to remove.
    pub removed_consumers: Vec<String>,
    /// The consumers to add afterwards.
    pub added_consumers: Vec<String>,
    /// Changes to the keyspace table, which apply even to a read-only cluster.
    pub keyspaces: Vec<KeyspaceChange>,
}

impl ChangeLog {
    /// Returns whether the change log has never been used.
    pub fn is_default(&self) -> bool {
        *self == ChangeLog::default()
    }

    /// Returns whether the change log is in use, but cannot show a fork until an upgrade.
    #[doc(hidden)]
    pub fn awaits_upgrade(&self) -> bool {
        self.enabled && !self.has_branches
    }

    /// Returns the state after `change`. The caller applies [`StandbyChange::keyspaces`], and a
    /// change that concerns quorum keyspaces.
    pub fn after(&self, change: &ChangeLogChange) -> Result<ChangeLog, AdminError> {
        let mut next = self.clone();
        next.enabled = true;
        match change {
            ChangeLogChange::Enable | ChangeLogChange::Quorum(_) => {}
            ChangeLogChange::AddConsumer(name) => next.add_consumer(name)?,
            ChangeLogChange::RemoveConsumer(name) => next.consumers.retain(|it| it != name),
            ChangeLogChange::Standby(change) => next.replace_standby(change)?,
        }
        Ok(next)
    }

    pub(crate) fn replace_standby(&mut self, change: &StandbyChange) -> Result<(), AdminError> {
        if change.record.version.checked_sub(1) != Some(self.standby.version) {
            return Err(AdminError::RoleChanged);
        }
        if change.record.state.len() > MAX_STATE_BYTES {
            let limit = format!("{MAX_STATE_BYTES} bytes of standby state");
            return Err(AdminError::ChangeLogLimit { limit });
        }
        self.standby = change.record.clone();
        self.consumers
            .retain(|name| !change.removed_consumers.contains(name));
        (change.added_consumers.iter()).try_for_each(|name| self.add_consumer(name))
    }

    fn add_consumer(&mut self, name: &str) -> Result<(), AdminError> {
        self.consumers.insert(name.to_owned());
        let limit = if name.len() > MAX_CONSUMER_NAME_BYTES {
            format!("{MAX_CONSUMER_NAME_BYTES} bytes in the name of a consumer")
        } else if self.consumers.len() > MAX_CONSUMERS {
            format!("{MAX_CONSUMERS} consumers")
        } else {
            return Ok(());
        };
        Err(AdminError::ChangeLogLimit { limit })
    }

    /// Fails if the cluster is read-only and `change` redefines a keyspace that standbys mirror.
    pub(crate) fn check_writable(
        &self,
        keyspaces: &Keyspaces,
        change: &KeyspaceChange,
    ) -> Result<(), AdminError> {
        let rule = match change {
            _ if !self.standby.read_only => None,
            KeyspaceChange::Create { settings, .. } => Some(Rule::taken_from(settings)?.0),
            KeyspaceChange::Set { name, .. } | KeyspaceChange::Drop { name } => {
                keyspaces.named(name).map(|(_, keyspace)| keyspace.rule)
            }
            KeyspaceChange::Stage { .. }
            | KeyspaceChange::Swap { .. }
            | KeyspaceChange::Fence { .. } => Some(Rule::Strong),
            _ => None,
        };
        match rule {
            Some(Rule::Strong) => Err(AdminError::ReadOnly),
            Some(Rule::Lww | Rule::Siblings) if self.quorum.pairing.is_some() => {
                Err(AdminError::ReadOnly)
            }
            _ => Ok(()),
        }
    }
}
