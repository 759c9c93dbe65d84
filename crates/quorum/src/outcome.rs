//! The result of a quorum request.

use std::fmt;

use rkv_ring::{NodeName, Partition};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::clock::Timestamp;
use crate::object::Object;
use crate::tally::Role;

#[doc(hidden)]
pub use crate::compat::outcome_names::*;

/// The replies received when a request was decided, one per replica position, in position order.
/// Stored inline for up to three.
pub type Replicas = SmallVec<[ReplicaResult; 3]>;

/// The `reason` of every successful outcome.
pub const FINISHED: &str = "finished";

/// The result for one replica position. A node that holds three positions yields three entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaResult {
    /// The node.
    pub node: NodeName,
    /// The partition.
    pub partition: Partition,
    /// The position in the preference list. For a fallback, the position that it substitutes for.
    pub replica: u8,
    /// Whether the node acted as an owner or a fallback.
    pub role: Role,
    /// The node's result.
    pub result: ReplicaStatus,
}

/// A summary of one replica's reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ReplicaStatus {
    /// For a put, the write was stored. For a get, the replica stores the returned version, which
    /// is a value or a collection (possibly expired).
    Ok,
    /// The replica stores nothing or a tombstone.
    NotFound,
    /// For a get, the replica's version is older than the returned one. For a put, the replica
    /// stores a version newer than the write.
    Stale,
    /// The replica did not reply in time.
    Timeout,
    /// The replica is overloaded.
    Busy,
    /// Any other failure, with a message.
    Error(String),
}

impl fmt::Display for ReplicaStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReplicaStatus::Ok => f.pad("ok"),
            ReplicaStatus::NotFound => f.pad("notfound"),
            ReplicaStatus::Stale => f.pad("stale"),
            ReplicaStatus::Timeout => f.pad("timeout"),
            ReplicaStatus::Busy => f.pad("busy"),
            ReplicaStatus::Error(text) => write!(f, "error: {text}"),
        }
    }
}

impl From<ReplicaStatus> for String {
    fn from(word: ReplicaStatus) -> String {
        word.to_string()
    }
}

impl From<String> for ReplicaStatus {
    fn from(text: String) -> ReplicaStatus {
        match text.as_str() {
            "ok" => ReplicaStatus::Ok,
            "notfound" => ReplicaStatus::NotFound,
            "stale" => ReplicaStatus::Stale,
            "timeout" => ReplicaStatus::Timeout,
            "busy" => ReplicaStatus::Busy,
            other => {
                ReplicaStatus::Error(other.strip_prefix("error: ").unwrap_or(other).to_owned())
            }
        }
    }
}

/// The result of an acknowledged put or delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutOutcome {
    /// Always [`FINISHED`].
    pub reason: &'static str,
    /// The write's timestamp. After a restamp it differs from the one first sent.
    pub stamp: Timestamp,
    /// The replies received: at least w and at most n.
    pub replicas: Replicas,
}

/// The result of a get that reached its quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetOutcome {
    /// Always [`FINISHED`].
    pub reason: &'static str,
    /// The merge of all replies, or `None` if no replica returned an object. It may be a tombstone
    /// or an expired value.
    pub object: Option<Object>,
    /// The replies received: at least r and at most n.
    pub replicas: Replicas,
}

/// The reason why a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// Too few owners and fallbacks are up for the quorum. Nothing was sent.
    NoReplicas,
    /// Like `NoReplicas`, and fewer than a majority of the n positions are up. Nothing was sent.
    NoQuorum,
    /// The deadline passed before enough replicas replied.
    Timeout,
    /// Too many replicas failed for the quorum to be reached.
    QuorumNotMet,
    /// The deadline passed, and all remaining replicas were overloaded.
    Busy,
}

impl ErrorKind {
    /// Returns the error kind used in JSON documents. `NoQuorum` is reported as `no_replicas`;
    /// [`ErrorKind::reason`] distinguishes the two.
    pub fn as_str(self) -> &'static str {
        match self {
            ErrorKind::NoReplicas | ErrorKind::NoQuorum => "no_replicas",
            ErrorKind::Timeout => "timeout",
            ErrorKind::QuorumNotMet => "quorum_not_met",
            ErrorKind::Busy => "busy",
        }
    }

    /// Returns the machine-readable reason.
    pub fn reason(self) -> &'static str {
        match self {
            ErrorKind::NoReplicas => "too_few_nodes",
            ErrorKind::NoQuorum => "no_quorum",
            ErrorKind::Timeout => "timeout",
            ErrorKind::QuorumNotMet => "too_many_failures",
            ErrorKind::Busy => "busy",
        }
    }
}

