//! Identifiers of groups, stores, replicas and log positions.

use std::fmt;

use rkv_ring::{ClusterId, NodeName};
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::id_names::*;

/// Identifies a Raft group. Group numbers are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupId {
    /// The cluster that created the group.
    pub cluster: ClusterId,
    /// The group's number in that cluster.
    pub number: u64,
    /// Incremented by a forced recovery after the permanent loss of a majority.
    pub generation: u32,
}

/// Identifies a store. Generated at random when the store is created, and kept inside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StoreId(pub u64);

/// The address of a store: a node, and the store that its data directory currently holds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StoreAddress {
    /// The node.
    pub node: NodeName,
    /// Its store.
    pub store: StoreId,
}

/// Identifies a replica, which is also its identity as a voter.
///
/// The number is generated at random each time a store is added to a group. A store that was wiped,
/// or removed and added again, is therefore a different voter, and its forgotten votes and entries
/// are never counted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId {
    /// The store that holds the replica.
    pub site: StoreAddress,
    /// Its number in the group, never 0.
    pub number: u64,
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:x}", self.site.node, self.number)
    }
}

/// The driver's ID for a request, returned with its outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The position of a log entry. Of two logs, the one with the greater last position is more up to
/// date.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Position {
    /// The term of the leader that appended the entry.
    pub term: u64,
    /// The log index, starting at 1. Index 0 precedes the first entry.
    pub index: u64,
}
