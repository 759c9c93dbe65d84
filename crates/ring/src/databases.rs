//! The keyspaces that Redis database numbers select.
//!
//! The mapping belongs to the cluster, because it decides where applications find their keys. It
//! applies on every node that configures neither `redis.databases` nor standalone mode.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use crate::keyspace::{DEFAULT_NAME, STANDALONE_DATABASES, STRONG_NAME};

/// The name of the Raft keyspace that is database 0 of a new cluster.
pub const REDIS_0_NAME: &str = STANDALONE_DATABASES[0];

/// A cluster's list of Redis databases. It is encoded as the name of database 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DatabaseMapping {
    /// `default` and `strong`. A ring or a backup that records no mapping has this one.
    #[default]
    #[serde(rename = "default")]
    QuorumFirst,
    /// `redis-0`, `strong` and `default`. Needs data format 2.
    #[serde(rename = "redis-0")]
    RaftFirst,
}

impl DatabaseMapping {
    /// Returns the mapping whose database 0 is `keyspace`, if there is one.
    pub fn with_first(keyspace: &str) -> Option<DatabaseMapping> {
        match keyspace {
            DEFAULT_NAME => Some(DatabaseMapping::QuorumFirst),
            REDIS_0_NAME => Some(DatabaseMapping::RaftFirst),
            _ => None,
        }
    }

    /// Returns the keyspace of database 0.
    pub fn first(self) -> &'static str {
        &self.keyspaces()[0]
    }

    /// Returns the keyspace of each database, in order.
    pub fn keyspaces(self) -> &'static [String] {
        static QUORUM_FIRST: LazyLock<[String; 2]> =
            LazyLock::new(|| [DEFAULT_NAME, STRONG_NAME].map(str::to_owned));
        static RAFT_FIRST: LazyLock<[String; 3]> =
            LazyLock::new(|| [REDIS_0_NAME, STRONG_NAME, DEFAULT_NAME].map(str::to_owned));
        match self {
            DatabaseMapping::QuorumFirst => &*QUORUM_FIRST,
            DatabaseMapping::RaftFirst => &*RAFT_FIRST,
        }
    }

    /// Returns whether this is the mapping that needs no record.
    pub fn is_quorum_first(&self) -> bool {
        *self == DatabaseMapping::QuorumFirst
    }
}
