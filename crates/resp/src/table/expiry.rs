//! Key expiry commands.

use super::{COMMAND, one_key};
use crate::command::Spec;

/// Defaults for commands that set an expiry time.
const SETS_EXPIRY: Spec = Spec {
    arity: -3,
    flags: &["write", "fast"],
    keys: one_key(&["RW", "update"]),
    categories: &["@keyspace", "@write", "@fast"],
    differences: "NX, XX, GT and LT are checked by a separate read, so they can race with other writes. A concurrent SET is not affected.",
    ..COMMAND
};

/// Defaults for commands that read an expiry time.
const READS_EXPIRY: Spec = Spec {
    arity: 2,
    flags: &["readonly", "fast"],
    keys: one_key(&["RO", "access"]),
    categories: &["@keyspace", "@read", "@fast"],
    usage: "key",
    ..COMMAND
};

/// EXPIRE, TTL and related commands.
pub(super) const EXPIRY: &[Spec] = &[
    Spec {
        text: "expire",
        usage: "key seconds [NX|XX|GT|LT]",
        summary: "Sets a key's TTL in seconds.",
        ..SETS_EXPIRY
    },
    Spec {
        text: "pexpire",
        usage: "key milliseconds [NX|XX|GT|LT]",
        summary: "Sets a key's TTL in milliseconds.",
        since: "2.6.0",
        ..SETS_EXPIRY
    },
    Spec {
        text: "expireat",
        usage: "key unix-time-seconds [NX|XX|GT|LT]",
        summary: "Sets a key's expiry time as a Unix time in seconds.",
        since: "1.2.0",
        ..SETS_EXPIRY
    },
    Spec {
        text: "pexpireat",
        usage: "key unix-time-milliseconds [NX|XX|GT|LT]",
        summary: "Sets a key's expiry time as a Unix time in milliseconds.",
        since: "2.6.0",
        ..SETS_EXPIRY
    },
    Spec {
        text: "ttl",
        tips: &["nondeterministic_output"],
        summary: "Returns a key's TTL in seconds.",
        ..READS_EXPIRY
    },
    Spec {
        text: "pttl",
        tips: &["nondeterministic_output"],
        summary: "Returns a key's TTL in milliseconds.",
        since: "2.6.0",
        ..READS_EXPIRY
    },
    Spec {
        text: "expiretime",
        summary: "Returns a key's expiry time as a Unix time in seconds.",
        since: "7.0.0",
        ..READS_EXPIRY
    },
    Spec {
        text: "pexpiretime",
        summary: "Returns a key's expiry time as a Unix time in milliseconds.",
        since: "7.0.0",
        ..READS_EXPIRY
    },
    Spec {
        text: "persist",
        arity: 2,
        flags: &["write", "fast"],
        keys: one_key(&["RW", "update"]),
        categories: &["@keyspace", "@write", "@fast"],
        usage: "key",
        summary: "Removes a key's TTL.",
        since: "2.2.0",
        ..COMMAND
    },
];
