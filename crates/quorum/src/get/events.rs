//! The inputs and outputs of [`Get`].

use rkv_ring::{NodeName, Preflist};
use smallvec::SmallVec;

#[cfg(doc)]
use super::Get;
use crate::object::Object;
use crate::tally::Role;
use crate::tracker::{Liveness, Rejection, ReplicaRequestId};

/// A replica's reply to a get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The stored object, which may be a tombstone.
    Found(Object),
    /// The replica stores nothing for the key.
    NotFound,
    /// The replica may have lost data. Contains the object that it currently stores, if any.
    CatchingUp(Option<Object>),
    /// The replica rejected the request.
    Refused(Rejection),
}

/// An input to the get state machine.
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
    /// The time returned by [`Get::next_tick_ms`] was reached.
    Tick,
}

/// An action that the driver must perform for a get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send a read request to a replica, fenced with [`Get::ring`].
    Send {
        /// The destination node.
        to: NodeName,
        /// An owner reads from its replica, a fallback from its hints.
        role: Role,
        /// The request ID, which the reply must carry.
        ask: ReplicaRequestId,
    },
    /// Send a read repair to a stale owner. No reply is expected.
    Repair {
        /// The stale owner.
        to: NodeName,
        /// The merge of all replies.
        object: Box<Object>,
    },
    /// No more effects will follow; the state machine can be dropped.
    Finished,
}

/// The effects of one step. Stored inline for up to three replicas.
pub type Effects = SmallVec<[Effect; 4]>;
