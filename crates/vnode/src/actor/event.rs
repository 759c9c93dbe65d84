//! The events of a replica's state machine.

use bytes::Bytes;
use rkv_messages::message::{Command, Message, Role};
use rkv_ring::{NodeName, Partition};
use rkv_storage::Error;
use rkv_storage::steps::{Step, StepKind};

use crate::background::{Activity, has_page};
use crate::cx::Cx;
use crate::reply::ReplyTo;
use crate::service::work::Completion;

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
    /// The replica may read, merge or delete one page for this activity.
    #[doc(hidden)]
    Slice(Activity),
    /// Does nothing.
    #[doc(hidden)]
    #[deprecated(note = "handoffs run in slices of background work")]
    MoveOn,
    /// Does nothing.
    #[doc(hidden)]
    #[deprecated(note = "exchanges run in slices of background work")]
    CompareOn,
    /// The partition count is changing, and successors will take over this replica's entries. It
    /// must finish or abort its current work and accept no more.
    Close,
}

impl Event {
    /// Returns the activity whose slice this is.
    pub(crate) fn activity(&self) -> Option<Activity> {
        match self {
            Event::Slice(activity) => Some(*activity),
            _ => None,
        }
    }

    /// Returns whether the event's step may handle a page of background work.
    pub(crate) fn is_slice(&self) -> bool {
        match self {
            Event::Message { message, .. } => has_page(message),
            event => event.activity().is_some(),
        }
    }

    /// Starts to time the event's step. Completions are timed together, by their group.
    pub(crate) fn begin_step(&self, partition: Partition) -> Option<Step> {
        let step = |kind| Step::begin(kind, Some(partition.0));
        Some(match self {
            Event::Landed { .. } => return None,
            Event::Command(_) | Event::Confirmed | Event::Completed(_) => step(StepKind::Command),
            Event::Slice(activity) => Step::begin_slice(activity.name(), partition.0),
            Event::Message { .. } if self.is_slice() => {
                Step::begin_slice("incoming page", partition.0)
            }
            Event::Message { .. } => step(StepKind::Message),
            Event::View | Event::Close => step(StepKind::Ring),
            _ => step(StepKind::Timers),
        })
    }
}
