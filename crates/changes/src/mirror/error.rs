//! The errors of mirrors and fences.

use serde::{Deserialize, Serialize};

use super::protocol::Role;
use crate::{Error, Position};

/// The reason why an operation on a mirror failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MirrorError {
    /// A request to the source or the target failed.
    #[error(transparent)]
    Request(#[from] Error),
    /// The keyspace has data of its own.
    #[error("the keyspace is not empty")]
    NotEmpty,
    /// The source's transactions and collections may span slots.
    #[error(
        "the source keyspace cannot be split, but its copy has several shards; create the copy again with one shard"
    )]
    NeedsSingleShard,
    /// A shard has seen a later epoch, or a later operation of the same one.
    #[error("the keyspace's role has been changed by a later operation, in epoch {epoch}")]
    Superseded {
        /// The shard's epoch.
        epoch: u64,
    },
    /// The copy is no longer the one that this applier began or resumed.
    #[error("the copy was ended or started again by another process, or has lost data")]
    Replaced,
    /// The operation does not apply to a shard in this role.
    #[error("the keyspace is {}", .0.description())]
    WrongRole(Role),
    /// The keyspace is the target of a live migration.
    #[error("the keyspace is being imported from another server; cut over or abandon that import")]
    Importing,
    /// The base has not been loaded, or the records have not reached its end.
    #[error("the initial copy of the keyspace is incomplete")]
    Incomplete,
    /// The mirror's position is not in the source's history, which may lack the mirror's writes.
    #[error(
        "the primary was recovered by force or restarted on older data, and may lack writes that \
         this copy has. To keep the copy, stop the primary and run `rkv standby promote`; to \
         replace it, run `rkv standby follow ADDRESS --discard-data`"
    )]
    Diverged,
    /// The mirror lacks records that the operation requires.
    #[error("the copy is at position {position}, and lacks the changes up to {required}")]
    Gap {
        /// The mirror's position.
        position: Position,
        /// The position that it must reach first.
        required: Position,
    },
}

impl MirrorError {
    /// Returns whether the same call may succeed later.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            MirrorError::Request(Error::Unavailable(_) | Error::Disabled)
        )
    }

    pub(super) fn unavailable(reason: &str) -> MirrorError {
        Error::Unavailable(reason.to_owned()).into()
    }
}
