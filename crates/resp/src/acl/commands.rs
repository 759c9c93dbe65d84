//! What access control knows of each command: its categories, and what it does with its keys.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;

use crate::command::{self, Keys};
use crate::{CommandError, error};

/// What a command does with the value of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Access {
    pub(super) reads: bool,
    pub(super) writes: bool,
}

/// A command, or a subcommand of one, whether all keyspaces serve it, strong ones alone, or none.
#[derive(Debug)]
pub(super) struct Command {
    /// In lower case, `config|get`.
    pub(super) text: &'static str,
    /// Without `@`.
    pub(super) categories: Vec<&'static str>,
    /// Whoever has no rights may ask for it too: it proves who he is.
    pub(super) is_free: bool,
    /// What it does with its first key, and with the others.
    access: [Access; 2],
}

impl Command {
    /// What a request does with its key of this number.
    pub(super) fn access(&self, args: &[Bytes], number: usize) -> Access {
        let gets = |arg: &Bytes| arg.eq_ignore_ascii_case(b"GET");
        match self.text {
            "set" => Access {
                reads: args.iter().skip(3).any(gets),
                writes: true,
            },
            _ => self.access[number.min(1)],
        }
    }
}

static ALL: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let served = command::all().map(|spec| Command {
        text: spec.text,
        categories: spec.categories.iter().map(|it| &it[1..]).collect(),
        is_free: spec.is_free_of_auth(),
        access: [spec.keys.as_ref().map(of_keys).unwrap_or_default(); 2],
    });
    let others = include_str!("commands.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .flat_map(others);
    served.chain(others).collect()
});

fn of_keys(keys: &Keys) -> Access {
    let has = |flags: &[&str]| keys.access.iter().any(|it| flags.contains(it));
    Access {
        reads: has(&["access"]),
        writes: has(&["insert", "update", "delete"]),
    }
}

/// The commands of a line of `commands.txt`.
fn others(line: &'static str) -> Vec<Command> {
    let parts: Vec<&str> = line.split(" ; ").collect();
    let [categories, access, names] = parts[..] else {
        return Vec::new();
    };
    let (first, others) = access.split_once(' ').unwrap_or((access, access));
    let access = [first, others].map(|text| Access {
        reads: text.contains('r'),
        writes: text.contains('w'),
    });
    let one = |text| Command {
        text,
        categories: categories.split(' ').collect(),
        is_free: false,
        access,
    };
    names.split(' ').map(one).collect()
}

static BY_TEXT: LazyLock<BTreeMap<&'static str, usize>> =
    LazyLock::new(|| (0..).zip(&*ALL).map(|(at, it)| (it.text, at)).collect());

/// All of them; a command's place here is its number.
pub(super) fn all() -> &'static [Command] {
    &ALL
}

/// Those that `text` names, a command with its subcommands.
pub(super) fn named(text: &str) -> Vec<usize> {
    let text = text.to_ascii_lowercase();
    let is_it = |(_, it): &(usize, &Command)| {
        let behind = it.text.strip_prefix(text.as_str());
        behind.is_some_and(|behind| behind.is_empty() || behind.starts_with('|'))
    };
    let found = ALL.iter().enumerate().filter(is_it);
    found.map(|(at, _)| at).collect()
}

/// Splits `select|1` into the command's number and the argument. Returns `None` unless the command
/// exists and has no subcommands.
pub(super) fn with_first_arg(text: &str) -> Option<(usize, String)> {
    let (name, arg) = text.split_once('|')?;
    match named(name)[..] {
        [at] if !arg.is_empty() => Some((at, arg.to_owned())),
        _ => None,
    }
}

/// That which a request asks for. What nobody knows is an error: it must not pass for want of a rule.
pub(super) fn asked(args: &[Bytes]) -> Result<usize, CommandError> {
    let lower = |arg: &Bytes| String::from_utf8_lossy(arg).to_ascii_lowercase();
    let name = args.first().map(lower).unwrap_or_default();
    let unknown = || command::unknown(args);
    // With a bar in it, it would pass for a subcommand.
    let container = BY_TEXT.get(name.as_str()).filter(|_| !name.contains('|'));
    let container = *container.ok_or_else(unknown)?;
    let has_subcommands = || named(&name).len() > 1;
    match args.get(1) {
        Some(subcommand) if has_subcommands() => {
            let full = format!("{name}|{}", lower(subcommand));
            let found = BY_TEXT.get(full.as_str()).copied();
            found.ok_or_else(|| CommandError::UnknownSubcommand {
                subcommand: error::shown(subcommand),
                container: name.to_ascii_uppercase(),
            })
        }
        _ => Ok(container),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::request;
    use crate::refusals;

    /// Lost without it: a command that strong keyspaces serve is in no category, and nobody can be given it.
    #[test]
    fn every_command_is_known() {
        for refused in refusals::all() {
            assert!(!named(refused.name).is_empty(), "{}", refused.name);
        }
        assert_eq!(BY_TEXT.len(), ALL.len(), "one stands twice");
        for command in all() {
            assert!(!command.categories.is_empty(), "{}", command.text);
        }
    }

    /// Lost without it: a subcommand passes by its command's rule, or an unknown name by none.
    #[test]
    fn requests_are_told_apart_by_their_subcommands() {
        let asked = |line: &str| asked(&request(line).args).map(|at| ALL[at].text);
        assert_eq!(asked("GET a"), Ok("get"));
        assert_eq!(asked("Config GET port"), Ok("config|get"));
        assert_eq!(asked("xgroup create a b c"), Ok("xgroup|create"));
        assert_eq!(asked("command"), Ok("command"));
        for line in ["config|get port", "nosuch", "get|stale a", "config nosuch"] {
            assert!(asked(line).is_err(), "{line}");
        }
    }
}
