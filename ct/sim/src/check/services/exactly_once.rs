//! Invariant 52: without crashes or false suspicion, counters are exact. They include every
//! acknowledged increment, none twice, and none that was reported as not applied. Each committed
//! message applies once, as does each timer that is neither replaced nor cancelled.

use std::collections::{BTreeMap, BTreeSet};

use super::replicas::{StoredEntries, handler_key, handler_value};
use crate::services::journal::{CallOutcome, ExecutionId, Journal, Operation, ServiceCommand};

/// Checks the entries on which the owners have converged.
pub(crate) fn check(journal: &Journal, entries: &StoredEntries) -> Result<(), String> {
    let keys = BTreeSet::from_iter(journal.executions.iter().map(|execution| &execution.key));
    let values = keys
        .into_iter()
        .filter_map(|key| handler_value(entries.get(&handler_key(key))?));
    let applied = values.flat_map(|value| journal.lineage(value)).collect();
    let checked = includes_acknowledged(journal, &applied).and_then(|()| replay(journal, &applied));
    checked.map_err(|why| format!("52 exactly once: {why}"))
}

fn includes_acknowledged(journal: &Journal, applied: &BTreeSet<ExecutionId>) -> Result<(), String> {
    for call in journal
        .calls
        .iter()
        .filter(|call| !call.operation.is_sloppy())
    {
        if let CallOutcome::Acknowledged(id) = call.outcome
            && let Some(value) = journal.value_after(id)
            && !applied.contains(&value)
        {
            return Err(format!("{} is lost", journal.describe(value)));
        }
    }
    Ok(())
}

/// Replays the applied executions in order, against a model of the pending timers and messages.
fn replay(journal: &Journal, applied: &BTreeSet<ExecutionId>) -> Result<(), String> {
    let mut calls = BTreeSet::new();
    let mut timers = BTreeMap::new();
    let mut messages = BTreeSet::new();
    for id in applied {
        let execution = &journal.executions[id.0];
        let ServiceCommand { call, operation } = &execution.command;
        let is_expected = match operation {
            Operation::SloppyInsert { .. } => true,
            Operation::Fire { name } => timers.remove(&(&execution.key, name)) == Some(call),
            Operation::Receive { sender } => messages.remove(sender),
            _ if journal.calls[call.0].outcome == CallOutcome::NotApplied => {
                return Err(format!(
                    "{} was reported as not applied",
                    journal.describe(*id)
                ));
            }
            _ => calls.insert(call),
        };
        if !is_expected {
            return Err(format!(
                "{} was repeated, cancelled or never committed",
                journal.describe(*id)
            ));
        }
        match operation {
            Operation::Schedule { name, .. } => _ = timers.insert((&execution.key, name), call),
            Operation::Cancel { name } => _ = timers.remove(&(&execution.key, name)),
            Operation::Send { .. } => _ = messages.insert(*id),
            _ => {}
        }
    }
    if let Some(call) = timers.values().next() {
        return Err(format!("the timer of call {} never applied", call.0));
    }
    match messages.first() {
        Some(id) => Err(format!(
            "the message of {} never applied",
            journal.describe(*id)
        )),
        None => Ok(()),
    }
}
