//! Chooses the candidate of a forced election from the status of a group.
//!
//! Nodes refresh their reports periodically, so the status can lag behind the group. That of a new
//! group shows no replica at first, and then its first replica as the only voter.

use rkv_messages::raft_control::{ControlError, reason};
use rkv_messages::raft_status::{GroupStatus, MemberStatus, ReplicaRole};
use rkv_messages::request::Remedy;
use rkv_ring::NodeName;

use super::members::votes;
use super::{error, node_error};

/// Returns whether a later status may show a candidate that this one lacks: the `named` node, or
/// without a name any follower.
pub(super) fn is_pending(
    group: &GroupStatus,
    named: Option<&NodeName>,
    is_up: impl Fn(&NodeName) -> bool,
) -> bool {
    let is_starting = |node: &NodeName| {
        let is_starting = match group.member(node) {
            Some(member) if member.role == Some(ReplicaRole::Stopped) => false,
            Some(member) if member.is_voter == Some(true) => member.role.is_none(),
            _ => group.placement.contains(node),
        };
        is_starting && is_up(node)
    };
    match named {
        Some(node) => is_starting(node),
        None => {
            let members = group.members.iter().map(|member| &member.node);
            let mut nodes = members.chain(&group.placement);
            let lacks_follower = group.leader.is_none() || best_follower(group).is_none();
            lacks_follower && nodes.any(is_starting)
        }
    }
}

/// Returns the `named` node, or the most up-to-date follower. The leader is chosen only if the
/// group is to have no other member. `None` if there is neither a leader nor a running voter.
pub(super) fn choose<'a>(
    group: &'a GroupStatus,
    named: Option<&'a NodeName>,
) -> Result<Option<&'a NodeName>, ControlError> {
    if let Some(node) = named {
        return check_named(group, node).map(Some);
    }
    match (best_follower(group), &group.leader) {
        (None, Some(leader)) if group.placement.iter().any(|node| node != leader) => {
            let text = format!(
                "{leader} remains the leader, because no other voter has reported a running \
                 replica: see `rkv raft status`"
            );
            Err(error(Remedy::Again, "refused", reason::NO_CANDIDATE, text))
        }
        (follower, leader) => Ok(follower.or(leader.as_ref())),
    }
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

/// Returns the running voter with the most up-to-date log, other than the leader.
fn best_follower(group: &GroupStatus) -> Option<&NodeName> {
    let followers = group.members.iter().filter(|member| {
        member.is_voter == Some(true)
            && is_running(member)
            && group.leader.as_ref() != Some(&member.node)
    });
    let best = followers.max_by_key(|member| (member.last_term, member.last_index))?;
    Some(&best.node)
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
    fn outcome(group: &GroupStatus, named: Option<&str>, down: &[&str]) -> String {
        let named = named.map(NodeName::from);
        if is_pending(group, named.as_ref(), |node| !down.contains(&node.as_str())) {
            return "pending".to_owned();
        }
        match choose(group, named.as_ref()) {
            Ok(candidate) => candidate.map_or("none".to_owned(), NodeName::to_string),
            Err(failure) => failure.error.reason,
        }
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
