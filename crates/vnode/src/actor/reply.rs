//! Builds the replies to commands and to the messages of peers.

use bytes::Bytes;
use rkv_messages::message::{Answer, Message, RequestId, SessionId, Totals, VnodeId};
use rkv_ring::NodeName;
use rkv_storage::Error;

use crate::effect::{Effect, ReplyTo};

/// A reply to send once its write has completed.
pub(super) struct PendingReply {
    pub(super) to: ReplyTo,
    pub(super) reply: Answer,
    /// The request's deadline.
    pub(super) until_ms: u64,
    /// The number of the replication that must also complete, if any.
    pub(super) replication: Option<u64>,
}

impl PendingReply {
    pub(super) fn stored(to: ReplyTo, until_ms: u64) -> PendingReply {
        let reply = Answer::Stored;
        PendingReply {
            to,
            reply,
            until_ms,
            replication: None,
        }
    }
}

pub(super) fn send_reply(to: ReplyTo, reply: Answer, effects: &mut Vec<Effect>) {
    let body = Bytes::new();
    effects.push(Effect::Answer {
        to,
        answer: reply,
        body,
    });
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

/// Returns the reply to a request to open a handoff session: the totals of the data that the target
/// has kept, or its reason for rejecting the session. `full` marks that reason as a transfer limit.
pub(super) fn session_opened(
    vnode_id: VnodeId,
    to: NodeName,
    session: SessionId,
    result: Result<Option<Totals>, String>,
    full: bool,
) -> Effect {
    let (kept, refused) = match result {
        Ok(kept) => (kept, None),
        Err(reason) => (None, Some(reason)),
    };
    Effect::send(
        to,
        Message::HandoffOpened {
            copy: vnode_id,
            session,
            kept,
            refused,
            full,
        },
    )
}

/// Returns the reply to the mark that follows `forwards` forwarded writes.
pub(super) fn session_marked(
    vnode_id: VnodeId,
    to: NodeName,
    session: SessionId,
    forwards: u64,
    equal: bool,
) -> Effect {
    Effect::send(
        to,
        Message::HandoffMarked {
            copy: vnode_id,
            session,
            forwards,
            equal,
        },
    )
}

/// Returns the message that aborts a handoff session.
pub(super) fn session_broken(
    vnode_id: VnodeId,
    to: NodeName,
    session: SessionId,
    reason: impl Into<String>,
) -> Effect {
    Effect::send(
        to,
        Message::HandoffBroken {
            copy: vnode_id,
            session,
            reason: reason.into(),
        },
    )
}

pub(super) fn bad_key() -> Answer {
    rejected("the key does not belong to this partition")
}

/// Returns the error reply for a command of which nothing was applied.
pub(super) fn rejected(text: impl Into<String>) -> Answer {
    Answer::Failed {
        text: text.into(),
        maybe_applied: false,
    }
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
