//! MULTI, EXEC and what belongs to them: `connection/transactions.rs` carries them out.

use super::{Family, Function};

pub(super) const COMMANDS: Family = &[
    ("multi", Function::Transaction(Step::Multi)),
    ("exec", Function::Transaction(Step::Exec)),
    ("discard", Function::Transaction(Step::Discard)),
    ("watch", Function::Transaction(Step::Watch)),
    ("unwatch", Function::Transaction(Step::Unwatch)),
];

/// A step of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Begins one.
    Multi,
    /// Carries it out.
    Exec,
    /// Gives it up.
    Discard,
    /// Asks that the next one be given up if a key changes.
    Watch,
    /// Takes that back.
    Unwatch,
}
