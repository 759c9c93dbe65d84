//! Evaluates admitted requests and appends their outcomes.
//!
//! ```text
//! admit -> submit -> evaluate inline -----------------> append -> propose
//!                       | too long                        ^
//!                       +-> job on a worker -> finish_job +
//! ```

use bytes::Bytes;
use rkv_changes::Cause;
use rkv_messages::MAX_BODY;
use rkv_messages::groups::{GroupReply, LARGE_BODY_BYTES};
use rkv_raft::{CommandId, DedupResult, Proposal, RequestId};
use rkv_scripts::Scripts;
use rkv_types::Budget;

use super::Leader;
use super::admission::session_reply;
use super::background_eval::RunningJob;
use super::unlogged::UnloggedReplies;
use crate::evaluate::mirror::STANDBY;
use crate::evaluate::outcome::Outcome;
use crate::evaluate::{EvalContext, Evaluated, Source, budget, evaluate_within};
use crate::evaluator::EvalResult;
use crate::job::{JobRequest, JobResult, Visibility};
use crate::machine::command::Command;
use crate::machine::request::MachineRequest;
use crate::outbox::too_large_for;
use crate::replica::context::ReplicaContext;
use crate::replica::pending::LeaderRequest;
use crate::replica::raft_node::NO_REQUEST;
use crate::replica::request_context::RequestContext;
use crate::request::keyspace_commands::MachineOp;
use crate::request::{Request, RequestTraits};
use crate::state::State;
use crate::store::overlay::Layered;

/// Maximum size of an outcome whose entry fits into a frame of every release.
const MAX_PORTABLE_BYTES: usize = MAX_BODY - 4096;

/// Returns the error for a write whose entry some node could not receive.
fn size_rejection(
    request: &LeaderRequest,
    outcome: &Outcome,
    env: &ReplicaContext<'_>,
) -> Option<GroupReply> {
    let (node, _) = env.hellos.iter().find(|(_, it)| !it.large_messages)?;
    let is_logged = request.traits.is_write || outcome.changes();
    let bytes = outcome.bytes();
    (is_logged && bytes > MAX_PORTABLE_BYTES).then(|| too_large_for(node, "log entry", bytes))
}

impl Leader {
    /// Evaluates admitted Redis commands and appends their outcome, after any requests that wait
    /// for a worker.
    pub(crate) fn submit(&mut self, request: LeaderRequest, cx: &mut RequestContext<'_, '_>) {
        if request.traits.service.is_some() {
            return self.submit_to_service(request, cx);
        }
        if self.has_job() {
            request.announce_delay(cx.env);
            return self.background.enqueue(cx.pending.add(request));
        }
        self.log_now(request, cx);
        self.serve_blocked(cx);
    }

    /// Evaluates a request and appends the outcome, or starts a job if that takes too long. No job
    /// may be running.
    fn log_now(&mut self, mut request: LeaderRequest, cx: &mut RequestContext<'_, '_>) {
        let Some(body) = &mut request.body else {
            return request.redirect(cx.env);
        };
        if self.blocked.must_defer(body) {
            return self.blocked.defer(cx.pending.add(request));
        }
        request.presence.expire(cx.env.now);
        self.evict_before_write(cx);
        match self.evaluate_inline(body, request.traits, cx) {
            Some(Ok(evaluated)) => drop(self.append(request, evaluated, cx)),
            Some(Err(text)) => request.fail(text, cx.env),
            None => {
                request.announce_delay(cx.env);
                let ids = self
                    .background
                    .take_job(cx.pending.add(request), cx.pending);
                self.start_job(ids, None, cx);
            }
        }
    }

    // ---- evaluation -----------------------------------------------------------------------------

