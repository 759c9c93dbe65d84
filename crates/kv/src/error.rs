//! The errors of a request, grouped by what the caller can do.

use rkv_messages::alarm::apart;
use rkv_quorum::outcome::{ErrorKind, QuorumError, Replicas};
use rkv_quorum::policy::PolicyError;

use crate::limits::MAX_SIBLINGS;

/// The reason why a request failed. Each variant belongs to one of three classes:
///
/// - *Usage*: the caller must change the request.
/// - *Retryable*: the same request may be sent again.
/// - *Unknown*: the request may have been applied.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// Usage: an invalid quorum parameter or timeout.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// Usage: the key is too long, or is empty in a service call.
    #[error("a key has {} {most} bytes (limits.key_bytes), not {length}", if *.length == 0 { "from 1 to" } else { "at most" })]
    Key {
        /// The key's length in bytes.
        length: usize,
        /// The maximum length in bytes.
        most: usize,
    },
    /// Usage: the value is too large.
    #[error("a value has at most {most} bytes (limits.value_bytes), not {length}")]
    Value {
        /// The value's length in bytes.
        length: usize,
        /// The maximum length in bytes.
        most: usize,
    },
    /// Usage: the collection is too large for a single reply.
    #[error(
        "the collection has at least {length} bytes, but a reply is limited to {most} \
         (limits.value_bytes); read it in pages with HSCAN, SSCAN or ZSCAN"
    )]
    Collection {
        /// A lower bound on the collection's size in bytes.
        length: usize,
        /// The maximum reply size in bytes.
        most: usize,
    },
    /// Retryable once all members run a version that supports collections.
    #[error(
        "hashes, sets and sorted sets cannot be written in this keyspace yet: {why}. Use SELECT 1 \
         for a keyspace that supports them"
    )]
    NoCollections {
        /// The reason why collections could not be enabled.
        why: String,
    },
    /// Usage: counters are not enabled in this keyspace.
    #[error(
        "concurrent increments would be lost in keyspace '{0}'; use SELECT 1 for a Raft \
         keyspace, or enable counters with `rkv keyspace set {0} counters=true`"
    )]
    NotCounted(String),
    /// Usage: the key has too many siblings.
    #[error(
        "this key has reached the limit of {MAX_SIBLINGS} siblings; read them, then write one \
         value with the returned context"
    )]
    Siblings,
    /// Usage: the keyspace does not exist.
    #[error("there is no keyspace '{0}': `rkv keyspace list` has them all")]
    Keyspace(String),
    /// Retryable later or on another node: this node is joining another cluster.
    #[error(
        "this node is joining another cluster and rejects writes to keyspace '{0}' until the join \
         is committed, or cancelled with `rkv cluster clear`"
    )]
    Joins(String),
    /// Retryable later or on another node: this node has no data and has not joined its cluster
    /// yet, or its ring conflicts with the cluster's.
    #[error(
        "this node is joining a cluster or has none yet, or its ring conflicts with the cluster's; \
         use another node. `rkv status` shows the cause: `rkv cluster join` and `rkv cluster \
         commit` add a node to a cluster, and `rkv cluster bootstrap` makes a new one serve alone; \
         never bootstrap a member that has lost its data"
    )]
    AwaitsJoin,
    /// Usage: writes must go to the primary cluster.
    #[error("this cluster is a read-only standby; write to its primary")]
    ReadOnly,
    /// Usage: only the primary cluster has this keyspace's data.
    #[error("this cluster is a standby, and keyspace '{0}' is not mirrored; use the primary")]
    NotMirrored(String),
    /// Retryable on another node: this node is no longer a full member.
    #[error("this node is no longer a member of its cluster; use another node")]
    NotServing,
    /// Retryable on another node: this node's clock has drifted too far.
    #[error(
        "this node's clock is {} its peers', which exceeds clock.max_drift_ms; use another node, \
         or correct the clock",
        apart(median_ms.saturating_neg())
    )]
    Drift {
        /// How far the peers' clocks are ahead of this node's.
        median_ms: i64,
    },
    /// Retryable: nothing was flushed.
    #[error("nothing was flushed: {why}; retry when the members are reachable")]
    NotFlushed {
        /// The cause.
        why: String,
    },
    /// Unknown: the flush has not reached all members, or may still be committed.
    #[error("the flush may have been applied: {why}")]
    MaybeFlushed {
        /// The step that could not be confirmed.
        why: String,
    },
    /// Retryable: the keys could not be listed.
    #[error("failed to list the keys: {why}; try again")]
    NotListed {
        /// The cause.
        why: String,
    },
    /// Retryable: no replica of some partition has all its keys and has counted them.
    #[error("the keys are still being counted after a restart or a loss of data; try again")]
    Counting,
    /// Retryable or unknown; see [`QuorumError`].
    #[error(transparent)]
    Quorum(Box<QuorumError>),
    /// Retryable: this standby has no complete copy of the keyspace yet.
    #[error("this standby is still copying the keyspace from the primary; try again")]
    Copying,
    /// Retryable once the keyspace has been looked up again by its name.
    #[error("the keyspace was replaced or dropped during the request; try again")]
    Replaced,
}

impl From<QuorumError> for KvError {
    fn from(error: QuorumError) -> KvError {
        KvError::Quorum(Box::new(error))
    }
}

