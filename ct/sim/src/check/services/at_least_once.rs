//! Invariant 53: under all faults, the owners end with every acknowledged unique key and member of
//! a set. The message of an acknowledged call applies at least once, as does its timer unless other
//! calls use the same name.
//!
//! A timer that was set while several clocks were far ahead, or the clock of a node that reached no
//! peer, may outlast the run. It must then still be stored.

use super::replicas::{StoredEntries, handler_key, timer_due_ms};
use crate::services::counters::SHARED_TIMER;
use crate::services::journal::{CallNumber, Journal, Operation};
use crate::services::sets;

/// Checks the entries on which the owners have converged. Timers that are due after the Unix time
/// `due_by_ms` need not have run.
pub(crate) fn check(
    journal: &Journal,
    entries: &StoredEntries,
    due_by_ms: u64,
) -> Result<(), String> {
    let exists = |key: &str| entries.contains_key(&handler_key(key));
    for (index, call) in journal.calls.iter().enumerate() {
        let number = CallNumber(index);
        let has_applied = match &call.operation {
            _ if !call.is_acknowledged() => continue,
            Operation::Create | Operation::SloppyInsert { .. } => exists(&call.key),
            Operation::Send { to } => exists(&number.unique_key(to)),
            Operation::Schedule { name, .. } if name != SHARED_TIMER => {
                exists(&number.unique_key(&call.key))
                    || timer_due_ms(entries, &call.key, name)
                        .is_some_and(|due_ms| due_ms > due_by_ms)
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
    Ok(())
}
