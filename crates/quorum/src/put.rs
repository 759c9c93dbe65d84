//! The state machine of a quorum write.
//!
//! This is its interface; `put/full.rs` has the protocol. A put that meets nothing unusual completes
//! in its batch (`batch.rs`) and needs no state machine.

pub(crate) mod full;

use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::{NodeName, Preflist, RingId};
use smallvec::SmallVec;

use crate::clock::{Clock, Timestamp};
use crate::object::{Collection, CollectionVersion, Expiry, Object};
use crate::outcome::{PutOutcome, QuorumError};
use crate::policy::PutPolicy;
use crate::tally::Role;
use crate::tracker::{Liveness, PendingRequests, Rejection, ReplicaRequestId, Suspects};

use full::FullPut;
pub use full::MAX_RESTAMPS;

#[doc(hidden)]
pub use crate::compat::put_names::*;

/// The content of a write. It excludes the timestamp, which changes if the write is restamped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOp {
    /// A value.
    Value {
        /// The value itself.
        body: Bytes,
        /// The expiry time in Unix milliseconds.
        at_ms: Option<u64>,
    },
    /// A deletion.
    Tombstone,
    /// The metadata record that precedes a collection's first element, versioned with the time of
    /// the put's timestamp.
    Birth {
        /// The type of the collection.
        of: Collection,
        /// The delete watermark, which covers every collection version that the writer has seen.
        floor: Option<Timestamp>,
    },
    /// A new multi-element string (a counter or siblings), versioned with the time of the put's
    /// timestamp.
    Text {
        /// The object that was read. Its value becomes the base value.
        above: Object,
    },
    /// Like `Text`, but also sets the string's expiry, which replaces those of all earlier
    /// versions.
    Renew {
        /// The base value or delete watermark to keep.
        above: Option<Object>,
        /// The expiry time in Unix milliseconds. `None` removes the TTL.
        at_ms: Option<u64>,
    },
    /// Like `Element`, with a fixed version.
    Part {
        /// The collection version that it is written under.
        birth: CollectionVersion,
        /// The element's value. `None` deletes the element.
        body: Option<Bytes>,
    },
    /// An expiry for the value with timestamp `of`.
    Deadline {
        /// The expiry time in Unix milliseconds. `None` removes the TTL.
        at_ms: Option<u64>,
        /// The timestamp of the value that the expiry applies to.
        of: Timestamp,
        /// The value as it was read. Replicas that lack it receive it with its original timestamp,
        /// as in read repair.
        value: Object,
    },
    /// An element of a collection. Its version is the time of the put's timestamp, or `cap` if that
    /// is lower.
    Element {
        /// The type of the collection.
        of: Collection,
        /// The highest version that the element may take, also after a restamp.
        cap: Option<u64>,
        /// The element's value. `None` deletes the element.
        body: Option<Bytes>,
    },
    /// An object that the replicas merge as it is. It is never rejected or restamped.
    Merge(Object),
}

impl WriteOp {
    /// Returns the object to write with timestamp `stamp`. For an expiry, this excludes the value.
    pub fn stamped(&self, stamp: Timestamp) -> Object {
        match self {
            WriteOp::Value { body, at_ms: None } => Object::value(stamp, body.clone()),
            WriteOp::Value {
                body,
                at_ms: Some(at_ms),
            } => Object::value_until(stamp, body.clone(), *at_ms),
            WriteOp::Tombstone => Object::tombstone(stamp),
            WriteOp::Birth { of, floor } => Object::birth(*of, stamp, *floor),
            WriteOp::Text { above } => above.begun_above(stamp),
            WriteOp::Renew { above, at_ms } => {
                let (time, collection_type) = (stamp.time, Collection::Text);
                let mut head = match above {
                    Some(above) => above.begun_above(stamp),
                    None => Object::birth(collection_type, stamp, None),
                };
                head.merge(&Object::deadline(Expiry {
                    at_ms: *at_ms,
                    stamp,
                    of: CollectionVersion::new(time, collection_type).as_stamp(),
                }));
                head
            }
            WriteOp::Part {
                birth: collection,
                body,
            } => Object::part(*collection, stamp, body.clone()),
            WriteOp::Deadline { at_ms, of, value } => {
                let (at_ms, of) = (*at_ms, *of);
                let mut object = Object::deadline(Expiry { at_ms, stamp, of });
                if let Some(watermark) = value.version().expiry_as_watermark() {
                    object.merge(&watermark);
                }
                object
            }
            WriteOp::Element { of, cap, body } => {
                let time = cap.map_or(stamp.time, |cap| cap.min(stamp.time));
                Object::part(CollectionVersion::new(time, *of), stamp, body.clone())
            }
            WriteOp::Merge(object) => object.clone(),
        }
    }

