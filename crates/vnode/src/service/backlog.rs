//! Limits a partition's timers and messages, and decides what follows their failures.
//!
//! **Invariant:** parking keeps the command. Only an operator, or its own execution, deletes it.

use bytes::Bytes;
use rkv_ring::NodeName;

use super::call::{Caller, PendingCall};
use super::failure::{Cause, Failure};
use super::memory::Meter;
use super::resources::TimerClock;
use super::scheduled::{CommandEntry, DeadLetter, Kind, NEVER_MS};
use super::transaction::{ScheduleCounts, rewritten, value_of};
use crate::replica_store::schedule::{Failures, ScheduleSize};

/// The number of a partition's timers and messages at which a client's command cannot add more.
const MAX_SCHEDULED: usize = 100_000;
/// Maximum number of messages to one destination that are in flight, or await their deletion.
pub(crate) const MAX_RUNNING_MESSAGES: usize = 64;
/// The number of failures in a row after which a timer or message raises an alarm.
pub(crate) const FAILURES_BEFORE_ALARM: u16 = 6;
/// The number of the handler's errors and panics after which a command is parked, and for how long.
const FAILURES_BEFORE_PARKING: u16 = 10;
const PARKED_MS: u64 = 60 * 60 * 1_000;
/// Maximum length of a dead letter's error.
const MAX_ERROR_CHARS: usize = 500;

/// Returns how many timers and messages a command may add. `memory` is that of all schedules.
///
/// Timers and messages must run to make space, so their limits are higher than a client's, and
/// separate for the two kinds. A full queue of timers thus drains into messages, and the reverse.
pub(crate) fn capacity(size: ScheduleSize, memory: &Meter, call: &PendingCall) -> ScheduleCounts {
    let free = |used: usize, factor: usize| match memory.used() / factor < memory.limit() {
        true => (factor * MAX_SCHEDULED).saturating_sub(used),
        false => 0,
    };
    let (timers, messages) = match call.caller {
        // Its own deletion counts first, and its messages free their memory once they are
        // delivered.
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
    ScheduleCounts { timers, messages }
}

/// A failure of a timer or message that the operator must learn of.
pub(crate) struct Escalation<'a> {
    failure: &'a Failure,
    failures: Failures,
    /// Its due time as a dead letter, or `None` if it is only retried.
    parked_until_ms: Option<u64>,
}

impl<'a> Escalation<'a> {
    /// Returns `None` if the command is retried without an alarm. `failures` includes this one.
    pub(crate) fn of(
        failure: &'a Failure,
        failures: Failures,
        clock: TimerClock,
        may_park: bool,
    ) -> Option<Escalation<'a>> {
        let parked_until_ms = match failure.cause {
            _ if !may_park => None,
            Cause::Abort => Some(NEVER_MS),
            Cause::Handler if failures.by_handler >= FAILURES_BEFORE_PARKING => {
                Some(clock.wall_ms + PARKED_MS)
            }
            _ => None,
        };
        let is_due = failures.all >= FAILURES_BEFORE_ALARM || failure.cause == Cause::Abort;
        is_due.then_some(Escalation {
            failure,
            failures,
            parked_until_ms,
        })
    }

    /// Returns the text of the alarm about the command that is stored as `entry`.
    pub(crate) fn describe(&self, store_key: &[u8], entry: &Bytes) -> String {
        let operation = match Kind::of(store_key) {
            Some(Kind::Timer) => "run a timer",
            Some(Kind::Inbound) => "run a message",
            _ => "deliver a message",
        };
        let consequence = match self.parked_until_ms {
            None => "retrying",
            Some(NEVER_MS) => "parking it as a dead letter",
            Some(_) => "parking it as a dead letter for an hour",
        };
        let value = value_of(entry).unwrap_or_default();
        let command = CommandEntry::parse(&value).unwrap_or_default();
        format!(
            "failed to {operation} for the key '{}'; {consequence}: {}",
            command.address.key.escape_ascii(),
            self.failure.text
        )
    }

    /// Returns the dead letter with which `node` replaces `entry`, if the command is to be parked.
    pub(crate) fn parked(&self, entry: &Bytes, node: &NodeName, wall_ms: u64) -> Option<Bytes> {
        let (value, due_ms) = value_of(entry).zip(self.parked_until_ms)?;
        let command = CommandEntry::parse(&value)?;
        let earlier = command.dead_letter().map_or(0, |earlier| earlier.attempts);
        let dead_letter = DeadLetter {
            attempts: earlier.saturating_add(self.failures.all.into()),
            error: self.failure.text.chars().take(MAX_ERROR_CHARS).collect(),
        };
        let value = command.to_value(due_ms, Some(&dead_letter));
        Some(rewritten(entry, &value, node, wall_ms))
    }
}
