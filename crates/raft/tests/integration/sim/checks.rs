//! What must hold at every step of a life.

use std::collections::{BTreeMap, BTreeSet};

use rkv_raft::{Content, Entry, Proposal, ReplicaId};

use super::state::{State, read_command};

/// Why a life is bad.
pub(crate) type Verdict = Result<(), String>;

/// What was seen so far, by somebody who sees everything.
#[derive(Default)]
pub(crate) struct Checks {
    leaders: BTreeMap<u64, ReplicaId>,
    /// For whom somebody voted in a term.
    votes: BTreeMap<(ReplicaId, u64), ReplicaId>,
    committed: BTreeMap<u64, (Entry, u64)>,
    carried_out: BTreeMap<u8, BTreeSet<u64>>,
    /// How much of each list somebody has been shown.
    shown: BTreeMap<u8, u64>,
    acknowledged: BTreeSet<(u8, u64)>,
}

impl Checks {
    /// One leader a term.
    pub(crate) fn leads(&mut self, replica: &ReplicaId, term: u64) -> Verdict {
        let leader = self.leaders.entry(term).or_insert_with(|| replica.clone());
        match leader == replica {
            true => Ok(()),
            false => Err(format!("{leader} and {replica} lead in term {term}")),
        }
    }

    /// One vote a term. Who hears from the term's leader notes that as its vote, and answers a late request of it accordingly:
    /// by then it has won without.
    pub(crate) fn votes(&mut self, voter: &ReplicaId, term: u64, to: &ReplicaId) -> Verdict {
        if self.leaders.get(&term) == Some(to) {
            return Ok(());
        }
        let vote = self.votes.entry((voter.clone(), term));
        let candidate = vote.or_insert_with(|| to.clone());
        match candidate == to {
            true => Ok(()),
            false => Err(format!(
                "{voter} votes for {candidate} and {to} in term {term}"
            )),
        }
    }

    /// A committed entry never changes, and replicas are equal at an equal index.
    pub(crate) fn applies(&mut self, replica: &ReplicaId, entry: &Entry, state: &State) -> Verdict {
        let index = state.applied;
        let seen = self.committed.get(&index);
        let Some((committed, digest)) = seen else {
            let before = self.committed.get(&(index - 1));
            if before.is_some_and(|(before, _)| before.time_ms > entry.time_ms) {
                return Err(format!("time goes back at {index}"));
            }
            self.committed.insert(index, (entry.clone(), state.digest));
            return self.appends_once(entry, state);
        };
        if committed != entry {
            return Err(format!(
                "{replica} applies {entry:?} at {index}, not {committed:?}"
            ));
        }
        match *digest == state.digest {
            true => Ok(()),
            false => Err(format!("{replica} differs from others at {index}")),
        }
    }

    /// A command is carried out once.
    fn appends_once(&mut self, entry: &Entry, state: &State) -> Verdict {
        let Content::Proposal(Proposal::Command { body, .. }) = &entry.content else {
            return Ok(());
        };
        let (list, number) = read_command(body);
        let length = state.lists.get(&list).map_or(0, Vec::len);
        let carried_out = self.carried_out.entry(list).or_default();
        if length > carried_out.len() && !carried_out.insert(number) {
            return Err(format!("command {number} was carried out twice"));
        }
        Ok(())
    }

    /// How much an operation on this list that begins now must see.
    pub(crate) fn begin(&self, list: u8) -> u64 {
        self.shown.get(&list).copied().unwrap_or(0)
    }

    /// An operation ended that saw so much of the list. All see beginnings of one list, so histories are linearizable if each
    /// sees at least what was shown before it began.
    pub(crate) fn shows(&mut self, list: u8, floor: u64, length: u64) -> Verdict {
        if length < floor {
            return Err(format!(
                "a client sees {length} of list {list}, of which {floor} were shown"
            ));
        }
        let shown = self.shown.entry(list).or_default();
        *shown = (*shown).max(length);
        Ok(())
    }

    pub(crate) fn acknowledges(&mut self, list: u8, number: u64) {
        self.acknowledged.insert((list, number));
    }

    /// What was acknowledged is there in the end.
    pub(crate) fn ends(&self, state: &State) -> Verdict {
        for (list, number) in &self.acknowledged {
            let is_there = state
                .lists
                .get(list)
                .is_some_and(|list| list.contains(number));
            if !is_there {
                return Err(format!("command {number} was acknowledged and is lost"));
            }
        }
        Ok(())
    }
}
