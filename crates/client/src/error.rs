//! Client errors, and how a caller should handle them.

use std::fmt;
use std::time::Duration;

use rkv_messages::request::{Remedy, RequestError};
use rkv_quorum::outcome::ReplicaResult;
use rkv_wire::transport::Peer;

/// The result of a client operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why an operation failed.
///
/// Use [`is_retryable`](Error::is_retryable) and [`was_maybe_applied`](Error::was_maybe_applied) to
/// decide how to react. They are never both true: after a write that may have been applied, read
/// the key before writing again.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Error {
    /// The request must be corrected: for example, an impossible quorum, an oversized key or value,
    /// or an unknown keyspace.
    Invalid {
        /// A machine-readable reason, such as `bad_quorum`.
        reason: String,
        /// A human-readable description.
        message: String,
    },
    /// No node was reachable. Nothing was applied.
    Unreachable(String),
    /// The nodes reject this client, for example because of a wrong secret or an incompatible
    /// version. Nothing was applied, and retrying does not help. A running client can
    /// [change its credentials](crate::Client::set_secret).
    TurnedAway(String),
    /// The service or Raft keyspace rejected the request with this message. Nothing was applied.
    Refused(String),
    /// No majority of a Raft keyspace's replicas was reached in time. Nothing was applied.
    NoLeader,
    /// A node rejected the request temporarily: it is overloaded or shutting down, or its ring is
    /// changing. Nothing was applied.
    Again {
        /// A machine-readable reason.
        reason: String,
        /// A human-readable description.
        message: String,
    },
    /// Fewer replicas replied than the quorum requires. `source()` downcasts to [`QuorumNotMet`].
    QuorumNotMet(Box<QuorumNotMet>),
    /// A write was sent, but its outcome is unknown: the connection was lost, the request timed
    /// out, or the reply could not be decoded.
    Unknown(String),
    /// The operation timed out. Nothing was applied.
    Timeout(Duration),
    /// A value is not of the requested type, or cannot be encoded.
    Value(String),
    /// A Redis command replied with an error.
    #[non_exhaustive]
    Redis {
        /// The first word of the reply, such as `ERR` or `WRONGTYPE`.
        code: String,
        /// The whole reply.
        message: String,
        /// Whether the command may have written something before it failed, as a script or a
        /// custom command can.
        maybe_applied: bool,
    },
    /// The lease of a [`Lock`](crate::Lock) has ended, so another caller may hold the lock.
    LockLost,
    /// The changes after a watch's token are no longer retained. Take a new token, reload the keys,
    /// and watch from that token. A token of another keyspace can also cause this error.
    Compacted(String),
    /// A node sent a reply that this client cannot interpret. Their versions may be too far apart.
    Protocol(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Invalid { message, .. }
            | Error::Again { message, .. }
            | Error::Redis { message, .. }
            | Error::Refused(message)
            | Error::Compacted(message) => f.write_str(message),
            Error::Unreachable(cause) => write!(f, "no node is reachable: {cause}"),
            Error::TurnedAway(cause) => write!(f, "connection rejected: {cause}"),
            Error::NoLeader => {
                f.write_str("no leader: a majority cannot be reached; nothing was applied")
            }
            Error::QuorumNotMet(details) => f.write_str(&details.message),
            Error::Unknown(cause) => write!(f, "{cause}; the write may have been applied"),
            Error::Timeout(timeout) => write!(f, "no reply within {} ms", timeout.as_millis()),
            Error::Value(cause) => write!(f, "value: {cause}"),
            Error::LockLost => f.write_str("the lease of the lock has ended"),
            Error::Protocol(cause) => write!(f, "unexpected reply: {cause}"),
        }
    }
}

// A derived implementation would return the `Box`, which does not downcast to its content.
impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::QuorumNotMet(details) => Some(details.as_ref()),
            _ => None,
        }
    }
}

/// Details of a request that did not reach its quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuorumNotMet {
    /// The error kind: `no_replicas`, `timeout`, `quorum_not_met` or `busy`.
    pub kind: String,
    /// A machine-readable reason.
    pub reason: String,
    /// A human-readable description.
    pub message: String,
    /// Whether a replica may have stored the write anyway.
    pub maybe_applied: bool,
    /// The result of each replica.
    pub result: Vec<ReplicaResult>,
}

/// Lists the result of each replica.
impl fmt::Display for QuorumNotMet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        let mut replicas = self.result.iter();
        replicas.try_for_each(|it| write!(f, "; {}: {:?}", it.node, it.result))
    }
}

impl std::error::Error for QuorumNotMet {}

