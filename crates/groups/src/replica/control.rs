//! Operator access to a replica's Raft state machine: inspection, options and forced elections.

use rkv_messages::groups::{MemberReport, RaftReport};
use rkv_raft::{Event, Options, ReplicaId, ReplicaRole};
use rkv_ring::NodeName;

use super::{Replica, ReplicaContext};
use crate::placement::raft_options::election_allowance_ms;

impl Replica {
    /// Returns the replica's Raft state.
    pub(crate) fn raft_report(&self) -> RaftReport {
        let status = self.group.status();
        let member = |id: &ReplicaId| MemberReport {
            node: id.site.node.clone(),
            is_voter: status.members.is_voter(id),
            match_index: self.group.match_index(id),
        };
        RaftReport {
            role: match self.has_ended || self.has_stopped() {
                true => ReplicaRole::Stopped,
                false => self.group.replica_role(),
            },
            term: status.term,
            commit_index: status.commit.max(self.state.applied.index),
            applied_index: self.state.applied.index,
            last_index: status.last,
            last_term: self.last().term,
            members: status.members.all().map(member).collect(),
        }
    }

    /// Returns the leader's node, if the replica knows a leader.
    pub(crate) fn leader_node(&self) -> Option<&NodeName> {
        self.hosting.leader.as_ref()
    }

    pub(crate) fn set_raft_options(&mut self, now: u64, options: Options) {
        self.group.set_options(now, options);
    }

    /// See [`election_allowance_ms`].
    pub(crate) fn election_allowance_ms(&self) -> u64 {
        election_allowance_ms(self.group.options().longest_election_ms())
    }

    /// Handles [`GroupMessage::Elect`](rkv_messages::groups::GroupMessage::Elect).
    pub(crate) fn elect(&mut self, candidate: &NodeName, term: u64, env: &mut ReplicaContext<'_>) {
        let is_candidate = *candidate == self.id.site.node;
        if is_candidate {
            self.pin(env.now);
        }
        if self.group.status().term > term {
            // The election has taken place.
        } else if is_candidate {
            self.take(env.now, Event::Campaign);
        } else {
            self.transfer_leadership(candidate, env);
        }
    }
}
