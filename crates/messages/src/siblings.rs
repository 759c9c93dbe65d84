//! What a Rust client asks of keyspaces of rule `siblings`, and what it is told.
//!
//! Both travel as MessagePack with named fields in a [`Request::Custom`](crate::request::Request::Custom) and its reply: a node that does
//! not know them answers that there is no such service.

use bytes::Bytes;
use rkv_quorum::outcome::Replicas;
use serde::{Deserialize, Serialize};

/// The service that the request names. Its command is an [`Asked`], its body the value of a put; that of the reply is a [`Told`].
pub const SIBLINGS_SERVICE: &str = "rkv.siblings";

/// What is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Deed {
    /// All values are read.
    Get,
    /// One is written over those of the context, beside all others.
    Put,
    /// Those of the context go.
    Delete,
}

/// What a client asks for. What it leaves out is the keyspace's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asked {
    /// What is done.
    pub deed: Deed,
    /// In which keyspace; none is `default`.
    pub keyspace: Option<String>,
    /// What an earlier reply gave as its context; empty: none.
    #[serde(default)]
    pub context: String,
    /// How long the key is to be there, from the node's now.
    #[serde(default)]
    pub ttl_ms: Option<u64>,
    /// Replicas.
    #[serde(default)]
    pub n: Option<u32>,
    /// Answers to wait for: r or w.
    #[serde(default)]
    pub answers: Option<u32>,
    /// How many of them must be owners.
    #[serde(default)]
    pub owners: Option<u32>,
}

/// What it is told.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    /// To be given with the write that is to take their place: of a put that of its own value.
    pub context: String,
    /// All values, the latest first.
    #[serde(default)]
    pub values: Vec<Bytes>,
    /// Who had answered.
    pub replicas: Replicas,
}
