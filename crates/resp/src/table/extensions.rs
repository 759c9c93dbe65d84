//! The rows of ACL, MODULE and other commands of which little is served.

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
        summary: "A container for questions about users.",
        since: "6.0.0",
        group: "server",
        subcommand_rows: ACL_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "module",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for questions about modules.",
        since: "4.0.0",
        group: "server",
        subcommand_rows: MODULE_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "function",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for functions, of which there are none.",
        since: "7.0.0",
        group: "scripting",
        subcommand_rows: FUNCTION_SUBCOMMANDS,
        ..COMMAND
    },
    Spec {
        text: "script",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for commands about scripts.",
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
        summary: "Returns the users and what they may do.",
        differences: "Passwords are not shown, hashed neither; users come from `redis.users`.",
        ..ACL
    },
    Spec {
        text: "acl|getuser",
        arity: 3,
        usage: "username",
        summary: "Returns what a user may do.",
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
        summary: "Returns the categories of commands, or the commands of one.",
        differences: "Only what is here.",
        ..ACL
    },
    Spec {
        text: "acl|dryrun",
        arity: -4,
        usage: "username command [arg [arg ...]]",
        summary: "Returns whether a user may ask for a command, without carrying it out.",
        ..ACL
    },
    Spec {
        text: "acl|log",
        arity: -2,
        usage: "[count|RESET]",
        summary: "Returns what this node has refused to users, the latest first.",
        differences: "What a script was refused is in its own error alone.",
        ..ACL
    },
    Spec {
        text: "acl|help",
        arity: 2,
        flags: &["loading", "stale"],
        categories: &["@slow"],
        summary: "Prints this help.",
        differences: "Tells the subcommands that are here.",
        ..ACL
    },
];

const MODULE_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "module|list",
        arity: 2,
        tips: &["nondeterministic_output_order"],
        summary: "Returns the modules: none.",
        ..MODULE
    },
    Spec {
        text: "module|help",
        arity: 2,
        flags: &["loading", "stale"],
        categories: &["@slow"],
        summary: "Prints this help.",
        since: "5.0.0",
        differences: "Tells the subcommands that are here.",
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
        differences: "Tells the subcommands that are here.",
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
        summary: "Keeps a script, and returns its digest.",
        differences: "All nodes that are up keep it; others ask for it when they are to run it. It is never evicted. Fails with `OOM` once the loaded scripts take 64 MiB.",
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
        summary: "Tells of each digest whether a node that is up has the script.",
        ..SCRIPT
    },
    Spec {
        text: "script|kill",
        arity: 2,
        flags: &["noscript", "allow_busy"],
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        summary: "Ends the scripts that run.",
        differences: "On all nodes, also one that has written: nothing of it holds.",
        ..SCRIPT
    },
    Spec {
        text: "script|flush",
        arity: -2,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        usage: "[ASYNC|SYNC]",
        summary: "Forgets all scripts, on all nodes.",
        ..SCRIPT
    },
    Spec {
        text: "script|help",
        arity: 2,
        flags: &["loading", "stale"],
        summary: "Prints this help.",
        since: "5.0.0",
        differences: "Tells the subcommands that are here.",
        ..SCRIPT
    },
];
