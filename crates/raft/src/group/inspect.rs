//! A replica's role and replication progress, for operators.

use serde::{Deserialize, Serialize};

use super::Group;
use crate::id::ReplicaId;

/// The role of a replica in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ReplicaRole {
    /// Accepts commands and replicates the log.
    Leader,
    /// Is collecting pre-votes or votes.
    Candidate,
    /// Votes and receives the log.
    Follower,
    /// Receives the log but does not vote.
    Learner,
    /// Has stopped at data that its program cannot apply.
    Stopped,
}

impl ReplicaRole {
    /// Returns the role's name in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            ReplicaRole::Leader => "leader",
            ReplicaRole::Candidate => "candidate",
            ReplicaRole::Follower => "follower",
            ReplicaRole::Learner => "learner",
            ReplicaRole::Stopped => "stopped",
        }
    }
}

impl Group {
    /// Returns this replica's role. Unlike [`Role`](crate::Role), it shows a new leader from the
    /// moment of its election.
    pub fn replica_role(&self) -> ReplicaRole {
        if self.has_ended {
            ReplicaRole::Stopped
        } else if self.leading.is_some() {
            ReplicaRole::Leader
        } else if !self.log.members().is_voter(&self.me) {
            ReplicaRole::Learner
        } else if self.pre_vote.is_some() || self.core.is_candidate() {
            ReplicaRole::Candidate
        } else {
            ReplicaRole::Follower
        }
    }

    /// Returns the encoded entries after `index` that are in memory, as all unapplied ones are.
    #[doc(hidden)]
    pub fn entries_after(&self, index: u64) -> impl Iterator<Item = &bytes::Bytes> {
        (index + 1..=self.log.last()).filter_map(|index| self.log.get(index))
    }

    /// Returns the highest index that `member` is known to have on disk. `None` unless this replica
    /// is the leader and the member has acknowledged an entry in this term.
    pub fn match_index(&self, member: &ReplicaId) -> Option<u64> {
        self.leading.as_ref()?;
        let index = match *member == self.me {
            true => self.written_index(),
            false => self.core.matched(member.number),
        };
        (index > 0).then_some(index)
    }
}
