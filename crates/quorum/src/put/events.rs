//! The inputs and outputs of [`Put`].

use rkv_ring::{NodeName, Preflist};
use smallvec::SmallVec;

#[cfg(doc)]
use super::Put;
use crate::clock::Timestamp;
use crate::tally::Role;
use crate::tracker::{Liveness, Rejection, ReplicaRequestId};

/// A replica's reply to a put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The write and any accompanying key hints are stored, as durably as the node guarantees.
    Stored,
    /// Rejected: the replica stores this timestamp, which is at or above the write's. The stored
    /// version covers the write.
    Newer(Timestamp),
    /// Rejected: the replica accepts no write at or below this timestamp, because it is catching up
    /// or has reaped a tombstone. It may store nothing newer, so it still lacks the write.
    Floor(Timestamp),
    /// Not stored: the replica lacks the value that the expiry applies to, or considers the
    /// element's collection version deleted.
    Lacks,
    /// Rejected for another reason.
    Refused(Rejection),
}

/// An input to the put state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Starts the request.
    Begin,
    /// A replica replied.
    Answer {
        /// The replying node.
        node: NodeName,
        /// The ID of the request that this replies to.
        ask: ReplicaRequestId,
        /// The reply.
        answer: Answer,
    },
    /// A request will receive no reply.
    Unreachable {
        /// The unreachable node.
        node: NodeName,
        /// The ID of the request.
        ask: ReplicaRequestId,
        /// Whether the request may have arrived. `false` only if the connection was refused before
        /// anything was sent.
        sent: bool,
    },
    /// A node's liveness changed.
    Liveness {
        /// The node.
        node: NodeName,
        /// Its new state.
        liveness: Liveness,
    },
    /// A newer ring was adopted.
    Preflist(Preflist),
    /// The time returned by [`Put::next_tick_ms`] was reached.
    Tick,
}

/// Selects how much of a write is sent to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// Only the write itself.
    Draft,
    /// The write and, for an expiry, the value that it applies to.
    Whole,
}

/// An action that the driver must perform for a put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send the object to a replica, fenced with [`Put::ring`].
    Send {
        /// The destination node.
        to: NodeName,
        /// An owner stores the object in its replica; a fallback stores it as a hint.
        role: Role,
        /// The request ID, which the reply must carry.
        ask: ReplicaRequestId,
        /// Which [`Put::object`] to store.
        extent: Extent,
        /// The owners for which the receiver stores a hint, in the same batch as the data. On a
        /// fallback, the object is the hint; an owner records only the key.
        hint_for: Vec<NodeName>,
    },
    /// Have a replica merge [`Put::object`] with [`Extent::Whole`], whatever its timestamp, and
    /// reply [`Answer::Stored`] once the result is durable.
    Merge {
        /// The destination node.
        to: NodeName,
        /// An owner merges into its replica, a fallback into its hint.
        role: Role,
        /// The request ID, which the reply must carry.
        ask: ReplicaRequestId,
        /// The owners for which a fallback keeps the hint. Empty for an owner.
        hint_for: Vec<NodeName>,
    },
    /// Store a hint for owners that missed the write and have no hint yet. They need
    /// [`Put::object`] with [`Extent::Whole`]. No reply is expected.
    Hint {
        /// The node that stores the hint.
        to: NodeName,
        /// A fallback stores the object. An owner already has the write and records only the key.
        role: Role,
        /// The owners that missed the write.
        missing: Vec<NodeName>,
    },
    /// No more effects will follow; the state machine can be dropped.
    Finished,
}

/// The effects of one step. Stored inline for up to three replicas.
pub type Effects = SmallVec<[Effect; 4]>;
