//! Builds the replies to Rust clients that several kinds of request share.

use bytes::Bytes;
use rkv_groups::Failure;
use rkv_kv::{KvError, NodeCore};
use rkv_messages::request::{Remedy, Reply, RequestError};
use rkv_messages::session::NO_SESSION;
use rkv_quorum::outcome::Replicas;
use rkv_ring::{NodeName, Partition, Slot};

/// A callback that receives the reply and its value.
pub(crate) type Done = Box<dyn FnOnce(Reply, Bytes) + Send>;

/// The reply to a request that was not executed.
pub(crate) type Rejection = Box<Reply>;

/// The message of a node that is shutting down.
pub(crate) const DRAINING: &str = "this node is shutting down; use another node";

/// Builds the reply to a call that `node` has executed. The result travels in the body.
pub(crate) fn executed_by(node: NodeName, partition: Partition) -> Reply {
    Reply::Custom {
        node,
        partition,
        answer: Bytes::new(),
    }
}

/// Builds the reply of a reserved service that this node has executed itself.
pub(crate) fn executed_here(node_core: &NodeCore) -> Reply {
    executed_by(
        node_core.me().clone(),
        node_core.view().ring().partition_of(Slot(0)),
    )
}

/// Builds an error without replica details.
pub(crate) fn request_error(
    remedy: Remedy,
    kind: &str,
    reason: &str,
    text: impl Into<String>,
) -> Box<RequestError> {
    Box::new(RequestError {
        remedy,
        kind: kind.to_owned(),
        reason: reason.to_owned(),
        text: text.into(),
        replicas: Replicas::new(),
    })
}

/// Builds an error reply without replica details.
pub(crate) fn error(remedy: Remedy, kind: &str, reason: &str, text: impl Into<String>) -> Reply {
    Reply::Refused(request_error(remedy, kind, reason, text))
}

/// Builds the reply to an invalid request, which no retry can fix.
pub(crate) fn usage(reason: &str, text: impl Into<String>) -> Reply {
    error(Remedy::Yours, "usage", reason, text)
}

/// Builds the reply of a handler of gets, puts and deletes to any other request.
pub(crate) fn not_a_value_request() -> Reply {
    usage("bad_command", "expected a get, put or delete request")
}

/// Builds the reply to a request that the client's permissions do not allow.
pub(crate) fn no_permission(text: String) -> Reply {
    error(Remedy::Yours, "refused", "no_permission", text)
}

/// Builds the reply of a node that is shutting down.
pub(crate) fn draining() -> Reply {
    error(Remedy::Elsewhere, "refused", "draining", DRAINING)
}

/// Builds the reply to a request for a state machine that only other members run.
pub(crate) fn machine_runs_elsewhere(machine: &str) -> Reply {
    let text = format!("this node does not run the machine {machine}; another member does");
    error(Remedy::Again, "refused", "no_such_machine", text)
}

/// Converts a store error into a reply.
pub(crate) fn from_kv_error(error: &KvError) -> Reply {
    let remedy = match error {
        error if error.was_maybe_applied() => Remedy::Unknown,
        KvError::NotServing | KvError::Drift { .. } | KvError::Joins(_) => Remedy::Elsewhere,
        KvError::AwaitsJoin => Remedy::Elsewhere,
        KvError::Quorum(_) | KvError::Copying | KvError::Replaced => Remedy::Again,
        _ => Remedy::Yours,
    };
    let text = match error {
        KvError::Quorum(error) => error.message.clone(),
        error => error.to_string(),
    };
    Reply::Refused(Box::new(RequestError {
        remedy,
        kind: error.kind().to_owned(),
        reason: error.reason().to_owned(),
        text,
        replicas: error.replicas(),
    }))
}

/// Converts the failure of a Raft call into a reply.
pub(crate) fn from_raft_failure(failure: Failure) -> Reply {
    match failure {
        Failure::NoLeader => {
            let text = "no majority of the keyspace's replicas was reached in time, or its leader is \
                 overloaded; nothing was applied";
            error(Remedy::Again, "refused", "no_leader", text)
        }
        Failure::Unknown => {
            let text = "timed out waiting for the reply";
            error(Remedy::Unknown, "internal", "no_answer", text)
        }
        Failure::Refused(text) if text.starts_with("OOM ") => {
            error(Remedy::Again, "refused", "store_full", text)
        }
        Failure::Refused(text) if text.starts_with(rkv_groups::NO_SESSION_CODE) => {
            error(Remedy::Yours, "refused", NO_SESSION, text)
        }
        Failure::Refused(text) => error(Remedy::Yours, "refused", "refused_command", text),
    }
}
