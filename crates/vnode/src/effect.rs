//! The output of a replica's state machines.

use bytes::Bytes;
use rkv_messages::message::{Answer, Message, RequestId};
use rkv_ring::NodeName;
use rkv_storage::Batch;

use crate::reply::ReplyTo;
use crate::service::work::Work;

/// An action for the host to execute. Effects are executed in order.
pub enum Effect {
    /// Apply a batch, then deliver `Event::Landed`. An empty batch completes after all earlier
    /// ones.
    Write {
        /// Identifies the write in its completion event.
        token: u64,
        /// The changes to apply.
        batch: Batch,
        /// Whether the write must be synced to disk before it completes.
        sync: bool,
    },
    /// Delete a key range, then deliver `Event::Landed`. No actor emits this.
    #[doc(hidden)]
    #[deprecated(note = "a replica is deleted in pages, by ordinary writes")]
    Drop {
        /// Identifies the deletion in its completion event.
        token: u64,
        /// The first key of the range.
        start: Bytes,
        /// The exclusive end of the range.
        end: Bytes,
    },
    /// Reply to a command.
    Answer {
        /// The destination.
        to: ReplyTo,
        /// The reply.
        answer: Answer,
        /// The reply's payload.
        body: Bytes,
    },
    /// Send a message to another node.
    Send {
        /// The recipient.
        to: NodeName,
        /// The message.
        message: Box<Message>,
    },
    /// Tell the claimant that this replica's handoff is ready.
    MoveReady {
        /// The attempt number of the handoff.
        attempt: u32,
        /// The target.
        to: NodeName,
    },
    /// Tell the claimant that a handoff that was ready has failed.
    MoveBroken {
        /// The attempt number of the handoff.
        attempt: u32,
    },
    /// Fetch a newer ring from this node.
    Pull(NodeName),
    /// Log a warning.
    Warn(String),
    /// Start work of a user-defined service.
    #[doc(hidden)]
    Start(Box<Work>),
}

impl Effect {
    pub(crate) fn start(work: Work) -> Effect {
        Effect::Start(Box::new(work))
    }

    /// Creates an [`Effect::Send`]. The message is boxed because the common effects are much
    /// smaller.
    pub(crate) fn send(to: NodeName, message: Message) -> Effect {
        let message = Box::new(message);
        Effect::Send { to, message }
    }
}

/// Returns whether this step has already submitted a write. A volatile store does not show it until
/// the effect is executed, so a scan in the same step would read stale entries.
pub(crate) fn is_writing(effects: &[Effect]) -> bool {
    let is_write = |effect: &Effect| matches!(effect, Effect::Write { .. });
    effects.iter().any(is_write)
}

pub(crate) fn send_reply(to: ReplyTo, answer: Answer, effects: &mut Vec<Effect>) {
    let body = Bytes::new();
    effects.push(Effect::Answer { to, answer, body });
}

/// Returns the reply to a peer's entries, of which `changed` have changed this replica.
pub(crate) fn filled(to: NodeName, id: RequestId, changed: u32, answer: Answer) -> Effect {
    let message = Message::Filled {
        id,
        changed,
        answer,
    };
    Effect::send(to, message)
}
