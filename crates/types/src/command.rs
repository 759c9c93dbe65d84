//! Binds the `raft` column of the command table (`resp/src/table/rows.rs`) to its handlers.

use std::sync::LazyLock;

use bytes::Bytes;
pub use rkv_resp::keys::KeyLayout as Keys;
use rkv_resp::names::Names;
use rkv_resp::{CommandError, Name, Reply, Spec as Row, table};

use crate::error::Result;
use crate::{Evaluation, commands};

/// A command handler. The first argument is the command name.
pub(crate) type Run = fn(&mut Evaluation<'_>, &[Bytes]) -> Result<Reply>;

/// The commands that leave the access time and frequency of their keys unchanged.
const UNTOUCHING: &[&str] = &[
    "exists",
    "type",
    "ttl",
    "pttl",
    "expiretime",
    "pexpiretime",
    "object",
    "memory",
    "restore",
    // They leave no key whose access could be recorded.
    "del",
    "unlink",
];

/// A command's handler, with the metadata that evaluation needs.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// The lowercase name.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative value is a minimum.
    pub arity: i32,
    /// Which arguments are keys.
    pub keys: Keys,
    /// Whether the command may write. A read-only command can be served after a read barrier,
    /// without a log entry.
    pub writes: bool,
    pub(crate) run: Run,
    /// Whether the command counts as an access to its keys.
    pub(crate) touches: bool,
    /// Whether each of its keys counts as a hit or a miss.
    pub(crate) looks_up: bool,
    adds_data: bool,
    may_block: bool,
    /// `None` for an internal command.
    row: Option<&'static Row>,
}

impl Spec {
    /// Declares an internal command that only reads.
    pub(crate) const fn reads(name: &'static str, arity: i32, keys: Keys, run: Run) -> Spec {
        Spec {
            name,
            arity,
            keys,
            writes: false,
            run,
            touches: true,
            looks_up: false,
            adds_data: false,
            may_block: false,
            row: None,
        }
    }

    /// Declares an internal command that may add data.
    pub(crate) const fn writes(name: &'static str, arity: i32, keys: Keys, run: Run) -> Spec {
        Spec {
            writes: true,
            adds_data: true,
            ..Spec::reads(name, arity, keys, run)
        }
    }

    /// Binds a row to its handler. Returns `None` if neither it nor a subcommand has one.
    fn bind(row: &'static Row, handlers: &[Option<Run>]) -> Option<Spec> {
        let handler = |row: &Row| handlers[row.name.index()];
        let subcommands = row.subcommands();
        let (keys, run): (Keys, Run) = match subcommands.iter().find_map(handler) {
            Some(_) => (Keys::Second, run_subcommand),
            None => (row.layout, handler(row)?),
        };
        Some(Spec {
            name: row.text,
            arity: row.arity,
            keys,
            writes: subcommands
                .iter()
                .chain([row])
                .any(|it| it.has_flag("write")),
            run,
            touches: !UNTOUCHING.contains(&row.text),
            looks_up: row.has_flag("readonly") && keys != Keys::First(0)
                || matches!(row.text, "getex" | "getdel" | "getset"),
            adds_data: row.has_flag("denyoom"),
            may_block: row.has_flag("blocking"),
            row: Some(row),
        })
    }

