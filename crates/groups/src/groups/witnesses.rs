//! Collects the peers' evidence of what this node has forgotten, should it run on an older copy of
//! its store. `rkv_raft`'s `group/rollback.rs` acts on it.
//!
//! **Invariant:** a replica does not help to elect a log that lacks an entry which a member has
//! reported as committed. The report counts while that member is down, also after this node has
//! restarted. It ends when the member withdraws it or is removed from the ring.

use std::collections::BTreeMap;

use rkv_messages::groups::HostedReplica;
use rkv_raft::{Fault, GroupId, Position, VoteGuard};
use rkv_ring::NodeName;

use super::Groups;
use crate::replica::Replica;
use crate::store::missing_commits::MissingCommits;

/// How long elections wait for a peer's first hello, after this node or the peer has come up.
const HELLO_TIMEOUT_MS: u64 = 1_500;
/// For how long after a peer's first hello no shorter log than the peer's is elected.
const LONGEST_LOG_PRIORITY_MS: u64 = 3_000;

/// The evidence of the other members.
pub(super) struct Witnesses {
    /// `None` before the first view.
    members: Option<BTreeMap<NodeName, Witness>>,
    /// Stands in for the evidence of a member that is still awaited.
    missing: MissingCommits,
}

enum Witness {
    Awaited {
        until: u64,
        is_up: bool,
    },
    Heard {
        since: u64,
        groups: BTreeMap<GroupId, Evidence>,
    },
}

/// A peer's replica of one group. Only `committed` changes after the first hello.
#[derive(Clone, Copy, Default)]
struct Evidence {
    committed: Position,
    last: Position,
    term: u64,
}

impl Witnesses {
    pub(super) fn new(missing: MissingCommits) -> Witnesses {
        Witnesses {
            members: None,
            missing,
        }
    }

    /// Follows the other members and their liveness.
    pub(super) fn set_members(&mut self, now: u64, others: &BTreeMap<NodeName, bool>) {
        let members = self.members.get_or_insert_default();
        members.retain(|node, _| others.contains_key(node));
        for (node, &is_up) in others {
            let has_appeared = match members.get(node) {
                None => true,
                Some(Witness::Awaited { is_up: was_up, .. }) => is_up && !was_up,
                Some(Witness::Heard { .. }) => false,
            };
            if has_appeared {
                let until = now + HELLO_TIMEOUT_MS;
                members.insert(node.clone(), Witness::Awaited { until, is_up });
            }
        }
    }

    /// Returns whether some member has sent no hello since this node started.
    pub(super) fn awaits_any(&self) -> bool {
        let mut all = self.members.iter().flat_map(BTreeMap::values);
        all.any(|it| matches!(it, Witness::Awaited { .. }))
    }

    fn record(&mut self, now: u64, from: &NodeName, holds: &[HostedReplica]) {
        let Some(witness) = self.members.as_mut().and_then(|it| it.get_mut(from)) else {
            return;
        };
        let (since, earlier) = match &*witness {
            Witness::Heard { since, groups } => (*since, Some(groups)),
            Witness::Awaited { .. } => (now, None),
        };
        let evidence = |hosted: &HostedReplica| {
            let (committed, last, term) = (hosted.committed?, hosted.last, hosted.term);
            let first = match earlier {
                Some(earlier) => earlier.get(&hosted.group).copied().unwrap_or_default(),
                None => Evidence {
                    committed,
                    last,
                    term,
                },
            };
            Some((hosted.group, Evidence { committed, ..first }))
        };
        let groups = holds.iter().filter_map(evidence).collect();
        *witness = Witness::Heard { since, groups };
    }

    /// Returns the guard for a group, which needs the evidence of the nodes that `may_host` it.
    fn guard(&self, group_id: GroupId, may_host: impl Fn(&NodeName) -> bool) -> VoteGuard {
        let mut guard = VoteGuard::default();
        let Some(members) = &self.members else {
            guard.waits_until = u64::MAX;
            return guard;
        };
        for (node, witness) in members {
            match witness {
                Witness::Awaited { until, .. } => {
                    let committed = self.missing.get(node, group_id).unwrap_or_default();
                    guard.committed = guard.committed.max(committed);
                    if may_host(node) {
                        guard.waits_until = guard.waits_until.max(*until);
                        guard.is_incomplete = true;
                    }
                }
                Witness::Heard { since, groups } => {
                    let evidence = groups.get(&group_id).copied().unwrap_or_default();
                    guard.committed = guard.committed.max(evidence.committed);
                    guard.term = guard.term.max(evidence.term);
                    if evidence.last > guard.longest {
                        guard.longest = evidence.last;
                        guard.longest_until = since + LONGEST_LOG_PRIORITY_MS;
                    }
                }
            }
        }
        guard
    }
}

impl Groups {
    /// Handles the replicas in a member's hello.
    pub(super) fn record_witness(&mut self, now: u64, from: &NodeName, holds: &[HostedReplica]) {
        self.witnesses.record(now, from, holds);
        let missing = holds.iter().filter_map(|it| self.missing_commit(it));
        let missing = missing.collect();
        self.witnesses.missing.replace(from, missing, &*self.store);
        self.guard_all_votes();
        // A quiesced leader would not notice that the member has lost entries, or its replica.
        let lasts = BTreeMap::from_iter(holds.iter().map(|it| (it.group, it.last.index)));
        for (group_id, replica) in self.replicas.iter_mut() {
            let last = lasts.get(group_id).copied().unwrap_or(0);
            if replica.raft.wake_if_behind(now, from, last) {
                self.schedule.touched.insert(*group_id);
            }
        }
    }

    /// Returns the last commit of a peer's replica, if this node may have forgotten it.
    fn missing_commit(&self, hosted: &HostedReplica) -> Option<(GroupId, Position)> {
        let committed = hosted.committed?;
        let is_missing = match self.replicas.get(&hosted.group) {
            Some(local) => !local.raft.is_verified() && local.raft.last_position() < committed,
            // The ring may be from before the group existed, too.
            None => self
                .ring_group(hosted.group)
                .is_none_or(|listed| listed.row.contains(&self.me.node)),
        };
        is_missing.then_some((hosted.group, committed))
    }

    /// Passes the current evidence to the replicas that still need it.
    pub(super) fn guard_all_votes(&mut self) {
        let unverified = self
            .replicas
            .iter()
            .filter(|(_, it)| !it.raft.is_verified());
        let guards = Vec::from_iter(unverified.map(|(id, it)| (*id, self.vote_guard(it))));
        for (group_id, guard) in guards {
            if let Some(replica) = self.replicas.get_mut(&group_id) {
                replica.raft.set_vote_guard(guard);
            }
        }
    }

    pub(super) fn vote_guard(&self, replica: &Replica) -> VoteGuard {
        if self.options.fault.active() == Fault::RollbackUnnoticed {
            return VoteGuard::default();
        }
        let group_id = replica.raft.group_id();
        // The replica's configuration may be outdated too.
        self.witnesses.guard(group_id, |node| {
            replica.raft.members().all().any(|id| id.site.node == *node)
                || self
                    .ring_group(group_id)
                    .is_some_and(|it| it.row.contains(node))
        })
    }
}
