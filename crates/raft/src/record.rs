//! A replica's persistent state: the records that it writes, and what it loads on opening.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::entry::{Content, Entry, EntryError, Header};
use crate::id::{Position, ReplicaId};
use crate::members::Members;

#[doc(hidden)]
pub use crate::compat::record_names::*;

/// The current term and the vote cast in it (`currentTerm` and `votedFor`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Vote {
    /// The latest term that the replica has seen.
    pub term: u64,
    /// The candidate's replica number, or 0 if no vote was cast.
    pub candidate: u64,
}

/// The start of the log, and the metadata of a snapshot. All entries up to it are part of the
/// applied state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The position of the last compacted entry.
    pub at: Position,
    /// The log time at that position.
    pub time_ms: u64,
    /// The configuration at that position.
    pub members: Members,
    /// The first entries of the latest terms that followed skipped ones. The log may have forked
    /// there.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forks: Vec<Position>,
}

/// A change to the persistent state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// Replaces the term and vote.
    Vote(Vote),
    /// Replaces the base.
    Base(SnapshotMeta),
    /// Stores an entry, replacing any at the same index.
    Entry {
        /// The log index.
        index: u64,
        /// The encoded [`crate::Entry`].
        bytes: Bytes,
    },
    /// Deletes an inclusive range of entries.
    Drop {
        /// The first index.
        first: u64,
        /// The last index.
        last: u64,
    },
    /// Replaces the replica's state, including its sessions, with the snapshot received for this
    /// index.
    Install {
        /// The new applied index.
        index: u64,
    },
}

/// The persistent state from which a replica is opened. The default is that of a new replica.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PersistentState {
    /// The last term and vote written.
    pub vote: Vote,
    /// The last base written.
    pub base: SnapshotMeta,
    /// All entries after the base, in order.
    pub entries: Vec<Bytes>,
    /// The applied index stored with the state.
    pub applied: u64,
}

impl PersistentState {
    /// Returns the initial state of the group's next generation, for a forced recovery from this
    /// replica alone. It keeps all entries, committed or not, and makes `me` the only member. Fails
    /// if the last entry cannot be decoded.
    pub fn succeeded_by(mut self, me: ReplicaId) -> Result<PersistentState, EntryError> {
        let (term, time_ms) = match self.entries.last() {
            Some(bytes) => Header::read(bytes).map(|header| (header.term, header.time_ms))?,
            None => (self.base.at.term, self.base.time_ms),
        };
        let members = Entry {
            term,
            time_ms,
            content: Content::Members(Members::of([me])),
        };
        self.entries.push(members.encode());
        self.vote = Vote {
            term: self.vote.term.max(term),
            candidate: 0,
        };
        Ok(self)
    }
}
