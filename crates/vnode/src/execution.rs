//! Executes the commands of a user-defined service on one owner, which replicates their writes.
//!
//! ```text
//! call --> election --> confirmation --> settlement --> handler --> replications
//!                                                          |             |
//!                                                          +--> output_gate --> reply
//! ```
//!
//! **Invariants**, for calls with a majority quorum:
//!
//! - Unless owners wrongly consider each other down, one of them at most executes commands.
//! - Only the executor runs commands, so an owner without a majority answers none.
//! - No reply, message or future leaves before a majority has every write that its command could
//!   see.
//!
//! [`Execution`] sequences these components. The actor passes it events, and lends it the replica
//! as a `Turn`. Nothing but the actor imports this module.
//!
//! - `turn`, `owners`: the replica and the other owners, during one step.
//! - `election`: chooses the *executor*, the owner that runs the commands.
//! - `confirmation`, `read_barrier`: hold commands until this replica has other owners' writes.
//! - `relay`: passes claims and calls over a cut link.
//! - `call_queue`: orders the confirmed commands.
//! - `settlement`: ensures that a majority has the entries that this replica did not write itself.
//! - `runner`: lends a handler to one job at a time. `inline` runs other vnodes.
//! - `commits`: stores a command's batch. `replications` sends it to the other owners, and
//!   `output_gate` holds the command's output until the batches before it are on a majority.
//! - `scheduled`, `dispatcher`: timers, dead letters and messages.
//! - `conditions`: the alarms that call for an operator.
//! - `coverage`: the pages of coverage calls.
//!
//! The sequence itself is here, in `requests` for what arrives, and in `commands` for what runs.

mod call_queue;
mod commands;
mod commits;
mod conditions;
mod confirmation;
mod coverage;
mod dispatcher;
mod election;
mod inline;
mod output_gate;
mod owners;
mod read_barrier;
mod relay;
mod replications;
mod requests;
mod runner;
mod scheduled;
mod settlement;
#[cfg(test)]
mod tests;
mod turn;

use bytes::Bytes;
use rkv_messages::message::{Answer, RequestId};
use rkv_ring::{NodeName, RingId};

use crate::effect::is_writing;
use crate::fault::Fault;
use crate::handoff::source::Gate;
use crate::metrics::ServiceMetrics;
use crate::repair::anti_entropy::Exchange;
use crate::replica_store::{ReplicaStore, Write};
use crate::service::failure::Failure;
use crate::service::job::{CommandCheck, DetachedVnode, JobId};
use crate::service::lifecycle::CallbackQueue;
use crate::service::memory::Charge;
use crate::writer::MergeListener;

use commits::Commits;
use confirmation::Confirmation;
use dispatcher::Dispatcher;
use election::{Candidate, Election};
use owners::Owners;
use relay::Relay;
use runner::Runner;
use settlement::{Effort, Settlement, SettlingReplica};

pub(crate) use requests::{CallRequest, NOT_A_HANDLER};
pub(crate) use turn::Turn;

/// How long a command waits for this owner's claim before it is left to another owner.
const MAX_CLAIM_WAIT_MS: u64 = 500;

/// What the actor must do after an event of [`Execution`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub(crate) enum FollowUp {
    Nothing,
    /// Send the first request of an exchange that has just started.
    PumpExchanges,
    /// Advance the outgoing handoff, because the handler has decided whether it may start.
    AdvanceHandoff,
}

/// When [`Execution::advance`] must run next.
#[derive(Default)]
struct Wakeups {
    /// Whether an event may have enabled a component to make progress.
    needs_step: bool,
    /// Whether time has passed or the view has changed since the batches were last reviewed.
    is_tick_due: bool,
    /// Whether a component waits for a time within about a second.
    needs_ticks: bool,
}

/// The replica's parts of the node's memory for services.
#[derive(Default)]
struct Charges {
    queues: Charge,
    schedule: Charge,
}

/// The components of one replica. They stay idle for the key-value service.
#[derive(Default)]
pub(crate) struct Execution {
    election: Election,
    confirmation: Confirmation,
    settlement: Settlement,
    /// `None` for a vnode that runs inline.
    runner: Option<Runner>,
    commits: Commits,
    dispatcher: Dispatcher,
    relay: Relay,
    charges: Charges,
    wakeups: Wakeups,
}

/// The sequence of a step.
impl Execution {
    /// `handler` is the instance that runs outside the actor's lock, if the vnode has one.
    pub(crate) fn new(handler: Option<Box<dyn DetachedVnode>>) -> Execution {
        Execution {
            runner: handler.map(Runner::new),
            ..Execution::default()
        }
    }

