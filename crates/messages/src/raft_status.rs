//! The status of a keyspace's Raft groups, combined from the reports of their replicas.
//!
//! A value is `None` if no replica that could know it has reported: its node is down or slow, or
//! runs a release that does not report it.

use std::collections::{BTreeMap, BTreeSet};

pub use rkv_raft::ReplicaRole;
use rkv_ring::keyspace::{Keyspace, ListedShard, RaftOptions};
use rkv_ring::{Epoch, NodeName};
use serde::{Deserialize, Serialize};

use crate::groups::{GroupReport, RaftReport};

/// The status of the Raft groups of a keyspace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RaftStatus {
    /// The options that are set.
    pub options: RaftOptions,
    /// The nodes that were chosen as members. Empty if the ring places the groups.
    pub chosen_members: BTreeSet<NodeName>,
    /// The group of each shard, in slot order. Empty before the keyspace's first request.
    pub groups: Vec<GroupStatus>,
}

/// The status of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The first hash slot of the group's shard.
    pub first_slot: u16,
    /// Its last hash slot, inclusive.
    pub last_slot: u16,
    /// The node that leads in the highest reported term.
    pub leader: Option<NodeName>,
    /// The highest term of any replica.
    pub term: Option<u64>,
    /// The highest commit index of any replica.
    pub commit_index: Option<u64>,
    /// The nodes that should be the members.
    pub placement: BTreeSet<NodeName>,
    /// Whether the leader has committed a configuration with exactly those voters.
    pub is_placed: bool,
    /// The members, by node name. If no replica has reported, the nodes of `placement`.
    pub members: Vec<MemberStatus>,
}

/// The status of one member of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member's node.
    pub node: NodeName,
    /// Whether it is a voter rather than a learner.
    pub is_voter: Option<bool>,
    /// Its role.
    pub role: Option<ReplicaRole>,
    /// Its current term.
    pub term: Option<u64>,
    /// The highest index that it knows to be committed.
    pub commit_index: Option<u64>,
    /// The highest index that it has applied.
    pub applied_index: Option<u64>,
    /// The index of its last log entry.
    pub last_index: Option<u64>,
    /// The term of that entry.
    pub last_term: Option<u64>,
    /// The number of the leader's entries that it has not acknowledged. The leader reports this,
    /// also for a member that has gone down in the current term.
    pub lag: Option<u64>,
    /// Whether it has reported that it has lost its state and waits for a snapshot.
    #[serde(default)]
    pub is_rebuilding: bool,
}

impl RaftStatus {
    /// Returns the group whose shard contains a hash slot.
    pub fn group_at(&self, slot: u16) -> Option<&GroupStatus> {
        let mut groups = self.groups.iter();
        groups.find(|group| (group.first_slot..=group.last_slot).contains(&slot))
    }

    #[doc(hidden)]
    pub fn new(keyspace: &Keyspace, groups: Vec<GroupStatus>) -> RaftStatus {
        RaftStatus {
            options: keyspace.policy.raft,
            chosen_members: keyspace.members.clone(),
            groups,
        }
    }
}

impl GroupStatus {
    /// Returns the member on a node.
    pub fn member(&self, node: &NodeName) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.node == *node)
    }

    /// Combines the reports of a shard's replicas. The group counts as placed only if its leader
    /// has seen the ring with the lineage and epoch `min_ring`.
    #[doc(hidden)]
    pub fn new(
        shard: &ListedShard<'_>,
        placement: BTreeSet<NodeName>,
        reports: &BTreeMap<&NodeName, &GroupReport>,
        min_ring: (u64, Epoch),
    ) -> GroupStatus {
        let states = || reports.values().filter_map(|report| report.raft.as_ref());
        let term = states().map(|state| state.term).max();
        let leader = reports.iter().find(|(_, report)| match &report.raft {
            Some(state) => state.role == ReplicaRole::Leader && Some(state.term) == term,
            None => report.led.is_some(),
        });
        let led = leader.and_then(|(_, report)| report.led.as_ref());
        let leader_state = leader.and_then(|(_, report)| report.raft.as_ref());
        let latest = || states().max_by_key(|state| (state.last_term, state.last_index));
        let mut nodes: BTreeMap<&NodeName, Option<bool>> = BTreeMap::new();
        if let Some(state) = leader_state.or_else(latest) {
            // A node whose store was wiped is briefly both a voter and a learner.
            for member in &state.members {
                *nodes.entry(&member.node).or_default().get_or_insert(false) |= member.is_voter;
            }
        } else if let Some(led) = led {
            nodes.extend(led.learners.iter().map(|node| (node, Some(false))));
            nodes.extend(led.voters.iter().map(|node| (node, Some(true))));
        } else {
            nodes.extend(placement.iter().map(|node| (node, None)));
        }
        let members = nodes.into_iter().map(|(node, is_voter)| {
            let raft_report = reports.get(node).and_then(|report| report.raft.as_ref());
            MemberStatus {
                is_rebuilding: reports.get(node).is_some_and(|it| it.has_lost_state),
                ..MemberStatus::new(node, is_voter, raft_report, leader_state)
            }
        });
        GroupStatus {
            first_slot: shard.first,
            last_slot: shard.end - 1,
            leader: leader.map(|(node, _)| (*node).clone()),
            term,
            commit_index: states().map(|state| state.commit_index).max(),
            is_placed: leader.is_some_and(|(_, report)| report.ring >= min_ring)
                && led.is_some_and(|led| led.is_placed && led.voters == placement),
            members: members.collect(),
            placement,
        }
    }
}

