//! The errors of cluster operations.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::member::NodeName;

#[doc(hidden)]
pub use crate::compat::error_names::*;

/// The reason why a request to change the cluster was rejected. Except after
/// [`AdminError::NoMajority`], nothing has changed.
///
/// It displays as the machine-readable [`AdminError::word`]. [`AdminError::message`] explains the
/// error and names a remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum AdminError {
    /// A node tried to join its own cluster.
    SelfJoin,
    /// Only a single-node cluster can join another cluster.
    NotSingleNode,
    /// The joiner was bootstrapped with a different `cluster.name`.
    DifferentClusterName {
        /// The name of the cluster being joined.
        ours: String,
        /// The joiner's cluster name.
        theirs: String,
    },
    /// The two nodes have different cluster secrets.
    WrongSecret,
    /// The joiner was bootstrapped with a different number of partitions or replicas.
    DifferentRingSizes {
        /// The cluster's value.
        ours: u16,
        /// The joiner's value.
        theirs: u16,
    },
    /// Another incarnation already uses this node name.
    DuplicateName {
        /// The name.
        node: NodeName,
    },
    /// A required node is unreachable.
    NotReachable {
        /// The node's name or address.
        node: NodeName,
    },
    /// No full member has that name.
    NotMember {
        /// The name.
        node: NodeName,
    },
    /// No member would be left to receive the data.
    OnlyMember {
        /// The last remaining member.
        node: NodeName,
    },
    /// The node is already leaving.
    AlreadyLeaving {
        /// The node's name.
        node: NodeName,
    },
    /// The node is already staged as the replacement of another node.
    AlreadyReplacement {
        /// The node's name.
        node: NodeName,
    },
    /// Only a joining node can be a replacement.
    InvalidReplacement {
        /// The node's name.
        node: NodeName,
    },
    /// The node is reachable, so it cannot be marked down or treated as lost.
    NodeIsUp {
        /// The node's name.
        node: NodeName,
    },
    /// There is nothing to commit.
    NothingPlanned,
    /// The plan has changed since it was shown.
    PlanChanged {
        /// The plan ID in the request.
        seen: String,
        /// The current plan ID.
        now: String,
        /// The currently staged changes.
        #[serde(default)]
        staged: Vec<String>,
    },
    /// No keyspace has the given number or name.
    NoSuchKeyspace {
        /// The keyspace number.
        keyspace: u32,
        /// The name, if the request specified one.
        #[serde(default)]
        name: String,
    },
    /// A keyspace with this name already exists. This and the following keyspace errors are sent
    /// only to nodes that support keyspaces.
    KeyspaceExists {
        /// The name.
        name: String,
    },
    /// The keyspace name is invalid.
    BadName {
        /// The name.
        name: String,
    },
    /// A keyspace property is unknown or has an invalid value.
    BadProperty {
        /// A description of the problem and the valid choices.
        why: String,
    },
    /// A built-in keyspace cannot be dropped.
    BuiltIn {
        /// Its name.
        name: String,
    },
    /// The members of a keyspace's groups are being changed by another request. Sent only in reply
    /// to a choice of members.
    ChangeInProgress {
        /// The keyspace's name.
        name: String,
    },
    /// A node runs a release that is too old for the request.
    TooOld {
        /// The node's name.
        node: NodeName,
    },
    /// The joining node has keys in its own keyspaces, which would mix with the cluster's.
    HasKeyspaceData {
        /// The affected keyspaces.
        keyspaces: Vec<String>,
    },
    /// The joining node has keys in Raft keyspaces. Like `HasKeyspaceData`, this is raised
    /// locally and never sent to a peer.
    HasStrongData {
        /// The affected keyspaces.
        keyspaces: Vec<String>,
    },
    /// The joining node has hashes, sets, sorted sets or counters in an eventual keyspace, which
    /// some members may not support. This is raised locally and never sent to a peer.
    HasCollections,
    /// The joining node does not know yet which keys it has. This is raised locally and never sent
    /// to a peer.
    Counting,
    /// The ring already has this number of partitions. Sent only in reply to a resize request.
    SameRingSize {
        /// The current number of partitions.
        partitions: u16,
    },
    /// The next ring was not chosen in time. It may still be chosen later.
    NoMajority,
    /// This node cannot persist the ring. This is never sent to a peer, since older releases do not
    /// know it.
    RingNotSaved {
        /// The I/O error.
        why: String,
    },
    /// Forced recovery is unnecessary because a majority is reachable.
    MajorityIsThere,
    /// The operation may lose data, and the operator has not accepted that.
    DataLoss {
        /// A description of each possible loss.
        losses: Vec<String>,
    },
    /// The request needs data format 2. This and the following errors are sent only to nodes that
    /// support the change log.
    #[serde(rename = "needs_format_2")]
    NeedsFormat2,
    /// The cluster is a standby, or is becoming one.
    ReadOnly,
    /// The standby record has changed since the caller read it.
    RoleChanged,
    /// The ring's record of the change log would exceed a limit.
    ChangeLogLimit {
        /// The limit, with its unit.
        limit: String,
    },
}

