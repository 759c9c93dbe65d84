//! Decides whether a request that may write can be logged now.

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::Fault;

use super::tail::LogTail;
use crate::replica::pending::LeaderRequest;
use crate::replica::request_context::RequestContext;

/// Maximum time for which a leader defers a state machine's commands before a split.
const MAX_DRAIN_MS: u64 = 200;

/// The conditions under which a leader defers writes.
#[derive(Default)]
pub(crate) struct Admission {
    /// State machine commands are deferred until this time, so that all pending ones get applied.
    drains_until: u64,
    /// Whether all writes are deferred for a [snapshot](crate::export::frozen).
    pub(crate) is_held: bool,
}

impl Admission {
    /// Returns the request if it may be logged now. Otherwise completes it.
    pub(crate) fn admit(
        &self,
        tail: &LogTail,
        request: LeaderRequest,
        cx: &mut RequestContext<'_, '_>,
    ) -> Option<LeaderRequest> {
        let request = request.unless_executed(&cx.state.sessions, cx.timeline, cx.env)?;
        if let Some((reply, body)) = session_reply(tail, &request, cx) {
            request.reply(reply, body, cx.env);
            return None;
        }
        let applied = &cx.state.shard;
        let rejection = if self.is_held {
            GroupReply::Busy
        } else if let Some(rejection) = request.unserved_by(&tail.shard, request.part) {
            rejection
        } else if tail.shard.end > applied.end && request.outside(applied, None).is_some() {
            // The sessions of an absorbed shard arrive when the merge is applied. Until then a
            // retry of a request that the shard executed would not be recognised.
            GroupReply::Busy
        } else {
            return Some(request);
        };
        request.reject(rejection, cx.env);
        None
    }

    /// Returns whether all state machine commands have been applied. If not, defers new ones until
    /// they are, which takes milliseconds. A command's effect on the key count is known only after
    /// it is applied.
    pub(super) fn drain_machine_commands(
        &mut self,
        tail: &LogTail,
        cx: &RequestContext<'_, '_>,
    ) -> bool {
        if !tail.has_machine {
            return true;
        }
        let is_done = cx.raft.last() == cx.state.applied.index;
        self.drains_until = if is_done {
            0
        } else {
            cx.env.now + MAX_DRAIN_MS
        };
        is_done
    }

    pub(super) fn defers_machine_commands(&self, now: u64) -> bool {
        now < self.drains_until || self.is_held
    }
}

/// Returns the reply that a client session already determines, if any.
pub(super) fn session_reply(
    tail: &LogTail,
    request: &LeaderRequest,
    cx: &RequestContext<'_, '_>,
) -> Option<(GroupReply, Bytes)> {
    if !request.has_client_writes() || cx.env.fault.active() == Fault::SessionForgotten {
        return None;
    }
    let unix_ms = cx.clock_offset().to_unix(cx.log_time_ms());
    request.session_reply(&cx.state.sessions, tail.format(), unix_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{Serving, request};

    #[test]
    fn write_is_admitted_unless_it_is_held_or_the_shard_is_sealed() {
        let (mut serving, mut admission) = (Serving::new(), Admission::default());
        let mut tail = LogTail::new(&serving.state);
        let mut admits = |admission: &Admission, tail: &LogTail| {
            serving.with(|cx| admission.admit(tail, request(1, "set a 1"), cx).is_some())
        };
        assert!(admits(&admission, &tail));
        admission.is_held = true;
        assert!(!admits(&admission, &tail));
        tail.shard.seal(1, 1, 1);
        assert!(!admits(&Admission::default(), &tail));
    }

    #[test]
    fn machine_commands_are_deferred_for_a_bounded_time_before_a_split() {
        let (mut serving, mut admission) = (Serving::new(), Admission::default());
        let (mut tail, now) = (LogTail::new(&serving.state), serving.node.now);
        tail.has_machine = true;
        serving.state.applied.index -= 1;
        assert!(!serving.with(|cx| admission.drain_machine_commands(&tail, cx)));
        assert!(admission.defers_machine_commands(now));
        assert!(!admission.defers_machine_commands(now + MAX_DRAIN_MS));
    }
}
