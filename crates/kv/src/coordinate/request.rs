//! The parameters of a request, and the events that drive it.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, ServiceId};
use rkv_quorum::{Liveness, ReplicaRequestId};
use rkv_ring::{NodeName, Preflist, RingId, Slot};

/// The location of a key.
#[derive(Debug, Clone)]
pub struct KeyLocation {
    /// The hash slot.
    pub slot: Slot,
    /// The store key, which is the same on every replica.
    pub key: Bytes,
}

/// A monotonic instant. It has microsecond precision where latency is measured, and millisecond
/// precision elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Now {
    us: u64,
}

impl Now {
    /// Creates an instant from microseconds.
    pub fn at_us(us: u64) -> Now {
        Now { us }
    }

    /// Creates an instant from milliseconds.
    pub fn at_ms(ms: u64) -> Now {
        let us = ms.saturating_mul(1_000);
        Now { us }
    }

    /// Returns the instant in microseconds.
    pub(crate) fn us(self) -> u64 {
        self.us
    }

    /// Returns the instant in milliseconds.
    pub fn ms(self) -> u64 {
        self.us / 1_000
    }
}

/// The start time and deadline of a request.
#[derive(Debug, Clone, Copy)]
pub struct RequestTiming {
    /// The start time.
    pub now: Now,
    /// The deadline, in monotonic milliseconds.
    pub until_ms: u64,
}

/// A vnode's reply to a [`VnodeCommand`].
#[derive(Debug, Clone)]
pub struct Reply {
    /// The node that replied.
    pub node: NodeName,
    /// The result.
    pub answer: Answer,
    /// The payload of the reply.
    pub body: Bytes,
}

/// The body of [`Reply::unsent`]. That of a replica's [`Answer::Busy`] is empty or a node's name.
const UNSENT: &[u8] = b"\0";

impl Reply {
    /// Returns the reply that stands for a command which was never sent to `node`.
    pub(super) fn unsent(node: NodeName) -> Reply {
        Reply {
            node,
            answer: Answer::Busy,
            body: Bytes::from_static(UNSENT),
        }
    }

    pub(crate) fn is_unsent(&self) -> bool {
        self.answer == Answer::Busy && self.body == UNSENT
    }
}

/// A command addressed to a single vnode.
#[derive(Debug, Clone)]
pub struct VnodeCommand {
    /// The target service.
    pub service: ServiceId,
    /// The slot that selects the partition.
    pub slot: Slot,
    /// The ring used for routing.
    pub ring: RingId,
    /// The command to execute.
    pub command: Command,
    /// The payload of the command.
    pub body: Bytes,
    /// How long to wait for the reply.
    pub timeout_ms: u64,
}

/// An input to a request's state machine.
pub(super) enum Event<'a> {
    Begin,
    Answer(NodeName, ReplicaRequestId, Answer, Bytes),
    /// A sub-request will get no reply. The flag is `true` if it may have been delivered.
    Unreachable(NodeName, ReplicaRequestId, bool),
    Liveness(NodeName, Liveness),
    Preflist(&'a Preflist),
    Tick,
}
