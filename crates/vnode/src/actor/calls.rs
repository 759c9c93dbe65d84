//! Admits the commands of a user-defined service, and sequences the components of
//! [`execution`](crate::execution) that decide when each may run.

use std::time::Instant;

use bytes::Bytes;
use rkv_messages::message::{Answer, RequestId};
use rkv_messages::service::handler_busy;
use rkv_ring::NodeName;

use super::Actor;
use super::commands::CommandEnv;
use crate::cx::Cx;
use crate::effect::{Effect, is_writing, send_reply};
use crate::execution::call::{Caller, Mode, Outcome, PendingCall};
use crate::execution::election::{Candidate, Election};
use crate::execution::job::JobKind;
use crate::execution::owners::Owners;
use crate::execution::settlement::{Effort, SettlingReplica};
use crate::fault::Fault;
use crate::ids::Ids;
use crate::phase::Phase;
use crate::reply::rejected;
use crate::service::partition_reader::PartitionReader;
use crate::service::{Call, Context};

/// How long a command waits for this owner's claim before it is left to another owner.
const MAX_CLAIM_WAIT_MS: u64 = 500;

pub(super) const NOT_A_HANDLER: &str = "only a `Handler` accepts request IDs and messages";
pub(super) const NEEDS_UPGRADE: &str =
    "the cluster has not been upgraded; run `rkv cluster upgrade` once all members are";

impl Actor {
    /// Returns whether this replica is the one that runs its partition's commands.
    #[doc(hidden)]
    pub fn is_executor(&self) -> bool {
        self.execution.election.is_executor()
    }

    /// Queues, runs or rejects a command that has just arrived.
    pub(super) fn admit(&mut self, cx: &Cx<'_>, call: PendingCall, effects: &mut Vec<Effect>) {
        if let Err(text) = self.check_extras(cx, &call) {
            return self.reject(cx, call.caller, rejected(text), effects);
        }
        if call.mode == Mode::Fallback && !self.vnode.runs_on_fallbacks() {
            let reason = "no owner of the key is up, and the service does not run on fallbacks";
            return self.reject(cx, call.caller, handler_busy(reason), effects);
        }
        if !self.may_run(cx, &call) {
            return self.reject(cx, call.caller, Answer::Busy, effects);
        }
        let execution = &mut *self.execution;
        match (call.mode, &mut execution.runner) {
            (Mode::Executor, _) if !execution.confirmation.is_full() => {
                execution.confirmation.push(call);
            }
            (Mode::Executor, _) => self.reject(cx, call.caller, Answer::Busy, effects),
            (_, Some(runner)) if !runner.is_full() => runner.push(JobKind::Command(call)),
            (_, Some(_)) => self.reject(cx, call.caller, Answer::Busy, effects),
            (_, None) => self.execute_call(cx, call, effects),
        }
    }

    fn check_extras(&self, cx: &Cx<'_>, call: &PendingCall) -> Result<(), String> {
        let has_id = call.extras.id.is_some();
        if (has_id || call.extras.is_sloppy) && !cx.view.ring().has_actors() {
            Err(format!(
                "cannot use request IDs or fallbacks: {NEEDS_UPGRADE}"
            ))
        } else if has_id && self.execution.runner.is_none() {
            Err(NOT_A_HANDLER.to_owned())
        } else if has_id && call.mode != Mode::Executor {
            Err("a call with a request ID needs a majority quorum, and cannot be sloppy".to_owned())
        } else {
            Ok(())
        }
    }

    fn is_serving(&self, cx: &Cx<'_>) -> bool {
        !self.is_closed && !self.is_importing() && self.phase == Phase::Serving && self.is_owner(cx)
    }

    /// Returns whether the phase and the ring let this replica run `call`.
    pub(super) fn may_run(&self, cx: &Cx<'_>, call: &PendingCall) -> bool {
        match (call.mode, &self.phase) {
            _ if self.is_closed || self.is_importing() => false,
            (Mode::Fallback, _) => !cx.view.owns(self.id.partition),
            // It cannot catch up while the other owners are down.
            (_, Phase::CatchingUp { lost: false, .. }) if call.extras.is_sloppy => {
                Owners::of(cx.view, self.id).live_peers().next().is_none()
            }
            _ => self.is_serving(cx),
        }
    }

