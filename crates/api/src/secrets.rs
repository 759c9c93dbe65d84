//! The JSON response that shows who uses each secret. It contains neither secrets nor their hashes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The response to `GET /v1/config/secrets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSecrets {
    /// The secrets of each member that has replied.
    pub nodes: BTreeMap<String, NodeSecrets>,
    /// The other members.
    pub missing: Vec<String>,
}

/// The secrets of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSecrets {
    /// The time for which the node has recorded logins, which is since it started.
    pub recorded_ms: u64,
    /// The use of each secret, by its name on this node.
    pub secrets: BTreeMap<String, SecretUse>,
}

/// The use of one secret on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretUse {
    /// Those who have logged in with it: first the connected ones, and the most recent first.
    pub holders: Vec<SecretHolder>,
    /// The number of further holders.
    pub omitted: usize,
}

/// A node or client that has logged in with a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretHolder {
    /// The configuration key of the listener.
    pub listener: String,
    /// Its IP address.
    pub address: String,
    /// The name that a node or Rust client has given. Otherwise empty.
    pub name: String,
    /// The number of its open connections. Always 0 for HTTP, where each request logs in.
    pub connections: usize,
    /// The time since its last login.
    pub last_login_ago_ms: u64,
}
