//! The documents of backups and restores.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The response of `GET /v1/backup`, and of starting and stopping.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// Whether continuous backup has been started.
    pub enabled: bool,
    /// The node's `backup.url`.
    pub url: Option<String>,
    /// The node's `backup.retention_s`.
    pub retention_s: u64,
    /// The node's Unix time.
    pub now_ms: u64,
    /// The covered keyspaces that have been used. Only `GET` lists them, and only while enabled.
    pub keyspaces: Vec<KeyspaceSpan>,
    /// The keyspaces, state machines and services that are not covered.
    pub omitted: Vec<String>,
    /// The reason why a restore of all keyspaces would fail, or yield another cluster's data.
    #[serde(default)]
    pub problem: Option<String>,
}

/// The Unix times of a keyspace's backup since its last gap. Both are null until it has a base.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceSpan {
    /// The keyspace.
    pub name: String,
    /// The first restorable time.
    pub from_ms: Option<u64>,
    /// The last restorable time.
    pub to_ms: Option<u64>,
    /// The time of the base that a restore would use.
    #[serde(default)]
    pub base_ms: Option<u64>,
    /// The damage that keeps the latest uploads from being restored.
    #[serde(default)]
    pub problem: Option<String>,
    /// The number of needed objects that exist, but that the node has had no time to read.
    #[serde(default)]
    pub unread_objects: u64,
}

/// The body of `POST /v1/backup/result`.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct BackupResult {
    /// Whether a snapshot backup has succeeded.
    pub ok: bool,
}

/// The response of `POST /v1/restore/prepare`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePrepared {
    /// The cluster's ID.
    pub cluster: String,
    /// The maximum size of a step.
    pub max_step_bytes: u64,
    /// The time before which the cluster may soon delete objects of its own backup.
    pub expiring_before_ms: Option<u64>,
}

/// The body of `POST /v1/restore/stage` and `/v1/restore/unstage`.
#[doc(hidden)]
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StageRequest {
    /// The keyspace to replace.
    pub keyspace: String,
    /// Whether the staged keyspace must have one shard.
    #[serde(default)]
    pub single_shard: bool,
    /// The properties in which it differs from the keyspace.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
}

impl StageRequest {
    /// Returns the request for a keyspace, with its current properties.
    pub fn of(keyspace: &str) -> StageRequest {
        StageRequest {
            keyspace: keyspace.to_owned(),
            single_shard: false,
            properties: BTreeMap::new(),
        }
    }
}

/// The response of those routes, and the body of `POST /v1/restore/swap`.
#[doc(hidden)]
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StagedKeyspace {
    /// The name of the staged keyspace.
    pub staged: String,
}

/// The response of `POST /v1/restore/step`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStepReply {
    /// The shard's encoded status; empty for a quorum keyspace.
    pub status_base64: String,
}