    /// Returns the context for one evaluation as of the last appended entry.
    pub(crate) fn next_eval_context(&self, cx: &mut RequestContext<'_, '_>) -> EvalContext {
        let mut context = cx.next_eval_context();
        self.complete_context(&mut context);
        (context.index, context.slots) = (cx.raft.last(), self.tail.shard.bounds());
        context.mirror.state = self.tail.shard.mirror;
        (context.keys, context.last_id) = (self.tail.unapplied.keys, self.tail.unapplied.last_id);
        context
    }

    /// Evaluates a request inline; `None` if it needs a worker.
    pub(super) fn evaluate_inline(
        &mut self,
        request: &mut Request,
        traits: RequestTraits,
        cx: &mut RequestContext<'_, '_>,
    ) -> Option<EvalResult> {
        self.resolve_watches(request, cx.raft.group_id(), cx.log_time_ms());
        let mut context = self.next_eval_context(cx);
        context.is_no_touch = traits.is_no_touch;
        context.seed = traits.seed.unwrap_or(context.seed);
        let (state, env) = (cx.state, &*cx.env);
        let limits = &env.settings.limits;
        cx.evaluator
            .attempt(request, traits, env.now, limits, |scripts, budget| {
                self.evaluate(request, context, scripts, budget, state, env)
            })
    }

    /// Evaluates the deletion of keys on the leader's own behalf, without limits.
    pub(super) fn evaluate_unlink(
        &mut self,
        keys: impl IntoIterator<Item = Bytes>,
        cx: &mut RequestContext<'_, '_>,
    ) -> Option<Evaluated> {
        let name = Bytes::from_static(b"unlink");
        let request = Request::single([name].into_iter().chain(keys).collect());
        let (mut context, budget) = (self.next_eval_context(cx), budget::unlimited());
        context.is_service_owned = false;
        self.evaluate(&request, context, None, &budget, cx.state, cx.env)
            .ok()
    }

    fn evaluate(
        &mut self,
        request: &Request,
        context: EvalContext,
        scripts: Option<&mut Scripts>,
        budget: &Budget,
        state: &State,
        env: &ReplicaContext<'_>,
    ) -> EvalResult {
        // The cache is restored when the outcome is appended.
        let blocks = std::mem::take(&mut self.blocks);
        let layers = &[&self.tail.unapplied.layer, &state.fresh];
        let stored = state.table().metered(budget);
        let table = Layered { layers, stored };
        let mut source =
            Source::of(&table, blocks).recording(self.reclaimer.accesses().map(|it| &**it));
        source.subscribers = env.settings.subscribers.as_deref();
        evaluate_within(request, source, context, scripts, budget)
    }

    // ---- jobs -----------------------------------------------------------------------------------

    /// Starts a job that sees all appended entries. `changed_key` is set if it evaluates a request
    /// that is blocked on that key.
    pub(super) fn start_job(
        &mut self,
        mut ids: Vec<RequestId>,
        changed_key: Option<Bytes>,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let context = self.next_eval_context(cx);
        let mut requests = Vec::with_capacity(ids.len());
        ids.retain(|id| {
            let taken = cx.pending.get_mut(*id).and_then(|request| {
                request.presence.expire(cx.env.now);
                Some((request.body.as_mut()?.for_a_job(), request.traits))
            });
            let Some((mut body, traits)) = taken else {
                return false;
            };
            self.resolve_watches(&mut body, cx.raft.group_id(), context.now_ms);
            requests.push(JobRequest::new(body, traits));
            true
        });
        let visibility = Visibility::Appended(self.tail.unapplied.clone());
        let accesses = self.reclaimer.accesses().cloned();
        let number = cx.start_job(requests, visibility, context, accesses);
        self.background.start(RunningJob {
            number,
            ids,
            changed_key,
        });
    }

    /// Handles a completed job. A job from an earlier leadership is ignored, because its requests
    /// got their replies when that leadership ended.
    pub(crate) fn finish_job(&mut self, mut result: JobResult, cx: &mut RequestContext<'_, '_>) {
        let Some(job) = self
            .background
            .finish(result.number, result.rest, cx.pending)
        else {
            return;
        };
        match job.changed_key {
            Some(key) => {
                if let Some((id, result)) = job.ids.first().zip(result.results.pop()) {
                    self.resume_serving(&key, *id, result, cx);
                }
            }
            None => self.append_all(job.ids.into_iter().zip(result.results), cx),
        }
        self.resume_after_job(cx);
    }

