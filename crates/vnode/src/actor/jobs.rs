//! Starts the jobs of a handler, serves their reads and applies their results.

use bytes::Bytes;
use rkv_messages::message::Answer;
use rkv_messages::service::{CallId, handler_busy};

use super::Actor;
use super::calls::NEEDS_UPGRADE;
use super::service_requests::send_page;
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::execution::Work;
use crate::execution::call::{Caller, Mode, PendingCall};
use crate::execution::job::{FinishedJob, JobId, JobKind, JobResult};
use crate::fault::Fault;
use crate::reply::rejected;
use crate::service::PANICKED;
use crate::service::transaction::Invocation;

/// The number of a partition's timers and messages at which a client's command cannot add more.
/// Timers and messages themselves get twice that, because they must run to make space.
const MAX_SCHEDULED: usize = 100_000;
/// The time after which a handler that has not returned raises an alarm.
const BLOCKED_ALARM_MS: u64 = 30_000;

/// Returns the reply to a command whose handler could not be created or activated. An error may be
/// temporary, whereas a panic fails a call in the same way wherever it occurs.
fn activation_failure(text: String) -> Answer {
    match text.contains(PANICKED) {
        true => rejected(text),
        false => handler_busy(&text),
    }
}

impl Actor {
    /// Starts the next job if the handler is idle. `mode` is that of confirmed commands.
    pub(super) fn advance_runner(
        &mut self,
        cx: &Cx<'_>,
        mode: Option<Mode>,
        effects: &mut Vec<Effect>,
    ) {
        self.reject_abandoned(cx, effects);
        let execution = &mut *self.execution;
        let Some(runner) = &mut execution.runner else {
            return;
        };
        if let Some(since_ms) = runner.busy_since_ms() {
            let busy_ms = cx.now_ms.saturating_sub(since_ms);
            if busy_ms >= BLOCKED_ALARM_MS {
                let text = format!("the handler has not returned for {} s", busy_ms / 1_000);
                cx.report_failure(self.id, &text);
            }
            return;
        }
        let handoff = cx.view.ring().moves.get(&self.id.partition);
        runner.review_consent(handoff.map(|handoff| &handoff.to));
        let activation_error = runner.activation_error(cx.now_ms).cloned();
        let should_be_active = mode == Some(Mode::Executor) && activation_error.is_none();
        let mode = mode.filter(|_| execution.confirmation.has_confirmed());
        let kind = match (runner.pop(mode.is_some()), mode) {
            (Some(kind), _) => Some(kind),
            (None, Some(mode)) => self
                .next_confirmed_call(cx, mode, effects)
                .map(JobKind::Command),
            (None, None) => runner
                .needs_activation_job(should_be_active)
                .then_some(JobKind::Nothing),
        };
        match kind {
            Some(JobKind::Command(call))
                if activation_error.is_some() || !self.may_run(cx, &call) =>
            {
                let reply = activation_error.map_or(Answer::Busy, activation_failure);
                self.reject(cx, call.caller, reply, effects);
                self.execution.needs_step = true;
            }
            Some(kind @ JobKind::Command(_)) => self.start_job(cx, kind, true, effects),
            Some(JobKind::Nothing) => {
                self.start_job(cx, JobKind::Nothing, should_be_active, effects)
            }
            Some(kind) => self.start_job(cx, kind, false, effects),
            None => {}
        }
    }

    /// Rejects the command of an aborted job, and the queued requests that can no longer run.
    fn reject_abandoned(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let now_ms = if self.is_closed { u64::MAX } else { cx.now_ms };
        while let Some(runner) = &mut self.execution.runner {
            let aborted = runner.take_aborted_call().map(JobKind::Command);
            match aborted.or_else(|| runner.pop_overdue(now_ms)) {
                Some(JobKind::Command(call)) => self.reject(cx, call.caller, Answer::Busy, effects),
                Some(JobKind::Coverage(page)) => send_reply(page.to, Answer::Busy, effects),
                _ => return,
            }
        }
    }

