//! A group's configuration as stored in the log: its voters and learners.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::{ReplicaId, StoreAddress};

/// The configuration of a group.
///
/// It is a joint configuration while `incoming` is non-empty. Elections and commits then need a
/// majority of both `voters` and `incoming`, and the leader next appends a configuration with
/// `incoming` alone.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Members {
    /// The voters. In a joint configuration, the old voters.
    pub voters: BTreeSet<ReplicaId>,
    /// The new voters of a joint configuration.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub incoming: BTreeSet<ReplicaId>,
    /// The members that receive the log but do not vote.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub learners: BTreeSet<ReplicaId>,
}

impl Members {
    /// Creates a configuration with these voters and no learners.
    pub fn of(voters: impl IntoIterator<Item = ReplicaId>) -> Members {
        Members {
            voters: voters.into_iter().collect(),
            ..Members::default()
        }
    }

    /// Returns whether this is a joint configuration.
    pub fn is_joint(&self) -> bool {
        !self.incoming.is_empty()
    }

    /// Returns whether `replica` is an old or new voter.
    pub fn is_voter(&self, replica: &ReplicaId) -> bool {
        self.voters.contains(replica) || self.incoming.contains(replica)
    }

    /// Returns whether `replica` is a voter or a learner.
    pub fn contains(&self, replica: &ReplicaId) -> bool {
        self.is_voter(replica) || self.learners.contains(replica)
    }

    /// Returns every member once.
    pub fn all(&self) -> impl Iterator<Item = &ReplicaId> {
        let voters = self.voters.union(&self.incoming);
        voters.chain(&self.learners)
    }

    /// Returns the member on the store `site`, if any.
    pub fn at(&self, site: &StoreAddress) -> Option<&ReplicaId> {
        self.all().find(|replica| replica.site == *site)
    }

    /// Returns whether the voters for which `has` is true form a majority. A joint configuration
    /// needs a majority of both sets.
    pub fn has_majority(&self, has: impl Fn(&ReplicaId) -> bool) -> bool {
        let is_majority = |set: &BTreeSet<ReplicaId>| {
            set.iter().filter(|replica| has(replica)).count() > set.len() / 2
        };
        is_majority(&self.voters) && (self.incoming.is_empty() || is_majority(&self.incoming))
    }

    /// Returns the configuration that follows this joint one.
    pub(crate) fn completed(&self) -> Members {
        Members {
            voters: self.incoming.clone(),
            incoming: BTreeSet::new(),
            learners: self.learners.clone(),
        }
    }
}
