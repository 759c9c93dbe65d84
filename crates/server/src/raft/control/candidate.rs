//! Chooses the candidate of a forced election from the status of a group.
//!
//! Nodes refresh their reports periodically, so the status can lag behind the group. That of a new
//! group shows no replica at first, and then its first replica alone.

use rkv_messages::raft_control::{ControlError, reason};
use rkv_messages::raft_status::{GroupStatus, MemberStatus, ReplicaRole};
use rkv_messages::request::Remedy;
use rkv_quorum::policy::majority;
use rkv_ring::NodeName;

use super::members::votes;
use super::{error, node_error};

/// The leader that a forced election should produce.
#[derive(Debug, Clone, Copy)]
pub(super) enum Goal<'a> {
    /// The named node. If it lacks committed entries, the winner is accepted in its place.
    Node(&'a NodeName),
    /// Any node but the current leader, unless that is the only member.
    Follower,
    /// Any node but the named one. If another node is the leader already, it stays.
    OtherThan(&'a NodeName),
}

impl<'a> Goal<'a> {
    /// Returns the node that must not be chosen or win, given the status before the election.
    pub(super) fn excluded(self, group: &'a GroupStatus) -> Option<&'a NodeName> {
        match self {
            Goal::Node(_) => None,
            Goal::Follower => group.leader.as_ref(),
            Goal::OtherThan(node) => Some(node),
        }
    }

    /// Returns whether a later status may allow a better choice than this one.
    pub(super) fn is_pending(
        self,
        group: &GroupStatus,
        is_down: impl Fn(&NodeName) -> bool,
    ) -> bool {
        let is_starting = |node: &NodeName| {
            let is_starting = match group.member(node) {
                Some(member) if member.role == Some(ReplicaRole::Stopped) => false,
                Some(member) if member.is_voter == Some(true) => member.role.is_none(),
                _ => group.placement.contains(node),
            };
            is_starting && !is_down(node)
        };
        if has_leader_without_majority(group, &is_down) {
            return true;
        }
        if let Goal::Node(node) = self {
            return is_starting(node);
        }
        let members = group.members.iter().map(|member| &member.node);
        let mut nodes = members.chain(&group.placement);
        let lacks_candidate = group.leader.is_none() || self.best_voter(group).is_none();
        lacks_candidate && nodes.any(is_starting)
    }

    /// Returns the candidate, which is the leader if no election is needed. `None` if the group
    /// has neither a working leader nor a running voter.
    pub(super) fn choose(
        self,
        group: &'a GroupStatus,
        is_down: impl Fn(&NodeName) -> bool,
    ) -> Result<Option<&'a NodeName>, ControlError> {
        if has_leader_without_majority(group, is_down) {
            return Ok(None);
        }
        if let Goal::Node(node) = self {
            return check_named(group, node).map(Some);
        }
        match (self.best_voter(group), &group.leader) {
            (None, Some(leader)) if group.placement.iter().any(|node| node != leader) => Err(
                no_candidate(leader, "no other voter has reported a running replica"),
            ),
            (voter, leader) => Ok(voter.or(leader.as_ref())),
        }
    }

    /// Returns the leader, or else the running voter with the most up-to-date log, among the nodes
    /// that are not excluded.
    fn best_voter(self, group: &'a GroupStatus) -> Option<&'a NodeName> {
        let voters = group.members.iter().filter(|member| {
            member.is_voter == Some(true)
                && is_running(member)
                && self.excluded(group) != Some(&member.node)
        });
        let rank = |member: &&MemberStatus| {
            let is_leader = group.leader.as_ref() == Some(&member.node);
            (is_leader, member.last_term, member.last_index)
        };
        voters.max_by_key(rank).map(|member| &member.node)
    }
}

/// Returns the error for an election that has left `leader` in place.
pub(super) fn no_candidate(leader: &NodeName, cause: &str) -> ControlError {
    let text = format!("{leader} remains the leader, because {cause}: see `rkv raft status`");
    error(Remedy::Again, "refused", reason::NO_CANDIDATE, text)
}

/// Returns whether a member has reported a working replica, and so understands the request.
pub(super) fn is_running(member: &MemberStatus) -> bool {
    member.role.is_some_and(|role| role != ReplicaRole::Stopped)
}

fn check_named<'a>(group: &GroupStatus, node: &'a NodeName) -> Result<&'a NodeName, ControlError> {
    if !votes(group, node) {
        let problem = "is not a voter of this group: see `rkv raft status`";
        Err(node_error(reason::NOT_VOTER, node, problem))
    } else if !group.member(node).is_some_and(is_running) {
        let problem = "has not reported a running replica: it is down, has stopped, or runs a \
                       version that is too old; see `rkv status`";
        Err(node_error(reason::NODE_DOWN, node, problem))
    } else {
        Ok(node)
    }
}