    fn start_job(
        &mut self,
        cx: &Cx<'_>,
        kind: JobKind,
        needs_activation: bool,
        effects: &mut Vec<Effect>,
    ) {
        let id = JobId {
            vnode_id: self.id,
            partitions: self.replica.partitions(),
            number: self.ids.fresh(),
        };
        let call = match &kind {
            JobKind::Command(call) => Some(call),
            _ => None,
        };
        let schedule_capacity = call.map_or(Ok(0), |call| self.schedule_capacity(cx, call));
        let Some(runner) = &mut self.execution.runner else {
            return;
        };
        let invocation = Invocation {
            node: cx.view.me().clone(),
            vnode_id: self.id,
            slots: self.replica.span(),
            wall_ms: cx.wall_ms,
            is_clock_disputed: cx.is_clock_disputed,
            is_fallback: call.is_some_and(|call| call.mode == Mode::Fallback),
            unique_id: (u128::from(cx.settings.boot) << 64) | u128::from(id.number.0),
            schedule_capacity,
            futures: Ok(runner.futures.clone()),
            ignores_receipts: cx.settings.fault.active() == Fault::ReceiptIgnored,
        };
        let job = runner.start(cx, id, kind, invocation, needs_activation);
        effects.extend(job.map(|job| Effect::start(Work::Job(Box::new(job)))));
    }

    /// Returns how many timers and messages a command may add, or why it may not use them.
    fn schedule_capacity(&self, cx: &Cx<'_>, call: &PendingCall) -> Result<usize, &'static str> {
        let limit = match (&call.caller, &call.extras.id) {
            _ if !cx.view.ring().has_actors() => return Err(NEEDS_UPGRADE),
            _ if !call.mode.is_gated() => {
                return Err("the call has no majority quorum, or is sloppy");
            }
            (Caller::Timer(_), _) | (_, Some(CallId::Message(_))) => 2 * MAX_SCHEDULED,
            _ => MAX_SCHEDULED,
        };
        Ok(limit.saturating_sub(self.replica.schedule.len()))
    }

    /// Records that a job reads `key`, or a range for `None`. Returns `false` if it was aborted.
    pub(crate) fn record_read(&mut self, id: JobId, key: Option<&Bytes>) -> bool {
        let runner = self.execution.runner.as_mut();
        runner.is_some_and(|runner| runner.record_read(id, key))
    }

    pub(super) fn finish_job(
        &mut self,
        cx: &Cx<'_>,
        finished: FinishedJob,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(text) = &finished.deactivation_panic {
            cx.report_failure(self.id, text);
        }
        let runner = self.execution.runner.as_mut();
        let Some((job, result)) = runner.and_then(|runner| runner.finish(cx.now_ms, finished))
        else {
            return;
        };
        match (result, job.call) {
            (_, Some(call)) if job.is_aborted || !self.may_run(cx, &call) => {
                self.reject_executed(cx, call.caller, Answer::Busy, effects);
            }
            (JobResult::Command(outcome), Some(call)) => self.commit(cx, call, outcome, effects),
            (JobResult::ActivationFailed(text), call) if !job.is_aborted => {
                cx.report_failure(self.id, &text);
                if let Some(call) = call {
                    self.reject(cx, call.caller, activation_failure(text), effects);
                }
            }
            (JobResult::Panicked(text), _) => cx.report_failure(self.id, &text),
            (JobResult::Coverage(to, page), _) => send_page(to, page, effects),
            (JobResult::HandoffStarting(_), _) if !self.is_closed && !self.is_importing() => {
                self.step_source(cx, effects, |source, replica, effects| {
                    source.tick(cx, replica, effects)
                });
            }
            _ => {}
        }
    }

    /// Rejects a command that has run. The handler's cache may include its writes.
    pub(super) fn reject_executed(
        &mut self,
        cx: &Cx<'_>,
        caller: Caller,
        reply: Answer,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(runner) = &mut self.execution.runner {
            runner.expire_activation();
        }
        self.reject(cx, caller, reply, effects);
    }
}