    /// Lets each component make the progress that the last event has enabled, and starts at most
    /// one command.
    ///
    /// The order matters:
    ///
    /// 1. Outputs come first. The election grants a claim only once the batches have ended, and a
    ///    failed batch unsettles the replica.
    /// 2. The election precedes settlement, because a new executor must settle again.
    /// 3. Timers are queued before the read barrier advances, so that they join its next round.
    /// 4. An operator's request and then a command come last, each only if nothing was written,
    ///    because a volatile store does not show a write until the step has ended.
    pub(crate) fn advance(&mut self, turn: &mut Turn<'_>) {
        let cx = turn.cx;
        self.wakeups.needs_step = false;
        let is_tick = std::mem::take(&mut self.wakeups.is_tick_due) && !turn.is_closed;
        if self.commits.advance(turn, is_tick).is_err() {
            self.invalidate();
        }
        if turn.is_closed {
            self.charges = Charges::default();
            return self.advance_runner(turn, false);
        }
        if is_tick {
            self.relay.expire(cx.now_ms);
            self.report_conditions(turn);
        }
        let owners = Owners::of(cx.view, turn.id);
        self.advance_election(turn, &owners);
        if self.is_executor() {
            let effort = self.settling_effort(turn);
            let replica = SettlingReplica::of(&turn.writer, &owners, effort);
            (self.settlement).advance(cx.now_ms, replica, turn.ids, turn.effects);
        }
        self.advance_scheduled(turn, is_tick);
        self.confirm_calls(turn, &owners);
        let may_execute = self.is_settled_executor(turn);
        if may_execute && !is_writing(turn.effects) {
            self.execute_admin(turn);
        }
        if is_writing(turn.effects) {
            self.wakeups.needs_step = true;
        } else if self.runner.is_some() {
            self.advance_runner(turn, may_execute);
        } else if may_execute && let Some(call) = self.next_confirmed_call(turn) {
            self.execute_inline(turn, call);
        }
        self.wakeups.needs_ticks = self.waits_for_time(turn);
        let (memory, queued_bytes) = (&cx.services.memory, self.queued_bytes());
        self.charges.queues.set(&memory.queues, queued_bytes);
        (self.charges.schedule).set(&memory.schedules, turn.writer.entries.schedule.size().bytes);
    }

    fn advance_election(&mut self, turn: &mut Turn<'_>, owners: &Owners<'_>) {
        let candidate = self.candidate(turn.is_serving(), turn.writer.entries, owners);
        if (self.election).advance(turn.cx, candidate, turn.ids, turn.effects) {
            self.invalidate();
        }
    }

