//! Runs a handler's timers and sends its messages, on the executor.
//!
//! **Invariant:** a timer is deleted only in the batch of its command, and a message only after a
//! majority of the receiver's owners has its receipt.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::service::{CallExtras, CallScope};

use super::Actor;
use crate::cx::Cx;
use crate::effect::{Effect, is_writing};
use crate::execution::call::{Caller, Mode, Output, PendingCall};
use crate::execution::replications::BatchOptions;
use crate::fault::Fault;
use crate::service::scheduled::{Delivery, Kind, ScheduledCommand, due_ms};
use crate::service::transaction::tombstone_of;

/// Limits on the timers that wait for the handler, and on the messages in flight.
const MAX_RUNNING_TIMERS: usize = 32;
const MAX_RUNNING_MESSAGES: usize = 64;
/// The timeout of a timer's command, and of the deletion of messages.
const TIMEOUT_MS: u64 = 5_000;
/// The number of failures in a row after which a timer or message raises an alarm.
const FAILURES_BEFORE_ALARM: u32 = 6;
/// How long before a timer the replica needs every tick. An idle one gets a tick each second.
const WAKE_UP_MS: u64 = 1_500;

/// Returns the scope that waits for a majority, and for no other owner.
fn majority_scope(cx: &Cx<'_>) -> CallScope {
    CallScope::majority_of(cx.view.ring().replicas)
}

impl Actor {
    pub(super) fn schedule_needs_ticks(&self, cx: &Cx<'_>) -> bool {
        let schedule = &self.replica.schedule;
        let soon_ms = cx.wall_ms.saturating_add(WAKE_UP_MS);
        let has_work =
            schedule.timers.has_work_by(soon_ms) || schedule.messages.has_work_by(soon_ms);
        (has_work && self.is_executor()) || !self.execution.delivered.is_empty()
    }

    /// Queues the timers that are due, and sends the waiting messages. On a standby, both wait.
    pub(super) fn start_scheduled(&mut self, cx: &Cx<'_>) {
        if !self.is_settled_executor(cx) || cx.is_stopping || cx.view.ring().is_read_only() {
            return;
        }
        let timers = &mut self.replica.schedule.timers;
        while timers.running() < MAX_RUNNING_TIMERS
            && !cx.is_clock_disputed
            && let Some(key) = timers.take_due(cx.now_ms, cx.wall_ms)
        {
            self.execution.confirmation.push(PendingCall {
                caller: Caller::Timer(key),
                key: Bytes::new(),
                command: Bytes::new(),
                scope: majority_scope(cx),
                extras: CallExtras::default(),
                mode: Mode::Executor,
                since_ms: cx.now_ms,
                until_ms: cx.now_ms + TIMEOUT_MS,
            });
        }
        while self.replica.schedule.messages.running() < MAX_RUNNING_MESSAGES
            && let Some(store_key) = self
                .replica
                .schedule
                .messages
                .take_due(cx.now_ms, cx.wall_ms)
        {
            if let Some(message) = self.load_scheduled(cx, &store_key) {
                let output = Output::Message(Delivery { store_key, message });
                self.execution.gate.hold(output, None);
                self.execution.needs_step = true;
            }
        }
    }

    /// Reads a timer or message. Returns `None` if it was deleted or postponed, or is unreadable.
    pub(super) fn load_scheduled(&mut self, cx: &Cx<'_>, key: &Bytes) -> Option<ScheduledCommand> {
        let is_due = |entry| due_ms(entry).is_some_and(|due_ms| due_ms <= cx.wall_ms);
        match &self.replica.get(cx.store, key) {
            Ok(Some(entry)) if is_due(entry) => match ScheduledCommand::from_entry(entry) {
                Some(command) => return Some(command),
                None => self.retry_scheduled(cx, key, "its entry is malformed"),
            },
            Ok(entry) => self.replica.schedule.observe(key, entry.as_ref()),
            Err(error) => self.retry_scheduled(cx, key, &error.to_string()),
        }
        None
    }

    /// Has a timer or message run again after a delay.
    pub(super) fn retry_scheduled(&mut self, cx: &Cx<'_>, key: &Bytes, reason: &str) {
        if self.replica.schedule.retry(key, cx.now_ms) >= FAILURES_BEFORE_ALARM {
            let operation = match Kind::of(key) {
                Some(Kind::Timer) => "run a timer",
                _ => "deliver a message",
            };
            let entry = self.replica.get(cx.store, key).ok().flatten();
            let scheduled = entry.as_ref().and_then(ScheduledCommand::from_entry);
            let key = scheduled.map(|scheduled| scheduled.key).unwrap_or_default();
            let key = key.escape_ascii();
            cx.report_failure(
                self.id,
                &format!("failed to {operation} for the key '{key}'; retrying: {reason}"),
            );
        }
    }

    pub(super) fn delivery_ended(&mut self, cx: &Cx<'_>, key: Bytes, result: Result<(), String>) {
        match result {
            Err(reason) if cx.settings.fault.active() != Fault::MessageDeletedUndelivered => {
                self.retry_scheduled(cx, &key, &reason);
            }
            _ => self.execution.delivered.push(key),
        }
    }

    /// Deletes the delivered messages in one batch. No output waits for it: if it is lost, they are
    /// sent again, and their receivers ignore them.
    pub(super) fn delete_delivered(
        &mut self,
        cx: &Cx<'_>,
        is_tick: bool,
        effects: &mut Vec<Effect>,
    ) {
        let min_messages = if is_tick { 1 } else { MAX_RUNNING_MESSAGES / 2 };
        if self.execution.delivered.len() < min_messages || is_writing(effects) {
            return;
        }
        let delivered = std::mem::take(&mut self.execution.delivered);
        let tombstone = |key: &Bytes| {
            let entry = self.replica.get(cx.store, key).ok()??;
            Some((key.clone(), tombstone_of(&entry, cx.view.me(), cx.wall_ms)))
        };
        let entries: BTreeMap<Bytes, Bytes> = delivered.iter().filter_map(tombstone).collect();
        if self.is_executor() && !entries.is_empty() {
            let options = BatchOptions {
                scope: majority_scope(cx),
                mode: Mode::AnyOwner,
                is_sloppy: false,
                until_ms: cx.now_ms + TIMEOUT_MS,
            };
            let _ = self.write_batch(cx, entries, options, effects);
        }
        // This affects only the messages that remain.
        for key in &delivered {
            self.retry_scheduled(cx, key, "it was delivered, but cannot be deleted");
        }
    }
}
