//! The requests of Rust clients, and their replies.
//!
//! A client sends [`Message::Request`](crate::Message::Request) and receives
//! [`Message::Reply`](crate::Message::Reply) on the same connection, in any order. A client that
//! sends anything else is disconnected. The receiving node coordinates the request, as it does for
//! any other caller; the client's routing table only saves a hop. Values are sent as the raw
//! message body.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::outcome::Replicas;
use rkv_ring::{NodeName, Partition, PartitionCount, RingId};
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::request_names::*;

/// The service name in a [`Request::Custom`] for a Raft keyspace.
///
/// The request's `command` is the keyspace name. Its body is a Redis command, encoded as a
/// MessagePack array of byte strings with the command name first. The body of the reply is RESP2. A
/// node without Raft keyspaces replies that the service does not exist.
pub const STRONG_SERVICE: &str = "strong";

/// Returns whether rkv itself serves requests to this service name, so that no user-defined
/// service, state machine or keyspace of one may have it.
pub fn is_reserved_service(name: &str) -> bool {
    let reserved = [
        STRONG_SERVICE,
        crate::batch::BATCH_SERVICE,
        crate::batch::SCAN_SERVICE,
        crate::service::VNODES_SERVICE,
        crate::siblings::SIBLINGS_SERVICE,
        crate::tunnel::TUNNEL_SERVICE,
    ];
    reserved.contains(&name)
}

/// The command that reads a possibly stale value of a Raft keyspace from any replica. Its
/// argument is the key.
pub const STALE_GET: &str = "rkv.get-stale";

/// Returns the arguments of an encoded command for [`STRONG_SERVICE`] if it operates on a keyspace
/// rather than on its keys.
pub fn keyspace_command_args(command: &[u8]) -> Option<Vec<Bytes>> {
    /// The offset of the name in an encoded command.
    const NAME_OFFSET: usize = 3;
    let has_name = command.get(NAME_OFFSET..)?.starts_with(b"rkv.keyspace");
    has_name.then(|| rkv_ring::msgpack::from_slice(command).unwrap_or_default())
}

/// A client request. Options that are `None` take the keyspace's defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Writes the value in the body.
    Put {
        /// The keyspace. `None` means `default`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keyspace: Option<String>,
        /// The key.
        key: Bytes,
        /// The TTL in milliseconds, measured by the node's clock.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl_ms: Option<u64>,
        /// Number of replicas.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        n: Option<u32>,
        /// Number of replies to wait for.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        w: Option<u32>,
        /// Number of those replies that must come from owners rather than fallbacks.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pw: Option<u32>,
    },
    /// Reads a key.
    Get {
        /// The keyspace. `None` means `default`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keyspace: Option<String>,
        /// The key.
        key: Bytes,
        /// Number of replicas.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        n: Option<u32>,
        /// Number of replies to wait for.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        r: Option<u32>,
        /// Number of those replies that must come from owners rather than fallbacks.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pr: Option<u32>,
    },
    /// Deletes a key.
    Delete {
        /// The keyspace. `None` means `default`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keyspace: Option<String>,
        /// The key.
        key: Bytes,
        /// Number of replicas.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        n: Option<u32>,
        /// Number of replies to wait for.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        w: Option<u32>,
        /// Number of those replies that must come from owners rather than fallbacks.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pw: Option<u32>,
    },
    /// Sends a command to the vnode of a custom service on the first live owner.
    Custom {
        /// The service name.
        service: String,
        /// The routing key.
        key: Bytes,
        /// The command, opaque to the framework.
        command: Bytes,
    },
    /// Fetches the node's current routing table.
    Ring,
}

impl Request {
    /// Returns whether the request may modify data. Such a request must not be retried if its
    /// outcome is unknown.
    pub fn is_write(&self) -> bool {
        !matches!(self, Request::Get { .. } | Request::Ring)
    }
}

/// The reply to a client request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Acknowledges a put or a delete.
    Written {
        /// The version that `w` replicas have stored.
        context: Timestamp,
        /// The results of the replicas that had replied.
        replicas: Replicas,
    },
    /// The reply to a get. The body holds the value, if there is one.
    Got {
        /// Whether a value exists. An empty body can be a value.
        found: bool,
        /// The version that was read, which may be that of a tombstone.
        context: Option<Timestamp>,
        /// The results of the replicas that had replied.
        replicas: Replicas,
    },
    /// The reply to [`Request::Custom`].
    Custom {
        /// The node that replied.
        node: NodeName,
        /// The partition whose vnode replied.
        partition: Partition,
        /// The service's reply.
        answer: Bytes,
    },
    /// The reply to [`Request::Ring`].
    Ring(Box<RoutingTable>),
    /// The request failed.
    Refused(Box<RequestError>),
}

/// The error of a failed request. `kind` and `reason` have the same values as in the JSON API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestError {
    /// What the caller should do next.
    pub remedy: Remedy,
    /// The kind of error.
    pub kind: String,
    /// A machine-readable reason.
    pub reason: String,
    /// A human-readable message.
    pub text: String,
    /// The result of each replica that was contacted.
    #[serde(default)]
    pub replicas: Replicas,
}

/// What a caller can do about an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Remedy {
    /// The request is invalid. Correct it.
    Yours,
    /// Nothing was applied. Retry.
    Again,
    /// Nothing was applied, and this node cannot serve the request. Try another node.
    Elsewhere,
    /// The write may have been applied. Check before retrying.
    Unknown,
}

/// The owners of each partition and their addresses, as one node sees them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutingTable {
    /// The ring that the table was derived from.
    pub ring: RingId,
    /// The number of partitions (Q).
    pub partitions: PartitionCount,
    /// The replication factor (N).
    pub replicas: u8,
    /// The members.
    pub nodes: Vec<TableNode>,
    /// The preference list of each partition, as indexes into `nodes`.
    pub rows: Vec<Vec<u16>>,
    /// Set if all members support client sessions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sessions: Option<SessionOffer>,
    /// The Raft shards of whose members the node reaches no majority. Older nodes list none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable_shards: Vec<ShardRange>,
}

impl RoutingTable {
    /// Returns whether more than half of the distinct nodes in a preference list are up.
    pub fn reaches_majority_of(&self, row: &[u16]) -> bool {
        let owners = BTreeSet::from_iter(row.iter().map(|index| usize::from(*index)));
        let is_up = |index: &&usize| self.nodes.get(**index).is_some_and(|node| node.up);
        2 * owners.iter().filter(is_up).count() > owners.len()
    }

    /// Returns whether the node reaches no majority of some partition or Raft shard.
    pub fn lacks_a_quorum(&self) -> bool {
        !self.unreachable_shards.is_empty()
            || !self.rows.iter().all(|row| self.reaches_majority_of(row))
    }
}

/// A shard of a Raft keyspace, state machine or service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRange {
    /// The name of its keyspace.
    pub keyspace: String,
    /// Its slots, as a half-open range.
    pub slots: (u16, u16),
}

/// A member in a [`RoutingTable`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableNode {
    /// The node's name.
    pub name: NodeName,
    /// `host:port` of its peer listener.
    pub address: String,
    /// Whether it accepts requests and appears to be up.
    pub up: bool,
}

/// The part of a routing table that lets a client use sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOffer {
    /// The node's Unix time in milliseconds, from which the client derives
    /// [`WriteId::issued_ms`](rkv_raft::WriteId::issued_ms).
    pub unix_ms: u64,
    /// The Raft keyspaces and the Raft-backed state machines.
    pub keyspaces: Vec<String>,
}