    fn candidate<'a>(
        &self,
        is_serving: bool,
        entries: &'a ReplicaStore,
        owners: &'a Owners<'a>,
    ) -> Candidate<'a> {
        Candidate {
            owners,
            is_serving,
            has_calls: self.confirmation.len() > 0,
            have_batches_ended: self.have_batches_ended(),
            hints: entries.hint_counts(),
        }
    }

    fn advance_scheduled(&mut self, turn: &mut Turn<'_>, is_tick: bool) {
        if self.is_settled_executor(turn) && scheduled::may_start(turn) {
            while let Some(timer) = scheduled::next_timer(turn) {
                self.confirmation.push(timer);
            }
            if self.commits.has_room_for_messages() {
                for delivery in self.dispatcher.next_messages(turn) {
                    self.commits.send_behind_batches(delivery);
                    self.wakeups.needs_step = true;
                }
            }
        }
        let Some(delivered) = self.dispatcher.take_delivered(turn, is_tick) else {
            return;
        };
        if self.is_executor() {
            self.write_unawaited(turn, delivered.tombstones(turn));
        }
        delivered.retry_remaining(turn);
    }

    /// Advances the read barrier, and rejects the commands that cannot run here in time. An owner
    /// without a majority is no executor, and so rejects reads too: it may lack acknowledged writes.
    fn confirm_calls(&mut self, turn: &mut Turn<'_>, owners: &Owners<'_>) {
        let now_ms = turn.cx.now_ms;
        let max_wait_ms = if self.is_executor() {
            let failures = turn.writer.pending.failures();
            (self.confirmation).advance(now_ms, owners, failures, turn.ids, turn.effects);
            u64::MAX
        } else if self.election.is_claiming() {
            MAX_CLAIM_WAIT_MS
        } else {
            self.confirmation.suspend();
            0
        };
        while let Some(call) = self.confirmation.pop_overdue(now_ms, max_wait_ms) {
            self.reject(turn, call.caller, Answer::Busy);
        }
    }

    fn has_settled(&self, turn: &Turn<'_>) -> bool {
        self.settlement.is_settled() || turn.cx.settings.fault.active() == Fault::ExecuteUnsettled
    }

    fn is_settled_executor(&self, turn: &Turn<'_>) -> bool {
        self.is_executor() && self.has_settled(turn)
    }

    fn settling_effort(&self, turn: &Turn<'_>) -> Effort {
        let has_commands = self.confirmation.len() > 0 || self.has_scheduled_work(turn);
        match self.is_executor() {
            true if has_commands => Effort::Immediate,
            true if self.runner.is_some() => Effort::ExchangeWhenIdle,
            _ => Effort::CompareWhenIdle,
        }
    }

    fn has_scheduled_work(&self, turn: &Turn<'_>) -> bool {
        (self.is_executor() && scheduled::is_due_soon(turn)) || self.dispatcher.has_delivered()
    }

    fn waits_for_time(&self, turn: &Turn<'_>) -> bool {
        let now_ms = turn.cx.now_ms;
        let is_settling = || self.settling_effort(turn) != Effort::CompareWhenIdle;
        self.confirmation.is_in_progress()
            || !self.commits.is_empty()
            || self.election.needs_ticks(now_ms)
            || self.settlement.awaits_idleness(now_ms)
            || (!self.settlement.is_settled() && is_settling())
            || self.queued_jobs() > 0
            || self.has_scheduled_work(turn)
    }

    fn queued_jobs(&self) -> usize {
        self.runner.as_ref().map_or(0, Runner::queued)
    }

    /// Returns the estimated memory of the waiting commands, and of the batches in flight.
    fn queued_bytes(&self) -> usize {
        let requests = self.runner.as_ref().map_or(0, Runner::queued_bytes);
        requests + self.confirmation.bytes() + self.commits.bytes()
    }
}

/// Events of the replica.
impl Execution {
    /// Has [`Execution::advance`] run after the current event.
    pub(crate) fn request_step(&mut self) {
        self.wakeups.needs_step = true;
    }

    /// Leaves the next step to a tick if the replica only stores another executor's batches.
    pub(crate) fn postpone_idle_step(&mut self) {
        if self.election.is_idle()
            && !self.confirmation.is_in_progress()
            && self.commits.is_empty()
            && self.runner.as_ref().is_none_or(Runner::is_idle)
        {
            self.wakeups.needs_step = false;
            self.wakeups.needs_ticks = true;
        }
    }

    /// Records that time has passed, or that the view has changed.
    pub(crate) fn tick(&mut self) {
        self.wakeups.is_tick_due = true;
    }

    /// Passes another node's reply to the component that awaits it. Returns `None` if none does.
    pub(crate) fn handle_reply(
        &mut self,
        turn: &mut Turn<'_>,
        from: &NodeName,
        id: RequestId,
        reply: &Answer,
    ) -> Option<FollowUp> {
        let entries = &*turn.writer.entries;
        if let Some(must_sync) = self.confirmation.handle_reply(id, reply, turn.id, entries) {
            return Some(match must_sync {
                true => FollowUp::PumpExchanges,
                false => FollowUp::Nothing,
            });
        }
        if self.commits.handle_reply(turn, id, reply) {
            return Some(FollowUp::Nothing);
        }
        if let Some(peer) = self.settlement.peer_of(id) {
            let owners = Owners::of(turn.cx.view, turn.id);
            let replica = SettlingReplica::of(&turn.writer, &owners, self.settling_effort(turn));
            self.settlement.handle_reply(peer, reply, replica);
            return Some(FollowUp::PumpExchanges);
        }
        // A claim's reply counts as contact even if the claim has ended.
        self.relay.record_contact(from, turn.cx.now_ms);
        let is_awaited = self.relay.handle_reply(turn, id, reply)
            || self.election.handle_reply(turn.cx.now_ms, id, reply);
        is_awaited.then_some(FollowUp::Nothing)
    }

    /// Records the end of an attempt to deliver the message under the store key `key`.
    pub(crate) fn delivery_ended(
        &mut self,
        turn: &mut Turn<'_>,
        key: Bytes,
        result: Result<(), Failure>,
    ) {
        match result {
            Err(failure) if turn.cx.settings.fault.active() != Fault::MessageDeletedUndelivered => {
                self.record_failure(turn, &key, &failure);
            }
            _ => self.dispatcher.record_delivered(key),
        }
    }

