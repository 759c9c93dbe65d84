//! String commands.

use super::{COMMAND, all_keys, one_key};
use crate::command::{Keys, Spec};

/// The key specification for alternating keys and values.
const PAIRS: Option<Keys> = Some(Keys {
    first: 1,
    last: -1,
    step: 2,
    access: &["OW", "update"],
    notes: None,
});

/// Defaults for INCR and related commands.
const COUNT: Spec = Spec {
    flags: &["write", "denyoom", "fast"],
    keys: one_key(&["RW", "access", "update"]),
    categories: &["@write", "@string", "@fast"],
    group: "string",
    differences: "Requires `counters=true` on the keyspace. Concurrent callers may receive the same number.",
    ..COMMAND
};

/// GET, SET and related commands.
pub(super) const STRINGS: &[Spec] = &[
    Spec {
        text: "get",
        arity: 2,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO", "access"]),
        categories: &["@read", "@string", "@fast"],
        usage: "key",
        summary: "Returns the value of a key.",
        group: "string",
        ..COMMAND
    },
    Spec {
        text: "set",
        arity: -3,
        flags: &["write", "denyoom"],
        keys: Some(Keys {
            first: 1,
            last: 1,
            step: 1,
            access: &["RW", "access", "update", "variable_flags"],
            notes: Some("RW and ACCESS due to the optional `GET` argument"),
        }),
        categories: &["@write", "@string", "@slow"],
        usage: "key value [NX|XX] [GET] [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|KEEPTTL]",
        summary: "Sets the value of a key, with an optional expiry time.",
        group: "string",
        differences: "NX, XX and GET are rejected because they require consensus.",
        ..COMMAND
    },
    Spec {
        text: "mget",
        arity: -2,
        flags: &["readonly", "fast"],
        keys: all_keys(&["RO", "access"]),
        categories: &["@read", "@string", "@fast"],
        tips: &["request_policy:multi_shard"],
        usage: "key [key ...]",
        summary: "Returns the values of several keys.",
        group: "string",
        differences: "Not atomic across keys, which may be on any nodes. If a read fails, the reply is an error with the number of failures.",
        ..COMMAND
    },
    Spec {
        text: "mset",
        arity: -3,
        flags: &["write", "denyoom"],
        keys: PAIRS,
        categories: &["@write", "@string", "@slow"],
        tips: &[
            "request_policy:multi_shard",
            "response_policy:all_succeeded",
        ],
        usage: "key value [key value ...]",
        summary: "Sets the values of several keys.",
        since: "1.0.1",
        group: "string",
        differences: "Not atomic across keys, which may be on any nodes. If a write fails, the reply is an error with the number of failures.",
        ..COMMAND
    },
    Spec {
        text: "setex",
        arity: 4,
        flags: &["write", "denyoom"],
        keys: one_key(&["OW", "update"]),
        categories: &["@write", "@string", "@slow"],
        usage: "key seconds value",
        summary: "Sets the value of a key with a TTL in seconds.",
        since: "2.0.0",
        group: "string",
        ..COMMAND
    },
    Spec {
        text: "psetex",
        arity: 4,
        flags: &["write", "denyoom"],
        keys: one_key(&["OW", "update"]),
        categories: &["@write", "@string", "@slow"],
        usage: "key milliseconds value",
        summary: "Sets the value of a key with a TTL in milliseconds.",
        since: "2.6.0",
        group: "string",
        ..COMMAND
    },
    Spec {
        text: "getex",
        arity: -2,
        flags: &["write", "fast"],
        keys: Some(Keys {
            first: 1,
            last: 1,
            step: 1,
            access: &["RW", "access", "update"],
            notes: Some("RW and UPDATE because it changes the TTL"),
        }),
        categories: &["@write", "@string", "@fast"],
        usage: "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]",
        summary: "Returns the value of a key and updates its expiry time.",
        since: "6.2.0",
        group: "string",
        differences: "The read and the expiry update are separate steps. A concurrent SET is not affected.",
        ..COMMAND
    },
    Spec {
        text: "getrange",
        arity: 4,
        flags: &["readonly"],
        keys: one_key(&["RO", "access"]),
        categories: &["@read", "@string", "@slow"],
        usage: "key start end",
        summary: "Returns a substring of a key's value.",
        since: "2.4.0",
        group: "string",
        ..COMMAND
    },
    Spec {
        text: "substr",
        arity: 4,
        flags: &["readonly"],
        keys: one_key(&["RO", "access"]),
        categories: &["@read", "@string", "@slow"],
        usage: "key start end",
        summary: "Returns a substring of a key's value.",
        group: "string",
        ..COMMAND
    },
    Spec {
        text: "getbit",
        arity: 3,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO", "access"]),
        categories: &["@read", "@bitmap", "@fast"],
        usage: "key offset",
        summary: "Returns a bit of a key's value.",
        since: "2.2.0",
        group: "bitmap",
        ..COMMAND
    },
    Spec {
        text: "strlen",
        arity: 2,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO"]),
        categories: &["@read", "@string", "@fast"],
        usage: "key",
        summary: "Returns the length of a key's value.",
        since: "2.2.0",
        group: "string",
        ..COMMAND
    },
    Spec {
        text: "incr",
        arity: 2,
        usage: "key",
        summary: "Increments an integer by 1.",
        ..COUNT
    },
    Spec {
        text: "decr",
        arity: 2,
        usage: "key",
        summary: "Decrements an integer by 1.",
        ..COUNT
    },
    Spec {
        text: "incrby",
        arity: 3,
        usage: "key increment",
        summary: "Increments an integer by the given amount.",
        ..COUNT
    },
    Spec {
        text: "decrby",
        arity: 3,
        usage: "key decrement",
        summary: "Decrements an integer by the given amount.",
        ..COUNT
    },
];