    /// Returns whether a restamp can order this write after the stored write `newer`. It cannot if an
    /// element's version would stay below that: a version that has expired or was deleted must not
    /// displace a later value.
    pub(crate) fn can_follow(&self, newer: Timestamp) -> bool {
        match self {
            WriteOp::Element { cap: Some(cap), .. } => newer.time < *cap,
            _ => true,
        }
    }

    /// Returns the size of the contained value in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            WriteOp::Value { body, .. } => body.len(),
            WriteOp::Tombstone | WriteOp::Birth { .. } => 0,
            WriteOp::Part { body, .. } | WriteOp::Element { body, .. } => {
                body.as_ref().map_or(0, Bytes::len)
            }
            WriteOp::Deadline { value, .. }
            | WriteOp::Text { above: value }
            | WriteOp::Merge(value) => value.body().len(),
            WriteOp::Renew { above, .. } => above.as_ref().map_or(0, |it| it.body().len()),
        }
    }

    /// Like [`WriteOp::stamped`], but an expiry includes its value, for replicas that lack it.
    pub fn whole(&self, stamp: Timestamp) -> Object {
        let mut object = self.stamped(stamp);
        if let WriteOp::Deadline { value, .. } = self {
            object.merge(value);
        }
        object
    }

    fn object(&self, stamp: Timestamp, extent: Extent) -> Object {
        match extent {
            Extent::Draft => self.stamped(stamp),
            Extent::Whole => self.whole(stamp),
        }
    }
}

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

/// A quorum write of a value, tombstone or expiry.
#[derive(Debug, Clone)]
pub struct Put {
    full: Box<FullPut>,
}

impl Put {
    /// Creates a put of `write_op` with timestamp `stamp`, coordinated by `me`, over the first n
    /// positions of `preflist`. It does nothing until [`Event::Begin`].
    pub fn new(
        policy: PutPolicy,
        preflist: &Arc<Preflist>,
        write_op: WriteOp,
        stamp: Timestamp,
        me: NodeName,
    ) -> Put {
        let full = Box::new(FullPut::new(policy, preflist, write_op, stamp, me));
        Put { full }
    }

    /// Handles `event` and appends the resulting actions to `effects`.
    ///
    /// Returns the result in the one step that decides the request; the driver should deliver it
    /// before performing the effects. `now_ms` can come from any monotonic clock. `clock` is the
    /// local HLC, used to restamp a rejected write.
    pub fn step(
        &mut self,
        now_ms: u64,
        event: Event,
        clock: &Clock,
        effects: &mut Effects,
    ) -> Option<Result<PutOutcome, QuorumError>> {
        self.full.step(now_ms, event, clock, effects)
    }

    /// Makes an undecided put also satisfy `policy`, unless it already has a quorum for that n.
    /// Call this before [`Event::Begin`] or [`Event::Preflist`], with the same preference list.
    pub fn require(&mut self, policy: PutPolicy, preflist: &Preflist, _clock: &Clock) {
        self.full.require(policy, preflist);
    }

    /// Returns the ID of the ring used to route requests.
    pub fn ring(&self) -> RingId {
        self.full.ring()
    }

    /// Returns the object to send, with the timestamp of the current round.
    pub fn object(&self, extent: Extent) -> Object {
        self.full.object(extent)
    }

    /// Lets the request wait, until its deadline, for owners that are down in its preference list
    /// but satisfy `is_connected`, if the others do not suffice. Call this before [`Event::Begin`].
    pub fn await_suspects(&mut self, is_connected: impl Fn(&NodeName) -> bool) {
        self.full.await_suspects(is_connected);
    }

    /// Returns the nodes for which the request needs an [`Event::Liveness`] once they are no longer
    /// merely suspected.
    pub fn suspects(&self) -> Suspects<'_> {
        self.full.suspects()
    }

    /// Returns the requests that are awaiting a reply.
    pub fn awaited(&self) -> PendingRequests<'_> {
        self.full.awaited()
    }

    /// Returns when the next [`Event::Tick`] is due, or `None` if no timer is needed. Any event can
    /// change this time.
    pub fn next_tick_ms(&self) -> Option<u64> {
        self.full.next_tick_ms()
    }
}
