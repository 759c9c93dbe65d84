//! The invariants that are checked at every step of a run.

use std::collections::{BTreeMap, BTreeSet};

use rkv_raft::{Content, Entry, Proposal, ReplicaId};

use super::state::{State, read_command};

/// The result of a check, with a description of the violation.
pub(crate) type Verdict = Result<(), String>;

/// The global history of a run.
#[derive(Default)]
pub(crate) struct Checks {
    leaders: BTreeMap<u64, ReplicaId>,
    /// The candidate that each replica voted for in each term.
    votes: BTreeMap<(ReplicaId, u64), ReplicaId>,
    committed: BTreeMap<u64, (Entry, u64)>,
    executed: BTreeMap<u8, BTreeSet<u64>>,
    /// The greatest length of each list that a client has observed.
    observed: BTreeMap<u8, u64>,
    acknowledged: BTreeSet<(u8, u64)>,
}

impl Checks {
    /// Checks that each term has at most one leader.
    pub(crate) fn leads(&mut self, replica: &ReplicaId, term: u64) -> Verdict {
        let leader = self.leaders.entry(term).or_insert_with(|| replica.clone());
        match leader == replica {
            true => Ok(()),
            false => Err(format!("{leader} and {replica} lead in term {term}")),
        }
    }

    /// Checks that a replica votes once per term. Votes for the established leader are exempt: a
    /// follower records that leader as its vote, and grants its late request after it has already
    /// won.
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

    /// Checks that committed entries never change, that log time never decreases, and that replicas
    /// have equal state at equal indexes.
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

    /// Checks that no command executes twice.
    fn appends_once(&mut self, entry: &Entry, state: &State) -> Verdict {
        let Content::Proposal(Proposal::Command { body, .. }) = &entry.content else {
            return Ok(());
        };
        let (list, number) = read_command(body);
        let length = state.lists.get(&list).map_or(0, Vec::len);
        let executed = self.executed.entry(list).or_default();
        if length > executed.len() && !executed.insert(number) {
            return Err(format!("command {number} was executed twice"));
        }
        Ok(())
    }

    /// Returns the minimum length of `list` that an operation starting now must observe.
    pub(crate) fn begin(&self, list: u8) -> u64 {
        self.observed.get(&list).copied().unwrap_or(0)
    }

    /// Checks the list length that a completed operation observed. All operations see prefixes of
    /// one list, so the history is linearizable if each sees at least what was observed before it
    /// started.
    pub(crate) fn shows(&mut self, list: u8, floor: u64, length: u64) -> Verdict {
        if length < floor {
            return Err(format!(
                "a client sees {length} of list {list}, of which {floor} were already observed"
            ));
        }
        let observed = self.observed.entry(list).or_default();
        *observed = (*observed).max(length);
        Ok(())
    }

    pub(crate) fn acknowledges(&mut self, list: u8, number: u64) {
        self.acknowledged.insert((list, number));
    }

    /// Checks that the final state has every acknowledged write.
    pub(crate) fn ends(&self, state: &State) -> Verdict {
        for (list, number) in &self.acknowledged {
            let is_present = state
                .lists
                .get(list)
                .is_some_and(|list| list.contains(number));
            if !is_present {
                return Err(format!("command {number} was acknowledged and is lost"));
            }
        }
        Ok(())
    }
}
