//! Starts the confirmed commands and a handler's other jobs, and commits their results.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::Answer;

use super::coverage::send_page;
use super::replications::BatchOptions;
use super::{Execution, FollowUp, Turn, inline, scheduled};
use crate::effect::Effect;
use crate::fault::Fault;
use crate::service::call::{Caller, Mode, Outcome, PendingCall};
use crate::service::failure::Failure;
use crate::service::failure::activation_failure;
use crate::service::job::{FinishedJob, JobId, JobKind, JobResult};
use crate::service::transaction::{Invocation, ScheduleCounts};
use crate::service::work::Work;

/// The time after which a handler that has not returned raises an alarm.
const BLOCKED_ALARM_MS: u64 = 30_000;

impl Execution {
    /// Removes the next confirmed command, and returns it unless it had to be rejected.
    pub(super) fn next_confirmed_call(&mut self, turn: &mut Turn<'_>) -> Option<PendingCall> {
        let mut call = self.confirmation.pop_confirmed()?;
        self.wakeups.needs_step = true;
        if !self.has_settled(turn) || self.commits.is_gate_full() {
            self.reject(turn, call.caller, Answer::Busy);
            return None;
        }
        if let Caller::Timer(key) = &call.caller {
            let (timer, revision) = scheduled::load(turn, key)?;
            call.extras.revision = revision;
            call.key = timer.key;
            call.command = timer.command;
        }
        Some(call)
    }

    /// Executes the next confirmed request of an operator, even while the handler is blocked.
    pub(super) fn execute_admin(&mut self, turn: &mut Turn<'_>) {
        let Some(mut call) = self.confirmation.pop_admin() else {
            return;
        };
        self.wakeups.needs_step = true;
        let Some(op) = call.admin.take().filter(|_| !self.commits.is_gate_full()) else {
            return self.reject(turn, call.caller, Answer::Busy);
        };
        let outcome = scheduled::administer(turn, &op);
        if let Some(runner) = self.runner.as_mut().filter(|_| !outcome.entries.is_empty()) {
            runner.invalidate();
        }
        self.commit(turn, call, outcome);
    }

    /// Executes and commits a command of a vnode that is no handler.
    pub(super) fn execute_inline(&mut self, turn: &mut Turn<'_>, call: PendingCall) {
        let outcome = inline::execute(turn, &call);
        self.commit(turn, call, outcome);
    }

    /// Starts the next job if the handler is idle. `may_execute` is whether confirmed commands may run.
    pub(super) fn advance_runner(&mut self, turn: &mut Turn<'_>, may_execute: bool) {
        self.reject_abandoned(turn);
        let cx = turn.cx;
        let Some(runner) = &mut self.runner else {
            return;
        };
        if let Some(since_ms) = runner.busy_since_ms() {
            let busy_ms = cx.now_ms.saturating_sub(since_ms);
            if busy_ms >= BLOCKED_ALARM_MS {
                turn.report_failure(&format!(
                    "the handler has not returned for {} s",
                    busy_ms / 1_000
                ));
            }
            return;
        }
        let handoff = cx.view.ring().moves.get(&turn.id.partition);
        (runner.callbacks_mut()).review_consent(handoff.map(|handoff| &handoff.to));
        let activation_error = runner.activation_error(cx.now_ms).cloned();
        let should_be_active = may_execute && activation_error.is_none() && !turn.is_paused();
        let has_command = may_execute && self.confirmation.has_confirmed();
        let kind = match runner.pop(has_command) {
            Some(kind) => Some(kind),
            None if has_command => self.next_confirmed_call(turn).map(JobKind::Command),
            None => runner
                .needs_activation_job(should_be_active)
                .then_some(JobKind::Nothing),
        };
        match kind {
            Some(JobKind::Command(call)) if activation_error.is_some() || !turn.may_run(&call) => {
                let reply = activation_error.map_or(Answer::Busy, activation_failure);
                self.reject(turn, call.caller, reply);
                self.wakeups.needs_step = true;
            }
            Some(kind @ JobKind::Command(_)) => self.start_job(turn, kind, true),
            Some(JobKind::Nothing) => self.start_job(turn, JobKind::Nothing, should_be_active),
            Some(kind) => self.start_job(turn, kind, false),
            None => {}
        }
    }

    /// Rejects the command of an aborted job, and the queued requests that can no longer run.
    fn reject_abandoned(&mut self, turn: &mut Turn<'_>) {
        let now_ms = if turn.is_closed {
            u64::MAX
        } else {
            turn.cx.now_ms
        };
        while let Some(runner) = &mut self.runner {
            let aborted = runner.take_aborted_call().map(JobKind::Command);
            match aborted.or_else(|| runner.pop_overdue(now_ms)) {
                Some(JobKind::Command(call)) => self.reject(turn, call.caller, Answer::Busy),
                Some(JobKind::Coverage(page)) => turn.reply(page.to, Answer::Busy),
                _ => return,
            }
        }
    }

