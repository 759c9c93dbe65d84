//! Chooses the timers to run and the messages to send, on the executor.
//!
//! **Invariant:** a timer is deleted only in the batch of its command, and a message only after a
//! majority of the receiver's owners has its receipt.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::service::{CallExtras, CallId, CallScope};

use super::Turn;
use super::requests::NEEDS_UPGRADE;
use crate::cx::Cx;
use crate::effect::is_writing;
use crate::fault::Fault;
use crate::service::call::{Caller, Mode, PendingCall};
use crate::service::scheduled::{Delivery, Kind, ScheduledCommand, due_ms};
use crate::service::transaction::tombstone_of;

/// The number of a partition's timers and messages at which a client's command cannot add more.
/// Timers and messages themselves get twice that, because they must run to make space.
const MAX_SCHEDULED: usize = 100_000;
/// Limits on the timers that wait for the handler, and on the messages in flight.
const MAX_RUNNING_TIMERS: usize = 32;
const MAX_RUNNING_MESSAGES: usize = 64;
/// The timeout of a timer's command, and of the deletion of messages.
pub(super) const TIMEOUT_MS: u64 = 5_000;
/// The number of failures in a row after which a timer or message raises an alarm.
const FAILURES_BEFORE_ALARM: u32 = 6;
/// How long before a timer the replica needs every tick. An idle one gets a tick each second.
const WAKE_UP_MS: u64 = 1_500;

/// Returns the scope that waits for a majority, and for no other owner.
pub(super) fn majority_scope(cx: &Cx<'_>) -> CallScope {
    CallScope::majority_of(cx.view.ring().replicas)
}

/// Returns whether timers and messages may start. On a standby, both wait.
pub(super) fn may_start(cx: &Cx<'_>) -> bool {
    !cx.is_stopping && !cx.view.ring().is_read_only()
}

pub(super) fn is_due_soon(turn: &Turn<'_>) -> bool {
    let schedule = &turn.writer.entries.schedule;
    let soon_ms = turn.cx.wall_ms.saturating_add(WAKE_UP_MS);
    schedule.timers.has_work_by(soon_ms) || schedule.messages.has_work_by(soon_ms)
}

