//! Invariant 53: under all faults, the owners end with every acknowledged unique key and member of
//! a set. The message of an acknowledged call applies at least once, as does its timer unless other
//! calls use the same name.
//!
//! One of the [`LateTimers`] may outlast the run. It must then still be stored.

use super::late_timers::LateTimers;
use super::replicas::{StoredEntries, handler_key, timer_due_ms};
use crate::services::counters::SHARED_TIMER;
use crate::services::journal::{CallNumber, Journal, Operation};
use crate::services::sets;

/// Checks the entries on which the owners have converged. The `late_timers` that are due after the
/// Unix time `due_by_ms` need not have run. Returns whether there is such a timer.
pub(crate) fn check(
    journal: &Journal,
    entries: &StoredEntries,
    late_timers: &LateTimers,
    due_by_ms: u64,
) -> Result<bool, String> {
    let mut has_late_timer = false;
    let exists = |key: &str| entries.contains_key(&handler_key(key));
    for (index, call) in journal.calls.iter().enumerate() {
        let number = CallNumber(index);
        let has_applied = match &call.operation {
            _ if !call.is_acknowledged() => continue,
            Operation::Create | Operation::SloppyInsert { .. } => exists(&call.key),
            Operation::Send { to } => exists(&number.unique_key(to)),
            Operation::Schedule { name, .. } if name != SHARED_TIMER => {
                let is_excused = |due_ms| due_ms > due_by_ms && late_timers.excuses(number, due_ms);
                let has_run = exists(&number.unique_key(&call.key));
                let is_late =
                    !has_run && timer_due_ms(entries, &call.key, name).is_some_and(is_excused);
                has_late_timer |= is_late;
                has_run || is_late
            }
            Operation::AddMember => {
                let entry = entries.get(&sets::store_key(call.key.as_bytes()));
                entry.is_some_and(|entry| sets::members(entry).contains(&number))
            }
            _ => continue,
        };
        if !has_applied {
            return Err(format!("53 at least once: call {index} is lost: {call:?}"));
        }
    }
    Ok(has_late_timer)
}
