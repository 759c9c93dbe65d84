//! The destination of a reply, and the error replies that several components send.

use rkv_messages::message::{Answer, RequestId, ServiceId};
use rkv_ring::NodeName;
use rkv_storage::Error;

use crate::view::View;

/// The destination of a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplyTo {
    /// A request from this node.
    Local(RequestId),
    /// A request from another node.
    Remote(NodeName, RequestId),
}

impl ReplyTo {
    /// Returns the node that expects the reply.
    pub(crate) fn node<'a>(&'a self, view: &'a View) -> &'a NodeName {
        match self {
            ReplyTo::Remote(node, _) => node,
            ReplyTo::Local(_) => view.me(),
        }
    }
}

/// A reply to send once its write has completed.
pub(crate) struct PendingReply {
    pub(crate) to: ReplyTo,
    pub(crate) reply: Answer,
    /// The request's deadline.
    pub(crate) until_ms: u64,
}

impl PendingReply {
    pub(crate) fn stored(to: ReplyTo, until_ms: u64) -> PendingReply {
        let reply = Answer::Stored;
        PendingReply {
            to,
            reply,
            until_ms,
        }
    }
}

/// Returns the error reply for a command of which nothing was applied.
pub(crate) fn rejected(text: impl Into<String>) -> Answer {
    Answer::Failed {
        text: text.into(),
        maybe_applied: false,
    }
}

pub(crate) fn bad_key() -> Answer {
    rejected("the key does not belong to this partition")
}

pub(crate) fn failed(error: &Error) -> Answer {
    if matches!(error, Error::Busy) {
        return Answer::Busy;
    }
    Answer::Failed {
        text: error.to_string(),
        maybe_applied: error.is_maybe_applied(),
    }
}

/// Returns the error reply for a write that failed locally but was also sent to other nodes.
pub(crate) fn failed_here(error: &Error) -> Answer {
    Answer::Failed {
        text: error.to_string(),
        maybe_applied: true,
    }
}

/// Returns the reply of a node that does not run `service`. Other nodes recognise its text.
pub(crate) fn no_such_service(service: ServiceId) -> Answer {
    rejected(format!("service {} does not run on this node", service.0))
}