    /// Records that the local write of a batch has completed. It counts once `gate` is open.
    pub(crate) fn batch_written(&mut self, number: u64, gate: Option<Gate>) {
        self.commits.written(number, gate);
    }

    /// Records that the local write of a batch has failed.
    pub(crate) fn batch_failed(&mut self, number: u64, error: String) {
        self.commits.write_failed(number, error);
    }

    /// Records that any entry may have changed, or may be missing from a majority.
    pub(crate) fn invalidate(&mut self) {
        self.settlement.unsettle(None);
        if let Some(runner) = &mut self.runner {
            runner.invalidate();
        }
    }

    /// Records that the store has rejected or lost a write.
    pub(crate) fn store_failed(&mut self, now_ms: u64) {
        self.election.step_aside(now_ms);
        self.invalidate();
    }

    /// Has the waiting commands routed again, unless they have arrived under `ring`.
    pub(crate) fn reroute_calls(&mut self, turn: &mut Turn<'_>, ring: Option<RingId>) {
        for call in self.confirmation.reset(ring) {
            self.reject(turn, call.caller, Answer::NotOwner(turn.cx.view.id()));
        }
    }

    /// Gives up the role of executor, because successors take over the replica.
    pub(crate) fn close(&mut self, turn: &mut Turn<'_>) {
        self.reroute_calls(turn, None);
        self.election.resign();
        self.invalidate();
        self.wakeups.needs_ticks = false;
    }

    /// Takes over the batches of a closed `predecessor` whose keys satisfy `is_mine`.
    pub(crate) fn take_over(
        &mut self,
        predecessor: &mut Execution,
        is_mine: impl Fn(&Bytes) -> bool,
    ) {
        self.commits.take_over(&mut predecessor.commits, is_mine);
    }

    /// Records that a job reads `key`, or a range for `None`. Returns `false` if it was aborted.
    pub(crate) fn record_read(&mut self, id: JobId, key: Option<&Bytes>) -> bool {
        let runner = self.runner.as_mut();
        runner.is_some_and(|runner| runner.record_read(id, key))
    }

    /// Returns the exchanges for which commands wait.
    pub(crate) fn exchanges_mut(&mut self) -> impl Iterator<Item = &mut Exchange> {
        let confirming = self.confirmation.exchange_mut().into_iter();
        confirming.chain(self.settlement.exchange_mut())
    }

    /// Returns the queue of a handler's lifecycle callbacks.
    pub(crate) fn callbacks_mut(&mut self) -> Option<&mut CallbackQueue> {
        self.runner.as_mut().map(Runner::callbacks_mut)
    }
}

/// Status.
impl Execution {
    pub(crate) fn is_executor(&self) -> bool {
        self.election.is_executor()
    }

    /// Returns whether [`Execution::advance`] must run before the next event.
    pub(crate) fn needs_step(&self) -> bool {
        self.wakeups.needs_step
    }

    pub(crate) fn needs_ticks(&self) -> bool {
        self.wakeups.needs_ticks
    }

    /// Returns whether every batch of this executor has reached a majority or has failed.
    pub(crate) fn have_batches_ended(&self) -> bool {
        self.commits.have_batches_ended()
    }

    /// Returns whether a reply, message or future waits for a batch.
    pub(crate) fn holds_outputs(&self) -> bool {
        self.commits.holds_outputs()
    }

    /// Returns whether the job `id` has this replica's handler.
    pub(crate) fn is_running(&self, id: JobId) -> bool {
        self.runner
            .as_ref()
            .is_some_and(|runner| runner.is_running(id))
    }

    /// Returns `None` unless the vnode is an idle handler.
    pub(crate) fn command_check(&self) -> Option<CommandCheck> {
        self.runner.as_ref()?.command_check()
    }

    /// Adds this replica's share to the metrics of its service.
    pub(crate) fn add_to(&self, metrics: &mut ServiceMetrics) {
        metrics.queued += (self.confirmation.len() + self.queued_jobs()) as u64;
        metrics.executors += u64::from(self.is_executor());
    }
}

impl MergeListener for Execution {
    fn merged(&mut self, writes: &[Write], exchange_peer: Option<&NodeName>) {
        self.settlement.unsettle(exchange_peer);
        if let Some(runner) = &mut self.runner {
            runner.entries_changed(writes);
        }
    }
}
