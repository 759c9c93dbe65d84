//! The requests to one partition of a Raft service, and their replies.
//!
//! They travel as commands of the service's keyspace, so the Raft groups route and deduplicate
//! them. The reply to an operation that writes is part of its log entry.

use bytes::Bytes;
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

use super::CallExtras;
use super::admin::AdminOp;
use crate::coverage::PageRange;
use crate::message::{Answer, ServiceId};

/// The prefix of a Raft service's name in the service lists that members exchange.
pub const NAME_PREFIX: &str = "raft ";

/// Returns the name under which members announce the Raft service `name`.
pub fn announced_name(name: &str) -> String {
    format!("{NAME_PREFIX}{name}")
}

/// An operation on one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardOp {
    /// Executes a client's command, or a message from a service on the ring.
    Call {
        key: Bytes,
        command: Bytes,
        extras: CallExtras,
        /// The time after which it no longer starts, and its deferred reply is dropped.
        timeout_ms: u64,
    },
    /// Runs a query on one page. [`Answer::Custom`] carries a
    /// [`ResultPage`](crate::coverage::ResultPage).
    Cover { range: PageRange, query: Bytes },
    /// Stores the messages of another Raft partition that have not arrived before.
    Accept(MessagePage),
    /// An operator's request. [`Answer::Custom`] carries an [`AdminPage`](super::admin::AdminPage).
    Admin(AdminOp),
}

/// How the Raft groups treat a [`ShardOp`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpClass {
    /// It may write, and may share a request with others.
    Command,
    /// It never writes.
    Query,
    /// It may write, and goes before all others.
    Admin,
}

impl ShardOp {
    pub fn class(&self) -> OpClass {
        match self {
            ShardOp::Call { .. } | ShardOp::Accept(_) => OpClass::Command,
            ShardOp::Cover { .. } => OpClass::Query,
            ShardOp::Admin(_) => OpClass::Admin,
        }
    }
}

/// The oldest undelivered messages of one stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagePage {
    /// Names the stream: the sending service, its partition and its queue.
    pub stream: String,
    /// In ascending order of their numbers.
    pub messages: Vec<NumberedMessage>,
}

/// A message between Raft services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberedMessage {
    /// Exceeds the numbers of all earlier messages of the stream.
    pub number: u64,
    pub key: Bytes,
    pub command: Bytes,
}

/// The reply to a [`ShardOp`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardReply {
    Ready(Answer),
    /// The command is applied, and a future computes its reply.
    Deferred(ReplyTicket),
}

/// Where to fetch a deferred reply, with
/// [`VnodeRequest::AwaitReply`](super::VnodeRequest::AwaitReply).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplyTicket {
    pub node: NodeName,
    /// The number of the service on that node.
    pub service: ServiceId,
    pub ticket: u128,
}
