//! Invariant 15: a group has one leader per term, and a replica votes once per term. Its term and
//! its vote survive crashes.
//!
//! A sole voter wins an election before its term is on disk. A crash undoes that election if the
//! replica has neither sent nor committed anything in the term.

use std::collections::BTreeMap;

use rkv_groups::ReplicaStatus;
use rkv_messages::groups::{GroupMessage, RaftEnvelope};
use rkv_raft::{GroupId, Message, ReplicaId};
use rkv_ring::NodeName;

/// Tracks the leaders, votes and terms of all groups.
#[derive(Default)]
pub struct OneLeader {
    leaders: BTreeMap<(GroupId, u64), ReplicaId>,
    /// The terms of sole voters that have committed nothing yet, with the initial commit index.
    tentative: BTreeMap<(GroupId, u64), u64>,
    votes: BTreeMap<(GroupId, ReplicaId, u64), ReplicaId>,
    /// The highest term that each replica has sent.
    terms: BTreeMap<(GroupId, ReplicaId), u64>,
}

impl OneLeader {
    /// Checks a replica after a step. Fails if it is the second leader of its term.
    pub fn seen(&mut self, glance: &ReplicaStatus) -> Result<(), String> {
        if !glance.status.is_leader {
            return Ok(());
        }
        let (status, term) = (&glance.status, glance.status.term);
        let key = (glance.group, term);
        if !self.leaders.contains_key(&key) {
            if status.commit < status.last && status.members.has_majority(|id| *id == glance.id) {
                self.tentative.insert(key, status.commit);
            }
        } else if self.tentative.get(&key) != Some(&status.commit) {
            self.tentative.remove(&key);
        }
        let leader = self.leaders.entry(key);
        let leader = leader.or_insert_with(|| glance.id.clone());
        match *leader == glance.id {
            true => Ok(()),
            false => Err(format!("{leader} and {} lead in term {term}", glance.id)),
        }
    }

    /// Fails if a reopened replica has a lower term than one that it has sent.
    pub fn opened(&mut self, glance: &ReplicaStatus) -> Result<(), String> {
        let said = self.terms.get(&(glance.group, glance.id.clone()));
        let (id, term) = (&glance.id, glance.status.term);
        self.leaders.retain(|key, leader| {
            let is_forgotten = key.0 == glance.group && key.1 > term && leader == id;
            !(is_forgotten && self.tentative.remove(key).is_some())
        });
        match said.filter(|said| **said > term) {
            Some(said) => Err(format!(
                "{id} sent term {said} and restarted with a lower one"
            )),
            None => Ok(()),
        }
    }

    /// Checks an outgoing message. Fails if it is a vote for a second candidate in one term.
    pub fn sends(&mut self, message: &GroupMessage) -> Result<(), String> {
        match message {
            GroupMessage::Letters(letters) => letters.iter().try_for_each(|it| self.says(it)),
            _ => Ok(()),
        }
    }

    fn says(&mut self, letter: &RaftEnvelope) -> Result<(), String> {
        let (group, from) = (letter.group, &letter.from);
        let term = match &letter.message {
            Message::Vote { term, .. }
            | Message::Voted { term, .. }
            | Message::Appended { term, .. } => *term,
            Message::Append(append) => append.term,
            _ => return Ok(()),
        };
        self.tentative.remove(&(group, term));
        let said = self.terms.entry((group, from.clone())).or_default();
        *said = term.max(*said);
        let is_vote = matches!(
            letter.message,
            Message::Voted {
                is_granted: true,
                ..
            }
        );
        let Some(to) = letter.to.as_ref().filter(|_| is_vote) else {
            return Ok(());
        };
        // A follower records the term's leader as its vote, and grants that leader's late vote
        // request.
        if self.leaders.get(&(group, term)) == Some(to) {
            return Ok(());
        }
        let vote = self.votes.entry((group, from.clone(), term));
        let candidate = vote.or_insert_with(|| to.clone());
        match candidate == to {
            true => Ok(()),
            false => Err(format!(
                "{from} votes for {candidate} and {to} in term {term}"
            )),
        }
    }

    /// Forgets the terms and votes of a node after its disk was restored from a backup.
    pub fn put_back(&mut self, node: &NodeName) {
        self.terms.retain(|(_, id), _| id.site.node != *node);
        self.votes.retain(|(_, id, _), _| id.site.node != *node);
    }
}
