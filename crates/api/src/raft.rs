//! The JSON requests and responses of the `/v1/raft` routes.

pub use rkv_messages::raft_status::{GroupStatus, MemberStatus, RaftStatus};
use serde::{Deserialize, Serialize};

/// `POST /v1/raft/members`. The response is a [`RaftStatus`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MembersRequest {
    /// The keyspace's name.
    pub keyspace: String,
    /// The change.
    pub action: MembersAction,
    /// One node for `add` and `remove`, all members for `set`, and none for `reset`.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// How long to wait for the change to be committed.
    pub timeout_ms: Option<u64>,
}

/// The kind of a [`MembersRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MembersAction {
    /// Adds a member.
    Add,
    /// Removes a member.
    Remove,
    /// Replaces all members.
    Set,
    /// Lets the ring place the groups.
    Reset,
}

/// `POST /v1/raft/correct-time`. The response is a [`RaftStatus`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CorrectTimeRequest {
    /// The keyspace's name.
    pub keyspace: String,
    /// How long to wait for the correction to be committed.
    pub timeout_ms: Option<u64>,
}

/// `POST /v1/raft/elect`. The response is a [`RaftStatus`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ElectRequest {
    /// The keyspace's name.
    pub keyspace: String,
    /// The candidate. By default, the most up-to-date voter other than the leader.
    pub node: Option<String>,
    /// A hash slot of the shard.
    #[serde(default)]
    pub slot: u16,
    /// How long to wait for the new leader.
    pub timeout_ms: Option<u64>,
}