/// Returns how many timers and messages a command may add, or why it may not use them.
pub(super) fn capacity(turn: &Turn<'_>, call: &PendingCall) -> Result<usize, &'static str> {
    let limit = match (&call.caller, &call.extras.id) {
        _ if !turn.cx.view.ring().has_actors() => return Err(NEEDS_UPGRADE),
        _ if !call.mode.is_gated() => return Err("the call has no majority quorum, or is sloppy"),
        (Caller::Timer(_), _) | (_, Some(CallId::Message(_))) => 2 * MAX_SCHEDULED,
        _ => MAX_SCHEDULED,
    };
    Ok(limit.saturating_sub(turn.writer.entries.schedule.len()))
}

/// Marks the next due timer as running, and returns its call.
pub(super) fn next_timer(turn: &mut Turn<'_>) -> Option<PendingCall> {
    let (cx, timers) = (turn.cx, &mut turn.writer.entries.schedule.timers);
    if timers.running() >= MAX_RUNNING_TIMERS || cx.is_clock_disputed {
        return None;
    }
    Some(PendingCall {
        caller: Caller::Timer(timers.take_due(cx.now_ms, cx.wall_ms)?),
        key: Bytes::new(),
        command: Bytes::new(),
        scope: majority_scope(cx),
        extras: CallExtras::default(),
        mode: Mode::Executor,
        since_ms: cx.now_ms,
        until_ms: cx.now_ms + TIMEOUT_MS,
    })
}

/// Reads a timer or message. Returns `None` if it was deleted or postponed, or is unreadable.
pub(super) fn load(turn: &mut Turn<'_>, key: &Bytes) -> Option<ScheduledCommand> {
    let cx = turn.cx;
    let is_due = |entry| due_ms(entry).is_some_and(|due_ms| due_ms <= cx.wall_ms);
    match &turn.writer.entries.get(cx.store, key) {
        Ok(Some(entry)) if is_due(entry) => match ScheduledCommand::from_entry(entry) {
            Some(command) => return Some(command),
            None => retry(turn, key, "its entry is malformed"),
        },
        Ok(entry) => turn.writer.entries.schedule.observe(key, entry.as_ref()),
        Err(error) => retry(turn, key, &error.to_string()),
    }
    None
}

/// Has a timer or message run again after a delay.
pub(super) fn retry(turn: &mut Turn<'_>, key: &Bytes, reason: &str) {
    let (cx, replica) = (turn.cx, &mut *turn.writer.entries);
    if replica.schedule.retry(key, cx.now_ms) >= FAILURES_BEFORE_ALARM {
        let operation = match Kind::of(key) {
            Some(Kind::Timer) => "run a timer",
            _ => "deliver a message",
        };
        let entry = replica.get(cx.store, key).ok().flatten();
        let scheduled = entry.as_ref().and_then(ScheduledCommand::from_entry);
        let key = scheduled.map(|scheduled| scheduled.key).unwrap_or_default();
        let key = key.escape_ascii();
        turn.report_failure(&format!(
            "failed to {operation} for the key '{key}'; retrying: {reason}"
        ));
    }
}

/// Sends a replica's messages, and collects those that are delivered.
#[derive(Default)]
pub(super) struct Dispatcher {
    /// The store keys of the messages that were delivered, and have yet to be deleted.
    delivered: Vec<Bytes>,
}

impl Dispatcher {
    /// Marks the next message that may be sent as running, and returns it.
    pub(super) fn next_message(&mut self, turn: &mut Turn<'_>) -> Option<Delivery> {
        loop {
            let messages = &mut turn.writer.entries.schedule.messages;
            if messages.running() >= MAX_RUNNING_MESSAGES {
                return None;
            }
            let store_key = messages.take_due(turn.cx.now_ms, turn.cx.wall_ms)?;
            if let Some(message) = load(turn, &store_key) {
                return Some(Delivery { store_key, message });
            }
        }
    }

    pub(super) fn delivery_ended(
        &mut self,
        turn: &mut Turn<'_>,
        key: Bytes,
        result: Result<(), String>,
    ) {
        match result {
            Err(reason) if turn.cx.settings.fault.active() != Fault::MessageDeletedUndelivered => {
                retry(turn, &key, &reason);
            }
            _ => self.delivered.push(key),
        }
    }

    pub(super) fn has_delivered(&self) -> bool {
        !self.delivered.is_empty()
    }

    /// Removes the delivered messages if it is time to delete them in one batch.
    pub(super) fn take_delivered(&mut self, turn: &Turn<'_>, is_tick: bool) -> Option<Delivered> {
        let min_messages = if is_tick { 1 } else { MAX_RUNNING_MESSAGES / 2 };
        let is_due = self.delivered.len() >= min_messages && !is_writing(turn.effects);
        is_due.then(|| Delivered(std::mem::take(&mut self.delivered)))
    }
}

/// The store keys of messages to delete. No output waits for that: if the deletion is lost, they are
/// sent again, and their receivers ignore them.
pub(super) struct Delivered(Vec<Bytes>);

impl Delivered {
    pub(super) fn tombstones(&self, turn: &Turn<'_>) -> BTreeMap<Bytes, Bytes> {
        let cx = turn.cx;
        let tombstone = |key: &Bytes| {
            let entry = turn.writer.entries.get(cx.store, key).ok()??;
            Some((key.clone(), tombstone_of(&entry, cx.view.me(), cx.wall_ms)))
        };
        self.0.iter().filter_map(tombstone).collect()
    }

    /// Has the messages sent again whose tombstones were not written.
    pub(super) fn retry_remaining(self, turn: &mut Turn<'_>) {
        for key in &self.0 {
            retry(turn, key, "it was delivered, but cannot be deleted");
        }
    }
}
