//! The coordinator's side of blocking commands: it vouches for its clients, and cancels their
//! requests.
//!
//! A leader consumes an element only on a request's first attempt or on a claim
//! (`replica/pending/presence`), and neither is sent for a client that has disconnected. A
//! cancellation merely frees the leader's queue, so it may be lost.

use rkv_messages::groups::GroupMessage;
use rkv_raft::{CommandId, GroupId};

use super::{ATTEMPT_TIMEOUT_MS, Coordinator, Silence};
use crate::event::{Effect, Failure, RequestId};
use crate::outbox::Outbox;

/// The error that ends a blocking request whose client has disconnected.
pub const CLIENT_DISCONNECTED: &str = "ERR the client has disconnected";

/// The state that only a blocking request has.
#[derive(Debug, Clone, Copy)]
pub(super) struct Waits {
    /// The number of its session.
    pub(super) lane: u32,
    /// The end of the command's own timeout.
    pub(super) until_ms: u64,
    /// Until this time, the reply to its first attempt or its latest claim is expected.
    reply_expected_until_ms: u64,
    /// Whether its client has disconnected.
    is_abandoned: bool,
}

impl Waits {
    pub(super) fn new(lane: u32, until_ms: u64) -> Waits {
        Waits {
            lane,
            until_ms,
            reply_expected_until_ms: 0,
            is_abandoned: false,
        }
    }

    /// Records a message that allows the leader to consume an element.
    pub(super) fn permit_pop(&mut self, now: u64) {
        self.reply_expected_until_ms = now + ATTEMPT_TIMEOUT_MS;
    }
}

fn disconnected() -> Failure {
    Failure::Refused(CLIENT_DISCONNECTED.to_owned())
}

impl Coordinator {
    /// Returns whether `id` is a blocking request of this node whose client is still connected.
    pub(crate) fn has_client(&self, id: &CommandId) -> bool {
        let waits = self.open.get(&id.number).and_then(|open| open.waits);
        waits.is_some_and(|it| !it.is_abandoned && self.id(id.number, waits) == *id)
    }

    /// Returns the reply to a [`GroupMessage::Wake`].
    pub(crate) fn answer_wake(
        &mut self,
        now: u64,
        group: GroupId,
        id: CommandId,
        token: u64,
    ) -> GroupMessage {
        let has_client = self.has_client(&id);
        let Some(open) = self.open.get_mut(&id.number).filter(|_| has_client) else {
            return GroupMessage::Forget { group, id };
        };
        // The wake-up may stem from an earlier attempt than the one that was last rejected.
        open.is_unsure = true;
        open.waits.iter_mut().for_each(|it| it.permit_pop(now));
        GroupMessage::Claim { group, id, token }
    }

    /// Cancels a blocking request whose client has disconnected. A pop that is already in flight
    /// can still complete it, because the client may only have closed its sending side.
    pub(crate) fn forget(&mut self, now: u64, request_id: RequestId, out: &mut Outbox) {
        let mut unstarted = self.new_requests.iter();
        if let Some(at) =
            unstarted.position(|it| it.request_id == request_id && it.request.waits_ms.is_some())
        {
            self.new_requests.remove(at);
            let result = Err(disconnected());
            return self.outputs.push(Effect::Answer {
                ask: request_id,
                result,
            });
        }
        let Some(&number) = self.blocking.get(&request_id) else {
            return;
        };
        self.cancel_at_leader(number, out);
        if let Some(open) = self.open.get_mut(&number)
            && let Some(waits) = &mut open.waits
        {
            waits.is_abandoned = true;
            open.until_ms = now.max(waits.reply_expected_until_ms);
        }
        self.wake(number, u64::MAX);
    }

    /// Ends a request that is due if its client has disconnected. Returns whether it did.
    pub(super) fn end_if_abandoned(&mut self, number: u64) -> bool {
        let is_abandoned = self.open[&number].waits.is_some_and(|it| it.is_abandoned);
        if is_abandoned {
            self.end(number, Err(disconnected()));
        }
        is_abandoned
    }

    /// Makes a blocked request time out now. The leader decides between the timeout and an element
    /// that arrives meanwhile.
    pub(crate) fn unblock(&mut self, now: u64, request_id: RequestId) {
        for new in self
            .new_requests
            .iter_mut()
            .filter(|it| it.request_id == request_id)
        {
            new.request.waits_ms = new.request.waits_ms.map(|_| 0);
        }
        let Some(&number) = self.blocking.get(&request_id) else {
            return;
        };
        if let Some(open) = self.open.get_mut(&number) {
            open.waits.iter_mut().for_each(|it| it.until_ms = now);
            // The latest attempt has not had its time, so the lack of a reply is no failure.
            open.silence = Silence::Expected;
        }
        self.wake(number, now);
    }
}
