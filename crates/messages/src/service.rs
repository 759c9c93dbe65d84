//! Calls of user-defined services that carry more than a command: quorums, batches and coverage.
//!
//! ```text
//! client --ServiceRequest--> coordinator --VnodeRequest--> vnode
//! ```
//!
//! Both requests are MessagePack with named fields, wrapped in messages that every release can
//! decode. A node that does not support them replies with an error and executes nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::coverage::{EntryPage, PageRange};
use crate::message::{Answer, Command, Totals};

#[doc(hidden)]
pub use crate::compat::service_names::*;

/// The service name in a [`Request::Custom`](crate::request::Request::Custom) whose command is a
/// [`ServiceRequest`]. The body is the service's own command or query.
pub const VNODES_SERVICE: &str = "rkv.vnodes";

/// The error text with which releases that lack [`VnodeRequest`] reject its empty store key.
const UNSUPPORTED: &str = "the key is none of this partition";

/// A client's request to a user-defined service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRequest {
    /// The name of the service.
    pub service: String,
    /// The operation.
    pub op: ServiceOp,
}

/// The operation of a [`ServiceRequest`]. Quorums that are `None` take their defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceOp {
    /// Executes a command on one owner, which replicates its writes.
    Call {
        /// Number of replicas.
        n: Option<u32>,
        /// Number of replicas that must store the writes.
        w: Option<u32>,
    },
    /// Executes a command on each owner. The body of the reply lists node names and their replies.
    CallEach {
        /// Number of replicas.
        n: Option<u32>,
        /// Number of replies to wait for.
        w: Option<u32>,
    },
    /// Runs a query on one page. The body of the reply is a
    /// [`ResultPage`](crate::coverage::ResultPage).
    Cover {
        /// The page.
        range: PageRange,
        /// Number of replicas whose entries are merged.
        r: Option<u32>,
    },
}

/// Where the writes of a call are stored, and when it is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CallScope {
    /// The number of leading replica positions that store the writes. `None` means all.
    pub n: Option<u8>,
    /// The number of owners after which the call is acknowledged. `None` waits for every reachable
    /// owner, and for at least a majority.
    pub w: Option<u8>,
    /// Set if each owner executes the command itself and replicates nothing. It is the timestamp
    /// of the writes, so that a delayed execution cannot overwrite a later call.
    pub each: Option<Timestamp>,
}

/// A request to one replica of a user-defined service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VnodeRequest {
    /// Like [`Command::Custom`], with a scope.
    Call {
        /// The routing key.
        key: Bytes,
        /// The service's command.
        command: Bytes,
        /// The replicas and the quorum.
        scope: CallScope,
    },
    /// Merges entries, by store key, in one atomic write.
    Merge(BTreeMap<Bytes, Bytes>),
    /// Reads a page. The body of the reply is an [`EntryPage`].
    Read(PageRange),
    /// Reads a page, merges those of other replicas into it and runs a query on the result. The
    /// body of the reply is a [`ResultPage`](crate::coverage::ResultPage).
    Cover {
        /// The page.
        range: PageRange,
        /// The service's query.
        query: Bytes,
        /// The same page as other replicas have read it.
        others: Vec<EntryPage>,
    },
    /// Asks for the replica's [`WriteSequence`], which [`Answer::Custom`] carries.
    Mark,
}

/// Tells an owner whether another replica has stored writes that it may have missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteSequence {
    /// The boot ID of the replica's node.
    pub boot: u64,
    /// The number of commands whose writes it has stored in this boot and under the current ring,
    /// excluding those that the asking owner executed.
    pub writes: u64,
    /// The replica's totals, if they are exact.
    pub totals: Option<Totals>,
}

impl VnodeRequest {
    /// Returns the command and body that carry this request: a repair of the empty store key.
    /// Clients cannot send that command, and older nodes reject it before it reaches a service.
    pub fn to_command(&self) -> (Command, Bytes) {
        (Command::Repair { key: Bytes::new() }, pack(self))
    }

    /// Returns whether the body of `command` is a [`VnodeRequest`].
    pub fn is_carried_by(command: &Command) -> bool {
        matches!(command, Command::Repair { key } if key.is_empty())
    }

    /// Returns whether `reply` comes from a node that does not support these requests.
    pub fn is_unsupported(reply: &Answer) -> bool {
        matches!(reply, Answer::Failed { text, .. } if text == UNSUPPORTED)
    }
}

/// Encodes one of this crate's requests or pages, which cannot fail.
pub fn pack(value: &impl Serialize) -> Bytes {
    rmp_serde::to_vec_named(value).unwrap_or_default().into()
}

/// Decodes the result of [`pack`]. Returns `None` if it is malformed.
pub fn unpack<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    rkv_ring::msgpack::from_slice(bytes).ok()
}
