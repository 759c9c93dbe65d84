//! Replaces the general message of a rejected cluster change with the right next command.
//!
//! The ring's state machine words its errors without knowing the request or the node that the
//! operator has contacted. The error's `reason` stays as it is.

use std::collections::BTreeSet;

use rkv_ring::cluster::AdminRequest;
use rkv_ring::{NodeName, Ring, Status, remedy};

use super::joiner;

/// Maximum number of members that a message names.
const MAX_NAMED_MEMBERS: usize = 10;

/// What the contacted node knows.
pub(super) struct Situation<'a> {
    pub(super) me: &'a NodeName,
    pub(super) ring: &'a Ring,
    /// The ring of the cluster that this node is joining.
    pub(super) target: Option<&'a Ring>,
    /// Whether it rejects data requests, including those that would export or delete its keys.
    pub(super) rejects_requests: bool,
    /// The members that it suspects.
    pub(super) absent: BTreeSet<NodeName>,
}

impl Situation<'_> {
    /// Returns the message for `request`, which was rejected with `reason`. `None` if the general
    /// one is the best.
    pub(super) fn advise(&self, request: &AdminRequest, reason: &str) -> Option<String> {
        match (request, reason) {
            (AdminRequest::Join { peer }, _) => self.advise_on_join(peer, reason),
            (AdminRequest::Recover { without, .. }, _) if reason != "not_member" => {
                self.advise_on_recovery(without, reason)
            }
            (_, "nothing_planned" | "not_member" | "invalid_replacement" | "only_member")
                if self.target.is_some() =>
            {
                self.redirect_to_member(request)
            }
            (AdminRequest::Replace { node, with, .. }, "not_member" | "invalid_replacement")
                if self.is_joining(node) == Some(true) && self.is_joining(with) == Some(false) =>
            {
                Some(format!(
                    "{node} is joining and {with} is a member, so name the old node first: rkv \
                     cluster replace {with} {node}"
                ))
            }
            (AdminRequest::Replace { with, .. }, "not_member" | "invalid_replacement")
                if !self.ring.members.contains_key(with) =>
            {
                Some(format!(
                    "{with} has not requested to join: start it, run `rkv cluster join {}` on it, \
                     and then repeat this command",
                    self.own_peer_address()?
                ))
            }
            (AdminRequest::Replace { node, with, .. }, "invalid_replacement") if node != with => {
                Some(format!(
                    "{with} is a member already, and only a joining node can replace another: \
                     run `rkv cluster leave {node}`, or if that node is lost, `rkv cluster remove \
                     {node}`"
                ))
            }
            (_, "not_member") => self.describe_non_member(subject(request)?),
            _ => None,
        }
    }

    /// Returns `None` if the ring does not list `node`.
    fn is_joining(&self, node: &NodeName) -> Option<bool> {
        Some(self.ring.members.get(node)?.status == Status::Joining)
    }

    fn advise_on_join(&self, peer: &str, reason: &str) -> Option<String> {
        let me = self.me;
        let own_address = self.own_peer_address()?;
        let reversed = format!(
            "`cluster join` runs on the new node, so to add one to the cluster of {me}, run: rkv \
             --node NEW_NODE_URL cluster join {own_address}"
        );
        let mut members = self.ring.members.iter();
        let listed = members.find(|(_, member)| member.addresses.peer == peer);
        match (reason, listed) {
            ("self_join", _) => Some(format!(
                "{peer} leads to {me}, which is the contacted node, or to its cluster. {reversed}"
            )),
            ("not_single_node", Some((node, member))) if member.status == Status::Joining => Some(
                format!("{node} has already requested to join {me}: run `rkv cluster plan`"),
            ),
            ("not_single_node", Some((node, _))) => Some(format!(
                "{me} is already in the cluster of {node}. {reversed}"
            )),
            ("not_single_node", None) if self.ring.members.len() > 1 => Some(format!(
                "{me} is already in a cluster with other nodes, so it cannot join another. \
                 {reversed}"
            )),
            ("has_strong_data" | "has_keyspace_data" | "has_collections", _)
                if self.rejects_requests =>
            {
                Some(format!(
                    "{me} has keys that it cannot bring along, and rejects requests, so they \
                     cannot be deleted: stop it, move its node.data_dir away, start it and repeat \
                     this command; `rkv salvage` reads the keys from the moved directory"
                ))
            }
            // A node ignores its own request.
            ("not_reachable", _) if peer.replace("localhost", "127.0.0.1") == own_address => {
                self.advise_on_join(peer, "self_join")
            }
            ("not_reachable", _) => Some(format!(
                "no node answers {me} at {peer}: check that it is running, and that this is the \
                 `peer=` address which it printed at its start; nodes on different hosts need a \
                 `listen.peer` other than 127.0.0.1"
            )),
            _ => None,
        }
    }

    fn advise_on_recovery(&self, without: &[NodeName], reason: &str) -> Option<String> {
        let command = remedy::give_up(self.ring, &self.absent);
        match reason {
            "node_is_up" => Some(format!(
                "{} is reachable, and only lost members can be left out: `rkv status` names those",
                without.iter().find(|node| !self.absent.contains(*node))?
            )),
            "majority_is_there" if !self.absent.is_empty() => Some(format!(
                "the reachable members have a majority, in which the claimant breaks a tie, so \
                 they can remove the lost ones without a recovery: {command}"
            )),
            "not_reachable" => Some(format!(
                "the remaining members would still have no majority: start more of them, or name \
                 all that are lost: {command}"
            )),
            _ => None,
        }
    }

    fn redirect_to_member(&self, request: &AdminRequest) -> Option<String> {
        let (member, http) = joiner::contact(self.target?)?;
        let command = match request {
            AdminRequest::Commit { .. } => {
                format!("commit it on {member}: rkv --node {http} cluster commit")
            }
            _ => format!("repeat this command on {member}, with `--node {http}`"),
        };
        let me = self.me;
        Some(format!(
            "{me} is not a member until its join is committed; {command}"
        ))
    }

    fn describe_non_member(&self, node: &NodeName) -> Option<String> {
        match self.ring.members.get(node).map(|member| member.status) {
            Some(Status::Joining) => Some(format!(
                "{node} is only joining: run `rkv cluster commit` first, or `rkv cluster remove \
                 {node}` to discard its join"
            )),
            Some(_) => None,
            None => {
                let names = self.ring.members.keys().take(MAX_NAMED_MEMBERS);
                let names = Vec::from_iter(names.map(NodeName::as_str)).join(", ");
                Some(format!(
                    "no member is named {node}; `rkv cluster members` lists them: {names}"
                ))
            }
        }
    }

    fn own_peer_address(&self) -> Option<&str> {
        Some(&self.ring.members.get(self.me)?.addresses.peer)
    }
}