/// The error of a request that did not reach its quorum. It displays as a Redis error: the code,
/// followed by the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} {message}", self.code())]
pub struct QuorumError {
    /// The reason for the failure.
    pub kind: ErrorKind,
    /// The required number of positions, owner positions or distinct nodes, whichever fell short
    /// first.
    pub needed: usize,
    /// How many of those replied successfully.
    pub got: usize,
    /// Whether a replica may store the write. `false` guarantees that it is on no disk and in no
    /// message.
    pub maybe_applied: bool,
    /// The state of each position that was contacted or known to be down.
    pub replicas: Replicas,
    /// A human-readable description.
    pub message: String,
}

impl QuorumError {
    /// Returns the Redis error code, which tells the client how to react.
    pub fn code(&self) -> &'static str {
        match self.kind {
            _ if self.maybe_applied => "UNKNOWN",
            ErrorKind::NoReplicas => "NOREPLICAS",
            ErrorKind::NoQuorum => "CLUSTERDOWN",
            ErrorKind::Timeout | ErrorKind::QuorumNotMet => "TRYAGAIN",
            ErrorKind::Busy => "BUSY",
        }
    }

    /// Appends the failure messages of the replicas.
    pub(crate) fn because(mut self, reasons: Vec<String>) -> QuorumError {
        for reason in reasons {
            self.message.push_str("; ");
            self.message.push_str(&reason);
        }
        self
    }

    /// Creates the error of a put. `counted` is the number of replies received and required.
    pub fn of_put(kind: ErrorKind, counted: (usize, usize), maybe_applied: bool) -> QuorumError {
        QuorumError::new(kind, true, counted, maybe_applied, Replicas::new())
    }

    /// Creates the error of a get. `counted` is the number of replies received and required.
    pub fn of_get(kind: ErrorKind, counted: (usize, usize)) -> QuorumError {
        QuorumError::new(kind, false, counted, false, Replicas::new())
    }

    /// Creates the error of a put (if `write` is set) or a get, and formats its message.
    pub(crate) fn new(
        kind: ErrorKind,
        write: bool,
        (got, needed): (usize, usize),
        maybe_applied: bool,
        replicas: Replicas,
    ) -> QuorumError {
        let counted = match kind {
            ErrorKind::Busy if maybe_applied => {
                format!("{got} of {needed} answered, and others are overloaded")
            }
            _ => format!("{got} of {needed} answered"),
        };
        let reachable =
            || format!("{got} of {needed} required replicas can be reached; nothing was sent");
        let message = match kind {
            _ if maybe_applied => format!("{counted}; the write may have been applied"),
            ErrorKind::NoReplicas => reachable(),
            ErrorKind::NoQuorum => format!("no quorum: {}", reachable()),
            _ if write => format!("{counted}; the write was not applied"),
            _ => counted,
        };
        QuorumError {
            kind,
            needed,
            got,
            maybe_applied,
            replicas,
            message,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Verifies that a write that may have been applied never gets a code that clients retry.
    #[test]
    fn errors_start_with_redis_code() {
        let text = |kind, write, maybe| {
            QuorumError::new(kind, write, (1, 2), maybe, Replicas::new()).to_string()
        };
        let unknown = "UNKNOWN 1 of 2 answered; the write may have been applied";
        assert_eq!(text(ErrorKind::Timeout, true, true), unknown);
        assert_eq!(
            text(ErrorKind::Busy, true, true),
            "UNKNOWN 1 of 2 answered, and others are overloaded; the write may have been applied"
        );
        let not = "1 of 2 answered; the write was not applied";
        assert_eq!(
            text(ErrorKind::QuorumNotMet, true, false),
            format!("TRYAGAIN {not}")
        );
        assert_eq!(text(ErrorKind::Busy, true, false), format!("BUSY {not}"));
        assert_eq!(
            text(ErrorKind::Timeout, false, false),
            "TRYAGAIN 1 of 2 answered"
        );
        let reach = "1 of 2 required replicas can be reached; nothing was sent";
        assert_eq!(
            text(ErrorKind::NoReplicas, true, false),
            format!("NOREPLICAS {reach}")
        );
        let down = format!("CLUSTERDOWN no quorum: {reach}");
        assert_eq!(text(ErrorKind::NoQuorum, false, false), down);
    }

    #[test]
    fn result_word_round_trips_through_string() {
        let failed = ReplicaStatus::Error("disk full".to_owned());
        assert_eq!(failed.to_string(), "error: disk full");
        let others = [
            ReplicaStatus::Ok,
            ReplicaStatus::NotFound,
            ReplicaStatus::Stale,
            ReplicaStatus::Timeout,
        ];
        for word in others.into_iter().chain([ReplicaStatus::Busy, failed]) {
            assert_eq!(ReplicaStatus::from(String::from(word.clone())), word);
        }
    }
}