/// Returns the error for an invalid or inapplicable keyspace property.
pub(crate) fn bad_property(reason: impl Into<String>) -> AdminError {
    AdminError::BadProperty { why: reason.into() }
}

impl AdminError {
    /// Returns the stable, machine-readable error code.
    pub fn word(&self) -> &'static str {
        match self {
            AdminError::SelfJoin => "self_join",
            AdminError::NotSingleNode => "not_single_node",
            AdminError::DifferentClusterName { .. } => "different_cluster_name",
            AdminError::WrongSecret => "wrong_secret",
            AdminError::DifferentRingSizes { .. } => "different_ring_sizes",
            AdminError::DuplicateName { .. } => "duplicate_name",
            AdminError::NotReachable { .. } => "not_reachable",
            AdminError::NotMember { .. } => "not_member",
            AdminError::OnlyMember { .. } => "only_member",
            AdminError::AlreadyLeaving { .. } => "already_leaving",
            AdminError::AlreadyReplacement { .. } => "already_replacement",
            AdminError::InvalidReplacement { .. } => "invalid_replacement",
            AdminError::NodeIsUp { .. } => "node_is_up",
            AdminError::NothingPlanned => "nothing_planned",
            AdminError::PlanChanged { .. } => "plan_changed",
            AdminError::NoSuchKeyspace { .. } => "no_such_keyspace",
            AdminError::KeyspaceExists { .. } => "keyspace_exists",
            AdminError::BadName { .. } => "bad_name",
            AdminError::BadProperty { .. } => "bad_property",
            AdminError::BuiltIn { .. } => "built_in",
            AdminError::ChangeInProgress { .. } => "change_in_progress",
            AdminError::TooOld { .. } => "too_old",
            AdminError::HasKeyspaceData { .. } => "has_keyspace_data",
            AdminError::HasStrongData { .. } => "has_strong_data",
            AdminError::HasCollections => "has_collections",
            AdminError::Counting => "counting",
            AdminError::SameRingSize { .. } => "same_ring_size",
            AdminError::NoMajority => "no_majority",
            AdminError::RingNotSaved { .. } => "ring_not_saved",
            AdminError::MajorityIsThere => "majority_is_there",
            AdminError::DataLoss { .. } => "data_loss",
            AdminError::NeedsFormat2 => "needs_format_2",
            AdminError::ReadOnly => "read_only",
            AdminError::RoleChanged => "role_changed",
            AdminError::ChangeLogLimit { .. } => "change_log_limit",
        }
    }

    /// Returns a description of the error for operators, with the setting or command that resolves
    /// it.
    pub fn message(&self) -> String {
        match self {
            AdminError::SelfJoin => {
                "a node cannot join its own cluster: give the peer address of a node in \
                 another cluster".into()
            }
            AdminError::Counting => {
                "this node is still counting its keys after a restart: try again".into()
            }
            AdminError::NotSingleNode => {
                "this node is already in a cluster with other nodes: see `rkv cluster \
                 members`; run `rkv cluster clear` if the others are only joining, or else \
                 `rkv cluster leave` for this node first"
                    .into()
            }
            AdminError::DifferentClusterName { ours, theirs } => format!(
                "the cluster is named {ours:?} but the joining node was created with \
                 {theirs:?}: set its `cluster.name` to {ours:?} and start it on an empty \
                 `node.data_dir`"
            ),
            AdminError::WrongSecret => {
                "the secrets differ: set `cluster.secret` (or `cluster.secret_file`) to that of the \
                 cluster, and restart this node"
                    .into()
            }
            AdminError::DifferentRingSizes { ours, theirs } => format!(
                "the cluster has {ours} but the joining node has data and was created with \
                 {theirs} (`ring.partitions` or `ring.replicas`): copy the data that you need, \
                 and start the node on an empty `node.data_dir`"
            ),
            AdminError::DuplicateName { node } => format!(
                "a member named {node} is already up: start this node with a unique \
                 `node.name` on an empty `node.data_dir`. Only to retire that member, first run \
                 `rkv cluster leave {node}`"
            ),
            // Only an address contains a colon, and an address cannot be removed as a member.
            AdminError::NotReachable { node } if node.as_str().contains(':') => format!(
                "{node} does not answer: check that a node is running there, and that both \
                 nodes can reach each other's `advertise.peer`"
            ),
            AdminError::NotReachable { node } => format!(
                "{node} does not answer: check that it is running and that its \
                 `advertise.peer` is reachable from this node; if it is permanently lost, run \
                 `rkv cluster remove {node}`"
            ),
            AdminError::NotMember { node } => {
                format!("{node} is not a full member: see `rkv cluster members`")
            }
            AdminError::OnlyMember { node } => format!(
                "no other member could take over the data of {node}: add a node with `rkv \
                 cluster join` first"
            ),
            AdminError::AlreadyLeaving { node } => {
                format!("{node} is already leaving: `rkv cluster transfers` shows its progress")
            }
            AdminError::AlreadyReplacement { node } => format!(
                "{node} is already staged to replace another node: see `rkv cluster plan`, or \
                 run `rkv cluster clear`"
            ),
            AdminError::InvalidReplacement { node } => format!(
                "{node} cannot replace another node because it is not joining: run `rkv \
                 cluster join` on it first"
            ),
            AdminError::NodeIsUp { node } => format!(
                "{node} is up, and only an unreachable node can be marked down: run `rkv \
                 cluster leave {node}`, or stop the node first"
            ),
            AdminError::NothingPlanned => {
                "nothing is staged: stage a change first, for example with `rkv cluster join` \
                 or `rkv cluster leave`".into()
            }
            AdminError::PlanChanged { seen, now, staged } => format!(
                "the plan has changed from {seen} to {now} because the staged changes or the \
                 partition owners have changed. Staged now: {}. Review `rkv cluster plan` \
                 again",
                staged.join(", ")
            ),
            AdminError::NoSuchKeyspace { keyspace, name } if name.is_empty() => format!(
                "no keyspace has the number {keyspace}; `default` is 0"
            ),
            AdminError::NoSuchKeyspace { name, .. } => {
                format!("there is no keyspace {name:?}: `rkv keyspace list` shows all keyspaces")
            }
            AdminError::KeyspaceExists { name } => format!(
                "keyspace {name:?} already exists: `rkv keyspace show {name}` shows its \
                 properties, and `rkv keyspace set` changes them"
            ),
            AdminError::BadName { name } => format!(
                "a keyspace name must consist of 1 to 64 letters, digits and `-_.@`, not {name:?}"
            ),
            AdminError::BadProperty { why: reason } => format!("{reason}; see `rkv keyspace create --help`"),
            AdminError::BuiltIn { name } => format!(
                "{name} is built in and cannot be removed with `rkv keyspace drop`: use \
                 FLUSHDB to empty it"
            ),
            AdminError::ChangeInProgress { name } => format!(
                "another change of the members of {name} is in progress: `rkv raft status {name}` \
                 shows it; retry when it has completed"
            ),
            AdminError::TooOld { node } => format!(
                "{node} runs a version that is too old for this: upgrade it first; `rkv \
                 status` shows each member's version"
            ),
            AdminError::HasKeyspaceData { keyspaces } if *keyspaces == [crate::keyspace::DEFAULT_NAME] => {
                "this node has keys in `default`, which it cannot bring along after a restore, \
                 or into a primary or a standby: copy the data that you need to the cluster, run \
                 `RKV.USE default` and `FLUSHDB` on this node, and retry".into()
}
AdminError::HasKeyspaceData { keyspaces } => format!(
                "this node has keys in its own keyspaces ({}), which would mix with the \
                 cluster's: copy the data that you need, then run `rkv keyspace drop`, or FLUSHDB \
                 for `default`, on this node and retry",
                keyspaces.join(", ")
            ),
            AdminError::HasStrongData { keyspaces } => format!(
                "this node has keys in Raft keyspaces ({}), whose histories cannot be merged \
                 with the cluster's: copy the data that you need to the cluster, empty them on \
                 this node with `RKV.USE NAME` and `FLUSHDB`, or `rkv keyspace drop`, and \
                 retry",
                keyspaces.join(", ")
            ),
            AdminError::HasCollections => {
                "this node has hashes, sets, sorted sets or counters in `default`, which some \
                 members of the cluster may not support: copy the data that you need to the \
                 cluster, delete those keys on this node (or all keys, with `RKV.USE default` \
                 and `FLUSHDB`), and \
                 retry"
                    .into()
            }
            AdminError::SameRingSize { partitions } => format!(
                "the ring already has {partitions} partitions: `rkv cluster resize` takes a \
                 different power of two from 8 to 16384, and `rkv cluster cancel` aborts a \
                 resize in progress"
            ),
            AdminError::NoMajority => {
                "the next ring was not agreed on in time, but the change may still take \
                 effect: see `rkv cluster plan` for staged changes, and `rkv status` for \
                 unreachable members and their remedy"
                    .into()
            }
            AdminError::RingNotSaved { why: reason } => format!(
                "this node cannot save the ring ({reason}), so it cannot take part in changes: \
                 free space on the disk of its `node.data_dir` or repair the disk; until then, \
                 use another node"
            ),
            AdminError::MajorityIsThere => {
                "a majority of the members is reachable, so recovery is not needed: remove \
                 lost nodes with `rkv cluster remove`"
                    .into()
            }
            AdminError::NeedsFormat2 => {
                "this needs data format 2: run `rkv cluster upgrade` first".into()
            }
            AdminError::ReadOnly => {
                "this cluster is a read-only standby: make the change on the primary, which `rkv \
                 standby status` shows"
                    .into()
            }
            AdminError::RoleChanged => {
                "the cluster's standby state changed concurrently: see `rkv standby status` and \
                 retry"
                    .into()
            }
            AdminError::ChangeLogLimit { limit } => format!(
                "the change log allows at most {limit}: `rkv standby drop` removes an unused \
                 standby"
            ),
            AdminError::DataLoss { losses } => format!(
                "this may lose data: {}. If the missing replicas are permanently lost, retry with \
                 `--accept-data-loss`",
                losses.join("; ")
            ),
        }
    }
}

