//! Checks that a replica's stored vote is never withdrawn. Clients would notice a lost vote only in
//! the rare run in which it elects a second leader.

use std::collections::{BTreeMap, BTreeSet};

use rkv_raft::Vote;
use rkv_storage::{Batch, Op, Space};

/// The length of a group's key prefix, and the tags that follow it. See `store::layout`.
const GROUP_BYTES: usize = 29;
const REPLICA_ROW: u8 = 1;
const VOTE_ROW: u8 = 2;

type GroupPrefix = Vec<u8>;

/// The votes that the nodes have written.
#[derive(Default)]
pub(super) struct StoredVotes {
    /// The latest vote in each node's current boot, by node and group.
    latest: BTreeMap<(String, GroupPrefix), Vote>,
    /// The nodes that have written each vote, by group, term and candidate.
    voters: BTreeMap<(GroupPrefix, u64, u64), BTreeSet<String>>,
}

impl StoredVotes {
    /// Forgets a node's latest votes, because a crash may have lost unsynced writes.
    pub(super) fn restart(&mut self, node: &str) {
        self.latest.retain(|(name, _), _| name != node);
    }

    /// Records a write. Panics if it deletes or rolls back the vote of a remaining replica, or
    /// casts a second vote in one term.
    pub(super) fn check(&mut self, node: &str, batch: &Batch) {
        let is_log = |op: &&Op| op.key()[0] == Space::Log as u8;
        for op in batch.ops.iter().filter(is_log) {
            let (group, row) = op.key().split_at(GROUP_BYTES);
            let replica = || (node.to_owned(), group.to_vec());
            match (op, row) {
                (Op::Delete(_), [REPLICA_ROW]) => drop(self.latest.remove(&replica())),
                (Op::Delete(_), [VOTE_ROW]) => {
                    assert_eq!(self.latest.get(&replica()), None, "a vote was deleted");
                }
                (Op::Put(_, value), [VOTE_ROW]) => {
                    let new: Vote = rmp_serde::from_slice(value).unwrap();
                    let old = self.latest.insert(replica(), new).unwrap_or_default();
                    let vote = (group.to_vec(), new.term, new.candidate);
                    let voters = self.voters.entry(vote).or_default();
                    // noraft replaces a vote with the term's leader. A contested election is won
                    // with at least two votes.
                    let may_be_leader = new.candidate != 0 && voters.len() >= 2;
                    let is_allowed = old.candidate == 0 || new == old || may_be_leader;
                    assert!(
                        new.term > old.term || (new.term == old.term && is_allowed),
                        "{new:?} replaced {old:?} on {node}"
                    );
                    voters.insert(node.to_owned());
                }
                _ => {}
            }
        }
    }
}
