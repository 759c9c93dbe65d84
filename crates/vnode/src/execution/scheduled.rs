//! Chooses the timers to run, and decides what follows the failure of a timer or message.
//!
//! **Invariant:** a timer is deleted only in the batch of its command, or by an operator. Parking
//! keeps the command, and never replaces an entry that was written since the attempt began.

use bytes::Bytes;
use rkv_messages::service::{CallExtras, CallScope};

use super::Turn;
use super::requests::NEEDS_UPGRADE;
use crate::cx::Cx;
use crate::replica_store::schedule::QueueId;
use crate::service::call::{Caller, Mode, PendingCall};
use crate::service::failure::{Cause, Failure};
use crate::service::scheduled::{
    CommandEntry, DeadLetter, Kind, NEVER_MS, ScheduledCommand, due_ms,
};
use crate::service::transaction::{ScheduleCounts, rewritten, time_of, value_of};

/// The number of a partition's timers and messages at which a client's command cannot add more.
const MAX_SCHEDULED: usize = 100_000;
/// Maximum number of timers that wait for the handler.
const MAX_RUNNING_TIMERS: usize = 32;
/// The timeout of a timer's command, and of a write for which no output waits.
pub(super) const TIMEOUT_MS: u64 = 5_000;
/// The number of failures in a row after which a timer or message raises an alarm.
const FAILURES_BEFORE_ALARM: u16 = 6;
/// The number of the handler's errors and panics after which a command is parked, and for how long.
const FAILURES_BEFORE_PARKING: u16 = 10;
const PARKED_MS: u64 = 60 * 60 * 1_000;
/// Maximum length of a dead letter's error.
const MAX_ERROR_CHARS: usize = 500;
/// How long before a timer the replica needs every tick. An idle one gets a tick each second.
const WAKE_UP_MS: u64 = 1_500;

/// Returns the scope that waits for a majority, and for no other owner.
pub(super) fn majority_scope(cx: &Cx<'_>) -> CallScope {
    CallScope::majority_of(cx.view.ring().replicas)
}

/// Returns whether timers and messages may start. On a standby, both wait.
pub(super) fn may_start(turn: &Turn<'_>) -> bool {
    !turn.cx.is_stopping && !turn.cx.view.ring().is_read_only() && !turn.is_paused()
}

pub(super) fn is_due_soon(turn: &Turn<'_>) -> bool {
    let soon_ms = turn.cx.timer_clock().wall_ms.saturating_add(WAKE_UP_MS);
    turn.writer.entries.schedule.has_work_by(soon_ms) && !turn.is_paused()
}

/// Returns how many timers and messages a command may add, or why it may not use them.
///
/// Timers and messages must run to make space, so their limits are higher than a client's, and
/// separate for the two kinds. A full queue of timers thus drains into messages, and the reverse.
pub(super) fn capacity(
    turn: &Turn<'_>,
    call: &PendingCall,
) -> Result<ScheduleCounts, &'static str> {
    if !turn.cx.view.ring().has_actors() {
        return Err(NEEDS_UPGRADE);
    } else if !call.mode.is_gated() {
        return Err("the call has no majority quorum, or is sloppy");
    }
    let size = turn.writer.entries.schedule.size();
    let memory = &turn.cx.services.memory.schedules;
    let free = |used: usize, factor: usize| match memory.used() / factor < memory.limit() {
        true => (factor * MAX_SCHEDULED).saturating_sub(used),
        false => 0,
    };
    let (timers, messages) = match call.caller {
        // Its own deletion counts first, and its messages free their memory once they are delivered.
        Caller::Timer(_) => (
            free(size.timers, 2) + 1,
            (2 * MAX_SCHEDULED).saturating_sub(size.messages),
        ),
        _ if call.is_message() => (free(size.timers, 2), free(size.messages, 2)),
        _ => {
            let free = free(size.timers + size.messages, 1);
            (free, free)
        }
    };
    Ok(ScheduleCounts { timers, messages })
}