    /// Returns the keys among `args`, which start with the command name. See [`Keys::keys_of`].
    pub fn keys_of<'a>(&self, args: &'a [Bytes]) -> Vec<&'a Bytes> {
        self.keys.keys_of(args)
    }

    /// [`Spec::keys_of`] without the patterns of SORT.
    pub fn named_keys_of<'a>(&self, args: &'a [Bytes]) -> Vec<&'a Bytes> {
        self.keys.named_keys_of(args)
    }

    /// See [`Keys::reads_any_slot`].
    pub fn reads_any_slot(&self, args: &[Bytes]) -> bool {
        self.keys.reads_any_slot(args)
    }

    /// Returns whether the command may increase the amount of data, so that a full store rejects it.
    #[inline]
    pub fn adds_data(&self, args: &[Bytes]) -> bool {
        match self.keys {
            Keys::Second => self.subcommand(args).is_ok_and(|it| it.adds_data),
            _ => self.adds_data,
        }
    }

    /// Returns the command's row in the table, or that of its subcommand. `None` for an internal
    /// command.
    pub(crate) fn row(&self, args: &[Bytes]) -> Option<&'static Row> {
        self.row?.resolve(args).ok()
    }

    /// Returns the subcommand that `args` name. Fails if it is unknown or has the wrong number of
    /// arguments.
    fn subcommand(&self, args: &[Bytes]) -> Result<&'static Spec, CommandError> {
        let spec = self.row(args).and_then(|row| of(row.name));
        let spec = spec.ok_or_else(|| CommandError::UnknownSubcommand {
            subcommand: rkv_resp::error::printable(&args[1]),
            container: self.name.to_ascii_uppercase(),
        })?;
        match spec.takes(args.len()) {
            true => Ok(spec),
            false => Err(CommandError::WrongArity(spec.name)),
        }
    }

    /// Returns whether the command only reads or writes keys named in its arguments. Such a command
    /// never blocks and does not concern other keys or the node.
    pub fn is_plain(&self) -> bool {
        let is_of_keys = !matches!(self.keys, Keys::First(0) | Keys::Second);
        is_of_keys && self.row.is_some() && !self.may_block
    }

    /// Returns whether `count` arguments, including the name, satisfy the arity.
    pub fn takes(&self, count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        count == arity || (self.arity < 0 && count > arity)
    }
}

/// Executes the subcommand that the second argument names.
fn run_subcommand(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    (find(args)?.subcommand(args)?.run)(on, args)
}

/// Indexed by [`Name`].
static BY_ROW: LazyLock<Vec<Option<Spec>>> = LazyLock::new(|| {
    let handlers = table::index(commands::HANDLERS.iter().copied());
    table::all().map(|row| Spec::bind(row, &handlers)).collect()
});

static BY_NAME: LazyLock<Names<&'static Spec>> =
    LazyLock::new(|| Names::new(all().map(|spec| (spec.name, spec))));

/// Returns the timeout of a blocking command in milliseconds, where `u64::MAX` means no timeout.
/// Returns `None` if the command does not block.
///
/// An evaluation never blocks. The group's leader tracks blocked clients.
pub fn waits_ms(args: &[Bytes]) -> Option<u64> {
    let spec = BY_NAME.find(args.first()?).filter(|spec| spec.may_block)?;
    commands::blocking::waits_ms(spec.keys, args)
}

/// Returns all commands, including internal ones but not subcommands.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    let internal = commands::INTERNAL.iter().copied().flatten();
    table::commands()
        .filter_map(|row| of(row.name))
        .chain(internal)
}

/// Returns the command for a row of the table. `None` if this crate does not evaluate it.
pub fn of(name: Name) -> Option<&'static Spec> {
    BY_ROW[name.index()].as_ref()
}

/// Looks up the command that `args` start with, ignoring case, and checks its arity.
pub fn find(args: &[Bytes]) -> Result<&'static Spec, CommandError> {
    let unknown = || rkv_resp::command::unknown(args);
    let spec = args.first().and_then(|name| BY_NAME.find(name));
    let spec = spec.ok_or_else(unknown)?;
    if !spec.takes(args.len()) {
        return Err(CommandError::WrongArity(spec.name));
    }
    // The other MEMORY subcommands concern the node, which serves them itself.
    if spec.keys == Keys::Second
        && (spec.name != "memory" || args[1].eq_ignore_ascii_case(b"usage"))
    {
        spec.subcommand(args)?;
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_by_its_unique_name() {
        let names: std::collections::BTreeSet<_> = all().map(|spec| spec.name).collect();
        assert_eq!(names.len(), all().count());
        for spec in all() {
            let upper = Bytes::from(spec.name.to_ascii_uppercase());
            let mut args = vec![upper; spec.arity.unsigned_abs() as usize];
            if spec.keys == Keys::Second {
                args[1] = "help".into();
            }
            assert_eq!(find(&args).unwrap().name, spec.name);
        }
    }
}
