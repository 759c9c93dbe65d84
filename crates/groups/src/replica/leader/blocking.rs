//! Evaluates blocked requests again when their keys change, in the order of `blocked_clients`.

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{Fault, RequestId};
use rkv_resp::Reply;

use super::Leader;
use super::unlogged::UnloggedReplies;
use crate::evaluate::Evaluated;
use crate::evaluate::outcome::Outcome;
use crate::evaluator::EvalResult;
use crate::replica::pending::LeaderRequest;
use crate::replica::request_context::RequestContext;
use crate::request::{ReplyBuffer, Request, RequestTraits};

/// The number of further requests that are woken in advance for each one that is served. The number
/// of elements is unknown, and this serves many of them in a logarithmic number of round trips.
const WAKE_UPS_PER_POP: usize = 2;

/// The progress of serving the queue of one key.
#[derive(Default)]
struct Pass {
    /// Whether later pops would find nothing. Only the readers of consumer groups are still
    /// evaluated, because they get an error.
    is_missing: bool,
    /// Whether later requests that consume must wait for the claim of an earlier one.
    is_reserved: bool,
    /// How many of those may be woken in advance.
    spare_wake_ups: usize,
}

impl Pass {
    /// Returns whether no later pop can be served or woken.
    fn skips_pops(&self) -> bool {
        match self.is_reserved {
            true => self.spare_wake_ups == 0,
            false => self.is_missing,
        }
    }
}

impl Leader {
    /// Queues a blocking request that has found nothing.
    pub(super) fn block(
        &mut self,
        mut request: LeaderRequest,
        mut evaluated: Evaluated,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let body = request.body.as_ref();
        let args = body.and_then(|it| it.commands.first());
        if evaluated.next_args.is_some() && evaluated.next_args.as_ref() != args {
            // `$` of XREAD must be resolved on committed state, so the read starts over.
            return request.retry_later(cx.env);
        }
        let is_group = body.is_some_and(Request::is_of_stream_group);
        request.expired_ms = evaluated.ended_ms;
        if let Some(id) = self.blocked.block(cx.env.now, request, false, cx.pending) {
            self.blocked
                .revisit_after(cx.env.now, id, evaluated.ready_in_ms);
        }
        // XREADGROUP creates its consumer, or updates its seen time. No key counts as changed,
        // because there is no new data.
        if is_group && evaluated.outcome.changes() {
            evaluated.changed.clear();
            self.append_internal(evaluated, rkv_changes::Cause::Command, cx);
        }
    }

    /// Serves the requests blocked on changed keys, completes those that have timed out, and then
    /// logs the requests that were deferred for them.
    pub(crate) fn serve_blocked(&mut self, cx: &mut RequestContext<'_, '_>) {
        while self.may_append() {
            self.blocked.expire_wake_ups(cx.env.now, cx.pending);
            // Changed keys come first: a timeout asserts that the keys are empty.
            if let Some(key) = self.blocked.next_changed() {
                self.serve_from(&key, None, Pass::default(), cx);
            } else if let Some((id, has_timed_out)) = self.blocked.next_over(cx.env.now) {
                match cx.pending.remove(id).filter(|_| has_timed_out) {
                    // It was skipped, so its keys may not be empty. The coordinator sends it again.
                    Some(request) if request.presence.is_unresponsive() => {
                        request.retry_later(cx.env)
                    }
                    Some(request) => self.time_out(request, cx),
                    None => tracing::debug!(
                        target: "rkv_groups::replica::blocked_clients",
                        "dropped a blocked request that is no longer polled"
                    ),
                }
            } else {
                for id in self.blocked.take_deferred() {
                    let request = cx.pending.remove(id);
                    let admit = |it| self.admission.admit(&self.tail, it, cx);
                    if let Some(request) = request.and_then(admit) {
                        self.submit(request, cx);
                    }
                }
                return;
            }
        }
    }

