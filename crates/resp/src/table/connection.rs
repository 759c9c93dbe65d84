//! Connection commands.

use super::COMMAND;
use crate::command::Spec;

const CONNECTION: Spec = Spec {
    flags: &["loading", "stale", "fast"],
    categories: &["@fast", "@connection"],
    group: "connection",
    ..COMMAND
};

const BEFORE_AUTH: Spec = Spec {
    flags: &[
        "noscript",
        "loading",
        "stale",
        "fast",
        "no_auth",
        "allow_busy",
    ],
    ..CONNECTION
};

const CLIENT: Spec = Spec {
    flags: &["noscript", "loading", "stale"],
    categories: &["@slow", "@connection"],
    group: "connection",
    ..COMMAND
};

/// PING, HELLO, AUTH, SELECT, CLIENT and related commands.
pub(super) const CONNECTIONS: &[Spec] = &[
    Spec {
        text: "ping",
        arity: -1,
        flags: &["fast"],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        usage: "[message]",
        summary: "Returns PONG, or the message.",
        ..CONNECTION
    },
    Spec {
        text: "echo",
        arity: 2,
        usage: "message",
        summary: "Returns the message.",
        ..CONNECTION
    },
    Spec {
        text: "quit",
        arity: -1,
        summary: "Closes the connection.",
        ..BEFORE_AUTH
    },
    Spec {
        text: "hello",
        arity: -1,
        usage: "[protover [AUTH username password] [SETNAME clientname]]",
        summary: "Negotiates the protocol version and returns server information.",
        since: "6.0.0",
        differences: "`mode` is always `cluster`. `version` is the Redis version that rkv is compatible with.",
        ..BEFORE_AUTH
    },
    Spec {
        text: "auth",
        arity: -2,
        usage: "[username] password",
        summary: "Authenticates the connection.",
        ..BEFORE_AUTH
    },
    Spec {
        text: "select",
        arity: 2,
        usage: "index",
        summary: "Selects a keyspace by database number.",
        differences: "`redis.databases` maps numbers to keyspaces. Allowed even in cluster mode.",
        ..CONNECTION
    },
    Spec {
        text: "reset",
        arity: 1,
        summary: "Resets the connection's state.",
        since: "6.2.0",
        ..BEFORE_AUTH
    },
    Spec {
        text: "client",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for connection commands.",
        since: "2.4.0",
        group: "connection",
        subcommand_rows: CLIENT_SUBCOMMANDS,
        differences: "PAUSE, TRACKING, UNBLOCK and related subcommands are not supported.",
        ..COMMAND
    },
];

const CLIENT_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "client|id",
        arity: 2,
        summary: "Returns the connection's ID.",
        since: "5.0.0",
        ..CLIENT
    },
    Spec {
        text: "client|info",
        arity: 2,
        tips: &["nondeterministic_output"],
        summary: "Returns information about this connection.",
        since: "6.2.0",
        ..CLIENT
    },
    Spec {
        text: "client|list",
        arity: -2,
        flags: &["admin", "noscript", "loading", "stale"],
        categories: &["@admin", "@slow", "@dangerous", "@connection"],
        tips: &["nondeterministic_output"],
        usage: "[TYPE NORMAL|MASTER|REPLICA|PUBSUB] [ID client-id [client-id ...]]",
        summary: "Returns information about this node's connections.",
        since: "2.4.0",
        differences: "`fd`, buffers and `tot-mem` describe the connection; fields that do not apply are shown as unused.",
        ..CLIENT
    },
    Spec {
        text: "client|getname",
        arity: 2,
        summary: "Returns the connection's name.",
        since: "2.6.9",
        ..CLIENT
    },
    Spec {
        text: "client|setname",
        arity: 3,
        usage: "connection-name",
        summary: "Names the connection.",
        since: "2.6.9",
        ..CLIENT
    },
    Spec {
        text: "client|setinfo",
        arity: 4,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        usage: "LIB-NAME libname|LIB-VER libver",
        summary: "Records the name or version of the client library.",
        since: "7.2.0",
        ..CLIENT
    },
    Spec {
        text: "client|kill",
        arity: -3,
        flags: &["admin", "noscript", "loading", "stale"],
        categories: &["@admin", "@slow", "@dangerous", "@connection"],
        usage: "ip:port|[ID client-id] [TYPE NORMAL|MASTER|REPLICA|PUBSUB] [USER username] [ADDR ip:port] [LADDR ip:port] [SKIPME YES|NO] [...]",
        summary: "Closes connections.",
        since: "2.4.0",
        ..CLIENT
    },
    Spec {
        text: "client|reply",
        arity: 3,
        usage: "ON|OFF|SKIP",
        summary: "Enables or disables replies.",
        since: "3.2.0",
        ..CLIENT
    },
    Spec {
        text: "client|no-evict",
        arity: 3,
        flags: &["admin", "noscript", "loading", "stale"],
        categories: &["@admin", "@slow", "@dangerous", "@connection"],
        usage: "ON|OFF",
        summary: "Accepted; connections are not evicted.",
        since: "7.0.0",
        ..CLIENT
    },
    Spec {
        text: "client|no-touch",
        arity: 3,
        usage: "ON|OFF",
        summary: "Accepted; keys have no access time.",
        since: "7.2.0",
        ..CLIENT
    },
    Spec {
        text: "client|help",
        arity: 2,
        flags: &["loading", "stale"],
        summary: "Prints this help.",
        since: "5.0.0",
        differences: "Lists only the supported subcommands.",
        ..CLIENT
    },
];
