//! Decides which replies count in a *full read*: a read from all N owners, for which too few of
//! them have caught up.
//!
//! An owner is *rebuilding* if it lacks only its exchanges with the other owners, and the hints of
//! the fallbacks that the request names as read. The merge of all owners and those fallbacks has
//! every entry that the catch-up could deliver. N is that of the ring, because exchanges also
//! involve the owners beyond a keyspace's n.
//!
//! **Invariants:**
//!
//! - All replies of rebuilding owners that count were requested under one ring.
//! - A request names a fallback only after its reply has arrived, and that reply is merged. An
//!   entry that it lacked had already been delivered to the owners.
//! - The reply of a serving owner counts only if it was requested after a rebuilding owner had
//!   replied. An earlier one may lack a hint that was delivered between the two replies.

use rkv_ring::RingId;

/// The state in which an owner has replied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnerState {
    /// It counts towards any quorum.
    Serving,
    /// It lacks only its exchanges, and hints that have been read.
    Rebuilding,
    /// It may lack more, has withheld its entries, or was not asked to tell.
    NotReady,
}

/// The use of one reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The reply counts.
    Counts,
    /// The reply does not count, and repeating its request is of no use yet.
    Keep,
    /// The request must be repeated now.
    Repeat,
    /// The request must be repeated after a pause, or once the fallbacks have been read.
    RepeatLater,
}

/// The progress of a full read. Its requests are numbered in the order in which they are sent.
#[derive(Debug, Clone, Copy)]
pub struct FullRead {
    ring: RingId,
    /// The last request before the full read under `ring` began.
    began_after: u32,
    /// The last request before the first reply of a rebuilding owner arrived.
    hints_clear_after: Option<u32>,
    /// The last request before the replies of the fallbacks had arrived.
    hints_read_after: u32,
}

impl FullRead {
    /// Begins a full read under `ring`, after the request `last_request`.
    pub fn new(ring: RingId, last_request: u32) -> FullRead {
        FullRead {
            ring,
            began_after: last_request,
            hints_clear_after: None,
            hints_read_after: last_request,
        }
    }

    /// Starts over if further requests use another ring.
    pub fn follow(&mut self, ring: RingId, last_request: u32) {
        if ring != self.ring {
            *self = FullRead::new(ring, last_request);
        }
    }

    /// Records that a rebuilding owner has replied to `request`.
    pub fn record_rebuilding(&mut self, request: u32, last_request: u32) {
        if request > self.began_after {
            self.hints_clear_after.get_or_insert(last_request);
        }
    }

    /// Records that the fallbacks have replied, so that the next requests can name them.
    pub fn record_hints_read(&mut self, last_request: u32) {
        self.hints_read_after = last_request;
    }

    /// Returns the use of the reply to `request`. The read succeeds once those of all owners count.
    pub fn judge(&self, request: u32, state: OwnerState) -> Verdict {
        match (state, self.hints_clear_after) {
            (OwnerState::Serving, None) => Verdict::Keep,
            (OwnerState::Serving, Some(last)) if request > last => Verdict::Counts,
            (OwnerState::Serving, Some(_)) => Verdict::Repeat,
            _ if request <= self.began_after => Verdict::Repeat,
            (OwnerState::Rebuilding, _) => Verdict::Counts,
            (OwnerState::NotReady, _) if request <= self.hints_read_after => Verdict::Repeat,
            (OwnerState::NotReady, _) => Verdict::RepeatLater,
        }
    }
}