/// Returns whether the reported leader is about to step down, because too many voters are down.
fn has_leader_without_majority(group: &GroupStatus, is_down: impl Fn(&NodeName) -> bool) -> bool {
    let voters = || group.members.iter().filter(|it| it.is_voter == Some(true));
    let live_voters = voters().filter(|member| !is_down(&member.node)).count();
    group.leader.is_some() && live_voters < usize::from(majority(voters().count() as u8))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::mem::take;

    use ReplicaRole::{Candidate, Follower, Leader, Learner, Stopped};
    use rkv_ring::keyspace::ListedShard;
    use rkv_ring::{SLOTS, Slot};

    use super::*;
    use crate::raft::control::ANY_RING;

    /// A member's node, whether it votes, and its reported role.
    type Member = (&'static str, bool, Option<ReplicaRole>);

    const LEADER: Member = ("a", true, Some(Leader));

    /// Returns the status of a group that is placed on a, b and c. Earlier members have longer logs.
    fn group(members: &[Member]) -> GroupStatus {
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
        let placement = ["a", "b", "c"].map(NodeName::from).into();
        let mut group = GroupStatus::new(&shard, placement, &BTreeMap::new(), ANY_RING);
        let unreported = take(&mut group.members).remove(0);
        for (&(node, is_voter, role), last_index) in members.iter().zip((0..9).rev()) {
            let mut member = unreported.clone();
            member.node = node.into();
            member.is_voter = Some(is_voter);
            member.role = role;
            member.last_index = Some(last_index);
            if role == Some(Leader) {
                group.leader = Some(node.into());
            }
            group.members.push(member);
        }
        group
    }

    /// Returns "pending", the candidate, "none", or the reason of the error.
    fn outcome_of(goal: Goal<'_>, group: &GroupStatus, down: &[&str]) -> String {
        let is_down = |node: &NodeName| down.contains(&node.as_str());
        if goal.is_pending(group, is_down) {
            return "pending".to_owned();
        }
        match goal.choose(group, is_down) {
            Ok(candidate) => candidate.map_or("none".to_owned(), NodeName::to_string),
            Err(failure) => failure.error.reason,
        }
    }

    fn outcome(group: &GroupStatus, named: Option<&str>, down: &[&str]) -> String {
        let named = named.map(NodeName::from);
        outcome_of(
            named.as_ref().map_or(Goal::Follower, Goal::Node),
            group,
            down,
        )
    }

    #[test]
    fn every_early_status_of_a_new_group_is_pending() {
        let early: [&[Member]; 6] = [
            &[],
            &[("a", true, Some(Candidate))],
            &[LEADER],
            &[LEADER, ("b", false, Some(Learner)), ("c", false, None)],
            &[LEADER, ("b", false, Some(Follower)), ("c", false, None)],
            &[LEADER, ("b", true, None), ("c", true, None)],
        ];
        for members in early {
            for named in [None, Some("b")] {
                let outcome = outcome(&group(members), named, &[]);
                assert_eq!(outcome, "pending", "{named:?} in {members:?}");
            }
        }
    }

    #[test]
    fn most_up_to_date_follower_is_chosen_without_waiting_for_the_others() {
        let (b, c) = (("b", true, Some(Follower)), ("c", true, Some(Follower)));
        assert_eq!(outcome(&group(&[LEADER, b, c]), None, &[]), "b");
        assert_eq!(outcome(&group(&[LEADER, c, b]), None, &[]), "c");
        let silent = ("b", true, None);
        assert_eq!(outcome(&group(&[LEADER, silent, c]), None, &[]), "c");
    }

    #[test]
    fn leader_is_not_chosen_in_place_of_unavailable_followers() {
        let group = group(&[LEADER, ("b", true, None), ("c", true, Some(Stopped))]);
        assert_eq!(outcome(&group, None, &["b"]), "no_candidate");
        assert_eq!(outcome(&group, Some("b"), &["b"]), "node_down");
        assert_eq!(outcome(&group, Some("c"), &[]), "node_down");
        assert_eq!(outcome(&group, Some("d"), &[]), "not_voter");
        assert_eq!(outcome(&group, Some("a"), &[]), "a");
    }

    #[test]
    fn excluded_node_is_not_chosen_and_another_leader_stays() {
        let (b, c) = (("b", true, Some(Follower)), ("c", true, Some(Follower)));
        let without = |node: &str, members: &[Member]| {
            outcome_of(Goal::OtherThan(&node.into()), &group(members), &[])
        };
        assert_eq!(without("a", &[LEADER, b, c]), "b");
        assert_eq!(without("b", &[b, c, LEADER]), "a");
        assert_eq!(without("b", &[b, c, ("a", true, Some(Candidate))]), "c");
    }

    #[test]
    fn leader_without_a_majority_is_not_chosen() {
        let group = group(&[LEADER, ("b", true, None), ("c", true, None)]);
        let is_down = |node: &NodeName| node.as_str() != "a";
        for goal in [Goal::Follower, Goal::Node(&"a".into())] {
            assert!(goal.is_pending(&group, is_down));
            assert_eq!(goal.choose(&group, is_down), Ok(None));
        }
    }

    #[test]
    fn sole_member_stays_the_leader() {
        let mut group = group(&[LEADER]);
        group.placement.retain(|node| node.as_str() == "a");
        assert_eq!(outcome(&group, None, &[]), "a");
    }

    #[test]
    fn group_without_a_leader_elects_any_running_voter() {
        let (a, c) = (("a", true, None), ("c", true, None));
        let leaderless = group(&[a, ("b", true, Some(Candidate)), c]);
        assert_eq!(outcome(&leaderless, None, &["a", "c"]), "b");
        let silent = group(&[a, ("b", true, None), c]);
        assert_eq!(outcome(&silent, None, &["a", "b", "c"]), "none");
    }
}
