//! The rows of OBJECT, MEMORY, SLOWLOG and LATENCY.

use super::COMMAND;
use crate::command::{Keys, Spec};

/// A question about a key.
const OBJECT: Spec = Spec {
    arity: 3,
    flags: &["readonly"],
    keys: KEY_BEHIND_SUBCOMMAND,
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

const KEY_BEHIND_SUBCOMMAND: Option<Keys> = Some(Keys {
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
        summary: "A container for questions about what a key holds.",
        since: "2.2.3",
        subcommand_rows: OBJECT_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "memory",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for questions about memory.",
        since: "4.0.0",
        group: "server",
        subcommand_rows: MEMORY_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "slowlog",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for the log of slow commands.",
        since: "2.2.12",
        group: "server",
        subcommand_rows: SLOW_LOG_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "latency",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for questions about latency.",
        since: "2.8.13",
        group: "server",
        subcommand_rows: LATENCY_SUBCOMMANDS,
        ..COMMAND
    },
];

const OBJECT_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "object|encoding",
        summary: "Returns how Redis would hold the value.",
        differences: "Told of the value as it is; how it is stored is another matter.",
        ..OBJECT
    },
    Spec {
        text: "object|refcount",
        summary: "Returns how often the value is referred to.",
        differences: "1 for every value, small integers too.",
        ..OBJECT
    },
    Spec {
        text: "object|idletime",
        summary: "Returns for how many seconds the key has not been used.",
        differences: "Counted from the last write, or from the creation of a collection: reads leave no trace.",
        on_strong: "0: keys have no access time.",
        ..OBJECT
    },
    Spec {
        text: "object|freq",
        summary: "Refused where a key is: reads are not counted.",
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
        differences: "Tells the subcommands that are here.",
        ..COMMAND
    },
];

const MEMORY_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "memory|usage",
        arity: -3,
        flags: &["readonly"],
        keys: KEY_BEHIND_SUBCOMMAND,
        categories: &["@read", "@slow"],
        usage: "key [SAMPLES count]",
        summary: "Returns how many bytes a key and its object take in one copy.",
        differences: "Counts what is stored of it: the key, the object and its head; not how a store lays it out. Of a collection, the names and values, estimated from up to 1,000 elements.",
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
        differences: "Says where to look: this node keeps no statistics of its allocator.",
        ..MEMORY
    },
    Spec {
        text: "memory|help",
        arity: 2,
        flags: &["loading", "stale"],
        summary: "Prints this help.",
        differences: "Tells the subcommands that are here.",
        ..MEMORY
    },
];

const SLOW_LOG_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "slowlog|get",
        arity: -2,
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        usage: "[count]",
        summary: "Returns the latest commands that were slow.",
        differences: "The time is that from a command being read to its reply being there, replicas included.",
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
        summary: "Returns how many entries the slow log has.",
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
        differences: "Tells the subcommands that are here.",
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
        differences: "Always empty: no event is watched; `/metrics` has the histograms.",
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
        summary: "Forgets the spikes of events; returns of how many.",
        differences: "Always 0.",
        ..LATENCY
    },
    Spec {
        text: "latency|help",
        arity: 2,
        flags: &["loading", "stale"],
        categories: &["@slow"],
        summary: "Prints this help.",
        differences: "Tells the subcommands that are here.",
        ..LATENCY
    },
];
