//! Runs a shard's service in jobs, and appends their steps. See [`crate::service`].
//!
//! ```text
//! submit_to_service -> queue -> job on the handler's thread -> append -> commit -> reply, outputs
//! ```
//!
//! The next job starts without waiting for that commit. A handler's error is an ordinary reply, so
//! it too waits for the entries that the command has seen.

use std::collections::VecDeque;
use std::sync::Arc;

use rkv_changes::Cause;
use rkv_messages::service::raft::OpClass;
use rkv_messages::service::shard::{ShardRequest, ShardTurn};
use rkv_raft::Fault;
use rkv_types::Limits;

use super::Leader;
use super::service_queue::{QueuedRequest, RunningServiceJob};
use crate::replica::TaskOutput;
use crate::replica::pending::LeaderRequest;
use crate::replica::request_context::RequestContext;
use crate::service::NO_SERVICE;
use crate::service::job::{JobEnd, JobTable, ServiceJob, ServiceJobResult, ServiceStep};

/// The pause before a new executor starts by itself, after its predecessor has failed or a client
/// has written to the paused keyspace.
const RESTART_DELAY_MS: u64 = 1_000;

impl Leader {
    /// Queues an admitted request for the service.
    pub(super) fn submit_to_service(
        &mut self,
        request: LeaderRequest,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let is_admin = request.traits.service == Some(OpClass::Admin);
        if !cx.service.is_service && cx.env.ring_group(cx.raft.group_id()).is_some() {
            return request.fail(NO_SERVICE, cx.env);
        } else if !cx.service.is_bound() || (self.service.is_full() && !is_admin) {
            // A group moves away from a node that lacks its service.
            return request.retry_later(cx.env);
        }
        let args = request
            .body
            .iter()
            .flat_map(|body| body.commands.iter().flatten());
        let bytes = args.map(|arg| arg.len()).sum();
        self.service.push(QueuedRequest {
            id: cx.pending.add(request),
            arrived_ms: cx.env.now,
            bytes,
            is_admin,
        });
    }

    /// Drops the executor after a write that is not the service's own.
    pub(super) fn invalidate_service(&mut self, cx: &RequestContext<'_, '_>) {
        if cx.service.is_service && cx.env.fault.active() != Fault::ExecutorSurvivesReset {
            self.service.reset(cx.env.now + RESTART_DELAY_MS);
        }
    }

    /// Starts or abandons a job if that is due.
    pub(crate) fn step_service(&mut self, cx: &mut RequestContext<'_, '_>) {
        if !cx.service.is_bound() {
            return;
        }
        let now = cx.env.now;
        if std::mem::replace(&mut self.service.was_paused, cx.service.is_paused)
            != cx.service.is_paused
        {
            self.service.wake();
        }
        let abandons_at = self.service.abandons_at(self.admission.is_held);
        if abandons_at.is_some_and(|at| at <= now) {
            self.service.abandon();
            self.resume_after_job(cx);
        }
        if self.service_starts_at(cx).is_some_and(|at| at <= now) {
            self.start_service_job(cx);
        }
    }

    fn service_starts_at(&self, cx: &RequestContext<'_, '_>) -> Option<u64> {
        let may_start = self.may_write() && !cx.timeline.awaits_clock() && !cx.raft.has_ended();
        self.service.starts_at().filter(|_| may_start)
    }

    /// Releases the outputs of committed steps, and sets the timer for the next job. All of Raft's
    /// effects must have been executed, as for unlogged replies.
    pub(crate) fn schedule_service(&mut self, cx: &mut RequestContext<'_, '_>) {
        if !cx.service.is_bound() {
            self.service.due = None;
            return;
        }
        let applied_index = match cx.env.fault.active() {
            Fault::OutputsBeforeCommit => u64::MAX,
            _ => cx.state.applied.index,
        };
        let outputs = self.service.take_outputs(applied_index);
        if !outputs.is_empty() {
            let release = async move { outputs.into_iter().for_each(|output| output()) };
            cx.env.out.run(vec![Box::pin(release)]);
        }
        let abandons_at = self.service.abandons_at(self.admission.is_held);
        self.service.due = abandons_at.or(self.service_starts_at(cx));
    }

