//! Redis commands that eventual keyspaces reject, loaded from `refused.txt`.
//!
//! Each error names a remedy, which must be safe for any reader to follow: it may not break a lock
//! or lose data. Strong keyspaces serve most of these commands.
//!
//! COMMAND lists all of them. Cluster clients such as redis-py route by that list and do not send a
//! command that is missing from it, so their users would never see the remedy. A command that is in
//! neither this list nor the table gets the "unknown command" error.

use std::sync::LazyLock;

#[doc(hidden)]
pub use crate::compat::unsupported_names::*;

/// A command that eventual keyspaces reject, with its Redis 7 metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsupportedCommand {
    /// The lowercase name.
    pub name: &'static str,
    /// The argument syntax.
    pub usage: &'static str,
    /// The number of arguments, including the name. A negative value is a minimum.
    pub arity: i32,
    /// The main command flag, such as `write`, if any.
    pub flag: Option<&'static str>,
    /// The index of the first key, the index of the last key, and the step.
    pub keys: [i32; 3],
    /// The Redis command group.
    pub group: &'static str,
    /// A description of the command. `None` if strong keyspaces reject it too.
    pub summary: Option<&'static str>,
    /// Differences from Redis on strong keyspaces.
    pub differences: &'static str,
    /// The reason and the remedy. Follows the command name in the error.
    pub text: &'static str,
}

static ALL: LazyLock<Vec<UnsupportedCommand>> = LazyLock::new(|| {
    let mut text = "";
    let mut all = Vec::new();
    for line in include_str!("refused.txt").lines() {
        match line.split_at_checked(2) {
            Some(("! ", why)) => text = why,
            Some(("# ", _)) | None => {}
            Some(_) => all.push(parse(line, text)),
        }
    }
    all
});

fn parse(line: &'static str, text: &'static str) -> UnsupportedCommand {
    let mut parts = line.split(" ; ");
    let mut next = || parts.next().unwrap_or_default();
    let command = next();
    let (name, usage) = command.split_once(' ').unwrap_or((command, ""));
    let number = |text: &str| text.parse::<i32>().unwrap_or_default();
    let (arity, flag) = (number(next()), next());
    let mut indexes = next().split(' ').map(number);
    UnsupportedCommand {
        name,
        usage,
        arity,
        flag: Some(flag).filter(|flag| *flag != "-"),
        keys: [(); 3].map(|()| indexes.next().unwrap_or_default()),
        group: next(),
        summary: Some(next()).filter(|summary| !summary.is_empty()),
        differences: next(),
        text,
    }
}

/// Returns all rejected commands, grouped by reason.
pub fn all() -> &'static [UnsupportedCommand] {
    &ALL
}

/// Looks up a command by name, ignoring case.
pub(crate) fn find(name: &[u8]) -> Option<&'static UnsupportedCommand> {
    let is = |row: &&UnsupportedCommand| name.eq_ignore_ascii_case(row.name.as_bytes());
    ALL.iter().find(is)
}

/// Returns the reason that the named command is rejected, or `None` if it is not in the list.
/// Ignores case.
pub fn text_for(name: &[u8]) -> Option<&'static str> {
    find(name).map(|refused| refused.text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::command::{by_text, find, tests::request};

    #[test]
    fn entries_are_unique_well_formed_and_not_in_the_table() {
        let mut seen = BTreeSet::new();
        for refused in all() {
            let UnsupportedCommand { name, text, .. } = refused;
            assert!(text.contains(": ") && !text.contains("  "), "{text}");
            assert!(seen.insert(name), "duplicate command {name}");
            assert_eq!(*name, name.to_ascii_lowercase());
            assert_eq!(by_text(name.as_bytes()), None, "{name} is in the table");
            assert!(refused.arity != 0 && !refused.group.is_empty(), "{name}");
        }
        assert!(seen.len() > 100);
    }

    #[test]
    fn rejection_explains_the_reason() {
        let error_for = |line: &str| find(&request(line)).unwrap_err().to_string();
        let setnx = error_for("SetNX a b");
        assert!(
            setnx.starts_with("ERR SETNX needs all replicas to agree"),
            "{setnx}"
        );
        assert!(
            error_for("incrbyfloat").starts_with("ERR INCRBYFLOAT would lose counts"),
            "rejected regardless of its arguments"
        );
        assert!(error_for("nosuch").starts_with("ERR unknown command 'nosuch'"));
    }
}