impl fmt::Display for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

impl std::error::Error for AdminError {}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> Vec<AdminError> {
        let node = NodeName::from("node2");
        let text = String::from("rkv");
        vec![
            AdminError::SelfJoin,
            AdminError::NotSingleNode,
            AdminError::DifferentClusterName {
                ours: text.clone(),
                theirs: text.clone(),
            },
            AdminError::WrongSecret,
            AdminError::DifferentRingSizes {
                ours: 64,
                theirs: 16,
            },
            AdminError::DuplicateName { node: node.clone() },
            AdminError::NotReachable { node: node.clone() },
            AdminError::NotMember { node: node.clone() },
            AdminError::OnlyMember { node: node.clone() },
            AdminError::AlreadyLeaving { node: node.clone() },
            AdminError::AlreadyReplacement { node: node.clone() },
            AdminError::InvalidReplacement { node: node.clone() },
            AdminError::NodeIsUp { node: node.clone() },
            AdminError::NothingPlanned,
            AdminError::PlanChanged {
                seen: text.clone(),
                now: text.clone(),
                staged: Vec::new(),
            },
            AdminError::NoSuchKeyspace {
                keyspace: 7,
                name: String::new(),
            },
            AdminError::KeyspaceExists { name: text.clone() },
            AdminError::BadName { name: text.clone() },
            AdminError::BadProperty { why: text.clone() },
            AdminError::BuiltIn { name: text.clone() },
            AdminError::ChangeInProgress { name: text.clone() },
            AdminError::TooOld { node: node.clone() },
            AdminError::HasKeyspaceData {
                keyspaces: vec![text.clone()],
            },
            AdminError::HasStrongData {
                keyspaces: vec![text.clone()],
            },
            AdminError::HasCollections,
            AdminError::SameRingSize { partitions: 64 },
            AdminError::NoMajority,
            AdminError::RingNotSaved {
                why: String::from("full"),
            },
            AdminError::MajorityIsThere,
            AdminError::DataLoss {
                losses: vec!["a".into()],
            },
        ]
    }

    #[test]
    fn error_codes_are_stable_and_round_trip() {
        let words: Vec<&str> = all().iter().map(AdminError::word).collect();
        assert_eq!(
            words.join(" "),
            "self_join not_single_node different_cluster_name wrong_secret different_ring_sizes duplicate_name \
             not_reachable not_member only_member already_leaving already_replacement invalid_replacement \
             node_is_up nothing_planned plan_changed no_such_keyspace keyspace_exists \
             bad_name bad_property built_in change_in_progress too_old has_keyspace_data has_strong_data has_collections same_ring_size no_majority \
             ring_not_saved majority_is_there data_loss"
        );
        for refusal in all() {
            let bytes = rmp_serde::to_vec_named(&refusal).unwrap();
            assert_eq!(
                rmp_serde::from_slice::<AdminError>(&bytes).unwrap(),
                refusal
            );
            let word = refusal.word().as_bytes();
            assert!(
                bytes.windows(word.len()).any(|part| part == word),
                "tagged with its error code"
            );
            assert_eq!(refusal.to_string().as_bytes(), word);
        }
    }

    #[test]
    fn removal_is_suggested_for_a_member_but_not_for_an_address() {
        let suggests_removal = |node: &str| {
            let message = AdminError::NotReachable { node: node.into() }.message();
            message.contains("cluster remove")
        };
        assert!(suggests_removal("node4"));
        assert!(!suggests_removal("10.0.0.4:7379"));
    }

    #[test]
    fn every_message_names_a_remedy() {
        for refusal in all() {
            let message = refusal.message();
            assert!(
                message.contains('`') || message.contains("give the peer address"),
                "{message}"
            );
        }
    }
}
