//! Applies the rules for timers and messages to a replica: chooses the timers to run, records their
//! failures, and executes an operator's requests.
//!
//! **Invariant:** a timer is deleted only in the batch of its command, or by an operator. Parking
//! keeps the command, and never replaces an entry that was written since the attempt began.

use bytes::Bytes;
use rkv_messages::message::Answer;
use rkv_messages::service::admin::AdminOp;
use rkv_messages::service::{CallExtras, CallScope};

use super::Turn;
use super::requests::NEEDS_UPGRADE;
use crate::cx::Cx;
use crate::replica_store::schedule::QueueId;
use crate::reply::rejected;
use crate::service::admin::{self, AdminTarget};
use crate::service::backlog::{self, Escalation};
use crate::service::call::{Caller, Mode, Outcome, PendingCall};
use crate::service::failure::Failure;
use crate::service::scheduled::{ScheduledCommand, due_ms};
use crate::service::transaction::{ScheduleCounts, time_of};

/// Maximum number of timers that wait for the handler.
const MAX_RUNNING_TIMERS: usize = 32;
/// The timeout of a timer's command, and of a write for which no output waits.
pub(super) const TIMEOUT_MS: u64 = 5_000;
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
    Ok(backlog::capacity(size, memory, call))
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
    let escalation = Escalation::of(failure, failures, clock, cx.may_park)?;
    let entry = replica
        .get(cx.store, key)
        .ok()
        .flatten()
        .unwrap_or_default();
    turn.report_failure(&escalation.describe(key, &entry));
    escalation.parked(&entry, cx.view.me(), cx.wall_ms)
}

/// Returns the outcome of an operator's request, none of which has taken effect yet.
pub(super) fn administer(turn: &Turn<'_>, op: &AdminOp) -> Outcome {
    let replica = &*turn.writer.entries;
    if !replica.schedule.is_enabled {
        let text = "only a `Handler` has timers, messages and entries to drop";
        return Outcome::reply(rejected(text));
    } else if !replica.is_counted() {
        // The index lacks the entries that the count has not reached.
        return Outcome::reply(Answer::Busy);
    }
    let target = AdminTarget {
        service: turn.id.service,
        slots: replica.span(),
        schedule: &replica.schedule,
        source: &turn.reader(false),
        node: turn.cx.view.me(),
        wall_ms: turn.cx.wall_ms,
    };
    admin::execute(&target, op)
}
