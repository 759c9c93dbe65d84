//! The command table, and lookups in it.
//!
//! `rows.rs` declares every command once: arity, flags, key positions, ACL categories,
//! documentation and handlers. Dispatch, COMMAND, ACLs and `COMMANDS.md` all derive from it. This
//! module holds the metadata; each crate with handlers reads its own column with
//! [`command_table!`](crate::command_table).

mod rejections;
mod row;
mod rows;

use std::sync::LazyLock;

use bytes::Bytes;

use crate::CommandError;
use crate::command::{Name, Spec, unknown};
#[doc(hidden)]
pub use crate::compat::table_names::*;
use crate::keys::KeyLayout::*;
use crate::names::Names;

const DECLARED: &[Spec] = crate::command_table!(specs);

/// All rows, indexed by [`Name`]. Each command is followed by its subcommands, and the commands
/// that quorum keyspaces reject come last.
pub(crate) static ROWS: [Spec; DECLARED.len()] = numbered();

static BY_NAME: LazyLock<Names<&'static Spec>> =
    LazyLock::new(|| Names::new(commands().map(|spec| (spec.text, spec))));

const fn numbered() -> [Spec; DECLARED.len()] {
    assert!(
        DECLARED.len() <= u16::MAX as usize,
        "an index must fit in u16"
    );
    let mut rows = [Spec::BLANK; DECLARED.len()];
    let (mut step, mut next, mut container) = (0, 0, 0);
    while next < rows.len() {
        let spec = DECLARED[step % rows.len()];
        let is_second_pass = step >= rows.len();
        step += 1;
        if spec.rejection.is_some() != is_second_pass {
            continue;
        }
        rows[next] = Spec {
            name: Name(next as u16),
            ..spec
        };
        if spec.is_subcommand() {
            rows[container].subcommand_count += 1;
            rows[container].is_on_raft |= spec.is_on_raft;
        } else {
            container = next;
        }
        next += 1;
    }
    rows
}

/// Returns all rows in index order, with each command followed by its subcommands.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    ROWS.iter()
}

/// Returns the rows of top-level commands.
pub fn commands() -> impl Iterator<Item = &'static Spec> {
    all().filter(|spec| !spec.is_subcommand())
}

/// Looks up a top-level command, ignoring case.
#[inline]
pub fn command(name: &[u8]) -> Option<&'static Spec> {
    BY_NAME.find(name)
}

/// Looks up a row by its full name, ignoring case. Subcommands have the form `client|id`.
pub fn get(text: &[u8]) -> Option<&'static Spec> {
    match text.iter().position(|&byte| byte == b'|') {
        None => command(text),
        Some(bar) => command(&text[..bar])?.subcommand(&text[bar + 1..]),
    }
}

/// Looks up the top-level command that `args` start with. Fails if it is unknown.
#[inline]
pub fn command_of(args: &[Bytes]) -> Result<&'static Spec, CommandError> {
    let spec = args.first().and_then(|name| command(name));
    spec.ok_or_else(|| unknown(args))
}

/// Looks up the command or subcommand that `args` name, without checking the arity.
pub fn resolve(args: &[Bytes]) -> Result<&'static Spec, CommandError> {
    command_of(args)?.resolve(args)
}

/// Converts a column of the table into a vector indexed by [`Name::index`].
pub fn index<T: Clone>(column: impl IntoIterator<Item = (&'static str, T)>) -> Vec<Option<T>> {
    let mut indexed = vec![None; ROWS.len()];
    for (text, value) in column {
        let spec = get(text.as_bytes()).expect("a column names only rows of the table");
        indexed[spec.name.index()] = Some(value);
    }
    indexed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::request;

    #[test]
    fn every_row_is_complete_and_found_by_its_name() {
        for spec in all() {
            let text = spec.text;
            assert_eq!(get(text.to_ascii_uppercase().as_bytes()), Some(spec));
            assert_eq!(Name::of(text).spec(), spec);
            assert_eq!(text, text.to_ascii_lowercase());
            assert!(spec.arity != 0 && !spec.categories.is_empty(), "{text}");
            assert_eq!(spec.summary.is_empty(), !spec.is_served(), "{text}");
            assert!(
                spec.keys.is_none_or(|keys| !keys.access.is_empty()),
                "{text}"
            );
            assert!(spec.rejection.is_none_or(|it| it.contains(": ")), "{text}");
        }
    }

    #[test]
    fn subcommands_resolve_separately_and_unknown_names_fail() {
        let resolve = |line: &str| resolve(&request(line).args).map(|spec| spec.text);
        assert_eq!(resolve("GET a"), Ok("get"));
        assert_eq!(resolve("Config GET port"), Ok("config|get"));
        assert_eq!(resolve("xgroup create a b c"), Ok("xgroup|create"));
        assert_eq!(resolve("command"), Ok("command"));
        for line in ["config|get port", "nosuch", "get|stale a", "config nosuch"] {
            assert!(resolve(line).is_err(), "{line}");
        }
    }
}
