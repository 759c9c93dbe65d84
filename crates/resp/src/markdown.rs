//! Generates `rel/redis/COMMANDS.md` from the command table.
//!
//! A test checks that the file is current. To regenerate it, run
//! `cargo run -p rkv-resp --example commands > rel/redis/COMMANDS.md`.

use crate::Spec;
use crate::table::commands;

const HEAD: &str = "\
# Commands

Generated from `crates/resp/src/table/rows.rs`; do not edit. To regenerate:

    cargo run -p rkv-resp --example commands > rel/redis/COMMANDS.md

A command behaves as in Redis 7.4, apart from its notes and the
[general differences](DIFFERENCES.md). Notes marked **Quorum** apply to quorum keyspaces, by default
database 2. Those marked **Raft** apply to Raft keyspaces: databases 0 and 1, and every database in
standalone mode.

A quorum keyspace rejects the commands that need a Raft one, and the error gives the reason.
`COMMAND INFO` has each command's arity and flags, and the subcommand `HELP` lists the supported
subcommands.
";

/// Command groups that access keys. Their notes distinguish the two kinds of keyspace.
const KEY_GROUPS: [&str; 12] = [
    "string",
    "bitmap",
    "generic",
    "hash",
    "list",
    "set",
    "sorted-set",
    "stream",
    "hyperloglog",
    "geo",
    "transactions",
    "scripting",
];

/// The start of the last section, up to the rows of its table.
const UNSUPPORTED: &str = "
## Unsupported commands

rkv has no modules, and therefore no JSON or search commands. These subcommands are unknown:

| subcommand | reason |
|---|---|
| `ACL LOAD`, `ACL SAVE` | `rkv config reload` reads the configured users again, and rkv never rewrites its configuration. |
| `LATENCY DOCTOR`, `LATENCY GRAPH` | No latency events are monitored. |
| `MEMORY PURGE` | It is specific to jemalloc. |
| `MODULE LOAD`, `MODULE LOADEX`, `MODULE UNLOAD` | There are no modules. |
| `SCRIPT DEBUG` | A script runs on the leader, where a debugger would hold up all writes. |

These commands are rejected:

| command | error text after the command name |
|---|---|
";

/// Returns the contents of `COMMANDS.md`.
pub fn markdown() -> String {
    let mut groups: Vec<&str> = KEY_GROUPS.to_vec();
    for spec in commands() {
        if !groups.contains(&spec.group) {
            groups.push(spec.group);
        }
    }
    let mut text = HEAD.to_owned();
    let mut rejected: Vec<Row> = Vec::new();
    for group in groups {
        let mut everywhere: Vec<Row> = Vec::new();
        let mut strong_only: Vec<Row> = Vec::new();
        let has_keys = KEY_GROUPS.contains(&group);
        for spec in listed_commands(group) {
            let name = spec.text.replace('|', " ").to_ascii_uppercase();
            let syntax = format!("{name} {}", spec.usage);
            let description = description(spec, has_keys);
            match spec.rejection {
                Some(reason) if !spec.is_served() => add_row(&mut rejected, &name, reason),
                Some(_) if has_keys => add_row(&mut strong_only, &syntax, &description),
                _ => add_row(&mut everywhere, &syntax, &description),
            }
        }
        text.push_str(&format!("\n## {group}\n"));
        for (title, rows) in [
            ("command", everywhere),
            ("Raft keyspaces only", strong_only),
        ] {
            if !rows.is_empty() {
                text.push_str(&format!("\n| {title} | description |\n|---|---|\n"));
                text.extend(rows.iter().map(Row::line));
            }
        }
    }
    text.push_str(UNSUPPORTED);
    text.extend(rejected.iter().map(Row::line));
    text
}

/// Returns the commands and subcommands of `group`, except for `HELP` and for containers that
/// have neither a function nor a note of their own.
fn listed_commands(group: &str) -> Vec<&'static Spec> {
    let mut specs = Vec::new();
    for spec in commands().filter(|spec| spec.group == group) {
        if spec.subcommands().is_empty() || spec.arity == -1 || !spec.differences.is_empty() {
            specs.push(spec);
        }
        let subcommands = spec.subcommands().iter();
        specs.extend(subcommands.filter(|it| !it.text.ends_with("|help")));
    }
    specs
}

/// Returns a command's summary, followed by its differences from Redis.
fn description(spec: &Spec, has_keys: bool) -> String {
    let notes: &[(&str, &str)] = if !has_keys || spec.on_strong == "the same" {
        &[("Note", spec.differences)]
    } else if spec.rejection.is_some() {
        &[("Note", spec.on_strong)]
    } else {
        &[("Quorum", spec.differences), ("Raft", spec.on_strong)]
    };
    let mut text = spec.summary.to_owned();
    for (label, remark) in notes {
        if !remark.is_empty() {
            text.push_str(&format!(" **{label}:** {remark}"));
        }
    }
    text
}

/// A table row: the commands that share a description.
struct Row {
    commands: Vec<String>,
    description: String,
}

impl Row {
    fn line(&self) -> String {
        let commands = cell(&self.commands.join(", "));
        format!("| {commands} | {} |\n", cell(&self.description))
    }
}

/// Adds a command to the row that has its description, or to a new one.
fn add_row(rows: &mut Vec<Row>, syntax: &str, description: &str) {
    let command = format!("`{}`", syntax.trim_end());
    match rows.iter().position(|row| row.description == description) {
        Some(index) => rows[index].commands.push(command),
        None => rows.push(Row {
            commands: vec![command],
            description: description.to_owned(),
        }),
    }
}

/// Escapes `|`, which would start a new table cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}