    /// Ends a command of which nothing was applied.
    pub(super) fn reject(
        &mut self,
        cx: &Cx<'_>,
        caller: Caller,
        reply: Answer,
        effects: &mut Vec<Effect>,
    ) {
        match (caller, reply) {
            (Caller::Request(to), Answer::Busy) => {
                let executor = self.execution.election.other_executor(cx.now_ms);
                let name = executor.map_or("", NodeName::as_str);
                effects.push(Effect::Answer {
                    to,
                    answer: Answer::Busy,
                    body: Bytes::copy_from_slice(name.as_bytes()),
                });
            }
            (Caller::Request(to), reply) => send_reply(to, reply, effects),
            (Caller::Timer(key), Answer::Failed { text, .. }) => {
                self.retry_scheduled(cx, &key, &text)
            }
            (Caller::Timer(key), _) => self.retry_scheduled(cx, &key, "the partition is busy"),
        }
    }

    /// Routes the waiting commands again, because the ring has changed or the replica is closed.
    pub(super) fn reroute_calls(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        for call in self.execution.confirmation.reset(self.applied_ring) {
            self.reject(cx, call.caller, Answer::NotOwner(cx.view.id()), effects);
        }
    }

    /// Lets each component make the progress that the last event has enabled, and starts at most
    /// one command. The next needs a step of its own to see that one's writes.
    pub(super) fn advance_calls(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if !cx.has_executor() {
            return;
        }
        let was_drained = self.execution.is_drained();
        let is_tick_due = std::mem::take(&mut self.execution.is_tick_due) && !self.is_closed;
        if is_tick_due {
            let missing = self
                .execution
                .replications
                .tick(cx, self.id, &mut self.ids, effects);
            self.store_hints(cx, missing, effects);
        }
        self.release_outputs(cx, effects);
        if !was_drained && self.execution.is_drained() {
            // The host has withheld the handoff's readiness until now.
            self.source.report_ready(cx.now_ms, effects);
        }
        if self.is_closed {
            return self.advance_runner(cx, None, effects);
        }
        let owners = Owners::of(cx.view, self.id);
        let has_changed = self.with_election(cx, &owners, |election, candidate, ids| {
            election.advance(cx, candidate, ids, effects)
        });
        if has_changed && self.is_executor() {
            self.execution.invalidate();
        } else if has_changed && let Some(runner) = &mut self.execution.runner {
            runner.invalidate();
        }
        if self.is_serving(cx) {
            let replica = SettlingReplica {
                owners: &owners,
                entries: &self.replica,
                oldest_token: self.writes.oldest_token(),
                effort: self.settling_effort(cx),
            };
            (self.execution.settlement).advance(cx.now_ms, replica, &mut self.ids, effects);
        }
        self.start_scheduled(cx);
        self.delete_delivered(cx, is_tick_due, effects);
        let mode = self.confirm_calls(cx, &owners, effects);
        if is_writing(effects) {
            self.execution.needs_step = true;
        } else if self.execution.runner.is_some() {
            self.advance_runner(cx, mode, effects);
        } else if let Some(call) = mode.and_then(|mode| self.next_confirmed_call(cx, mode, effects))
        {
            self.execute_call(cx, call, effects);
        }
        self.execution.needs_ticks = self.calls_need_ticks(cx);
    }

    fn settling_effort(&self, cx: &Cx<'_>) -> Effort {
        let has_commands = self.execution.confirmation.len() > 0 || self.schedule_needs_ticks(cx);
        match self.is_executor() {
            true if has_commands => Effort::Immediate,
            true if self.execution.runner.is_some() => Effort::ExchangeWhenIdle,
            _ => Effort::CompareWhenIdle,
        }
    }

    fn calls_need_ticks(&self, cx: &Cx<'_>) -> bool {
        let execution = &self.execution;
        execution.confirmation.is_in_progress()
            || !execution.replications.is_empty()
            || !execution.gate.is_empty()
            || execution.election.needs_ticks(cx.now_ms)
            || execution.settlement.awaits_idleness(cx.now_ms)
            || (!execution.settlement.is_settled()
                && self.settling_effort(cx) != Effort::CompareWhenIdle)
            || execution
                .runner
                .as_ref()
                .is_some_and(|runner| runner.queued() > 0)
            || self.schedule_needs_ticks(cx)
    }

