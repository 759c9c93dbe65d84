//! The reasons why a change of the cluster is refused.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::member::NodeName;

/// Why a request to change the cluster is refused: nothing has changed, and the message names what helps.
///
/// Shown it gives [`Refusal::word`], which scripts read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum Refusal {
    /// A node was asked to join the cluster that it is in.
    SelfJoin,
    /// Only a node that is a cluster of its own can join another.
    NotSingleNode,
    /// The joiner was founded under another `cluster.name`.
    DifferentClusterName {
        /// The name of the cluster that was asked.
        ours: String,
        /// The joiner's.
        theirs: String,
    },
    /// The other side does not know the cluster's secret.
    WrongSecret,
    /// The joiner was founded with another number of partitions or replicas.
    DifferentRingSizes {
        /// Of the cluster that was asked.
        ours: u16,
        /// Of the joiner.
        theirs: u16,
    },
    /// Another life of a node has that name.
    DuplicateName {
        /// The name.
        node: NodeName,
    },
    /// A node that must take part does not answer.
    NotReachable {
        /// Which, or where it should be.
        node: NodeName,
    },
    /// No full member has that name.
    NotMember {
        /// The name.
        node: NodeName,
    },
    /// Nobody would be left to hand data off to.
    OnlyMember {
        /// The last that would go.
        node: NodeName,
    },
    /// The node is on its way out.
    AlreadyLeaving {
        /// Which.
        node: NodeName,
    },
    /// The node is to replace another one.
    AlreadyReplacement {
        /// Which.
        node: NodeName,
    },
    /// Only a node that is joining and has no other part can replace one.
    InvalidReplacement {
        /// Which.
        node: NodeName,
    },
    /// The node answers, so it cannot be marked down.
    NodeIsUp {
        /// Which.
        node: NodeName,
    },
    /// There is nothing to commit.
    NothingPlanned,
    /// The plan that was shown is not what a commit would do now.
    PlanChanged {
        /// The id that was given.
        seen: String,
        /// The plan's now.
        now: String,
        /// What is staged now.
        #[serde(default)]
        staged: Vec<String>,
    },
    /// No keyspace has that number, or that name.
    NoSuchKeyspace {
        /// Which.
        keyspace: u32,
        /// Its name, if it was asked for by that.
        #[serde(default)]
        name: String,
    },
    /// A keyspace has that name. Like those that follow only said to who knows keyspaces.
    KeyspaceExists {
        /// The name.
        name: String,
    },
    /// No keyspace may have that name.
    BadName {
        /// The name.
        name: String,
    },
    /// A keyspace cannot have that property, or not that value of it.
    BadProperty {
        /// Which, and what can be.
        why: String,
    },
    /// That keyspace is always there.
    BuiltIn {
        /// Its name.
        name: String,
    },
    /// A node's program is too old for what was asked.
    TooOld {
        /// Whose.
        node: NodeName,
    },
    /// The joining node has keys that would mix with the cluster's own.
    HasKeyspaceData {
        /// In which keyspaces.
        keyspaces: Vec<String>,
    },
    /// The joining node has keys in strong keyspaces. Only said by that node itself, like the one above.
    HasStrongData {
        /// In which.
        keyspaces: Vec<String>,
    },
    /// The joining node has hashes, sets or sorted sets in an eventual keyspace, which members may not know. Only said by that node itself.
    HasCollections,
    /// The ring has that many partitions. Only said to who asked for another number.
    SameRingSize {
        /// How many.
        partitions: u16,
    },
    /// The next ring could not be agreed on in time.
    NoMajority,
    /// The node that was asked cannot save a ring. Only said by that node itself: other versions do not know it.
    RingNotSaved {
        /// What the disk says.
        why: String,
    },
    /// Nobody has to be left behind: those who are there can decide.
    MajorityIsThere,
    /// What may be lost was not accepted.
    DataLoss {
        /// What, one each.
        losses: Vec<String>,
    },
}

