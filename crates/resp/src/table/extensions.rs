//! Container commands that are only partly supported.

use super::COMMAND;
use crate::command::Spec;

const ACL: Spec = Spec {
    flags: &["admin", "noscript", "loading", "stale"],
    categories: &["@admin", "@slow", "@dangerous"],
    since: "6.0.0",
    group: "server",
    ..COMMAND
};

const MODULE: Spec = Spec {
    flags: &["admin", "noscript"],
    categories: &["@admin", "@slow", "@dangerous"],
    since: "4.0.0",
    group: "server",
    ..COMMAND
};

const SCRIPT: Spec = Spec {
    flags: &["noscript"],
    categories: &["@slow", "@scripting"],
    since: "2.6.0",
    group: "scripting",
    on_strong: "the same",
    ..COMMAND
};

/// ACL, MODULE, FUNCTION and SCRIPT.
pub(super) const EXTENSIONS: &[Spec] = &[
    Spec {
        text: "acl",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for access control commands.",
        since: "6.0.0",
        group: "server",
        subcommand_rows: ACL_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "module",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for module commands.",
        since: "4.0.0",
        group: "server",
        subcommand_rows: MODULE_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "function",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for function commands; functions are not supported.",
        since: "7.0.0",
        group: "scripting",
        subcommand_rows: FUNCTION_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "script",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for script commands.",
        since: "2.6.0",
        group: "scripting",
        subcommand_rows: SCRIPT_SUBCOMMANDS,
        ..COMMAND
    },
];

const ACL_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "acl|whoami",
        arity: 2,
        flags: &["noscript", "loading", "stale"],
        categories: &["@slow"],
        summary: "Returns the user of this connection.",
        ..ACL
    },
    Spec {
        text: "acl|list",
        arity: 2,
        summary: "Returns the users and their rules.",
        differences: "Passwords and their hashes are not shown. Users come from `redis.users`.",
        ..ACL
    },
    Spec {
        text: "acl|getuser",
        arity: 3,
        usage: "username",
        summary: "Returns a user's rules.",
        differences: "Passwords are not shown.",
        ..ACL
    },
    Spec {
        text: "acl|users",
        arity: 2,
        summary: "Returns the names of the users.",
        ..ACL
    },
    Spec {
        text: "acl|cat",
        arity: -2,
        flags: &["noscript", "loading", "stale"],
        categories: &["@slow"],
        usage: "[category]",
        summary: "Returns the ACL categories, or the commands in one category.",
        differences: "Lists only the commands that rkv knows.",
        ..ACL
    },
    Spec {
        text: "acl|dryrun",
        arity: -4,
        usage: "username command [arg [arg ...]]",
        summary: "Returns whether a user may run a command, without executing it.",
        ..ACL
    },
    Spec {
        text: "acl|log",
        arity: -2,
        usage: "[count|RESET]",
        summary: "Returns the requests that this node denied, most recent first.",
        differences: "Denials inside scripts are not logged; they appear only in the script's error.",
        ..ACL
    },
    Spec {
        text: "acl|help",
        arity: 2,
        flags: &["loading", "stale"],
        categories: &["@slow"],
        summary: "Prints this help.",
        differences: "Lists only the supported subcommands.",
        ..ACL
    },
];

const MODULE_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "module|list",
        arity: 2,
        tips: &["nondeterministic_output_order"],
        summary: "Returns the loaded modules: always none.",
        ..MODULE
    },
    Spec {
        text: "module|help",
        arity: 2,
        flags: &["loading", "stale"],
        categories: &["@slow"],
        summary: "Prints this help.",
        since: "5.0.0",
        differences: "Lists only the supported subcommands.",
        ..MODULE
    },
];

const FUNCTION_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "function|flush",
        arity: -2,
        flags: &["write", "noscript"],
        categories: &["@write", "@slow", "@scripting"],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        usage: "[ASYNC|SYNC]",
        summary: "Accepted; there are no functions.",
        since: "7.0.0",
        ..SCRIPT
    },
    Spec {
        text: "function|help",
        arity: 2,
        flags: &["loading", "stale"],
        summary: "Prints this help.",
        since: "7.0.0",
        differences: "Lists only the supported subcommands.",
        ..SCRIPT
    },
];

const SCRIPT_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "script|load",
        arity: 3,
        flags: &["noscript", "stale"],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        usage: "script",
        summary: "Caches a script and returns its SHA-1 digest.",
        differences: "All live nodes cache it; the others fetch it when they need to run it. It is never evicted. Fails with `OOM` once the loaded scripts take 64 MiB.",
        ..SCRIPT
    },
    Spec {
        text: "script|exists",
        arity: -3,
        tips: &[
            "request_policy:all_shards",
            "response_policy:agg_logical_and",
        ],
        usage: "sha1 [sha1 ...]",
        summary: "Returns whether each script is cached on any live node.",
        ..SCRIPT
    },
    Spec {
        text: "script|kill",
        arity: 2,
        flags: &["noscript", "allow_busy"],
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        summary: "Aborts running scripts.",
        differences: "Applies to all nodes, and also to scripts that have written: their writes are discarded.",
        ..SCRIPT
    },
    Spec {
        text: "script|flush",
        arity: -2,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        usage: "[ASYNC|SYNC]",
        summary: "Removes all cached scripts from all nodes.",
        ..SCRIPT
    },
    Spec {
        text: "script|help",
        arity: 2,
        flags: &["loading", "stale"],
        summary: "Prints this help.",
        since: "5.0.0",
        differences: "Lists only the supported subcommands.",
        ..SCRIPT
    },
];
