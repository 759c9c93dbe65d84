//! The converse of invariant 50: a call that only reads a counter never returns a value that an
//! acknowledged write had replaced before the call began.

use crate::services::journal::{Access, ExecutionId, Journal};

/// Checks an output of execution `id`.
pub(crate) fn check(journal: &Journal, id: ExecutionId) -> Result<(), String> {
    let execution = &journal.executions[id.0];
    let call = &journal.calls[execution.command.call.0];
    let (Access::Read(value), Some(acknowledged)) = (&execution.access, call.preceding_value)
    else {
        return Ok(());
    };
    let mut replaced = journal.lineage(acknowledged).skip(1);
    match value.is_none_or(|value| replaced.any(|earlier| earlier == value)) {
        true => Err(format!(
            "50 fresh reads: {} misses the acknowledged {}",
            journal.describe(id),
            journal.describe(acknowledged)
        )),
        false => Ok(()),
    }
}
