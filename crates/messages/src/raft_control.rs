//! The requests that inspect and control the Raft groups of a keyspace.
//!
//! A client sends one as the keyspace command [`STATUS_VERB`] or [`CHANGE_VERB`]. The reply is a
//! [`ControlResult`] in MessagePack with named fields.

use std::collections::BTreeSet;

use rkv_ring::NodeName;
use rkv_ring::keyspace::RaftOptions;
use serde::{Deserialize, Serialize};

use crate::raft_status::RaftStatus;
use crate::request::RequestError;

/// Returns the status. It has no arguments.
pub const STATUS_VERB: &str = "raft-status";
/// Makes a change. Its argument is a [`ControlRequest`].
pub const CHANGE_VERB: &str = "raft-change";

/// The status of the groups once the request has completed.
pub type ControlResult = Result<RaftStatus, ControlError>;

/// A change, and how long the node waits for it to complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlRequest {
    /// The change.
    pub change: RaftChange,
    /// The timeout in milliseconds.
    pub timeout_ms: u64,
}

/// A change to the Raft groups of a keyspace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftChange {
    /// Replaces all Raft options.
    Options(RaftOptions),
    /// Changes the members of all groups.
    Members(MemberChange),
    /// Forces an election in one group.
    Election {
        /// A slot of the group's shard.
        slot: u16,
        /// The candidate. `None` selects the most up-to-date voter other than the leader.
        candidate: Option<NodeName>,
    },
}

/// A change to the members of a keyspace's groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a node to the current members.
    Add(NodeName),
    /// Removes a node from the current members.
    Remove(NodeName),
    /// Replaces all members.
    Set(BTreeSet<NodeName>),
    /// Lets the ring place the groups again.
    Automatic,
}

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlError {
    /// The error. Its reason may be one of [`reason`].
    pub error: Box<RequestError>,
    /// The node that caused it, if any.
    pub node: Option<NodeName>,
}

/// The reasons that are specific to these requests.
pub mod reason {
    /// The change would leave no member.
    pub const LAST_MEMBER: &str = "last_member";
    /// The node is not a full member of the cluster.
    pub const UNKNOWN_NODE: &str = "unknown_node";
    /// The node's program lacks the state machine.
    pub const MISSING_MACHINE: &str = "missing_machine";
    /// The node is unreachable.
    pub const NODE_DOWN: &str = "node_down";
    /// The candidate is not a voter.
    pub const NOT_VOTER: &str = "not_voter";
    /// No voter other than the leader could be elected.
    pub const NO_CANDIDATE: &str = "no_candidate";
    /// An earlier change of the members has not completed.
    pub const CHANGE_IN_PROGRESS: &str = "change_in_progress";
    /// The shards have different members, so there is no single set to add to or remove from.
    pub const SHARDS_DIFFER: &str = "shards_differ";
}