    /// Takes the steps that had to wait for a job, and evaluates the requests behind it.
    pub(super) fn resume_after_job(&mut self, cx: &mut RequestContext<'_, '_>) {
        // The next job may start at once, and nothing can be appended while it runs.
        self.follow_format(cx);
        self.step_expiry(cx);
        self.change_retention.step(self.may_write(), cx);
        self.serve_blocked(cx);
        while let Some(id) = self.background.next_queued() {
            if let Some(request) = cx.pending.remove(id) {
                self.log_now(request, cx);
            }
        }
    }

    fn append_all(
        &mut self,
        results: impl Iterator<Item = (RequestId, EvalResult)>,
        cx: &mut RequestContext<'_, '_>,
    ) {
        // Results that build on an entry that was not appended cannot be appended either.
        let mut is_broken = false;
        for (id, result) in results {
            let Some(request) = cx.pending.remove(id) else {
                continue;
            };
            match result {
                _ if is_broken => request.retry_later(cx.env),
                Ok(evaluated) => is_broken = !self.append(request, evaluated, cx),
                Err(text) => request.fail(text, cx.env),
            }
        }
    }

    // ---- appending ------------------------------------------------------------------------------

    /// Appends the outcome of a request; returns `false` if it cannot be appended. A blocking
    /// request that found nothing, or whose client may be gone, is queued instead. A request that
    /// has changed nothing may need no entry.
    pub(super) fn append(
        &mut self,
        request: LeaderRequest,
        mut evaluated: Evaluated,
        cx: &mut RequestContext<'_, '_>,
    ) -> bool {
        if request.needs_claim(&evaluated, cx.env) {
            self.blocked.block(cx.env.now, request, true, cx.pending);
            return false;
        }
        if evaluated.is_nothing && request.body.as_ref().and_then(Request::waits_for).is_some() {
            self.block(request, evaluated, cx);
            return true;
        }
        if !evaluated.has_effects() && UnloggedReplies::accepts(&request, evaluated.ended_ms, cx) {
            cx.count(&evaluated);
            self.blocks = evaluated.blocks;
            self.unlogged.add(request, evaluated.outcome.replies, cx);
            return true;
        }
        let rejection = cx.space.rejection().filter(|_| evaluated.adds_data);
        let is_behind = || evaluated.adds_data && self.reclaimer.is_behind(&self.tail);
        let rejection = rejection.or_else(|| is_behind().then_some(GroupReply::Busy));
        let rejection = rejection.or_else(|| size_rejection(&request, &evaluated.outcome, cx.env));
        if let Some(rejection) = rejection {
            request.reject(rejection, cx.env);
            return false;
        }
        if self.change_retention.describe(
            &mut evaluated.outcome,
            Cause::Command,
            (&evaluated.changed, &evaluated.events),
            cx.env.view,
        ) {
            evaluated.encoded = None;
        }
        if request.traits.service.is_none() && evaluated.has_effects() {
            self.invalidate_service(cx);
        }
        let (encoded, origin) = (evaluated.encoded.take(), request.traits.origin);
        let Some(index) = Leader::propose(request, &mut evaluated.outcome, encoded, cx) else {
            return false;
        };
        let owned_data = self.tail.owns_data();
        cx.count(&evaluated);
        self.record_appended(index, evaluated);
        if owned_data && !self.tail.owns_data() {
            // Blocked pops can no longer succeed. Their retries fail, and reads block again.
            self.blocked.redirect_outside(&(0..0), cx.pending, cx.env);
        }
        if let (Some(log), Some(origin)) = (&mut self.changed.log, origin) {
            log.set_origin(index, origin);
        }
        true
    }