impl Refusal {
    /// The word that scripts read.
    pub fn word(&self) -> &'static str {
        match self {
            Refusal::SelfJoin => "self_join",
            Refusal::NotSingleNode => "not_single_node",
            Refusal::DifferentClusterName { .. } => "different_cluster_name",
            Refusal::WrongSecret => "wrong_secret",
            Refusal::DifferentRingSizes { .. } => "different_ring_sizes",
            Refusal::DuplicateName { .. } => "duplicate_name",
            Refusal::NotReachable { .. } => "not_reachable",
            Refusal::NotMember { .. } => "not_member",
            Refusal::OnlyMember { .. } => "only_member",
            Refusal::AlreadyLeaving { .. } => "already_leaving",
            Refusal::AlreadyReplacement { .. } => "already_replacement",
            Refusal::InvalidReplacement { .. } => "invalid_replacement",
            Refusal::NodeIsUp { .. } => "node_is_up",
            Refusal::NothingPlanned => "nothing_planned",
            Refusal::PlanChanged { .. } => "plan_changed",
            Refusal::NoSuchKeyspace { .. } => "no_such_keyspace",
            Refusal::KeyspaceExists { .. } => "keyspace_exists",
            Refusal::BadName { .. } => "bad_name",
            Refusal::BadProperty { .. } => "bad_property",
            Refusal::BuiltIn { .. } => "built_in",
            Refusal::TooOld { .. } => "too_old",
            Refusal::HasKeyspaceData { .. } => "has_keyspace_data",
            Refusal::HasStrongData { .. } => "has_strong_data",
            Refusal::HasCollections => "has_collections",
            Refusal::SameRingSize { .. } => "same_ring_size",
            Refusal::NoMajority => "no_majority",
            Refusal::RingNotSaved { .. } => "ring_not_saved",
            Refusal::MajorityIsThere => "majority_is_there",
            Refusal::DataLoss { .. } => "data_loss",
        }
    }

    /// What a person is told: what is the matter, and the key or command that helps.
    pub fn message(&self) -> String {
        match self {
            Refusal::SelfJoin => {
                "a node cannot join the cluster that it is in: give the peer address of a node of another one".into()
            }
            Refusal::NotSingleNode => {
                "this node is in a cluster with others: see `rkv cluster members`, and `rkv cluster leave` it first"
                    .into()
            }
            Refusal::DifferentClusterName { ours, theirs } => format!(
                "the cluster is named {ours:?} and the joining node was founded as {theirs:?}: set its \
                 `cluster.name` to {ours:?} and start it on an empty `node.data_dir`"
            ),
            Refusal::WrongSecret => {
                "the secrets differ: set `cluster.secret` (or `cluster.secret_file`) to that of the cluster".into()
            }
            Refusal::DifferentRingSizes { ours, theirs } => format!(
                "the cluster has {ours} and the joining node was founded with {theirs}: set its `ring.partitions` \
                 and `ring.replicas` to the cluster's and start it on an empty `node.data_dir`"
            ),
            Refusal::DuplicateName { node } => format!(
                "a member named {node} is up already: start this node with a `node.name` of its own, on an empty \
                 `node.data_dir`; or let that member go first with `rkv cluster leave {node}`"
            ),
            // Only an address contains a colon, and an address is not a member that could be removed.
            Refusal::NotReachable { node } if node.as_str().contains(':') => format!(
                "{node} does not answer: check that a node runs there, and that both nodes can reach each other's \
                 `advertise.peer`"
            ),
            Refusal::NotReachable { node } => format!(
                "{node} does not answer: see that it runs and that its `advertise.peer` can be reached from here; a \
                 member that is lost for good goes with `rkv cluster remove {node}`"
            ),
            Refusal::NotMember { node } => {
                format!("{node} is no full member: `rkv cluster members` lists them")
            }
            Refusal::OnlyMember { node } => format!(
                "without {node} nobody is left to take its data: `rkv cluster join` another node first"
            ),
            Refusal::AlreadyLeaving { node } => {
                format!("{node} is leaving already: `rkv cluster transfers` shows how far it is")
            }
            Refusal::AlreadyReplacement { node } => format!(
                "{node} is to replace another node already: see `rkv cluster plan`, or `rkv cluster clear` it"
            ),
            Refusal::InvalidReplacement { node } => format!(
                "{node} cannot replace another node: only one that is joining can, so `rkv cluster join` it first"
            ),
            Refusal::NodeIsUp { node } => format!(
                "{node} is up, and only a node that does not answer is marked down: let it go with `rkv cluster leave \
                 {node}`, or stop it first"
            ),
            Refusal::NothingPlanned => {
                "nothing is staged: stage a change first, with `rkv cluster join`, `leave` or another".into()
            }
            Refusal::PlanChanged { seen, now, staged } => format!(
                "the plan is no longer {seen} but {now}: what is staged or who owns what has changed since. Staged \
                 now: {}. Read `rkv cluster plan` again",
                staged.join(", ")
            ),
            Refusal::NoSuchKeyspace { keyspace, name } if name.is_empty() => format!(
                "no keyspace has the number {keyspace}; `default` is 0"
            ),
            Refusal::NoSuchKeyspace { name, .. } => {
                format!("there is no keyspace {name:?}: `rkv keyspace list` has them all")
            }
            Refusal::KeyspaceExists { name } => format!(
                "there is a keyspace {name:?} already: `rkv keyspace show {name}` has its properties, and `rkv keyspace \
                 set` changes them"
            ),
            Refusal::BadName { name } => format!(
                "a keyspace is named by 1 to 64 letters, digits and `-_.@`, not {name:?}"
            ),
            Refusal::BadProperty { why } => format!("{why}; see `rkv keyspace create --help`"),
            Refusal::BuiltIn { name } => format!(
                "{name} is always there: FLUSHDB empties it, and `rkv keyspace drop` is for others"
            ),
            Refusal::TooOld { node } => format!(
                "{node} runs a version that is too old for this: upgrade it first, `rkv cluster members` has the version of each"
            ),
            Refusal::HasKeyspaceData { keyspaces } => format!(
                "this node has keys in keyspaces of its own ({}), which would mix with the cluster's: move what is needed, then \
                 `rkv keyspace drop` them here and ask again",
                keyspaces.join(", ")
            ),
            Refusal::HasStrongData { keyspaces } => format!(
                "this node has keys in strong keyspaces ({}), and two histories of one keyspace do not merge: write what is \
                 needed to the cluster, then empty them here, with FLUSHDB (`redis-cli -n 1 flushdb`) or `rkv keyspace drop`, \
                 and ask again",
                keyspaces.join(", ")
            ),
            Refusal::HasCollections => {
                "this node has hashes, sets, sorted sets or counted numbers on database 0, which not all members of the cluster may know: write what is \
                 needed to the cluster, then delete them here, or all with `FLUSHDB`, and ask again"
                    .into()
            }
            Refusal::SameRingSize { partitions } => format!(
                "the ring has {partitions} partitions now: `rkv cluster resize` takes another power of two from 8 to 16384, and \
                 `rkv cluster cancel` gives up a change that is under way"
            ),
            Refusal::NoMajority => {
                "the next ring was not agreed on in time and may still come: see `rkv cluster status` for members \
                 that do not answer, and `rkv cluster plan` for what is staged; when a majority is gone for good: \
                 `rkv cluster recover`"
                    .into()
            }
            Refusal::RingNotSaved { why } => format!(
                "this node cannot save the ring ({why}), so it takes no part in changes: free some space on the disk of its \
                 `node.data_dir`, or mend it; until then ask another node"
            ),
            Refusal::MajorityIsThere => {
                "a majority of the members answers, so nothing has to be given up: let lost nodes go with `rkv \
                 cluster remove`"
                    .into()
            }
            Refusal::DataLoss { losses } => format!(
                "this may lose data: {}. If these nodes are gone for good, ask again with `--accept-data-loss`",
                losses.join("; ")
            ),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

impl std::error::Error for Refusal {}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> Vec<Refusal> {
        let node = NodeName::from("node2");
        let text = String::from("rkv");
        vec![
            Refusal::SelfJoin,
            Refusal::NotSingleNode,
            Refusal::DifferentClusterName {
                ours: text.clone(),
                theirs: text.clone(),
            },
            Refusal::WrongSecret,
            Refusal::DifferentRingSizes {
                ours: 64,
                theirs: 16,
            },
            Refusal::DuplicateName { node: node.clone() },
            Refusal::NotReachable { node: node.clone() },
            Refusal::NotMember { node: node.clone() },
            Refusal::OnlyMember { node: node.clone() },
            Refusal::AlreadyLeaving { node: node.clone() },
            Refusal::AlreadyReplacement { node: node.clone() },
            Refusal::InvalidReplacement { node: node.clone() },
            Refusal::NodeIsUp { node: node.clone() },
            Refusal::NothingPlanned,
            Refusal::PlanChanged {
                seen: text.clone(),
                now: text.clone(),
                staged: Vec::new(),
            },
            Refusal::NoSuchKeyspace {
                keyspace: 7,
                name: String::new(),
            },
            Refusal::KeyspaceExists { name: text.clone() },
            Refusal::BadName { name: text.clone() },
            Refusal::BadProperty { why: text.clone() },
            Refusal::BuiltIn { name: text.clone() },
            Refusal::TooOld { node: node.clone() },
            Refusal::HasKeyspaceData {
                keyspaces: vec![text.clone()],
            },
            Refusal::HasStrongData {
                keyspaces: vec![text.clone()],
            },
            Refusal::HasCollections,
            Refusal::SameRingSize { partitions: 64 },
            Refusal::NoMajority,
            Refusal::RingNotSaved {
                why: String::from("full"),
            },
            Refusal::MajorityIsThere,
            Refusal::DataLoss {
                losses: vec!["a".into()],
            },
        ]
    }

    /// Lost without it: scripts that read the words, and nodes that send refusals on, would misunderstand.
    #[test]
    fn words_are_those_promised_and_travel() {
        let words: Vec<&str> = all().iter().map(Refusal::word).collect();
        assert_eq!(
            words.join(" "),
            "self_join not_single_node different_cluster_name wrong_secret different_ring_sizes duplicate_name \
             not_reachable not_member only_member already_leaving already_replacement invalid_replacement \
             node_is_up nothing_planned plan_changed no_such_keyspace keyspace_exists \
             bad_name bad_property built_in too_old has_keyspace_data has_strong_data has_collections same_ring_size no_majority \
             ring_not_saved majority_is_there data_loss"
        );
        for refusal in all() {
            let bytes = rmp_serde::to_vec_named(&refusal).unwrap();
            assert_eq!(rmp_serde::from_slice::<Refusal>(&bytes).unwrap(), refusal);
            let word = refusal.word().as_bytes();
            assert!(
                bytes.windows(word.len()).any(|part| part == word),
                "sent under its word"
            );
            assert_eq!(refusal.to_string().as_bytes(), word);
        }
    }

    #[test]
    fn removal_is_suggested_for_a_member_but_not_for_an_address() {
        let suggests_removal = |node: &str| {
            let message = Refusal::NotReachable { node: node.into() }.message();
            message.contains("cluster remove")
        };
        assert!(suggests_removal("node4"));
        assert!(!suggests_removal("10.0.0.4:7379"));
    }

    /// Lost without it: an operator would read that something is wrong and not what to do.
    #[test]
    fn messages_name_what_helps() {
        for refusal in all() {
            let message = refusal.message();
            assert!(
                message.contains('`') || message.contains("give the peer address"),
                "{message}"
            );
        }
    }
}
