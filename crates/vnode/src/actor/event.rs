//! The events of a replica's state machine.

use bytes::Bytes;
use rkv_messages::message::{Command, Message, Role};
use rkv_ring::NodeName;
use rkv_storage::Error;

use crate::cx::Cx;
use crate::effect::ReplyTo;
use crate::execution::Completion;

/// A command for a replica, with its reply address.
pub struct Request {
    /// The destination of the reply.
    pub to: ReplyTo,
    /// The role in which the replica is addressed.
    pub role: Role,
    /// The command.
    pub command: Command,
    /// The command's payload.
    pub body: Bytes,
    /// The timeout in milliseconds. A later reply is ignored.
    pub within_ms: u32,
}

impl Request {
    /// Returns the deadline, measured from the current step.
    pub(super) fn until_ms(&self, cx: &Cx<'_>) -> u64 {
        cx.now_ms + u64::from(self.within_ms)
    }
}

/// An input to a replica's state machine.
pub enum Event {
    /// A command from a coordinator or client.
    Command(Request),
    /// Any other message about this replica.
    Message {
        /// The sender.
        from: NodeName,
        /// The message.
        message: Box<Message>,
    },
    /// A write completed or failed.
    Landed {
        /// The write's token.
        token: u64,
        /// The result.
        result: Result<(), Error>,
    },
    /// The commands of a user-defined service may be able to make progress.
    Confirmed,
    /// Work of a user-defined service has ended.
    #[doc(hidden)]
    Completed(Completion),
    /// The view changed.
    View,
    /// Time passed.
    Tick,
    /// An operator requested anti-entropy with all peers.
    Repair,
    /// The store has lost entries or hints of this replica.
    Damaged,
    /// A handoff that yielded to requests may continue.
    MoveOn,
    /// An exchange that yielded to requests may continue.
    CompareOn,
    /// The partition count is changing, and successors will take over this replica's entries. It
    /// must finish or abort its current work and accept no more.
    Close,
}
