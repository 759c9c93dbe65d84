//! COMMAND and its subcommands.

use super::COMMAND;
use crate::command::Spec;

const ABOUT_COMMANDS: Spec = Spec {
    flags: &["loading", "stale"],
    categories: &["@slow", "@connection"],
    since: "2.8.13",
    group: "server",
    ..COMMAND
};

/// COMMAND.
pub(super) const COMMANDS: &[Spec] = &[Spec {
    text: "command",
    arity: -1,
    tips: &["nondeterministic_output_order"],
    summary: "Returns details about all commands.",
    differences: "Includes the commands that rkv rejects.",
    subcommand_rows: COMMAND_SUBCOMMANDS,
    ..ABOUT_COMMANDS
}];

const COMMAND_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "command|count",
        arity: 2,
        summary: "Returns the number of commands.",
        differences: "Includes the commands that rkv rejects.",
        ..ABOUT_COMMANDS
    },
    Spec {
        text: "command|info",
        arity: -2,
        tips: &["nondeterministic_output_order"],
        usage: "[command-name [command-name ...]]",
        summary: "Returns details about the given commands, or all commands.",
        ..ABOUT_COMMANDS
    },
    Spec {
        text: "command|docs",
        arity: -2,
        tips: &["nondeterministic_output_order"],
        usage: "[command-name [command-name ...]]",
        summary: "Returns documentation for the given commands, or all commands.",
        since: "7.0.0",
        differences: "Omits arguments and complexity.",
        ..ABOUT_COMMANDS
    },
    Spec {
        text: "command|list",
        arity: -2,
        tips: &["nondeterministic_output_order"],
        usage: "[FILTERBY MODULE name|ACLCAT category|PATTERN pattern]",
        summary: "Returns the commands' names.",
        since: "7.0.0",
        ..ABOUT_COMMANDS
    },
    Spec {
        text: "command|getkeys",
        arity: -3,
        usage: "command [arg [arg ...]]",
        summary: "Returns the keys among a command's arguments.",
        differences: "Accepts a single argument, as Redis 7.2 does.",
        ..ABOUT_COMMANDS
    },
    Spec {
        text: "command|getkeysandflags",
        arity: -3,
        usage: "command [arg [arg ...]]",
        summary: "Returns the keys among a command's arguments, with their access flags.",
        since: "7.0.0",
        differences: "Accepts a single argument, as Redis 7.2 does.",
        ..ABOUT_COMMANDS
    },
    Spec {
        text: "command|help",
        arity: 2,
        summary: "Prints this help.",
        since: "5.0.0",
        differences: "Lists only the supported subcommands.",
        ..ABOUT_COMMANDS
    },
];
