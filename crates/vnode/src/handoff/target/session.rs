//! The target's side of a handoff session.
//!
//! Pages and forwarded writes are numbered and merged in order; messages that arrive early are
//! buffered. Entries are always merged, never overwritten, because a page read before a write may
//! arrive after that write. A barrier names a point in the source's write order, and the totals of
//! both replicas are compared at exactly that point.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::{SessionId, Totals};
use rkv_ring::NodeName;

use crate::cx::Cx;
use crate::fault::Fault;
use crate::transfer::permits::TransferPermit;

/// Maximum number of out-of-order messages buffered per stream. A correct source's window is
/// smaller.
const MAX_BUFFERED: usize = 8192;
/// How long a silent source keeps its permit. Longer than the source's own timeout.
const IDLE_MS: u64 = 5_000;

/// One of the two message streams of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// Pages of entries.
    Items,
    /// Writes forwarded since the session began.
    Forwards,
}

/// A point in the source's write order at which the replicas are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandoffBarrier {
    /// The total number of pages sent.
    pub items: u64,
    /// The number of forwarded writes before the barrier.
    pub forwards: u64,
    /// The source's totals at the barrier.
    pub totals: Totals,
}

/// The target's side of one session.
#[derive(Debug)]
pub struct HandoffIn {
    /// The source node.
    pub from: NodeName,
    /// The session's ID.
    pub session: SessionId,
    /// The totals of the data kept from an earlier session, if this session resumes it.
    pub kept: Option<Totals>,
    /// The last sequence number merged, per stream.
    merged: [u64; 2],
    /// The last sequence number stored, per stream.
    stored: [u64; 2],
    early: [BTreeMap<u64, Bytes>; 2],
    barrier: Option<HandoffBarrier>,
    /// Held while entries are being transferred.
    permit: Option<TransferPermit>,
    heard_ms: u64,
}

impl HandoffIn {
    /// Creates a session that has received nothing yet.
    pub fn new(
        from: NodeName,
        session: SessionId,
        kept: Option<Totals>,
        permit: TransferPermit,
        now_ms: u64,
    ) -> HandoffIn {
        HandoffIn {
            from,
            session,
            kept,
            merged: [0; 2],
            stored: [0; 2],
            early: Default::default(),
            barrier: None,
            permit: Some(permit),
            heard_ms: now_ms,
        }
    }

    /// Resets the idle timer, because the source sent a message or is not expected to send one.
    pub fn note_heard(&mut self, now_ms: u64) {
        self.heard_ms = now_ms;
    }

    /// Releases the permit so that another incoming handoff can start.
    pub fn release_permit(&mut self) {
        self.permit = None;
    }

    /// Releases the permit if the source has been silent for too long, so that a dead source does
    /// not block other handoffs. The session continues if the source resumes.
    pub fn give_idle_place_back(&mut self, now_ms: u64) {
        if now_ms.saturating_sub(self.heard_ms) >= IDLE_MS {
            self.permit = None;
        }
    }

    /// Returns whether [`Fault::ResumeByCursorAlone`] applies, which skips the comparison of totals
    /// for a resumed session.
    pub(crate) fn goes_by_cursor(&self, cx: &Cx<'_>) -> bool {
        cx.settings.fault.active() == Fault::ResumeByCursorAlone && self.kept.is_some()
    }

    /// Buffers a received message. [`HandoffIn::next`] returns buffered messages in order.
    pub fn buffer_message(&mut self, stream: Stream, seq: u64, body: Bytes) {
        let early = &mut self.early[stream as usize];
        if seq > self.merged[stream as usize] && early.len() < MAX_BUFFERED {
            early.insert(seq, body);
        }
    }

    /// Returns the sequence number and body to merge next, or `None` if it has not arrived.
    pub fn next(&mut self, stream: Stream) -> Option<(u64, Bytes)> {
        let s = stream as usize;
        let seq = self.merged[s] + 1;
        let body = self.early[s].remove(&seq)?;
        self.merged[s] = seq;
        Some((seq, body))
    }

    /// Records that all messages up to `seq` are stored.
    pub fn stored(&mut self, stream: Stream, seq: u64) {
        let s = stream as usize;
        self.stored[s] = self.stored[s].max(seq);
    }

    /// Returns the numbers of pages and forwarded writes that can be acknowledged.
    pub fn stored_counts(&self) -> (u64, u64) {
        (self.stored[0], self.stored[1])
    }

    /// Records a received barrier. Only the latest one is kept.
    pub fn set_barrier(&mut self, barrier: HandoffBarrier) {
        if self.barrier.is_none_or(|m| m.forwards <= barrier.forwards) {
            self.barrier = Some(barrier);
        }
    }

    /// If the replica is exactly at the barrier, returns the barrier's number of forwarded writes
    /// and whether the totals are equal. A barrier that was passed is discarded; the source sends
    /// another.
    pub fn at_barrier(&mut self, totals: Totals) -> Option<(u64, bool)> {
        let barrier = self.barrier?;
        if self.merged[1] > barrier.forwards {
            self.barrier = None;
            return None;
        }
        if self.merged == [barrier.items, barrier.forwards] {
            self.barrier = None;
            return Some((barrier.forwards, totals.is_equal_copy(&barrier.totals)));
        }
        None
    }

    /// Releases the permit if the source is down or silent.
    pub(crate) fn watch_source(&mut self, cx: &Cx<'_>) {
        if !cx.view.is_up(&self.from) {
            self.release_permit();
        } else if cx.is_paused() {
            self.note_heard(cx.now_ms);
        } else {
            self.give_idle_place_back(cx.now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::permits::TransferPermits;

    fn totals(entries: u64) -> Totals {
        Totals {
            entries,
            ..Totals::default()
        }
    }

    #[test]
    fn barrier_is_checked_exactly_at_its_position() {
        let session = SessionId { boot: 1, number: 1 };
        let permit = TransferPermits::default()
            .take_incoming(1)
            .expect("a permit is free");
        let mut handoff = HandoffIn::new("a".into(), session, None, permit, 0);
        let barrier = HandoffBarrier {
            items: 1,
            forwards: 2,
            totals: totals(7),
        };
        handoff.buffer_message(Stream::Forwards, 2, Bytes::from("second"));
        handoff.set_barrier(barrier);
        assert_eq!(handoff.next(Stream::Forwards), None, "the first is missing");
        assert_eq!(handoff.at_barrier(totals(7)), None);
        handoff.buffer_message(Stream::Forwards, 1, Bytes::from("first"));
        assert_eq!(handoff.next(Stream::Forwards).map(|(seq, _)| seq), Some(1));
        assert_eq!(handoff.next(Stream::Forwards).map(|(seq, _)| seq), Some(2));
        assert_eq!(handoff.at_barrier(totals(7)), None, "an item is missing");
        handoff.buffer_message(Stream::Items, 1, Bytes::from("page"));
        assert_eq!(handoff.next(Stream::Items).map(|(seq, _)| seq), Some(1));
        assert_eq!(handoff.at_barrier(totals(7)), Some((2, true)));
        handoff.set_barrier(barrier);
        handoff.buffer_message(Stream::Forwards, 3, Bytes::from("third"));
        assert!(handoff.next(Stream::Forwards).is_some());
        assert_eq!(
            handoff.at_barrier(totals(7)),
            None,
            "the barrier was passed"
        );
        handoff.buffer_message(Stream::Forwards, 3, Bytes::from("again"));
        assert_eq!(
            handoff.next(Stream::Forwards),
            None,
            "duplicates are dropped"
        );
    }
}
