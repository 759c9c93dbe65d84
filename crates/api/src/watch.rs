//! The request and the response of `POST /v1/watch`.

use serde::{Deserialize, Serialize};

/// A long poll for the changes of a keyspace.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchRequest {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The start of the keys to watch. Without it and `prefix_base64`, all keys are watched.
    pub prefix: Option<String>,
    /// The same in base64.
    pub prefix_base64: Option<String>,
    /// The position after which to read. Without it, the response has only the current position.
    pub after: Option<String>,
}

/// The next changes. There are none if the keyspace was quiet for some seconds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WatchResponse {
    /// The changes in order.
    pub changes: Vec<WatchedChange>,
    /// The value of `after` for the next request.
    pub position: String,
}

/// One change.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct WatchedChange {
    /// Its position.
    pub id: String,
    /// `put`, `delete`, `expire`, `evict` or `flush`.
    pub op: String,
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Any other key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The new value of a string, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Any other such value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The first and last hash slot of a flush.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<(u16, u16)>,
    /// Whether the change ends its transaction.
    pub last: bool,
}
