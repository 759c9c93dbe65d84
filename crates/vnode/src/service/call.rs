//! A command on its way to the service, and its result.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::handler::{BoxFuture, HandlerError};
use rkv_messages::message::Answer;
use rkv_messages::service::admin::AdminOp;
use rkv_messages::service::{CallExtras, CallId, CallScope};

use crate::reply::ReplyTo;
use crate::service::scheduled::Delivery;
use crate::service::{CallDecision, Decision};

/// The estimated memory of a waiting command, without its key and its encoded form.
const CALL_BYTES: usize = 256;

/// The origin of a command.
#[derive(Debug, Clone)]
pub(crate) enum Caller {
    /// A client, or the sender of a message.
    Request(ReplyTo),
    /// The timer or accepted message under this store key. Its key and command are read just before
    /// it runs.
    Timer(Bytes),
    /// A request to a Raft service, which the shard's leader answers.
    Shard,
}

/// The conditions under which a command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// On the executor, behind the output gate.
    Executor,
    /// On any owner and at once, because the call has opted out of majority quorums.
    AnyOwner,
    /// On the hints of a fallback.
    Fallback,
}

impl Mode {
    pub(crate) fn is_gated(self) -> bool {
        self == Mode::Executor
    }
}

/// A command that has not run yet.
#[derive(Debug, Clone)]
pub struct PendingCall {
    pub(crate) caller: Caller,
    pub(crate) key: Bytes,
    pub(crate) command: Bytes,
    pub(crate) scope: CallScope,
    pub(crate) extras: CallExtras,
    pub(crate) mode: Mode,
    pub(crate) since_ms: u64,
    pub(crate) until_ms: u64,
    /// An operator's request, which takes the place of `key` and `command`.
    pub(crate) admin: Option<Box<AdminOp>>,
}

impl PendingCall {
    /// Returns a command that the leader of a Raft partition is about to run.
    pub(crate) fn on_raft(
        caller: Caller,
        key: Bytes,
        command: Bytes,
        extras: CallExtras,
    ) -> PendingCall {
        PendingCall {
            caller,
            key,
            command,
            scope: CallScope::default(),
            extras,
            mode: Mode::Executor,
            since_ms: 0,
            until_ms: u64::MAX,
            admin: None,
        }
    }

    pub(crate) fn is_message(&self) -> bool {
        matches!(self.extras.id, Some(CallId::Message(_)))
    }

    /// Returns whether it is a timer or a message, for which no client waits.
    pub(crate) fn is_scheduled(&self) -> bool {
        matches!(self.caller, Caller::Timer(_)) || self.is_message()
    }

    /// Returns its estimated memory.
    pub(crate) fn bytes(&self) -> usize {
        CALL_BYTES + self.key.len() + self.command.len()
    }
}

/// The reply of a command.
pub(crate) enum CommandReply {
    Ready(Answer, Bytes),
    Deferred(BoxFuture<Result<Bytes, HandlerError>>),
}

/// The result of a command, none of which has taken effect yet.
pub struct Outcome {
    pub(crate) reply: CommandReply,
    /// The entries to store, by store key.
    pub(crate) entries: BTreeMap<Bytes, Bytes>,
    pub(crate) futures: Vec<BoxFuture>,
    /// Whether the handler failed after a write, which its cache may already include.
    pub(crate) has_lost_writes: bool,
    /// The error with which the handler has rejected a timer or a message.
    pub(crate) final_rejection: Option<String>,
}

impl Outcome {
    /// Returns the outcome of a command that only replies.
    pub(crate) fn reply(answer: Answer) -> Outcome {
        Outcome {
            reply: CommandReply::Ready(answer, Bytes::new()),
            entries: BTreeMap::new(),
            futures: Vec::new(),
            has_lost_writes: false,
            final_rejection: None,
        }
    }

    /// Returns the text of the error that the command replies with, if any.
    pub(crate) fn error(&self) -> Option<&str> {
        match &self.reply {
            CommandReply::Ready(Answer::Failed { text, .. }, _) => Some(text),
            _ => None,
        }
    }
}

impl From<CallDecision> for Outcome {
    fn from(decision: CallDecision) -> Outcome {
        let mut outcome = Outcome::reply(Answer::Stored);
        match decision {
            CallDecision::Batch { entries, reply } => {
                outcome = Outcome::reply(Answer::Custom(reply));
                outcome.entries = entries;
            }
            CallDecision::Single(Decision::Write {
                key, value, answer, ..
            }) => {
                outcome = Outcome::reply(answer);
                outcome.entries.insert(key, value);
            }
            CallDecision::Single(Decision::Answer(answer, body)) => {
                outcome.reply = CommandReply::Ready(answer, body);
            }
            // The output gate holds the reply until the entry is stored.
            CallDecision::Single(Decision::Held { .. }) => {}
        }
        outcome
    }
}

/// Something that would reveal the replica's entries to others.
pub(crate) enum Output {
    Command {
        /// `None` for a timer.
        to: Option<ReplyTo>,
        reply: CommandReply,
        futures: Vec<BoxFuture>,
        until_ms: u64,
    },
    Message(Delivery),
}
