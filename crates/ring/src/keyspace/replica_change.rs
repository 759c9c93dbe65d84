//! Changes the n of a quorum keyspace without hiding acknowledged writes.
//!
//! The quorums of the old and the new n need not intersect, so a change has two stages:
//!
//! | stage | reads use | writes satisfy | ends when |
//! |---|---|---|---|
//! | copying | the old n | both | every owner has sent its entries to the others |
//! | switching | the new n | both | every member has adopted this stage |
//!
//! The keyspace's properties show the new values from the start.

use serde::{Deserialize, Serialize};

use super::{Keyspace, Keyspaces, Properties};
use crate::error::{AdminError, bad_property};
use crate::ring::Epoch;

/// The stage of a [`ReplicaChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeStage {
    /// Earlier writes are being copied to all owners.
    Copying,
    /// The members are starting to read with the new n.
    Switching,
}

/// A change of a keyspace's n that is in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    /// The current stage.
    pub stage: ChangeStage,
    /// The epoch in which the new n was requested. It identifies the change.
    since: Epoch,
    /// The properties before the change.
    n: Option<u8>,
    r: Option<u8>,
    w: Option<u8>,
}

impl Keyspace {
    /// Returns the properties with the n, r and w from before the change in progress, if any.
    pub fn previous_properties(&self) -> Option<Properties> {
        let ReplicaChange { n, r, w, .. } = self.replica_change?;
        Some(Properties {
            n,
            r,
            w,
            ..self.properties
        })
    }

    /// Returns whether its n is changing, and earlier writes may not be on the new replicas yet.
    pub fn is_copying(&self) -> bool {
        self.replica_change
            .is_some_and(|change| change.stage == ChangeStage::Copying)
    }

    /// Returns the properties that requests use.
    pub fn active_properties(&self) -> Properties {
        let previous = self.previous_properties().filter(|_| self.is_copying());
        previous.unwrap_or(self.properties)
    }
}

impl Keyspaces {
    /// Returns whether any keyspace [is copying](Keyspace::is_copying).
    pub fn is_copying(&self) -> bool {
        self.all().any(|(_, keyspace)| keyspace.is_copying())
    }

    /// Starts a change for each keyspace whose n differs from that in `before`, the table of
    /// `epoch`. A change that is still copying gets the new target, or ends if that is its origin.
    /// Fails if one is switching, because members then read with two different values of n.
    pub(crate) fn begin_replica_changes(
        &mut self,
        before: &Keyspaces,
        epoch: Epoch,
    ) -> Result<(), AdminError> {
        for (number, keyspace) in &mut self.0 {
            let old = before.0.get(number).filter(|_| !keyspace.dropped);
            let Some(old) = old.filter(|old| old.properties.n != keyspace.properties.n) else {
                continue;
            };
            if old.replica_change.is_some() && !old.is_copying() {
                let reason = format!(
                    "the previous change of n in keyspace {} is not complete: run `rkv cluster \
                     wait`, then try again",
                    keyspace.name
                );
                return Err(bad_property(reason));
            }
            let Properties { n, r, w, .. } = old.active_properties();
            keyspace.replica_change = (n != keyspace.properties.n).then_some(ReplicaChange {
                stage: ChangeStage::Copying,
                since: epoch,
                n,
                r,
                w,
            });
        }
        Ok(())
    }

    /// Ends the stage of `change`. Fails if the keyspace has moved on since.
    pub(super) fn end_stage(
        &mut self,
        name: &str,
        change: ReplicaChange,
    ) -> Result<(), AdminError> {
        let (number, _) = self.existing(name)?;
        let keyspace = self.0.get_mut(&number);
        let Some(keyspace) = keyspace.filter(|it| it.replica_change == Some(change)) else {
            let reason = format!("this change of n in keyspace {name} is no longer in progress");
            return Err(bad_property(reason));
        };
        keyspace.replica_change = keyspace.is_copying().then_some(ReplicaChange {
            stage: ChangeStage::Switching,
            ..change
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::{DEFAULT_NAME, KeyspaceChange, Settings};
    use crate::ring::WITH_REPLICA_CHANGES;

    fn set(
        all: &Keyspaces,
        epoch: u64,
        settings: &[(&str, &str)],
    ) -> Result<Keyspaces, AdminError> {
        let (name, settings) = (DEFAULT_NAME.to_owned(), Settings::of(settings));
        let mut next = all.after(&KeyspaceChange::Set { name, settings }, 3)?;
        next.begin_replica_changes(all, Epoch(epoch))?;
        Ok(next)
    }

    fn end_stage(all: &Keyspaces, of: &Keyspaces) -> Result<Keyspaces, AdminError> {
        let (name, change) = (DEFAULT_NAME.to_owned(), of.0[&0].replica_change.unwrap());
        all.after(&KeyspaceChange::EndStage { name, change }, 3)
    }

    fn active(all: &Keyspaces) -> (Option<u8>, Option<u8>) {
        let Properties { n, r, .. } = all.0[&0].active_properties();
        (n, r)
    }

    #[test]
    fn requests_use_the_old_quorum_until_the_copy_is_complete() {
        let before = set(&Keyspaces::default(), 1, &[("r", "3")]).unwrap();
        assert_eq!(before.0[&0].replica_change, None);
        let copying = set(&before, 2, &[("n", "1"), ("r", "1")]).unwrap();
        assert_eq!(active(&copying), (None, Some(3)));
        assert_eq!(copying.version(), WITH_REPLICA_CHANGES);
        let switching = end_stage(&copying, &copying).unwrap();
        assert_eq!(active(&switching), (Some(1), Some(1)));
        assert!(
            end_stage(&switching, &copying).is_err(),
            "a repeated request"
        );
        assert!(set(&switching, 3, &[("n", "2")]).is_err());
        let done = end_stage(&switching, &switching).unwrap();
        assert_eq!((done.0[&0].replica_change, done.version()), (None, 2));
    }

    #[test]
    fn change_can_be_redirected_or_reverted_while_it_copies() {
        let first = set(&Keyspaces::default(), 1, &[("n", "1")]).unwrap();
        let second = set(&first, 2, &[("n", "2")]).unwrap();
        assert_eq!(active(&second), (None, None));
        assert!(end_stage(&second, &first).is_err());
        assert!(set(&second, 3, &[("n", "default")]).unwrap().is_default());
    }
}
