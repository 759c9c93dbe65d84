//! Introspection commands.

use super::COMMAND;
use crate::command::{Keys, Spec};

/// Defaults for the OBJECT subcommands that take a key.
const OBJECT: Spec = Spec {
    arity: 3,
    flags: &["readonly"],
    keys: KEY_AFTER_SUBCOMMAND,
    categories: &["@keyspace", "@read", "@slow"],
    tips: &["nondeterministic_output"],
    usage: "key",
    since: "2.2.3",
    group: "generic",
    ..COMMAND
};

const MEMORY: Spec = Spec {
    flags: &[],
    categories: &["@slow"],
    since: "4.0.0",
    group: "server",
    ..COMMAND
};

const SLOW_LOG: Spec = Spec {
    flags: &["admin", "loading", "stale"],
    categories: &["@admin", "@slow", "@dangerous"],
    since: "2.2.12",
    group: "server",
    ..COMMAND
};

const LATENCY: Spec = Spec {
    flags: &["admin", "noscript", "loading", "stale"],
    categories: &["@admin", "@slow", "@dangerous"],
    since: "2.8.13",
    group: "server",
    ..COMMAND
};

const KEY_AFTER_SUBCOMMAND: Option<Keys> = Some(Keys {
    first: 2,
    last: 2,
    step: 1,
    access: &["RO"],
    notes: None,
});

/// OBJECT, MEMORY, SLOWLOG and LATENCY.
pub(super) const DIAGNOSTICS: &[Spec] = &[
    Spec {
        text: "object",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for object introspection commands.",
        since: "2.2.3",
        subcommand_rows: OBJECT_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "memory",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for memory diagnostics commands.",
        since: "4.0.0",
        group: "server",
        subcommand_rows: MEMORY_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "slowlog",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for slow log commands.",
        since: "2.2.12",
        group: "server",
        subcommand_rows: SLOW_LOG_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "latency",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for latency diagnostics commands.",
        since: "2.8.13",
        group: "server",
        subcommand_rows: LATENCY_SUBCOMMANDS,
        ..COMMAND
    },
];

const OBJECT_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "object|encoding",
        summary: "Returns the encoding that Redis would use for the value.",
        differences: "Derived from the current value, not from how rkv stores it.",
        ..OBJECT
    },
    Spec {
        text: "object|refcount",
        summary: "Returns the value's reference count.",
        differences: "Always 1, even for small integers.",
        ..OBJECT
    },
    Spec {
        text: "object|idletime",
        summary: "Returns the key's idle time in seconds.",
        differences: "Measured from the last write, or from the creation of a collection. Reads are not tracked.",
        on_strong: "0: keys have no access time.",
        ..OBJECT
    },
    Spec {
        text: "object|freq",
        summary: "Fails for an existing key: access frequency is not tracked.",
        since: "4.0.0",
        ..OBJECT
    },
    Spec {
        text: "object|help",
        arity: 2,
        flags: &["loading", "stale"],
        categories: &["@keyspace", "@slow"],
        summary: "Prints this help.",
        since: "6.2.0",
        differences: "Lists only the supported subcommands.",
        ..COMMAND
    },
];

const MEMORY_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "memory|usage",
        arity: -3,
        flags: &["readonly"],
        keys: KEY_AFTER_SUBCOMMAND,
        categories: &["@read", "@slow"],
        usage: "key [SAMPLES count]",
        summary: "Returns the size in bytes of a key and its value on one replica.",
        differences: "Counts the key, the value and its header, without storage engine overhead. For a collection, counts names and values, estimated from up to 1,000 elements.",
        ..MEMORY
    },
    Spec {
        text: "memory|doctor",
        arity: 2,
        tips: &[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ],
        summary: "Returns advice about memory.",
        differences: "Only points to other diagnostics: the node keeps no allocator statistics.",
        ..MEMORY
    },
    Spec {
        text: "memory|help",
        arity: 2,
        flags: &["loading", "stale"],
        summary: "Prints this help.",
        differences: "Lists only the supported subcommands.",
        ..MEMORY
    },
];

const SLOW_LOG_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "slowlog|get",
        arity: -2,
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        usage: "[count]",
        summary: "Returns the most recent slow commands.",
        differences: "Durations run from reading the command until its reply is ready, including replication.",
        ..SLOW_LOG
    },
    Spec {
        text: "slowlog|len",
        arity: 2,
        tips: &[
            "request_policy:all_nodes",
            "response_policy:agg_sum",
            "nondeterministic_output",
        ],
        summary: "Returns the number of entries in the slow log.",
        ..SLOW_LOG
    },
    Spec {
        text: "slowlog|reset",
        arity: 2,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        summary: "Empties the slow log.",
        ..SLOW_LOG
    },
    Spec {
        text: "slowlog|help",
        arity: 2,
        flags: &["loading", "stale"],
        categories: &["@slow"],
        summary: "Prints this help.",
        since: "6.2.0",
        differences: "Lists only the supported subcommands.",
        ..SLOW_LOG
    },
];

const LATENCY_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "latency|latest",
        arity: 2,
        tips: &[
            "nondeterministic_output",
            "request_policy:all_nodes",
            "response_policy:special",
        ],
        summary: "Returns the latest spike of each event.",
        differences: "Always empty: no events are monitored. `/metrics` has latency histograms.",
        ..LATENCY
    },
    Spec {
        text: "latency|history",
        arity: 3,
        tips: &[
            "nondeterministic_output",
            "request_policy:all_nodes",
            "response_policy:special",
        ],
        usage: "event",
        summary: "Returns the spikes of an event.",
        differences: "Always empty.",
        ..LATENCY
    },
    Spec {
        text: "latency|reset",
        arity: -2,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        usage: "[event [event ...]]",
        summary: "Clears the spikes of events and returns the number of events reset.",
        differences: "Always 0.",
        ..LATENCY
    },
    Spec {
        text: "latency|help",
        arity: 2,
        flags: &["loading", "stale"],
        categories: &["@slow"],
        summary: "Prints this help.",
        differences: "Lists only the supported subcommands.",
        ..LATENCY
    },
];
