//! Checks that a replica's stored vote is never withdrawn, and that the replicas of a new group
//! agree on its voters. Clients would notice either bug only in the rare run in which it elects a
//! second leader.

use std::collections::BTreeMap;

use rkv_raft::{SnapshotMeta, Vote};
use rkv_storage::{Batch, Op, Space};

/// The length of a group's key prefix, and the tags that follow it. See `store::layout`.
const GROUP_BYTES: usize = 29;
const REPLICA_ROW: u8 = 1;
const VOTE_ROW: u8 = 2;
const BASE_ROW: u8 = 3;

type GroupPrefix = Vec<u8>;

/// The votes that the nodes have written.
#[derive(Default)]
pub(super) struct StoredVotes {
    /// The latest vote in each node's current boot, by node and group.
    latest: BTreeMap<(String, GroupPrefix), Vote>,
    /// The nodes that have written each vote, by group, term and candidate. The candidate's own
    /// node is the first.
    voters: BTreeMap<(GroupPrefix, u64, u64), Vec<String>>,
    /// The first node that wrote a log base at index 1 of each group, and its latest such base.
    initial_bases: BTreeMap<GroupPrefix, (String, SnapshotMeta)>,
}

impl StoredVotes {
    /// Forgets a node's latest votes, because a crash may have lost unsynced writes.
    pub(super) fn restart(&mut self, node: &str) {
        self.latest.retain(|(name, _), _| name != node);
    }

    /// Records a write. Panics if it deletes or rolls back the vote of a remaining replica, casts
    /// a second vote in one term, or starts a group with other members than another node did.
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
                    assert!(
                        self.may_replace(node, group, old, new),
                        "{new:?} replaced {old:?} on {node}"
                    );
                    let vote = (group.to_vec(), new.term, new.candidate);
                    let voters = self.voters.entry(vote).or_default();
                    if !voters.iter().any(|voter| voter == node) {
                        voters.push(node.to_owned());
                    }
                }
                (Op::Put(_, value), [BASE_ROW]) => {
                    let base: SnapshotMeta = rmp_serde::from_slice(value).unwrap();
                    if base.at.index == 1 {
                        let first = self.initial_bases.entry(group.to_vec());
                        let (writer, first) =
                            first.or_insert_with(|| (node.to_owned(), base.clone()));
                        if writer == node {
                            // It has forgotten its bootstrap.
                            *first = base.clone();
                        }
                        assert_eq!(base.members, first.members, "initial members on {node}");
                    }
                }
                _ => {}
            }
        }
    }

    fn may_replace(&self, node: &str, group: &[u8], old: Vote, new: Vote) -> bool {
        if new.term != old.term || old.candidate == 0 || new == old {
            return new.term >= old.term;
        }
        let voters = |vote: Vote| {
            let key = (group.to_vec(), vote.term, vote.candidate);
            self.voters.get(&key).map_or(&[][..], Vec::as_slice)
        };
        match new.candidate {
            // noraft clears the vote of a leader that commits its own removal. That is safe,
            // because its log is more recent than that of any other candidate of the term.
            0 => voters(old).first().is_some_and(|first| first == node),
            // noraft replaces a vote with the term's leader. A contested election is won with at
            // least two votes.
            _ => voters(new).len() >= 2,
        }
    }
}