    fn start_job(&mut self, turn: &mut Turn<'_>, kind: JobKind, needs_activation: bool) {
        let Some(runner) = &mut self.runner else {
            return;
        };
        let cx = turn.cx;
        let id = JobId {
            vnode_id: turn.id,
            partitions: turn.writer.entries.partitions(),
            number: turn.ids.fresh(),
        };
        let call = match &kind {
            JobKind::Command(call) => Some(call),
            _ => None,
        };
        let invocation = Invocation {
            node: cx.view.me().clone(),
            vnode_id: turn.id,
            slots: turn.writer.entries.span(),
            wall_ms: cx.wall_ms,
            timer_wall_ms: cx.timer_clock().wall_ms,
            now_ms: cx.now_ms,
            is_clock_disputed: cx.is_clock_disputed,
            is_fallback: call.is_some_and(|call| call.mode == Mode::Fallback),
            unique_id: (u128::from(cx.settings.boot) << 64) | u128::from(id.number.0),
            schedule_capacity: call.map_or(Ok(ScheduleCounts::default()), |call| {
                scheduled::capacity(turn, call)
            }),
            futures: Ok(runner.future_permits()),
            message_ids: None,
            ignores_receipts: cx.settings.fault.active() == Fault::ReceiptIgnored,
        };
        let job = runner.start(cx, id, kind, invocation, needs_activation);
        (turn.effects).extend(job.map(|job| Effect::start(Work::Job(Box::new(job)))));
    }

    /// Takes the handler back from a job, and applies the job's result.
    pub(crate) fn finish_job(&mut self, turn: &mut Turn<'_>, finished: FinishedJob) -> FollowUp {
        if let Some(text) = &finished.deactivation_panic {
            turn.report_failure(text);
        }
        let runner = self.runner.as_mut();
        let Some((job, result)) = runner.and_then(|runner| runner.finish(turn.cx.now_ms, finished))
        else {
            return FollowUp::Nothing;
        };
        let duration_ms = turn.cx.now_ms.saturating_sub(job.since_ms);
        self.confirmation.record_job(job.is_for_client, duration_ms);
        match (result, job.call) {
            (_, Some(call)) if job.is_aborted || !turn.may_run(&call) => {
                self.reject_executed(turn, call.caller, Answer::Busy);
            }
            (JobResult::Command(outcome), Some(call)) => self.commit(turn, call, outcome),
            (JobResult::ActivationFailed(text), call) if !job.is_aborted => {
                turn.report_failure(&text);
                if let Some(call) = call {
                    self.reject(turn, call.caller, activation_failure(text));
                }
            }
            (JobResult::Panicked(text), _) => turn.report_failure(&text),
            (JobResult::Coverage(to, page), _) => send_page(to, page, turn.effects),
            (JobResult::HandoffStarting(_), _) if !turn.is_closed && !turn.is_importing => {
                return FollowUp::AdvanceHandoff;
            }
            _ => {}
        }
        FollowUp::Nothing
    }

    fn commit(&mut self, turn: &mut Turn<'_>, call: PendingCall, outcome: Outcome) {
        *turn.commands_handled += 1;
        if let (Caller::Timer(key), Some(error)) = (&call.caller, outcome.error()) {
            return self.record_failure(turn, key, &Failure::of_error(error));
        }
        let is_replicated = !outcome.entries.is_empty() && call.scope.each.is_none();
        match self.commits.commit(turn, &call, outcome) {
            Ok(()) if is_replicated => self.confirmation.record_write(turn.cx.view.me()),
            Ok(()) => {}
            Err(reply) => self.reject_executed(turn, call.caller, reply),
        }
    }

    /// Has a timer or message run again later, or parks it as a dead letter.
    pub(super) fn record_failure(&mut self, turn: &mut Turn<'_>, key: &Bytes, failure: &Failure) {
        if let Some(parked) = scheduled::record_failure(turn, key, failure)
            && self.is_settled_executor(turn)
        {
            self.write_unawaited(turn, [(key.clone(), parked)].into());
        }
    }

    /// Stores and replicates a batch for which no output waits, unless the replica is too busy.
    pub(super) fn write_unawaited(&mut self, turn: &mut Turn<'_>, entries: BTreeMap<Bytes, Bytes>) {
        let options = BatchOptions {
            scope: scheduled::majority_scope(turn.cx),
            mode: Mode::AnyOwner,
            is_sloppy: false,
            until_ms: turn.cx.now_ms + scheduled::TIMEOUT_MS,
        };
        if !entries.is_empty() && self.commits.write_batch(turn, entries, options).is_ok() {
            self.confirmation.record_write(turn.cx.view.me());
        }
    }

    /// Rejects a command that has run. The handler's cache may include its writes.
    fn reject_executed(&mut self, turn: &mut Turn<'_>, caller: Caller, reply: Answer) {
        if let Some(runner) = &mut self.runner {
            runner.expire_activation();
        }
        self.reject(turn, caller, reply);
    }
}
