//! Serves reads from the applied state: inline if they are short, otherwise on a worker.
//!
//! Writes continue during a long read, which sees the state through a
//! [`ReadView`](crate::store::read_view::ReadView). If one of them changes a slot that the read
//! still needs, the leader evaluates the read again like a write, and other writes wait for it. A
//! stale read is retried by its coordinator instead.

use std::collections::VecDeque;
use std::sync::Arc;

use rkv_messages::groups::GroupReply;
use rkv_raft::RequestId;
use rkv_types::Write;
use rkv_types::store::key_layout::slot_of;

use super::leader::Leader;
use super::pending::LeaderRequest;
use super::request_context::RequestContext;
use crate::evaluate::notifications::Notification;
use crate::evaluate::{EvalContext, Source, evaluate_within};
use crate::evaluator::EvalResult;
use crate::job::{JobRequest, JobResult, Visibility};
use crate::request::{Request, RequestTraits};
use crate::state::State;
use crate::store::overlay::Layered;
use crate::store::prefix_map::PrefixMap;
use crate::store::read_view::WrittenSlots;

/// Maximum number of long reads that wait for their turn.
const MAX_QUEUED_READS: usize = 1_024;

/// The long read in progress and those queued behind it.
#[derive(Default)]
pub(super) struct ReadPath {
    queue: VecDeque<RequestId>,
    running: Option<LongRead>,
}

struct LongRead {
    job: u64,
    request: RequestId,
    written: Arc<WrittenSlots>,
    /// The location and the slots of the state when the read started.
    prefix_map: Arc<PrefixMap>,
    slots: (u16, u16),
    /// Whether they have changed, which invalidates everything that was read.
    has_moved: bool,
}

/// Returns the context for one read of the applied state.
pub(super) fn read_context(
    is_stale: bool,
    leader: Option<&Leader>,
    cx: &mut RequestContext<'_, '_>,
) -> EvalContext {
    let mut context = cx.next_eval_context();
    if let Some(leader) = leader {
        leader.complete_context(&mut context);
    }
    if is_stale {
        // Keys count as expired by the time of this state.
        context.now_ms = cx.state.applied.time_ms;
    }
    context
}

/// Evaluates a read of the applied state; `None` if it needs a worker.
fn evaluate_inline(
    body: &Request,
    traits: RequestTraits,
    mut leader: Option<&mut Leader>,
    cx: &mut RequestContext<'_, '_>,
) -> Option<EvalResult> {
    let mut context = read_context(traits.is_stale, leader.as_deref(), cx);
    context.is_no_touch = traits.is_no_touch;
    context.seed = traits.seed.unwrap_or(context.seed);
    // WATCH conditions must be resolved again if the request is evaluated again.
    let resolved = traits.is_conditional.then(|| {
        let mut body = body.clone();
        match &leader {
            Some(leader) => leader.resolve_watches(&mut body, cx.raft.group_id(), context.now_ms),
            None => body.resolve_watches(|_, _| true),
        }
        body
    });
    let (body, state) = (resolved.as_ref().unwrap_or(body), cx.state);
    // The leader's cache of sorted set blocks is usable only if it reflects the applied state.
    let is_applied = cx.raft.last() == state.applied.index;
    let cached = leader.as_mut().filter(|_| is_applied);
    let blocks = cached.map(|it| std::mem::take(&mut it.blocks));
    let accesses = leader.as_ref().and_then(|it| it.reclaimer.accesses());
    let (now, limits) = (cx.env.now, &cx.env.settings.limits);
    let mut result = cx
        .evaluator
        .attempt(body, traits, now, limits, |scripts, budget| {
            let (layers, stored) = (&[&state.fresh], state.table().metered(budget));
            let table = Layered { layers, stored };
            let source = Source::of(&table, blocks.unwrap_or_default());
            let source = source.recording(accesses.map(|it| &**it));
            evaluate_within(body, source, context, scripts, budget)
        });
    if let (Some(Ok(read)), Some(leader)) = (&mut result, &mut leader)
        && is_applied
        && !read.outcome.changes()
    {
        leader.blocks = std::mem::take(&mut read.blocks);
    }
    result
}

impl ReadPath {
    /// Returns whether a long read is running.
    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Serves a read-only request whose keys are in this shard. Returns it if it must be logged.
    #[must_use]
    pub(super) fn read(
        &mut self,
        request: LeaderRequest,
        mut leader: Option<&mut Leader>,
        cx: &mut RequestContext<'_, '_>,
    ) -> Option<LeaderRequest> {
        let (body, traits) = (request.body.as_ref()?, request.traits);
        match evaluate_inline(body, traits, leader.as_deref_mut(), cx) {
            Some(result) => return complete(request, result, cx),
            None if traits.is_conditional => return Some(request),
            None if self.queue.len() >= MAX_QUEUED_READS => request.retry_later(cx.env),
            None => {
                self.queue.push_back(cx.pending.add(request));
                self.start_next(leader.as_deref(), cx);
            }
        }
        None
    }