impl MemberStatus {
    fn new(
        node: &NodeName,
        is_voter: Option<bool>,
        report: Option<&RaftReport>,
        leader: Option<&RaftReport>,
    ) -> MemberStatus {
        MemberStatus {
            node: node.clone(),
            is_voter,
            role: report.map(|it| it.role),
            term: report.map(|it| it.term),
            commit_index: report.map(|it| it.commit_index),
            applied_index: report.map(|it| it.applied_index),
            last_index: report.map(|it| it.last_index),
            last_term: report.map(|it| it.last_term),
            lag: leader.and_then(|leader| leader.lag(node)),
            is_rebuilding: false,
        }
    }
}

impl RaftReport {
    /// Returns how many of this leader's entries the member on `node` has not acknowledged.
    pub fn lag(&self, node: &NodeName) -> Option<u64> {
        let member = self.members.iter().rfind(|member| member.node == *node)?;
        Some(self.last_index.saturating_sub(member.match_index?))
    }
}

#[cfg(test)]
mod tests {
    use rkv_raft::GroupId;
    use rkv_ring::{ClusterId, SLOTS, Slot};

    use super::*;
    use crate::groups::{LeaderReport, MemberReport};

    fn nodes() -> BTreeSet<NodeName> {
        ["a", "b", "c"].map(NodeName::from).into()
    }

    fn report(role: ReplicaRole, term: u64) -> GroupReport {
        let is_leader = role == ReplicaRole::Leader;
        let member = |(node, match_index): (NodeName, Option<u64>)| MemberReport {
            node,
            is_voter: true,
            match_index: match_index.filter(|_| is_leader),
        };
        let members = nodes().into_iter().zip([Some(9), Some(5), None]);
        GroupReport {
            memory: Default::default(),
            group: GroupId {
                cluster: ClusterId(1),
                number: 1,
                generation: 1,
            },
            ring: (0, Epoch(4)),
            keys: 0,
            slots: (0, SLOTS),
            is_lost: false,
            is_stopped: false,
            has_lost_state: false,
            led: is_leader.then(|| LeaderReport {
                voters: nodes(),
                is_placed: true,
                ..LeaderReport::default()
            }),
            raft: Some(RaftReport {
                is_stalled: false,
                role,
                term,
                commit_index: 5,
                applied_index: 4,
                last_index: 9,
                last_term: 2,
                members: members.map(member).collect(),
            }),
        }
    }

    fn status(reports: &[GroupReport], min_epoch: u64) -> GroupStatus {
        let shard = ListedShard {
            number: 1,
            generation: 1,
            first: 0,
            end: SLOTS,
            home: Slot(0),
            founder: None,
            wish: None,
            is_expected: false,
        };
        let all = nodes();
        let reports = all.iter().zip(reports).collect();
        GroupStatus::new(&shard, nodes(), &reports, (0, Epoch(min_epoch)))
    }

    #[test]
    fn values_that_no_replica_has_reported_are_unknown() {
        let led = status(&[report(ReplicaRole::Leader, 2)], 0);
        let shown = led.members.iter().map(|it| (it.term, it.lag));
        assert!(shown.eq([(Some(2), Some(0)), (None, Some(4)), (None, None)]));
        let silent = status(&[], 0);
        assert_eq!((silent.term, silent.members[2].is_voter), (None, None));
        let older_release = GroupReport {
            raft: None,
            ..report(ReplicaRole::Leader, 2)
        };
        let old = status(&[older_release], 0);
        assert_eq!((old.leader, old.term), (Some("a".into()), None));
        assert_eq!(old.members[1].is_voter, Some(true));
    }

    #[test]
    fn outdated_leader_report_is_not_trusted() {
        let leader = report(ReplicaRole::Leader, 2);
        let placed = |min_epoch| status(std::slice::from_ref(&leader), min_epoch).is_placed;
        assert_eq!((placed(4), placed(5)), (true, false));
        let deposed = status(&[leader, report(ReplicaRole::Candidate, 3)], 0);
        assert_eq!((deposed.leader, deposed.term), (None, Some(3)));
    }
}
