//! The ACL categories and key access of each command.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;

use crate::command::{self, Keys};
use crate::{CommandError, error};

/// How a command accesses the value of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Access {
    pub(super) reads: bool,
    pub(super) writes: bool,
}

/// A command or subcommand, whether it is served by all keyspaces, only strong ones, or none.
#[derive(Debug)]
pub(super) struct Command {
    /// The lowercase name, such as `config|get`.
    pub(super) text: &'static str,
    /// Category names without the `@`.
    pub(super) categories: Vec<&'static str>,
    /// Whether the command needs no permission, because it is used to authenticate.
    pub(super) needs_no_auth: bool,
    /// Access to the first key, and to all other keys.
    access: [Access; 2],
}

impl Command {
    /// Returns how the request accesses its key at index `number`.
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
        needs_no_auth: spec.is_free_of_auth(),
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

/// Parses one line of `commands.txt`.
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
        needs_no_auth: false,
        access,
    };
    names.split(' ').map(one).collect()
}

static BY_TEXT: LazyLock<BTreeMap<&'static str, usize>> =
    LazyLock::new(|| (0..).zip(&*ALL).map(|(at, it)| (it.text, at)).collect());

/// Returns all commands. Rules refer to a command by its index in this slice.
pub(super) fn all() -> &'static [Command] {
    &ALL
}

/// Returns the indexes of the command named `text` and of its subcommands.
pub(super) fn named(text: &str) -> Vec<usize> {
    let text = text.to_ascii_lowercase();
    let is_it = |(_, it): &(usize, &Command)| {
        let suffix = it.text.strip_prefix(text.as_str());
        suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('|'))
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

/// Returns the index of the command that a request names. Fails for an unknown command, which must
/// not be allowed merely because no rule covers it.
pub(super) fn resolve(args: &[Bytes]) -> Result<usize, CommandError> {
    let lower = |arg: &Bytes| String::from_utf8_lossy(arg).to_ascii_lowercase();
    let name = args.first().map(lower).unwrap_or_default();
    let unknown = || command::unknown(args);
    // A name that contains `|` must not match a subcommand.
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
    use crate::unsupported;

    #[test]
    fn every_command_has_an_acl_category() {
        for refused in unsupported::all() {
            assert!(!named(refused.name).is_empty(), "{}", refused.name);
        }
        assert_eq!(BY_TEXT.len(), ALL.len(), "duplicate command");
        for command in all() {
            assert!(!command.categories.is_empty(), "{}", command.text);
        }
    }

    #[test]
    fn subcommands_resolve_separately_and_unknown_names_fail() {
        let resolve = |line: &str| resolve(&request(line).args).map(|at| ALL[at].text);
        assert_eq!(resolve("GET a"), Ok("get"));
        assert_eq!(resolve("Config GET port"), Ok("config|get"));
        assert_eq!(resolve("xgroup create a b c"), Ok("xgroup|create"));
        assert_eq!(resolve("command"), Ok("command"));
        for line in ["config|get port", "nosuch", "get|stale a", "config nosuch"] {
            assert!(resolve(line).is_err(), "{line}");
        }
    }
}
