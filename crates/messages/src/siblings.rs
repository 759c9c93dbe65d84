//! The requests and replies of Rust clients for keyspaces with the conflict rule `siblings`.
//!
//! Both are encoded as MessagePack with named fields, inside a
//! [`Request::Custom`](crate::request::Request::Custom) and its reply. A node that does not support
//! them replies that the service does not exist.

use bytes::Bytes;
use rkv_quorum::outcome::Replicas;
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::siblings_names::*;

/// The service name. The request's command is a [`SiblingsRequest`], and its body is the value of a
/// put. The reply holds a [`SiblingsReply`].
pub const SIBLINGS_SERVICE: &str = "rkv.siblings";

/// The operation of a siblings request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SiblingsOp {
    /// Reads all siblings.
    Get,
    /// Writes a value that supersedes the siblings in the context and coexists with all others.
    Put,
    /// Deletes the siblings in the context.
    Delete,
}

/// A siblings request. Options that are `None` take the keyspace's defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiblingsRequest {
    /// The operation.
    pub deed: SiblingsOp,
    /// The keyspace. `None` means `default`.
    pub keyspace: Option<String>,
    /// The causal context from an earlier reply, or empty.
    #[serde(default)]
    pub context: String,
    /// The TTL in milliseconds, measured by the node's clock.
    #[serde(default)]
    pub ttl_ms: Option<u64>,
    /// Number of replicas.
    #[serde(default)]
    pub n: Option<u32>,
    /// Number of replies to wait for: `r` or `w`.
    #[serde(default)]
    pub answers: Option<u32>,
    /// Number of those replies that must come from owners rather than fallbacks.
    #[serde(default)]
    pub owners: Option<u32>,
    /// For a get: the context of the values that the client already has. An older client sends
    /// none, and gets an error instead of a partial reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub except: Option<String>,
}

/// The reply to a siblings request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiblingsReply {
    /// The causal context to pass to a write that should supersede these values. After a put, it
    /// covers the written value.
    pub context: String,
    /// The siblings, newest first. The context starts with their timestamps.
    #[serde(default)]
    pub values: Vec<Bytes>,
    /// The number of further siblings, which did not fit.
    #[serde(default)]
    pub omitted: u32,
    /// The results of the replicas that had replied.
    pub replicas: Replicas,
}
