//! Declares the transaction commands. `connection/transactions.rs` executes them.

use super::{Family, Function};

pub(super) const COMMANDS: Family = &[
    ("multi", Function::Transaction(Step::Multi)),
    ("exec", Function::Transaction(Step::Exec)),
    ("discard", Function::Transaction(Step::Discard)),
    ("watch", Function::Transaction(Step::Watch)),
    ("unwatch", Function::Transaction(Step::Unwatch)),
];

/// A transaction command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Starts a transaction.
    Multi,
    /// Executes the queued commands.
    Exec,
    /// Discards the queued commands.
    Discard,
    /// Aborts the next transaction if a key changes.
    Watch,
    /// Cancels all watches.
    Unwatch,
}