    /// Starts the next queued read, unless one is running.
    pub(super) fn start_next(&mut self, leader: Option<&Leader>, cx: &mut RequestContext<'_, '_>) {
        while self.running.is_none()
            && let Some(id) = self.queue.pop_front()
        {
            let Some(request) = cx.pending.get(id) else {
                continue;
            };
            let (traits, body) = (request.traits, request.body.clone());
            // The shard may have changed while the read was queued.
            let rejection = match traits.is_stale {
                _ if cx.raft.has_ended() => Some(GroupReply::NotLeader { leader: None }),
                true => request.outside(&cx.state.shard, None),
                false => request.unserved_by(&cx.state.shard, request.part),
            };
            if let Some(rejection) = rejection {
                cx.pending.reject(id, rejection, cx.env);
            } else if let Some(body) = body {
                let context = read_context(traits.is_stale, leader, cx);
                let written = Arc::new(WrittenSlots::new());
                let requests = vec![JobRequest::new(body, traits)];
                let visibility = Visibility::Applied(written.clone());
                let accesses = leader.and_then(|it| it.reclaimer.accesses()).cloned();
                self.running = Some(LongRead {
                    job: cx.start_job(requests, visibility, context, accesses),
                    request: id,
                    written,
                    prefix_map: cx.state.prefix_map.clone(),
                    slots: context.slots,
                    has_moved: false,
                });
            }
        }
    }

    /// Records writes that are about to be submitted to the store.
    pub(super) fn record_writes(&self, writes: &[Write]) {
        if let Some(running) = &self.running {
            let slots = writes.iter().map(|(key, _)| slot_of(key).0);
            slots.for_each(|slot| running.written.mark(slot));
        }
    }

    /// Invalidates the running read if a flush, a snapshot or a shard change has moved the state.
    /// Must be called before writes are submitted to the store.
    pub(super) fn check_location(&mut self, state: &State, has_ended: bool) {
        if let Some(running) = &mut self.running
            && (has_ended
                || !Arc::ptr_eq(&running.prefix_map, &state.prefix_map)
                || running.slots != state.shard.bounds())
        {
            running.has_moved = true;
            running.written.mark_all();
        }
    }

    /// Returns whether the job with this number is the running read.
    pub(super) fn runs(&self, job: u64) -> bool {
        self.running.as_ref().is_some_and(|it| it.job == job)
    }

    /// Handles the result of the running read. Returns its request if that must be logged.
    #[must_use]
    pub(super) fn finish(
        &mut self,
        mut result: JobResult,
        cx: &mut RequestContext<'_, '_>,
    ) -> Option<LeaderRequest> {
        let running = self.running.take()?;
        let request = cx.pending.remove(running.request)?;
        match result.results.pop().filter(|_| !running.has_moved) {
            Some(result) => complete(request, result, cx),
            None if request.traits.is_stale => {
                request.retry_later(cx.env);
                None
            }
            None => Some(request),
        }
    }
}

/// Replies to an evaluated read, or returns it if it must be logged.
fn complete(
    mut request: LeaderRequest,
    result: EvalResult,
    cx: &mut RequestContext<'_, '_>,
) -> Option<LeaderRequest> {
    let blocking = request.body.as_mut().filter(|it| it.waits_ms.is_some());
    match (result, blocking) {
        (Err(text), _) => request.fail(text, cx.env),
        (Ok(read), _) if request.traits.is_stale => {
            cx.count(&read);
            request.done(read.outcome.replies, cx.env);
        }
        // `$` of XREAD is resolved here: after the read barrier and on committed state.
        (Ok(read), Some(body)) if read.is_nothing => {
            if let Some(args) = read.next_args {
                body.commands = vec![args];
            }
            request.acknowledge_resolved(cx.env);
            return Some(request);
        }
        // The read saw a key as expired. Log the time first, or another leader's clock could
        // revive it.
        (Ok(read), _) if read.ended_ms > Some(cx.state.applied.time_ms) => return Some(request),
        (Ok(read), _) => {
            cx.count(&read);
            if !read.events.is_empty() {
                let events = Notification::Events(read.events);
                cx.env.out.notify(cx.raft.group_id(), [events]);
            }
            request.done(read.outcome.replies, cx.env);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{Serving, request};

    #[test]
    fn short_read_is_answered_inline() {
        let (mut serving, mut reads) = (Serving::new(), ReadPath::default());
        assert!(
            serving
                .with(|cx| reads.read(request(1, "get a"), None, cx))
                .is_none()
        );
        assert_eq!(serving.node.replies(), [(1, GroupReply::Done)]);
    }

    #[test]
    fn long_read_is_logged_if_the_state_moves_under_it() {
        let (mut serving, mut reads) = (Serving::new(), ReadPath::default());
        reads
            .queue
            .push_back(serving.pending.add(request(1, "get a")));
        serving.with(|cx| reads.start_next(None, cx));
        assert!(reads.runs(1) && !reads.runs(2));
        serving.state.move_to(9, &mut rkv_storage::Batch::default());
        reads.check_location(&serving.state, false);
        let result = crate::job::Job::failed(1, 1);
        assert!(serving.with(|cx| reads.finish(result, cx)).is_some());
        assert!(!reads.is_busy() && serving.node.replies().is_empty());
    }
}
