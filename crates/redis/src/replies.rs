//! Carries results back to a connection, and sends them as replies in request order.
//!
//! ```text
//! operation -> inbox -> queue -> output -> socket
//! ```

pub(crate) mod inbox;
pub(crate) mod list;
pub(crate) mod output;
pub(crate) mod queue;

use bytes::Bytes;
use rkv_groups::Failure;
use rkv_kv::KvError;
use rkv_resp::Reply;

/// Marks an unknown outcome, and is never sent to a client. See [`is_unknown_outcome`].
pub(crate) const UNKNOWN_OUTCOME: &str =
    "UNKNOWN the request timed out; the command may have been applied";

/// Returns whether `reply` marks a command with an unknown outcome, in which case the connection
/// must close. In Redis an outcome is unknown only if the connection breaks, and clients handle
/// only that case: a Celery worker, for example, exits on any error reply.
pub(crate) fn is_unknown_outcome(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text == UNKNOWN_OUTCOME)
}

/// Returns the error text for a failure.
pub(crate) fn text_of(failure: &Failure) -> String {
    match failure {
        Failure::NoLeader => {
            // Redis clients treat LOADING as temporary and may retry.
            "LOADING no majority of the keyspace's replicas was reached in time, or its leader is \
             overloaded; nothing was applied"
        }
        Failure::Unknown => UNKNOWN_OUTCOME,
        Failure::Refused(text) => text,
    }
    .to_owned()
}

/// Converts the encoded reply to one command.
pub(crate) fn command_reply(reply: Bytes) -> Reply {
    if reply.first() != Some(&b'-') {
        return Reply::Written(reply);
    }
    // Decode errors so that they can be counted by their code.
    let text = String::from_utf8_lossy(&reply[1..]);
    Reply::error(text.trim_end_matches("\r\n").to_owned())
}

pub(crate) fn failed(error: &KvError) -> Reply {
    Reply::error(error.redis_text())
}