/// Returns the member that `request` applies to.
fn subject(request: &AdminRequest) -> Option<&NodeName> {
    match request {
        AdminRequest::Leave { node }
        | AdminRequest::Remove { node }
        | AdminRequest::Down { node }
        | AdminRequest::Replace { node, .. }
        | AdminRequest::Weight { node, .. }
        | AdminRequest::Zone { node, .. } => Some(node),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture::*;

    fn advice(ring: &Ring, target: Option<&Ring>, request: AdminRequest, reason: &str) -> String {
        let me = &"node1".into();
        let situation = Situation {
            me,
            ring,
            target,
            rejects_requests: false,
            absent: ["node3".into(), "node4".into()].into(),
        };
        situation.advise(&request, reason).unwrap_or_default()
    }

    #[test]
    fn join_in_the_wrong_direction_is_not_advised_to_leave() {
        for (peer, reason) in [
            ("127.0.0.1:8199", "self_join"),
            ("127.0.0.1:8299", "not_single_node"),
            ("127.0.0.1:8499", "not_single_node"),
        ] {
            let request = AdminRequest::Join { peer: peer.into() };
            let text = advice(&cluster(3), None, request, reason);
            assert!(
                text.ends_with("NEW_NODE_URL cluster join 127.0.0.1:8199"),
                "{text}"
            );
        }
    }

    #[test]
    fn joiner_that_rejects_requests_is_not_advised_to_delete_its_keys() {
        let situation = Situation {
            me: &"node1".into(),
            ring: &bootstrapped(),
            target: None,
            rejects_requests: true,
            absent: BTreeSet::new(),
        };
        let peer = "127.0.0.1:8299".to_owned();
        let request = AdminRequest::Join { peer };
        for reason in ["has_strong_data", "has_keyspace_data", "has_collections"] {
            let text = situation.advise(&request, reason).unwrap();
            assert!(text.contains("move its node.data_dir away"), "{text}");
        }
    }

    #[test]
    fn rejected_recovery_leads_to_the_command_that_works() {
        let refusal = |ring: &Ring, node: &str, reason| {
            let request = AdminRequest::Recover {
                without: vec![node.into()],
                accepted: false,
                wall_ms: 0,
            };
            advice(ring, None, request, reason)
        };
        let mut ring = cluster(4);
        let text = refusal(&ring, "node3", "majority_is_there");
        assert!(
            text.ends_with("remove NODE, for each of node3, node4"),
            "{text}"
        );
        assert!(refusal(&ring, "node2", "node_is_up").starts_with("node2 is reachable"));
        ring.claimant = "node4".into();
        let text = refusal(&ring, "node3", "not_reachable");
        assert!(text.ends_with("recover --without node3 node4"), "{text}");
    }

    #[test]
    fn commit_on_a_joiner_names_a_member() {
        let commit = AdminRequest::Commit {
            plan: None,
            wall_ms: 0,
        };
        let (own, target) = (bootstrapped(), cluster(3));
        let text = advice(&own, Some(&target), commit.clone(), "nothing_planned");
        assert!(
            text.ends_with("rkv --node 127.0.0.1:8198 cluster commit"),
            "{text}"
        );
        assert_eq!(advice(&own, None, commit, "nothing_planned"), "");
    }

    #[test]
    fn replacement_with_swapped_names_is_corrected() {
        let replace = AdminRequest::Replace {
            node: "node4".into(),
            with: "node3".into(),
            force: false,
        };
        let text = advice(&joining(cluster(3), &[4]), None, replace, "not_member");
        assert!(text.ends_with("rkv cluster replace node3 node4"), "{text}");
    }

    #[test]
    fn unknown_names_lead_to_the_members_or_to_a_join() {
        let remove = AdminRequest::Remove { node: "n3".into() };
        assert!(advice(&cluster(3), None, remove, "not_member").ends_with("node1, node2, node3"));
        let replace = AdminRequest::Replace {
            node: "node3".into(),
            with: "node4".into(),
            force: true,
        };
        let text = advice(&cluster(3), None, replace, "not_member");
        assert!(
            text.contains("`rkv cluster join 127.0.0.1:8199` on it"),
            "{text}"
        );
    }
}