impl Error {
    /// Returns whether the operation is known not to have been applied and may succeed if it is
    /// retried unchanged.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Unreachable(_) | Error::Again { .. } | Error::Timeout(_) | Error::NoLeader => {
                true
            }
            Error::QuorumNotMet(error) => !error.maybe_applied,
            _ => false,
        }
    }

    /// Returns whether a write may have been applied. `false` guarantees that it was not applied
    /// and never will be.
    pub fn was_maybe_applied(&self) -> bool {
        match self {
            Error::Unknown(_) => true,
            Error::Redis { maybe_applied, .. } => *maybe_applied,
            Error::QuorumNotMet(error) => error.maybe_applied,
            _ => false,
        }
    }

    /// Returns the result of each replica, or an empty slice if the error has no such results.
    pub fn replicas(&self) -> &[ReplicaResult] {
        match self {
            Error::QuorumNotMet(error) => &error.result,
            _ => &[],
        }
    }

    /// Adapts an error from interpreting a node's reply to a write. The node has not rejected the
    /// write, so the error must not promise that it was not applied.
    pub(crate) fn after_write(self) -> Error {
        Error::Unknown(format!("failed to decode the reply ({self})"))
    }

    /// Adapts the error of a write's last attempt, when an earlier one may have been applied.
    pub(crate) fn after_unanswered_attempt(self) -> Error {
        let text = self.to_string();
        let cause = text.trim_end_matches("; nothing was applied");
        Error::Unknown(format!(
            "an attempt got no reply, and the last failed ({cause})"
        ))
    }

    /// Returns whether this is an [`Error::Invalid`] with this reason.
    pub(crate) fn has_reason(&self, expected: &str) -> bool {
        matches!(self, Error::Invalid { reason, .. } if reason == expected)
    }

    /// Returns whether a node has rejected one of the client's own services or commands as unknown.
    pub(crate) fn is_from_older_node(&self) -> bool {
        match self {
            Error::Value(text) | Error::Refused(text) => text.starts_with("unknown command"),
            Error::Invalid { reason, message } if reason == "no_permission" => {
                message.contains("cannot be checked")
            }
            error => error.has_reason("no_such_service"),
        }
    }

    /// Replaces the error of a node that is too old for `feature` with one that says so.
    pub(crate) fn if_unsupported(self, feature: &str) -> Error {
        if !self.is_from_older_node() {
            return self;
        }
        let message = format!("a node runs a version that does not support {feature}; upgrade it");
        Error::invalid("unsupported", message)
    }

    /// Returns the error for a node that has rejected the client's credentials.
    pub(crate) fn rejected_by(peer: &Peer, cause: impl fmt::Display) -> Error {
        Error::TurnedAway(format!("{} at {}: {cause}", peer.name, peer.address))
    }

    pub(crate) fn invalid(reason: &str, message: impl Into<String>) -> Error {
        Error::Invalid {
            reason: reason.to_owned(),
            message: message.into(),
        }
    }
}

impl From<RequestError> for Error {
    fn from(refused: RequestError) -> Error {
        let (reason, message) = (refused.reason, refused.text);
        let is_quorum = matches!(
            refused.kind.as_str(),
            "no_replicas" | "timeout" | "quorum_not_met"
        );
        match refused.remedy {
            Remedy::Yours if reason == "refused_command" => {
                let text = message.strip_prefix("ERR ").unwrap_or(&message);
                Error::Refused(text.to_owned())
            }
            Remedy::Yours => Error::Invalid { reason, message },
            Remedy::Again if reason == "no_leader" => Error::NoLeader,
            Remedy::Again | Remedy::Unknown if is_quorum || !refused.replicas.is_empty() => {
                Error::QuorumNotMet(Box::new(QuorumNotMet {
                    kind: refused.kind,
                    reason,
                    message,
                    maybe_applied: refused.remedy == Remedy::Unknown,
                    result: refused.replicas.into_vec(),
                }))
            }
            Remedy::Again | Remedy::Elsewhere => Error::Again { reason, message },
            Remedy::Unknown => Error::Unknown(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_quorum::outcome::Replicas;

    use super::*;

    fn request_error(remedy: Remedy, kind: &str) -> Error {
        Error::from(RequestError {
            remedy,
            kind: kind.to_owned(),
            reason: "why".to_owned(),
            text: "words".to_owned(),
            replicas: Replicas::new(),
        })
    }

    fn classify(remedy: Remedy, kind: &str) -> (bool, bool) {
        let error = request_error(remedy, kind);
        (error.is_retryable(), error.was_maybe_applied())
    }

    #[test]
    fn source_of_a_quorum_failure_downcasts_to_its_details() {
        let error = request_error(Remedy::Again, "quorum_not_met");
        let source = std::error::Error::source(&error).unwrap();
        assert_eq!(source.downcast_ref::<QuorumNotMet>().unwrap().reason, "why");
    }

    #[test]
    fn unknown_outcome_does_not_claim_that_nothing_was_applied() {
        let text = Error::NoLeader.after_unanswered_attempt().to_string();
        assert!(text.contains("no leader"), "{text}");
        assert!(!text.contains("nothing was applied"), "{text}");
    }

    #[test]
    fn possibly_applied_errors_are_not_retryable() {
        for kind in ["timeout", "quorum_not_met", "busy", "internal", "new"] {
            assert_eq!(classify(Remedy::Unknown, kind), (false, true), "{kind}");
            assert_eq!(classify(Remedy::Again, kind), (true, false), "{kind}");
            assert_eq!(classify(Remedy::Elsewhere, kind), (true, false), "{kind}");
            assert_eq!(classify(Remedy::Yours, kind), (false, false), "{kind}");
        }
        assert!(Error::Unknown(String::new()).was_maybe_applied());
        assert!(!Error::TurnedAway(String::new()).is_retryable());
    }
}