    fn start_service_job(&mut self, cx: &mut RequestContext<'_, '_>) {
        let mut context = self.next_eval_context(cx);
        context.is_service_owned = false;
        // The executor checks each command. A message that its sender has accepted must be stored.
        let max_value_bytes = context.limits.value_bytes;
        context.limits.value_bytes = max_value_bytes.max(Limits::default().value_bytes);
        let mut queued = self.service.take_requests();
        if let Some(error) = context.write_error() {
            // Nothing runs on a standby, or before a restore has completed.
            self.service.reset(cx.env.now + RESTART_DELAY_MS);
            return Leader::fail_service_requests(queued, error, cx);
        }
        let Some(executor) = self
            .service
            .executor
            .take()
            .or_else(|| cx.service.executor())
        else {
            return;
        };
        let mut requests = Vec::with_capacity(queued.len());
        queued.retain(|queued| {
            let body = cx.pending.get(queued.id).and_then(|it| it.body.as_ref());
            requests.extend(body.map(|body| {
                let ops = body.commands.iter().map(|args| args.get(2).cloned());
                ShardRequest {
                    ops: ops.map(Option::unwrap_or_default).collect(),
                    arrived_ms: queued.arrived_ms,
                }
            }));
            body.is_some()
        });
        let (number, store) = (
            cx.evaluator.next_job_number(),
            Arc::new(cx.state.store.clone()),
        );
        let job = ServiceJob {
            number,
            executor,
            requests,
            table: JobTable {
                unapplied: self.tail.unapplied.clone(),
                fresh: cx.state.fresh.clone(),
                prefix_map: cx.state.prefix_map.clone(),
                store: Arc::downgrade(&store),
            },
            context,
            turn: ShardTurn {
                now_ms: cx.env.now,
                unix_ms: context.context().unix_ms(),
                queued_requests: self.service.queued(),
                is_paused: cx.service.is_paused,
                is_full: cx.space.rejection().is_some(),
                max_value_bytes,
            },
        };
        self.service.start(RunningServiceJob {
            number,
            since_ms: cx.env.now,
            requests: queued,
            _store: store,
        });
        cx.env.spawn_handler(move |should_yield| {
            TaskOutput::ServiceJob(Box::new(job.run(should_yield)))
        });
    }

    fn fail_service_requests(
        requests: VecDeque<QueuedRequest>,
        error: &str,
        cx: &mut RequestContext<'_, '_>,
    ) {
        for queued in requests {
            if let Some(request) = cx.pending.remove(queued.id) {
                request.fail(error, cx.env);
            }
        }
    }

    /// Appends the steps of a job, unless it was abandoned or belongs to an earlier leadership.
    pub(crate) fn finish_service_job(
        &mut self,
        result: ServiceJobResult,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let Some(mut requests) = self.service.finish(result.number) else {
            return;
        };
        // The steps after one that was not appended build on it.
        let mut steps = result.steps.into_iter();
        let is_appended = steps.all(|step| self.append_service_step(step, &mut requests, cx));
        let restart_at = cx.env.now + RESTART_DELAY_MS;
        match result.end {
            _ if !is_appended && cx.env.fault.active() != Fault::ExecutorSurvivesReset => {
                self.service.reset(restart_at)
            }
            JobEnd::Yielded(executor) => {
                self.service.executor = Some(executor);
                self.service.wake();
            }
            JobEnd::Idle(executor, until) => {
                self.service.executor = Some(executor);
                self.service.rest(until, !requests.is_empty());
            }
            JobEnd::Failed(text) => {
                self.service.reset(restart_at);
                let requests = std::mem::take(&mut requests);
                Leader::fail_service_requests(requests, &format!("ERR {text}"), cx);
            }
        }
        self.service.requeue(requests);
        self.resume_after_job(cx);
    }

    /// Returns whether the step was appended, or needs no entry.
    fn append_service_step(
        &mut self,
        step: ServiceStep,
        requests: &mut VecDeque<QueuedRequest>,
        cx: &mut RequestContext<'_, '_>,
    ) -> bool {
        let evaluated = step.evaluated;
        let is_appended = if step.is_request {
            let request = requests.pop_front().and_then(|it| cx.pending.remove(it.id));
            request.is_some_and(|request| self.append(request, evaluated, cx))
        } else if evaluated.adds_data && cx.space.rejection().is_some() {
            false
        } else {
            !evaluated.has_effects()
                || self
                    .append_internal(evaluated, Cause::Command, cx)
                    .is_some()
        };
        if is_appended {
            self.service.add_outputs(cx.raft.last(), step.outputs);
        }
        is_appended
    }
}