    /// Proposes the outcome of a request, whose reply is sent on commit. Returns the index of the
    /// entry; `None` if it was not appended. See [`Evaluated::encoded`] for `encoded`.
    pub(super) fn propose(
        mut request: LeaderRequest,
        outcome: &mut Outcome,
        encoded: Option<Bytes>,
        cx: &mut RequestContext<'_, '_>,
    ) -> Option<u64> {
        request.body = None;
        // A write is recorded in its session even if it changed nothing, because a delayed
        // duplicate could change something. A read may run twice, so its reply stays out of the
        // log.
        let is_recorded = request.traits.is_write || outcome.changes();
        if !is_recorded {
            request.keep_replies(std::mem::take(&mut outcome.replies));
        }
        let body = encoded.unwrap_or_else(|| outcome.encode());
        let proposal = match is_recorded {
            true => request.proposal(body),
            false => Proposal::Command { id: None, body },
        };
        cx.raft
            .propose(cx.env.now, cx.pending.add(request), proposal)
    }

    /// Appends an outcome for which no client waits, and returns its index.
    pub(super) fn append_internal(
        &mut self,
        mut evaluated: Evaluated,
        cause: Cause,
        cx: &mut RequestContext<'_, '_>,
    ) -> Option<u64> {
        self.change_retention.describe(
            &mut evaluated.outcome,
            cause,
            (&evaluated.changed, &evaluated.events),
            cx.env.view,
        );
        let index = cx
            .raft
            .propose_internal(cx.env.now, evaluated.outcome.encode())?;
        self.record_appended(index, evaluated);
        Some(index)
    }

    /// Replaces a large reply in the session by an empty one, once the coordinator has received it.
    /// The request stays recorded, so a delayed duplicate is not executed.
    pub(crate) fn release_reply(&self, id: CommandId, cx: &mut RequestContext<'_, '_>) {
        let is_large = matches!(
            cx.state.sessions.look(&id),
            DedupResult::Done(reply) if reply.len() > LARGE_BODY_BYTES
        );
        if is_large && self.may_write() {
            let (id, body) = (Some(id), Outcome::default().encode());
            cx.raft
                .propose(cx.env.now, NO_REQUEST, Proposal::Command { id, body });
        }
    }

    /// Logs a state machine's command after its check. `version` is the one to log it with, `None`
    /// while that is unknown, or the error for the client.
    pub(crate) fn log_command(
        &mut self,
        mut request: LeaderRequest,
        command: MachineRequest,
        version: Result<Option<u32>, String>,
        cx: &mut RequestContext<'_, '_>,
    ) {
        // The shard may have changed during the check.
        if let Some(rejection) = request.unserved_by(&self.tail.shard, None) {
            return request.reject(rejection, cx.env);
        } else if self.admission.defers_machine_commands(cx.env.now) {
            return request.retry_later(cx.env);
        }
        // Another leader may have executed the command during the check.
        if let Some((reply, body)) = session_reply(&self.tail, &request, cx) {
            return request.reply(reply, body, cx.env);
        }
        if cx.env.is_standby() {
            return request.fail(STANDBY, cx.env);
        }
        let version = match version {
            Ok(Some(version)) => version,
            Ok(None) => return request.retry_later(cx.env),
            Err(reason) => {
                cx.stats.add_load(1);
                return request.fail(reason, cx.env);
            }
        };
        let command = Command {
            machine: command.machine,
            node: match command.op {
                MachineOp::Restore => String::new(),
                _ => cx.raft.node().to_string(),
            },
            version,
            key: command.key,
            is_range: command.op.has_range(),
            body: command.body,
        };
        request.body = None;
        let proposal = request.proposal(command.encode());
        cx.raft
            .propose(cx.env.now, cx.pending.add(request), proposal);
        self.tail.unapplied.keys = self.tail.unapplied.keys.max(1);
        self.tail.has_machine = true;
    }
}
