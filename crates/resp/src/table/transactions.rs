//! Transaction commands.

use super::{COMMAND, all_keys};
use crate::command::Spec;

const TRANSACTION: Spec = Spec {
    arity: 1,
    flags: &["noscript", "loading", "stale", "fast", "allow_busy"],
    categories: &["@fast", "@transaction"],
    group: "transactions",
    ..COMMAND
};

/// MULTI, EXEC, DISCARD, WATCH and UNWATCH.
pub(super) const TRANSACTIONS: &[Spec] = &[
    Spec {
        text: "multi",
        summary: "Starts a transaction: later commands are queued until EXEC.",
        since: "1.2.0",
        differences: "The queue is limited to 64 MiB. CLIENT REPLY is rejected inside a transaction.",
        on_strong: "The queue is limited to 64 MiB. Connection and server commands are rejected inside a transaction.",
        ..TRANSACTION
    },
    Spec {
        text: "exec",
        flags: &["noscript", "loading", "stale", "skip_slowlog"],
        categories: &["@slow", "@transaction"],
        summary: "Executes the queued commands.",
        since: "1.2.0",
        differences: "Not isolated: see Transactions above.",
        ..TRANSACTION
    },
    Spec {
        text: "discard",
        summary: "Discards the queued commands.",
        since: "2.0.0",
        ..TRANSACTION
    },
    Spec {
        text: "watch",
        arity: -2,
        keys: all_keys(&["RO"]),
        usage: "key [key ...]",
        summary: "Makes the next EXEC abort if another client modifies one of the keys first.",
        since: "2.2.0",
        differences: "Rejected, as is the following transaction, until UNWATCH, DISCARD, EXEC or RESET.",
        on_strong: "EXEC may return null spuriously, after a leader change or a write to another key with a similar hash.",
        ..TRANSACTION
    },
    Spec {
        text: "unwatch",
        summary: "Stops watching all keys.",
        since: "2.2.0",
        ..TRANSACTION
    },
];