/// Marks the next due timer as running, and returns its call.
pub(super) fn next_timer(turn: &mut Turn<'_>) -> Option<PendingCall> {
    let (cx, clock) = (turn.cx, turn.cx.timer_clock());
    let schedule = &mut turn.writer.entries.schedule;
    if schedule.peek_due(QueueId::Timers, clock)?.running >= MAX_RUNNING_TIMERS
        || cx.is_clock_disputed
        || cx.services.aborts.has_suspended_commands(turn.id.service)
    {
        return None;
    }
    Some(PendingCall {
        caller: Caller::Timer(schedule.take_due(QueueId::Timers, clock)?),
        key: Bytes::new(),
        command: Bytes::new(),
        scope: majority_scope(cx),
        extras: CallExtras::default(),
        mode: Mode::Executor,
        since_ms: cx.now_ms,
        until_ms: cx.now_ms + TIMEOUT_MS,
        admin: None,
    })
}

/// Reads a timer or message, and its [revision](CallExtras::revision). Returns `None` if it was
/// deleted or postponed, or is unreadable.
pub(super) fn load(turn: &mut Turn<'_>, key: &Bytes) -> Option<(ScheduledCommand, u64)> {
    let wall_ms = turn.cx.timer_clock().wall_ms;
    let is_due = |entry| due_ms(entry).is_some_and(|due_ms| due_ms <= wall_ms);
    match &turn.writer.entries.get(turn.cx.store, key) {
        Ok(Some(entry)) if is_due(entry) => match ScheduledCommand::from_entry(entry) {
            Some(command) => return time_of(entry).map(|revision| (command, revision)),
            None => retry(turn, key, "its entry is malformed"),
        },
        Ok(entry) => turn.writer.entries.schedule.observe(key, entry.as_ref()),
        Err(error) => retry(turn, key, &error.to_string()),
    }
    None
}

/// Has a timer or message run again after a delay, because of a failure that it has not caused.
pub(super) fn retry(turn: &mut Turn<'_>, key: &Bytes, reason: &str) {
    let parked = record_failure(turn, key, &Failure::transient(reason));
    debug_assert!(parked.is_none(), "a transient failure parks nothing");
}

/// Has a timer or message run again after a delay. Returns the entry that parks it instead, if it
/// has failed too often. If that is not written, the next failure returns it again.
pub(super) fn record_failure(turn: &mut Turn<'_>, key: &Bytes, failure: &Failure) -> Option<Bytes> {
    let (cx, clock) = (turn.cx, turn.cx.timer_clock());
    let replica = &mut *turn.writer.entries;
    let failures = replica.schedule.retry(key, failure.cause, clock.now_ms)?;
    let parked_until_ms = match failure.cause {
        _ if !cx.may_park => None,
        Cause::Abort => Some(NEVER_MS),
        Cause::Handler if failures.by_handler >= FAILURES_BEFORE_PARKING => {
            Some(clock.wall_ms + PARKED_MS)
        }
        _ => None,
    };
    if failures.all < FAILURES_BEFORE_ALARM && failure.cause != Cause::Abort {
        return None;
    }

    let entry = replica
        .get(cx.store, key)
        .ok()
        .flatten()
        .unwrap_or_default();
    let value = value_of(&entry).unwrap_or_default();
    let command = CommandEntry::parse(&value);
    let operation = match Kind::of(key) {
        Some(Kind::Timer) => "run a timer",
        _ => "deliver a message",
    };
    let consequence = match parked_until_ms {
        None => "retrying",
        Some(NEVER_MS) => "parking it as a dead letter",
        Some(_) => "parking it as a dead letter for an hour",
    };
    let call_key = command
        .as_ref()
        .map_or(&[][..], |command| command.address.key);
    turn.report_failure(&format!(
        "failed to {operation} for the key '{}'; {consequence}: {}",
        call_key.escape_ascii(),
        failure.text
    ));

    let (command, due_ms) = command.zip(parked_until_ms)?;
    let earlier = command.dead_letter().map_or(0, |earlier| earlier.attempts);
    let dead_letter = DeadLetter {
        attempts: earlier.saturating_add(failures.all.into()),
        error: failure.text.chars().take(MAX_ERROR_CHARS).collect(),
    };
    let value = command.to_value(due_ms, Some(&dead_letter));
    Some(rewritten(&entry, &value, cx.view.me(), cx.wall_ms))
}
