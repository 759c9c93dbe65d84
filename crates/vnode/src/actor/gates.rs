//! Holds the requests whose replies depend on the target of a handoff.

use std::collections::BTreeMap;

use rkv_messages::message::{Answer, RequestId};
use rkv_ring::RingId;

use crate::effect::{Effect, send_reply};
use crate::handoff::source::Gate;
use crate::reply::{PendingReply, ReplyTo};

/// The writes that wait for the target's confirmation, and the reads that wait for its reply.
#[derive(Default)]
pub(super) struct Gates {
    writes: Vec<(Gate, PendingReply)>,
    /// The destination and deadline of each relayed read.
    reads: BTreeMap<RequestId, (ReplyTo, u64)>,
    /// The last completed handoff session, and the last forwarded write that its target confirmed.
    handed_over: Option<Gate>,
}

impl Gates {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.reads.is_empty()
    }

    /// Records that a handoff has completed, with the writes up to `confirmed`. Only the first call
    /// for a session has an effect.
    pub(super) fn handoff_completed(&mut self, confirmed: Gate) {
        if self
            .handed_over
            .is_none_or(|it| it.session != confirmed.session)
        {
            self.handed_over = Some(confirmed);
        }
    }

    /// Returns the reply to a completed write if it may be sent. Otherwise keeps it, or redirects
    /// the request if the handoff has completed without its write.
    pub(super) fn pass(
        &mut self,
        (gate, pending): (Gate, PendingReply),
        is_closed: bool,
        ring: RingId,
        effects: &mut Vec<Effect>,
    ) -> Option<PendingReply> {
        let is_left_behind = |it: Gate| it.session == gate.session && it.forward < gate.forward;
        if self.handed_over.is_some_and(is_left_behind) {
            send_reply(pending.to, Answer::Moved(ring), effects);
        } else if is_closed {
            self.writes.push((gate, pending));
        } else {
            return Some(pending);
        }
        None
    }

    /// Removes the waiting writes, and returns those whose deadline has not passed.
    pub(super) fn take_writes(&mut self, now_ms: u64) -> Vec<(Gate, PendingReply)> {
        self.writes
            .retain(|(_, pending)| pending.until_ms >= now_ms);
        std::mem::take(&mut self.writes)
    }

    /// Fails the waiting writes after a resize, because no target can confirm them.
    pub(super) fn fail_writes(&mut self, ring: RingId, effects: &mut Vec<Effect>) {
        for (_, pending) in std::mem::take(&mut self.writes) {
            send_reply(pending.to, Answer::Moved(ring), effects);
        }
    }

    /// Records a read that was relayed as the request `id`.
    pub(super) fn add_read(&mut self, id: RequestId, to: ReplyTo, until_ms: u64) {
        self.reads.insert(id, (to, until_ms));
    }

    /// Removes the relayed read `id` and returns the destination of its reply.
    pub(super) fn take_read(&mut self, id: RequestId) -> Option<ReplyTo> {
        self.reads.remove(&id).map(|(to, _)| to)
    }

    pub(super) fn expire_reads(&mut self, now_ms: u64) {
        self.reads.retain(|_, (_, until_ms)| *until_ms >= now_ms);
    }

    /// Tells the senders of the relayed reads to route them by `ring`.
    pub(super) fn reject_reads(&mut self, ring: RingId, effects: &mut Vec<Effect>) {
        for (to, _) in std::mem::take(&mut self.reads).into_values() {
            send_reply(to, Answer::NotOwner(ring), effects);
        }
    }

    /// Drops all waiting requests without a reply.
    pub(super) fn clear(&mut self) {
        self.writes.clear();
        self.reads.clear();
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::SessionId;

    use super::*;
    use crate::fixtures::{Fixture, replies};

    const SESSION: SessionId = SessionId { boot: 1, number: 1 };

    fn write(forward: u64, until_ms: u64) -> (Gate, PendingReply) {
        let pending = PendingReply::stored(ReplyTo::Local(RequestId(forward)), until_ms);
        (
            Gate {
                session: SESSION,
                forward,
            },
            pending,
        )
    }

    #[test]
    fn write_waits_at_a_closed_gate_until_its_deadline() {
        let (ring, mut gates) = (Fixture::new(&["a"]).view.id(), Gates::default());
        for until_ms in [9, 10] {
            assert!(
                gates
                    .pass(write(1, until_ms), true, ring, &mut Vec::new())
                    .is_none()
            );
        }
        assert_eq!(gates.take_writes(10).len(), 1);
    }

    #[test]
    fn write_that_the_new_owner_has_not_confirmed_is_redirected() {
        let (ring, mut gates) = (Fixture::new(&["a"]).view.id(), Gates::default());
        gates.handoff_completed(write(1, 0).0);
        let mut effects = Vec::new();
        assert!(
            gates
                .pass(write(1, 10), false, ring, &mut effects)
                .is_some()
        );
        assert!(
            gates
                .pass(write(2, 10), false, ring, &mut effects)
                .is_none()
        );
        assert_eq!(replies(&effects), [Answer::Moved(ring)]);
    }
}
