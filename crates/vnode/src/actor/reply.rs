//! Builds the replies to commands and to the messages of peers.

use rkv_messages::message::{Answer, Message, RequestId};
use rkv_ring::NodeName;
use rkv_storage::Error;

use crate::effect::{Effect, ReplyTo};
pub(super) use crate::effect::{rejected, send_reply};

/// A reply to send once its write has completed.
pub(super) struct PendingReply {
    pub(super) to: ReplyTo,
    pub(super) reply: Answer,
    /// The request's deadline.
    pub(super) until_ms: u64,
}

impl PendingReply {
    pub(super) fn stored(to: ReplyTo, until_ms: u64) -> PendingReply {
        let reply = Answer::Stored;
        PendingReply {
            to,
            reply,
            until_ms,
        }
    }
}

/// Returns the reply to a peer's entries, of which `changed` have changed this replica.
pub(super) fn filled(to: NodeName, id: RequestId, changed: u32, answer: Answer) -> Effect {
    Effect::send(
        to,
        Message::Filled {
            id,
            changed,
            answer,
        },
    )
}

pub(super) fn bad_key() -> Answer {
    rejected("the key does not belong to this partition")
}

pub(super) fn failed(error: &Error) -> Answer {
    if matches!(error, Error::Busy) {
        return Answer::Busy;
    }
    Answer::Failed {
        text: error.to_string(),
        maybe_applied: error.is_maybe_applied(),
    }
}

/// Returns the error reply for a write that failed locally but was also sent to other nodes.
pub(super) fn failed_here(error: &Error) -> Answer {
    Answer::Failed {
        text: error.to_string(),
        maybe_applied: true,
    }
}
