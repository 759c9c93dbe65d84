//! Generates the command reference, `rel/CLI.md`, and checks that the file is current.

use std::fmt::Write;

use clap::{Arg, Command, CommandFactory};

use super::Cli;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../rel/CLI.md");
const UPDATE: &str = "RKV_UPDATE=1 cargo test -p rkv-cli reference";

/// Returns the contents of the page.
fn page() -> String {
    let mut root = Cli::command();
    root.build();
    let mut page = format!(
        "# Command reference\n\n\
         <!-- Generated from the program. To update it: {UPDATE} -->\n\n\
         `rkv help COMMAND` adds details and examples. Every command accepts these options:\n"
    );
    write_arguments(
        &mut page,
        root.get_arguments().filter(|it| it.is_global_set()),
    );
    for command in subcommands(&root) {
        write_command(&mut page, "rkv", command);
    }
    page
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    let all = command.get_subcommands();
    all.filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// Writes the section of `command`, and then those of its subcommands.
fn write_command(page: &mut String, parent: &str, command: &Command) {
    let name = format!("{parent} {}", command.get_name());
    let level = if parent == "rkv" { "##" } else { "###" };
    let about = command.get_about().map(ToString::to_string);
    writeln!(page, "\n{level} {name}\n\n{}.", escape(&about.unwrap())).unwrap();
    let is_own = |argument: &&Arg| !argument.is_global_set() && argument.get_id() != "help";
    write_arguments(page, command.get_arguments().filter(is_own));
    for subcommand in subcommands(command) {
        write_command(page, &name, subcommand);
    }
}

/// Writes a table of `arguments`, unless there are none.
fn write_arguments<'a>(page: &mut String, arguments: impl Iterator<Item = &'a Arg>) {
    let mut arguments = Vec::from_iter(arguments.filter(|argument| !argument.is_hide_set()));
    arguments.sort_by_key(|argument| !argument.is_positional());
    if !arguments.is_empty() {
        page.push_str("\n|argument|meaning|\n|---|---|\n");
    }
    for argument in arguments {
        let syntax = argument.to_string().replace('|', "\\|");
        writeln!(page, "|`{syntax}`|{}|", escape(&meaning(argument))).unwrap();
    }
}

/// Returns the short help of `argument`, without anything from the current environment.
fn meaning(argument: &Arg) -> String {
    let mut text = argument.get_help().unwrap().to_string();
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set());
        let names = Vec::from_iter(values.map(|value| value.get_name()));
        if !names.is_empty() && !argument.is_hide_possible_values_set() {
            write!(text, " [values: {}]", names.join(", ")).unwrap();
        }
        if let [default] = argument.get_default_values() {
            write!(text, " [default: {}]", default.display()).unwrap();
        }
    }
    if let Some(variable) = argument.get_env() {
        write!(text, " [env: {}]", variable.display()).unwrap();
    }
    text
}

/// Escapes the characters of help text that Markdown would interpret, except in code spans.
fn escape(text: &str) -> String {
    let (mut escaped, mut is_code) = (String::new(), false);
    for character in text.chars() {
        is_code ^= character == '`';
        if character == '|' || !is_code && "*<".contains(character) {
            escaped.push('\\');
        }
        escaped.push(if character == '\n' { ' ' } else { character });
    }
    escaped
}

#[test]
fn command_reference_matches_the_program() {
    if std::env::var_os("RKV_UPDATE").is_some() {
        std::fs::write(PATH, page()).unwrap();
    }
    let is_current = std::fs::read_to_string(PATH).unwrap() == page();
    assert!(is_current, "rel/CLI.md is out of date; run {UPDATE}");
}
