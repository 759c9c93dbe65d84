//! Promise 15: a group has one leader a term, and a replica votes once in it: what it has said outlives its crashes.

use std::collections::BTreeMap;

use rkv_groups::Glance;
use rkv_messages::groups::{GroupMessage, Letter};
use rkv_raft::{GroupId, Message, ReplicaId};
use rkv_ring::NodeName;

/// Who leads, who has voted for whom, and which term each has spoken of.
#[derive(Default)]
pub struct OneLeader {
    leaders: BTreeMap<(GroupId, u64), ReplicaId>,
    votes: BTreeMap<(GroupId, ReplicaId, u64), ReplicaId>,
    /// The latest that each has spoken of.
    terms: BTreeMap<(GroupId, ReplicaId), u64>,
}

impl OneLeader {
    /// What a replica is after a step.
    pub fn seen(&mut self, glance: &Glance) -> Result<(), String> {
        if !glance.status.is_leader {
            return Ok(());
        }
        let term = glance.status.term;
        let leader = self.leaders.entry((glance.group, term));
        let leader = leader.or_insert_with(|| glance.id.clone());
        match *leader == glance.id {
            true => Ok(()),
            false => Err(format!("{leader} and {} lead in term {term}", glance.id)),
        }
    }

    /// A replica was opened again.
    pub fn opened(&self, glance: &Glance) -> Result<(), String> {
        let said = self.terms.get(&(glance.group, glance.id.clone()));
        let (id, term) = (&glance.id, glance.status.term);
        match said.filter(|said| **said > term) {
            Some(said) => Err(format!("{id} spoke of term {said}, and has forgotten it")),
            None => Ok(()),
        }
    }

    /// A node says something about groups.
    pub fn sends(&mut self, message: &GroupMessage) -> Result<(), String> {
        match message {
            GroupMessage::Letters(letters) => letters.iter().try_for_each(|it| self.says(it)),
            _ => Ok(()),
        }
    }

    fn says(&mut self, letter: &Letter) -> Result<(), String> {
        let (group, from) = (letter.group, &letter.from);
        let term = match &letter.message {
            Message::Vote { term, .. }
            | Message::Voted { term, .. }
            | Message::Appended { term, .. } => *term,
            Message::Append(append) => append.term,
            _ => return Ok(()),
        };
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
        // Who hears from the term's leader takes that for its vote, and says so when a late request comes.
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

    /// An older state of a node's disk was put back: it has forgotten what it said.
    pub fn put_back(&mut self, node: &NodeName) {
        self.terms.retain(|(_, id), _| id.site.node != *node);
        self.votes.retain(|(_, id, _), _| id.site.node != *node);
    }
}
