//! The response to `GET /v1/config`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The configuration in force on all members.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ConfigStatus {
    /// The node that has answered the request.
    pub node: String,
    /// The members, ordered by name.
    pub nodes: Vec<MemberConfig>,
    /// The keys whose values differ between the members that have reported.
    pub differences: Vec<Difference>,
}

/// The configuration of one member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberConfig {
    /// The member's name.
    pub node: String,
    /// Whether it has reported.
    pub state: ReportState,
    /// `None` unless it has.
    pub config: Option<NodeConfig>,
}

/// Whether a member has reported its configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReportState {
    /// It has.
    Reported,
    /// It is down, or has not replied in time.
    Unreachable,
    /// It runs a release that cannot.
    TooOld,
    /// It is embedded in a program without the HTTP listener, which sends the reports.
    NoHttp,
}

/// What a node reports about its configuration.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeConfig {
    /// The values in force, by key. Secrets are masked.
    pub values: BTreeMap<String, Value>,
    /// The keys that had changed at the last successful reload, and keep their value until a
    /// restart.
    pub needs_restart: Vec<String>,
    /// Why the last reload failed, if it did.
    pub reload_error: Option<String>,
    /// The users of the configuration that ACL commands have changed or deleted.
    pub overridden_users: Vec<String>,
    /// The warnings about the configuration.
    pub warnings: Vec<String>,
}

/// A key that has several values in the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Difference {
    /// The key.
    pub key: String,
    /// Whether the key describes a node or its host, and so is expected to differ.
    pub is_per_node: bool,
    /// Each value. Different secrets are listed separately, although they are masked alike.
    pub values: Vec<ValueOnNodes>,
}

/// One value of a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ValueOnNodes {
    /// The value.
    pub value: Value,
    /// The members that have it.
    pub nodes: Vec<String>,
}