    fn time_out(&mut self, request: LeaderRequest, cx: &mut RequestContext<'_, '_>) {
        let mut replies = ReplyBuffer::default();
        if let Some(body) = &request.body {
            replies.push(&Reply::NullArray, body.protocol);
        }
        let replies = replies.encode();
        if cx.env.fault.active() == Fault::EmptyWaitWithoutBarrier {
            return request.reply(GroupReply::Done, replies, cx.env);
        }
        if UnloggedReplies::accepts(&request, request.expired_ms, cx) {
            return self.unlogged.add(request, replies, cx);
        }
        let mut outcome = Outcome {
            replies,
            ..Outcome::default()
        };
        Leader::propose(request, &mut outcome, None, cx);
    }

    /// Evaluates the requests that are blocked on `key`, from the first or the one that follows
    /// `after`. Stops at one that needs a worker.
    fn serve_from(
        &mut self,
        key: &Bytes,
        mut after: Option<RequestId>,
        mut pass: Pass,
        cx: &mut RequestContext<'_, '_>,
    ) {
        while let Some(id) = self.blocked.next_in_queue(key, after, pass.skips_pops()) {
            after = Some(id);
            let Some(request) = cx.pending.get_mut(id) else {
                continue;
            };
            request.presence.expire(cx.env.now);
            if request.presence.is_unresponsive() {
                continue;
            }
            if pass.is_reserved && request.traits.is_write {
                let group_id = cx.raft.group_id();
                if pass.spare_wake_ups > 0 && self.blocked.wake(group_id, id, request, cx.env) {
                    pass.spare_wake_ups -= 1;
                }
                continue;
            }
            let body = request.body.as_ref();
            let body = body.filter(|it| !pass.is_missing || it.is_of_stream_group());
            let Some(mut body) = body.cloned() else {
                continue;
            };
            match self.evaluate_inline(&mut body, RequestTraits::default(), cx) {
                Some(result) => self.serve_one(key, id, result, &mut pass, cx),
                None => return self.start_job(vec![id], Some(key.clone()), cx),
            }
        }
        self.blocked.revoke_unused_claims(key, cx.pending);
    }

    /// Handles a worker's result for a request that is blocked on `key`, and serves the later ones.
    pub(super) fn resume_serving(
        &mut self,
        key: &Bytes,
        id: RequestId,
        result: EvalResult,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let mut pass = Pass {
            is_reserved: self.blocked.is_reserved(key),
            ..Pass::default()
        };
        self.serve_one(key, id, result, &mut pass, cx);
        self.serve_from(key, Some(id), pass, cx);
    }

    /// Completes or wakes a request that is blocked on `key` if `result` has something for it.
    fn serve_one(
        &mut self,
        key: &Bytes,
        id: RequestId,
        result: EvalResult,
        pass: &mut Pass,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let Some(request) = cx.pending.get_mut(id) else {
            return;
        };
        if let Ok(evaluated) = &result {
            request.expired_ms = request.expired_ms.max(evaluated.ended_ms);
        }
        // Reads consume nothing, and each stream consumer group has its own position.
        let is_group = (request.body.as_ref()).is_some_and(Request::is_of_stream_group);
        match &result {
            Ok(it) if it.is_nothing => {
                pass.is_missing |= !is_group && request.traits.is_write;
                self.blocked.revisit_after(cx.env.now, id, it.ready_in_ms);
            }
            // Stay blocked if the key has another type. Only a consumer group's reader gets that
            // error.
            Ok(it) if it.is_error && !is_group && !it.ready.contains(key) => {}
            Ok(it) if request.needs_claim(it, cx.env) => {
                self.blocked.reserve(key);
                pass.is_reserved = true;
                self.blocked.wake(cx.raft.group_id(), id, request, cx.env);
            }
            _ => {
                pass.spare_wake_ups += WAKE_UPS_PER_POP * usize::from(request.traits.is_write);
                if let (true, Some(request)) = (self.blocked.remove(id), cx.pending.remove(id)) {
                    match result {
                        Ok(evaluated) => drop(self.append(request, evaluated, cx)),
                        Err(text) => request.fail(text, cx.env),
                    }
                }
            }
        }
    }
}