impl KvError {
    /// Returns the error kind used in JSON documents.
    pub fn kind(&self) -> &'static str {
        match self {
            KvError::Policy(_) | KvError::Key { .. } | KvError::Value { .. } => "usage",
            KvError::Collection { .. } => "usage",
            KvError::NoCollections { .. } | KvError::NotMirrored(_) => "refused",
            KvError::Keyspace(_) | KvError::NotCounted(_) | KvError::Siblings => "usage",
            KvError::NotServing | KvError::Drift { .. } | KvError::Joins(_) => "refused",
            KvError::AwaitsJoin | KvError::Counting | KvError::Copying | KvError::ReadOnly => {
                "refused"
            }
            KvError::NotFlushed { .. } | KvError::NotListed { .. } | KvError::Replaced => "refused",
            KvError::MaybeFlushed { .. } => "timeout",
            KvError::Quorum(error) => error.kind.as_str(),
        }
    }

    /// Returns the machine-readable reason.
    pub fn reason(&self) -> &'static str {
        match self {
            KvError::Policy(_) => "bad_quorum",
            KvError::Key { .. } => "bad_key",
            KvError::Value { .. } | KvError::Collection { .. } => "value_too_large",
            KvError::NoCollections { .. } => "no_collections",
            KvError::NotCounted(_) => "not_counted",
            KvError::Siblings => "too_many_siblings",
            KvError::Keyspace(_) => "no_such_keyspace",
            KvError::ReadOnly => "read_only",
            KvError::NotMirrored(_) => "not_mirrored",
            KvError::NotServing => "not_member",
            KvError::Joins(_) | KvError::AwaitsJoin => "joining",
            KvError::Drift { .. } => "clock_drift",
            KvError::NotFlushed { .. } => "not_flushed",
            KvError::MaybeFlushed { .. } => "maybe_flushed",
            KvError::NotListed { .. } => "not_listed",
            KvError::Counting => "counting",
            KvError::Copying => "loading",
            KvError::Replaced => "keyspace_replaced",
            KvError::Quorum(error) => error.kind.reason(),
        }
    }

    /// Returns whether the write may have been applied despite the error.
    pub fn was_maybe_applied(&self) -> bool {
        match self {
            KvError::Quorum(error) => error.maybe_applied,
            KvError::MaybeFlushed { .. } => true,
            _ => false,
        }
    }

    /// Converts the error of one step of a write into "may have been applied", because other steps
    /// have or may have taken effect. The message keeps the cause.
    #[doc(hidden)]
    pub fn partially_applied(self) -> KvError {
        let (kind, counted, replicas, cause) = match self {
            error if error.was_maybe_applied() => return error,
            KvError::Quorum(error) => {
                let error = *error;
                // The first two clauses are the count and the claim that nothing was written.
                let cause = error.message.splitn(3, "; ").nth(2).map(str::to_owned);
                (error.kind, (error.got, error.needed), error.replicas, cause)
            }
            error => (
                ErrorKind::Timeout,
                (0, 1),
                Replicas::new(),
                Some(error.to_string()),
            ),
        };
        let mut error = QuorumError::of_put(kind, counted, true);
        error.replicas = replicas;
        error.message.push_str(" in part");
        error
            .message
            .extend(cause.map(|cause| format!("; {cause}")));
        error.into()
    }

    /// Returns the status of each replica that was queried.
    pub fn replicas(&self) -> Replicas {
        match self {
            KvError::Quorum(error) => error.replicas.clone(),
            _ => Replicas::new(),
        }
    }

    /// Returns the Redis error text. Its leading code tells the client how to react.
    pub fn redis_text(&self) -> String {
        match self {
            KvError::Quorum(error) if is_store_full(error) => format!("OOM {}", error.message),
            KvError::Quorum(error) => error.to_string(),
            KvError::ReadOnly => format!("READONLY {self}"),
            KvError::NotServing => format!("CLUSTERDOWN {self}"),
            KvError::AwaitsJoin | KvError::Counting | KvError::Copying => format!("LOADING {self}"),
            KvError::Drift { .. }
            | KvError::NotFlushed { .. }
            | KvError::NotListed { .. }
            | KvError::Replaced
            | KvError::Joins(_) => format!("TRYAGAIN {self}"),
            KvError::MaybeFlushed { .. } => format!("UNKNOWN {self}"),
            other => format!("ERR {other}"),
        }
    }

    /// Returns whether the quorum request timed out.
    pub fn is_timeout(&self) -> bool {
        matches!(self, KvError::Quorum(error) if error.kind == ErrorKind::Timeout)
    }
}

/// Returns whether a write was not applied because a replica's store is full. Replicas send their
/// errors as text.
fn is_store_full(error: &QuorumError) -> bool {
    let reports = |cause| error.message.contains(cause);
    error.kind == ErrorKind::QuorumNotMet
        && !error.maybe_applied
        && (reports("the disk is full") || reports("memory is full"))
}

#[cfg(test)]
mod tests {
    use rkv_storage::Error;

    use super::*;

    #[test]
    fn full_store_is_reported_as_oom() {
        let code = |cause: Error, maybe_applied| {
            let mut error = QuorumError::of_put(ErrorKind::QuorumNotMet, (0, 2), maybe_applied);
            error.message += &format!("; node1, node2: {cause}");
            let text = KvError::from(error).redis_text();
            text.split(' ').next().unwrap().to_owned()
        };
        assert_eq!(code(Error::Full, false), "OOM");
        assert_eq!(code(Error::MemoryFull { most: 1 }, false), "OOM");
        assert_eq!(code(Error::Full, true), "UNKNOWN");
        assert_eq!(code(Error::Closed, false), "TRYAGAIN");
    }
}
