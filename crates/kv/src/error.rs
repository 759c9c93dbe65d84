//! The errors of a request, grouped by what the caller can do.

use rkv_messages::trouble::apart;
use rkv_quorum::outcome::{ErrorKind, QuorumError, Replicas};
use rkv_quorum::policy::PolicyError;

use crate::parts::MOST_SIBLINGS;

/// Why a request came to nothing, named by remedy: *yours* is to be changed, *again* may be tried again as it is, and
/// *unknown* may have been applied.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// Yours: a number that no request can have.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// Yours: the key is too long, or empty where a service is asked.
    #[error("a key has {} {most} bytes (limits.key_bytes), not {length}", if *.length == 0 { "from 1 to" } else { "at most" })]
    Key {
        /// Its length.
        length: usize,
        /// The most.
        most: usize,
    },
    /// Yours: the value is too large.
    #[error("a value has at most {most} bytes (limits.value_bytes), not {length}")]
    Value {
        /// Its length.
        length: usize,
        /// The most.
        most: usize,
    },
    /// Yours: all of a collection is too much at once.
    #[error(
        "all of this takes {length} bytes or more, and a reply at most {most} (limits.value_bytes): HSCAN, SSCAN and ZSCAN return it in pages"
    )]
    Collection {
        /// What it takes.
        length: usize,
        /// The most.
        most: usize,
    },
    /// Again, when all members run a version that has them.
    #[error(
        "hashes, sets and sorted sets cannot be written here yet: {why}. SELECT 1 chooses a keyspace that has them"
    )]
    NoCollections {
        /// Why not.
        why: String,
    },
    /// Yours: numbers do not merge in this keyspace.
    #[error(
        "counts would be lost in keyspace '{0}': SELECT 1 chooses one that loses none, and `rkv keyspace set {0} counters=true` lets them merge here"
    )]
    NotCounted(String),
    /// Yours: too many values lie side by side.
    #[error(
        "this key has {MOST_SIBLINGS} values that were written side by side: read them all, and write one with the context that came with them"
    )]
    Siblings,
    /// Yours: no such keyspace.
    #[error("there is no keyspace '{0}': `rkv keyspace list` has them all")]
    Keyspace(String),
    /// Again, elsewhere or later: this node is on its way into another cluster.
    #[error(
        "this node is joining another cluster and takes no writes to keyspace '{0}' until it is a member there or `rkv cluster clear` \
         lets it stay"
    )]
    Joins(String),
    /// Again, elsewhere or later: this node has no data and is not a member of its cluster yet.
    #[error(
        "this node is joining a cluster and has none of its data yet; use another node, or complete the join with `rkv cluster commit` on a member"
    )]
    AwaitsJoin,
    /// Again, elsewhere: this node is no full member any more.
    #[error("this node is no longer a member of its cluster; ask another")]
    NotServing,
    /// Again, elsewhere: this node's clock is off.
    #[error(
        "this node's clock is {} its peers', which is more than clock.max_drift_ms; ask another node, or set this one's clock",
        apart(median_ms.saturating_neg())
    )]
    Drift {
        /// How far the peers' clocks are ahead of this node's.
        median_ms: i64,
    },
    /// Again: nothing was flushed.
    #[error("nothing was flushed: {why}; try again when the members answer")]
    NotFlushed {
        /// Why not.
        why: String,
    },
    /// Unknown: the flush is on its way and not everywhere, or may still be decided.
    #[error("the flush may have been applied: {why}")]
    MaybeFlushed {
        /// What is not known.
        why: String,
    },
    /// Again: the keys could not be listed.
    #[error("the keys cannot be listed now: {why}; try again")]
    NotListed {
        /// Why not.
        why: String,
    },
    /// See [`QuorumError`]: again, or unknown.
    #[error(transparent)]
    Quorum(Box<QuorumError>),
}

impl From<QuorumError> for KvError {
    fn from(error: QuorumError) -> KvError {
        KvError::Quorum(Box::new(error))
    }
}

impl KvError {
    /// The kind as documents name it.
    pub fn kind(&self) -> &'static str {
        match self {
            KvError::Policy(_) | KvError::Key { .. } | KvError::Value { .. } => "usage",
            KvError::Collection { .. } => "usage",
            KvError::NoCollections { .. } => "refused",
            KvError::Keyspace(_) | KvError::NotCounted(_) | KvError::Siblings => "usage",
            KvError::NotServing | KvError::Drift { .. } | KvError::Joins(_) => "refused",
            KvError::AwaitsJoin => "refused",
            KvError::NotFlushed { .. } | KvError::NotListed { .. } => "refused",
            KvError::MaybeFlushed { .. } => "timeout",
            KvError::Quorum(error) => error.kind.as_str(),
        }
    }

    /// A word for why.
    pub fn reason(&self) -> &'static str {
        match self {
            KvError::Policy(_) => "bad_quorum",
            KvError::Key { .. } => "bad_key",
            KvError::Value { .. } | KvError::Collection { .. } => "value_too_large",
            KvError::NoCollections { .. } => "no_collections",
            KvError::NotCounted(_) => "not_counted",
            KvError::Siblings => "too_many_siblings",
            KvError::Keyspace(_) => "no_such_keyspace",
            KvError::NotServing => "not_member",
            KvError::Joins(_) | KvError::AwaitsJoin => "joining",
            KvError::Drift { .. } => "clock_drift",
            KvError::NotFlushed { .. } => "not_flushed",
            KvError::MaybeFlushed { .. } => "maybe_flushed",
            KvError::NotListed { .. } => "not_listed",
            KvError::Quorum(error) => error.kind.reason(),
        }
    }

    /// Whether a write may have been applied all the same.
    pub fn was_maybe_applied(&self) -> bool {
        match self {
            KvError::Quorum(error) => error.maybe_applied,
            KvError::MaybeFlushed { .. } => true,
            _ => false,
        }
    }

    /// How each replica that was asked stood.
    pub fn replicas(&self) -> Replicas {
        match self {
            KvError::Quorum(error) => error.replicas.clone(),
            _ => Replicas::new(),
        }
    }

    /// What a Redis client is told: the remedy first.
    pub fn redis_text(&self) -> String {
        match self {
            KvError::Quorum(error) if is_store_full(error) => format!("OOM {}", error.message),
            KvError::Quorum(error) => error.to_string(),
            KvError::NotServing => format!("CLUSTERDOWN {self}"),
            KvError::AwaitsJoin => format!("LOADING {self}"),
            KvError::Drift { .. }
            | KvError::NotFlushed { .. }
            | KvError::NotListed { .. }
            | KvError::Joins(_) => format!("TRYAGAIN {self}"),
            KvError::MaybeFlushed { .. } => format!("UNKNOWN {self}"),
            other => format!("ERR {other}"),
        }
    }

    /// Whether the deadline came first.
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