    pub(super) fn with_election<T>(
        &mut self,
        cx: &Cx<'_>,
        owners: &Owners<'_>,
        step: impl FnOnce(&mut Election, Candidate<'_>, &mut Ids) -> T,
    ) -> T {
        let hints = self.replica.addressed();
        let candidate = Candidate {
            owners,
            is_serving: self.is_serving(cx),
            has_calls: self.execution.confirmation.len() > 0,
            is_drained: self.execution.is_drained(),
            has_hints_for: &|node| hints.targets(cx.view.id(), &owners.all).contains_key(node),
        };
        step(&mut self.execution.election, candidate, &mut self.ids)
    }

    /// Advances the read barrier, and rejects the commands that cannot run here in time. Returns
    /// the mode in which confirmed commands may run now, if any.
    fn confirm_calls(
        &mut self,
        cx: &Cx<'_>,
        owners: &Owners<'_>,
        effects: &mut Vec<Effect>,
    ) -> Option<Mode> {
        let is_cut_off = self.is_serving(cx) && !owners.has_live_majority();
        let max_wait_ms = if self.is_executor() || is_cut_off {
            let failures = self.writes.failures();
            let confirmation = &mut self.execution.confirmation;
            confirmation.advance(cx.now_ms, owners, failures, &mut self.ids, effects);
            u64::MAX
        } else if self.execution.election.is_claiming() {
            MAX_CLAIM_WAIT_MS
        } else {
            self.execution.confirmation.suspend();
            0
        };
        while let Some(call) = self
            .execution
            .confirmation
            .pop_overdue(cx.now_ms, max_wait_ms)
        {
            self.reject(cx, call.caller, Answer::Busy, effects);
        }
        match is_cut_off {
            true => Some(Mode::ReadOnly),
            false => self.is_settled_executor(cx).then_some(Mode::Executor),
        }
    }

    fn has_settled(&self, cx: &Cx<'_>) -> bool {
        self.execution.settlement.is_settled()
            || cx.settings.fault.active() == Fault::ExecuteUnsettled
    }

    pub(super) fn is_settled_executor(&self, cx: &Cx<'_>) -> bool {
        self.is_executor() && self.has_settled(cx)
    }

    /// Removes the next confirmed command, and returns it unless it had to be rejected.
    pub(super) fn next_confirmed_call(
        &mut self,
        cx: &Cx<'_>,
        mode: Mode,
        effects: &mut Vec<Effect>,
    ) -> Option<PendingCall> {
        let mut call = self.execution.confirmation.pop_confirmed()?;
        self.execution.needs_step = true;
        call.mode = mode;
        if mode == Mode::ReadOnly && self.vnode.is_query(&call.command) {
            call.mode = Mode::AnyOwner;
        } else if !self.has_settled(cx) || self.execution.gate.is_full() {
            self.reject(cx, call.caller, Answer::Busy, effects);
            return None;
        }
        if let Caller::Timer(key) = &call.caller {
            let timer = self.load_scheduled(cx, key)?;
            call.key = timer.key;
            call.command = timer.command;
        }
        Some(call)
    }

    /// Executes a command of a vnode that runs inline.
    fn execute_call(&mut self, cx: &Cx<'_>, call: PendingCall, effects: &mut Vec<Effect>) {
        let service = self.id.service;
        let started = Instant::now();
        let decision = self.with_context(CommandEnv::of(cx), |vnode, context, replica| {
            let reader = PartitionReader {
                service,
                replica,
                store: cx.store,
                is_sorted: vnode.has_sorted_keys(),
                is_fallback: call.mode == Mode::Fallback,
            };
            let on_hints = Context {
                held: &|key| reader.get(key),
                look: &|key, see| reader.get(key).map(|entry| see(entry.as_deref())),
                ..*context
            };
            let call = Call {
                key: call.key.clone(),
                command: call.command.clone(),
                reader,
                timestamp: call.scope.each,
            };
            vnode.handle_call(
                if reader.is_fallback {
                    &on_hints
                } else {
                    context
                },
                call,
            )
        });
        let mut outcome = Outcome::from(decision);
        outcome.futures = self.vnode.take_futures();
        if let Some(counters) = cx.figures.service(service) {
            counters.count_command(&outcome, started.elapsed());
        }
        self.commit(cx, call, outcome, effects);
    }

    /// Passes another node's reply to the component that awaits it. Returns `false` if none does.
    pub(super) fn handle_peer_reply(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        reply: &Answer,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let execution = &mut *self.execution;
        if let Some(must_sync) =
            execution
                .confirmation
                .handle_reply(id, reply, self.id, &self.replica)
        {
            if must_sync {
                self.pump_exchanges(cx, effects);
            }
        } else if let Some(missing) = execution.replications.handle_reply(cx.view, id, reply) {
            self.store_hints(cx, missing, effects);
        } else if let Some(peer) = execution.settlement.peer_of(id) {
            let replica = SettlingReplica {
                owners: &Owners::of(cx.view, self.id),
                entries: &self.replica,
                oldest_token: self.writes.oldest_token(),
                effort: self.settling_effort(cx),
            };
            self.execution.settlement.handle_reply(peer, reply, replica);
            self.pump_exchanges(cx, effects);
        } else {
            return execution.election.handle_reply(cx.now_ms, id, reply);
        }
        true
    }
}
