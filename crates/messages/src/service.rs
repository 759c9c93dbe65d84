//! Calls of user-defined services that carry more than a command: quorums, batches and coverage.
//!
//! ```text
//! client --ServiceRequest--> coordinator --VnodeRequest--> vnode
//! ```
//!
//! Both requests are MessagePack with named fields, wrapped in messages that every release can
//! decode. A node that does not support them replies with an error and executes nothing.

#[doc(hidden)]
pub mod admin;
#[doc(hidden)]
pub mod raft;
#[doc(hidden)]
pub mod shard;

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::policy::majority;
use rkv_ring::NodeName;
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

/// The error text with which a node rejects a [`VnodeRequest`] of a later release.
#[doc(hidden)]
pub const UNKNOWN_REQUEST: &str = "failed to decode the request; upgrade this node";

/// The start of the error text of a handler that is busy. It cannot reply [`Answer::Busy`], which
/// coordinators retry themselves.
#[doc(hidden)]
pub const HANDLER_BUSY: &str = "the handler is busy: ";

/// The error text for a repeated request whose receipt has no reply.
#[doc(hidden)]
pub const ALREADY_APPLIED: &str =
    "the request was already applied; its reply was deferred or too large to be kept";

/// Returns the reply of a handler that is busy.
#[doc(hidden)]
pub fn handler_busy(reason: &str) -> Answer {
    Answer::Failed {
        text: format!("{HANDLER_BUSY}{reason}"),
        maybe_applied: false,
    }
}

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
    /// Like [`ServiceOp::Call`]. It is a variant of its own, because older nodes would ignore
    /// further fields.
    #[doc(hidden)]
    CallWith {
        n: Option<u32>,
        w: Option<u32>,
        request_id: Option<u128>,
        is_sloppy: bool,
    },
}

/// Identifies a call whose repetitions must not be applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum CallId {
    /// A client's call. The ID is unique for its key.
    Request(u128),
    /// The delivery of a message.
    Message(Bytes),
}

/// The options of a call that need ring version 15.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[doc(hidden)]
pub struct CallExtras {
    pub id: Option<CallId>,
    /// Whether fallbacks stand in for the owners that are down.
    pub is_sloppy: bool,
    /// The HLC time of a timer's or message's entry, and otherwise 0. It changes when an operator
    /// retries the command, so that its earlier aborts no longer count.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &u64) -> bool {
    *number == 0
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

impl CallScope {
    /// Returns the scope that waits for a majority of `replicas`, and for no other owner.
    #[doc(hidden)]
    pub fn majority_of(replicas: u8) -> CallScope {
        CallScope {
            w: Some(majority(replicas)),
            ..CallScope::default()
        }
    }

    /// Returns whether one owner executes the call, and a majority of `replicas` stores its writes.
    #[doc(hidden)]
    pub fn has_majority(&self, replicas: u8) -> bool {
        self.each.is_none()
            && self.n.is_none_or(|n| n >= replicas)
            && self.w.is_none_or(|w| w >= majority(replicas))
    }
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
    /// Like [`VnodeRequest::Call`], with options that older nodes must not ignore.
    #[doc(hidden)]
    CallWith {
        key: Bytes,
        command: Bytes,
        scope: CallScope,
        extras: CallExtras,
    },
    /// Asks for the role of executor. [`Answer::Custom`] carries a [`ClaimReply`].
    #[doc(hidden)]
    Claim {
        rank: ClaimRank,
        /// The owners that the sender is about to skip, because it considers them down.
        skipped: Vec<NodeName>,
    },
    /// Asks the receiver to claim the role of executor, which the sender cannot fill. Has no reply.
    #[doc(hidden)]
    Nominate,
    /// Asks for the replica's [`StoredTotals`], which [`Answer::Custom`] carries.
    #[doc(hidden)]
    Totals,
    /// Has a fallback store entries, by store key, as hints for the owners.
    #[doc(hidden)]
    Hint(BTreeMap<Bytes, Bytes>),
    /// Has the receiver pass a request to the owner `to`, which the sender cannot reach, and pass
    /// the reply back. [`Answer::Busy`] means that it was not passed on.
    #[doc(hidden)]
    Relay {
        to: NodeName,
        request: Box<VnodeRequest>,
    },
    /// Like [`VnodeRequest::Claim`], for a `contender` whose claim another owner has relayed.
    #[doc(hidden)]
    RelayedClaim {
        contender: NodeName,
        rank: ClaimRank,
    },
    /// Asks what the receiver has of the partition. [`Answer::Custom`] carries a [`Custody`]. A node
    /// that does not run the service replies too.
    #[doc(hidden)]
    Custody,
    /// An operator's request. [`Answer::Custom`] carries an [`admin::AdminPage`].
    #[doc(hidden)]
    Admin(admin::AdminOp),
    /// Waits for the reply behind this ticket of a [`raft::ShardReply::Deferred`].
    #[doc(hidden)]
    AwaitReply(u128),
}

/// An owner's reply to [`VnodeRequest::Custody`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Custody {
    /// It runs the service, and has lost no write.
    Complete,
    /// It runs the service, and may lack writes.
    Incomplete,
    /// It does not run the service, but has entries from when it did.
    Retained,
    /// It does not run the service, and has no entries.
    Empty,
}

/// Of two owners that want the role of executor, the one of higher rank gets it. At equal rank, the
/// earlier one in the preference list does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[doc(hidden)]
pub enum ClaimRank {
    /// Its store rejects writes, and the other owners form a majority.
    Degraded,
    Normal,
    /// It is an executor with hints for the other. The partition would pause while that catches up.
    Ahead,
}

/// An owner's reply to [`VnodeRequest::Claim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum ClaimReply {
    Granted,
    /// It will grant the claim once its batches have ended.
    Resigning,
    /// It has or claims the role itself, and has priority.
    Denied,
    /// It considers the sender down.
    Suspected,
    /// It considers one of the skipped owners up.
    Disputed,
}

/// The totals of a replica, sent once all writes that they include are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct StoredTotals {
    /// The boot ID of the replica's node.
    pub boot: u64,
    /// The number of its writes that have failed in this boot.
    pub failed_writes: u64,
    /// `None` if they are not exact.
    pub totals: Option<Totals>,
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

    /// Returns whether `reply` comes from a node that does not know this kind of request.
    #[doc(hidden)]
    pub fn is_unknown(reply: &Answer) -> bool {
        matches!(reply, Answer::Failed { text, .. } if text == UNSUPPORTED || text == UNKNOWN_REQUEST)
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
