//! The documents with which a whole Redis server is imported or exported.

use serde::{Deserialize, Serialize};

/// The response to `GET /v1/databases`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Databases {
    /// The keyspace of each Redis database, in order from database 0. It may not exist yet.
    pub keyspaces: Vec<String>,
    /// Whether those are the cluster's databases, because the node configures none.
    #[serde(default)]
    pub follows_cluster: bool,
    /// Whether `redis.mode` is `standalone`.
    pub standalone: bool,
    /// Whether the cluster's data format has field TTLs, strings longer than `value_bytes`, and
    /// the complete state of streams.
    pub upgraded: bool,
    /// Whether the cluster can store function libraries.
    pub functions: bool,
    /// `limits.key_bytes`.
    pub key_bytes: usize,
    /// `limits.value_bytes`.
    pub value_bytes: usize,
}

/// The body of `POST /v1/databases`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DatabasesRequest {
    /// The keyspace of database 0: `redis-0` or `default`.
    pub first: String,
}

/// The response to `GET /v1/functions`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Libraries {
    /// The source of each library in base64, ordered by name.
    pub libraries_base64: Vec<String>,
}
