//! Runs a partition's due timers and accepted messages, and parks those that keep failing.
//!
//! Nothing else writes between a failed attempt and its parking, so that never replaces a timer
//! that was set again.

use bytes::Bytes;
use rkv_messages::service::CallExtras;

use super::executor::{Executor, POLL_MS};
use super::step::Step;
use crate::replica_store::schedule::{QueueId, Schedule};
use crate::service::backlog::Escalation;
use crate::service::call::{Caller, PendingCall};
use crate::service::failure::Failure;
use crate::service::scheduled::ScheduledCommand;
use crate::service::transaction::time_of;

/// Limits on the commands that share one log entry.
const MAX_COMMANDS_PER_STEP: usize = 64;
const MAX_STEP_MS: u64 = 2;

/// Reads a timer or message, and its [revision](CallExtras::revision).
pub(super) fn load(step: &Step<'_>, store_key: &Bytes) -> Result<(ScheduledCommand, u64), Failure> {
    let entry = step.store.get(store_key);
    let entry = entry.map_err(|error| Failure::transient(error.to_string()))?;
    let entry = entry.unwrap_or_default();
    let command = ScheduledCommand::from_entry(&entry).zip(time_of(&entry));
    command.ok_or_else(|| Failure::transient("its entry is malformed"))
}

/// Has a running timer or message run again later, or parks it as a dead letter.
pub(super) fn record_failure(
    step: &mut Step<'_>,
    schedule: &mut Schedule,
    store_key: &Bytes,
    failure: &Failure,
) -> Result<(), String> {
    let clock = step.clock();
    let failures = schedule.retry(store_key, failure.cause, clock.now_ms);
    let escalation = failures.and_then(|failures| Escalation::of(failure, failures, clock, true));
    let Some(escalation) = escalation else {
        return Ok(());
    };
    let entry = step
        .store
        .get(store_key)
        .map_err(|error| error.to_string())?;
    let entry = entry.unwrap_or_default();
    step.partition
        .report_failure(&escalation.describe(store_key, &entry));
    match escalation.parked(&entry, &step.partition.node, step.turn.unix_ms) {
        Some(parked) => step.put(schedule, store_key, &parked),
        None => Ok(()),
    }
}

impl Executor {
    /// Returns the milliseconds until the handler must be activated, or must run a timer or
    /// message.
    pub(super) fn handler_work_in_ms(&mut self, step: &Step<'_>) -> Option<u64> {
        if !self.handler.acquire() {
            return None;
        } else if let Some(ms) = self.handler.activates_in_ms(step.now_ms()) {
            return Some(ms);
        }
        let (partition, clock) = (step.partition, step.clock());
        let queues = [QueueId::Timers, QueueId::Inbox].into_iter();
        let due_in_ms = queues
            .filter_map(|id| self.schedule.starts_in_ms(id, clock))
            .min()?;
        let is_suspended = partition
            .resources
            .aborts
            .has_suspended_commands(partition.id.service);
        match is_suspended || step.turn.is_full {
            true => Some(due_in_ms.max(POLL_MS)),
            false => Some(due_in_ms),
        }
    }

    /// Activates the handler, runs due commands, and returns their number. With `has_request`, it
    /// stops once it is the clients' turn.
    pub(super) fn run_due_commands(
        &mut self,
        step: &mut Step<'_>,
        has_request: bool,
    ) -> Result<usize, String> {
        let (until_ms, mut commands) = (step.now_ms() + MAX_STEP_MS, 0);
        while self.handler_work_in_ms(step) == Some(0) {
            if self.handler.activates_in_ms(step.now_ms()).is_some() {
                // A failure is reported, and delays the next attempt.
                let _ = self.handler.activate(step);
                continue;
            }
            let Some(store_key) = self.take_due(step) else {
                break;
            };
            self.run_due_command(step, &store_key)?;
            commands += 1;
            let is_over = commands >= MAX_COMMANDS_PER_STEP || step.now_ms() >= until_ms;
            if is_over || step.is_full() || (has_request && self.share.is_clients_turn()) {
                break;
            }
        }
        Ok(commands)
    }

    /// Marks the next due command as running. Timers and accepted messages take turns.
    fn take_due(&mut self, step: &Step<'_>) -> Option<Bytes> {
        let other = match self.next_queue {
            QueueId::Timers => QueueId::Inbox,
            _ => QueueId::Timers,
        };
        let (first, clock) = (std::mem::replace(&mut self.next_queue, other), step.clock());
        let due = self.schedule.take_due(first, clock);
        due.or_else(|| self.schedule.take_due(other, clock))
    }

    fn run_due_command(&mut self, step: &mut Step<'_>, store_key: &Bytes) -> Result<(), String> {
        let failure = match load(step, store_key) {
            Ok((command, revision)) => {
                let extras = CallExtras {
                    revision,
                    ..CallExtras::default()
                };
                let caller = Caller::Timer(store_key.clone());
                let call = PendingCall::on_raft(caller, command.key, command.command, extras);
                self.execute(step, call)?.error().map(Failure::of_error)
            }
            Err(failure) => Some(failure),
        };
        match failure {
            Some(failure) => record_failure(step, &mut self.schedule, store_key, &failure),
            None => Ok(()),
        }
    }
}
