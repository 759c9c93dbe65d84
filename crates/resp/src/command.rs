//! Command lookup.
//!
//! [`TABLE`] holds each command's name, its arity, whether it is allowed before authentication, and
//! the ten fields of the COMMAND reply. Requests are dispatched by [`Name`].

use crate::error::{shown, shown_within};
use crate::table::TABLE;
use crate::{CommandError, Request, unsupported};

/// Identifies a command or subcommand by its index in the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(pub(crate) u16);

/// Commands that are referred to outside their own handlers.
#[allow(missing_docs, reason = "documented in the command table")]
impl Name {
    pub const GET: Name = Name::of("get");
    pub const SET: Name = Name::of("set");
    pub const HELLO: Name = Name::of("hello");
    pub const AUTH: Name = Name::of("auth");
    pub const QUIT: Name = Name::of("quit");
    pub const RESET: Name = Name::of("reset");
    pub const CLIENT_REPLY: Name = Name::of("client|reply");
    pub const MULTI: Name = Name::of("multi");
    pub const EXEC: Name = Name::of("exec");
    pub const DISCARD: Name = Name::of("discard");
    pub const WATCH: Name = Name::of("watch");
    pub const WAIT: Name = Name::of("wait");
}

impl Name {
    /// Returns the command with this lowercase name.
    ///
    /// Panics if there is none, which is a compile error in a constant.
    pub const fn of(text: &str) -> Name {
        let mut at = 0;
        while at < TABLE.len() {
            if is_same(TABLE[at].text.as_bytes(), text.as_bytes()) {
                return TABLE[at].name;
            }
            at += 1;
        }
        panic!("no such command in the table")
    }

    /// Returns the command's table row.
    pub fn spec(self) -> &'static Spec {
        &TABLE[self.index()]
    }

    /// Returns the command's index in [`all`].
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl std::fmt::Debug for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.spec().text)
    }
}

const fn is_same(one: &[u8], other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }
    let mut at = 0;
    while at < one.len() {
        if one[at] != other[at] {
            return false;
        }
        at += 1;
    }
    true
}

/// The specification of one command: a row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spec {
    /// The dispatch key, assigned when the table is built.
    pub name: Name,
    /// The lowercase name. Subcommands have the form `client|id`.
    pub text: &'static str,
    /// The number of arguments, including the command and subcommand names. A negative value is a
    /// minimum.
    pub arity: i32,
    /// Redis command flags, such as `write` or `fast`.
    pub flags: &'static [&'static str],
    /// Which arguments are keys.
    pub keys: Option<Keys>,
    /// ACL categories.
    pub categories: &'static [&'static str],
    /// Command tips: how clients fan the command out, and whether its reply is nondeterministic.
    pub tips: &'static [&'static str],
    /// The argument syntax, without the command name.
    pub usage: &'static str,
    /// A one-line description.
    pub summary: &'static str,
    /// The Redis version that introduced the command, or the rkv version for `RKV.` commands.
    pub since: &'static str,
    /// The Redis command group, or `rkv`.
    pub group: &'static str,
    /// Known differences from Redis, as sentences. Empty if there are none.
    pub differences: &'static str,
    /// Differences from Redis on strong keyspaces, for commands that access keys.
    pub on_strong: &'static str,
    /// Subcommand rows before a `name` is assigned. [`Spec::subcommands`] returns the final rows.
    pub(crate) subcommand_rows: &'static [Spec],
}

/// The positions of keys among a command's arguments. As in Redis, index 0 is the command name and
/// index 1 the subcommand name, if any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keys {
    /// The index of the first key.
    pub first: i32,
    /// The index of the last key, or -1 for the last argument.
    pub last: i32,
    /// The distance between consecutive keys.
    pub step: i32,
    /// Key specification flags, such as `RW` or `update`.
    pub access: &'static [&'static str],
    /// An explanation of unusual flags.
    pub notes: Option<&'static str>,
}

impl Spec {
    /// Returns whether the command is allowed before authentication.
    pub fn is_free_of_auth(&self) -> bool {
        self.flags.contains(&"no_auth")
    }

    /// Returns the subcommands of a container command.
    pub fn subcommands(&self) -> &'static [Spec] {
        let first = self.name.index() + 1;
        &TABLE[first..first + self.subcommand_rows.len()]
    }

    /// Returns whether this is a subcommand, such as `client|id`.
    pub fn is_subcommand(&self) -> bool {
        self.text.contains('|')
    }

    /// Returns the name without its container: `id` for `client|id`.
    pub(crate) fn own_text(&self) -> &'static str {
        self.text.split_once('|').map_or(self.text, |(_, own)| own)
    }

    pub(crate) fn takes(&self, count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 {
            count >= arity
        } else {
            count == arity
        }
    }
}

/// Resolves a request to its command or subcommand and checks the arity. Allocates only on failure.
pub fn find(request: &Request) -> Result<&'static Spec, CommandError> {
    let spec = find_ignoring_arity(request)?;
    if spec.takes(request.args.len()) {
        Ok(spec)
    } else if spec.name == Name::EXEC {
        Err(CommandError::ExecArity)
    } else {
        Err(CommandError::WrongArity(spec.text))
    }
}

/// Like [`find`], but does not check the arity.
pub(crate) fn find_ignoring_arity(request: &Request) -> Result<&'static Spec, CommandError> {
    let args = &request.args;
    let spec = args
        .first()
        .and_then(|name| named(name))
        .ok_or_else(|| not_served(request))?;
    match args.get(1) {
        Some(subcommand) if !spec.subcommand_rows.is_empty() => subcommand_of(spec, subcommand)
            .ok_or_else(|| CommandError::UnknownSubcommand {
                subcommand: shown(subcommand),
                container: spec.text.to_ascii_uppercase(),
            }),
        _ => Ok(spec),
    }
}

/// Looks up a command by name, ignoring case. Subcommands have the form `client|id`.
pub fn by_text(text: &[u8]) -> Option<&'static Spec> {
    match text.iter().position(|&byte| byte == b'|') {
        None => named(text),
        Some(bar) => subcommand_of(named(&text[..bar])?, &text[bar + 1..]),
    }
}

/// Returns all rows, with each command followed by its subcommands.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    TABLE.iter()
}

/// Returns the rows of top-level commands.
pub fn commands() -> impl Iterator<Item = &'static Spec> {
    all().filter(|spec| !spec.is_subcommand())
}

/// Finds a top-level command by linear search. The table lists frequent commands first.
fn named(text: &[u8]) -> Option<&'static Spec> {
    let is = |spec: &&Spec| spec.text.as_bytes().eq_ignore_ascii_case(text);
    TABLE.iter().find(is).filter(|_| !text.contains(&b'|'))
}

pub(crate) fn subcommand_of(spec: &Spec, text: &[u8]) -> Option<&'static Spec> {
    let is = |spec: &&Spec| spec.own_text().as_bytes().eq_ignore_ascii_case(text);
    spec.subcommands().iter().find(is)
}

fn not_served(request: &Request) -> CommandError {
    let name = request.args.first().map_or(&b""[..], |name| name);
    match unsupported::text_for(name) {
        Some(text) => CommandError::Refused {
            name: shown(name).to_ascii_uppercase(),
            text,
        },
        None => unknown(&request.args),
    }
}

/// Returns the "unknown command" error for `args`, which start with the command name. As in Redis,
/// arguments are quoted until they fill 128 bytes, and the last one is truncated to fit.
pub fn unknown(args: &[bytes::Bytes]) -> CommandError {
    let mut shown_args = String::new();
    for arg in args.iter().skip(1) {
        if shown_args.len() >= 128 {
            break;
        }
        let room = 128 - shown_args.len();
        shown_args = format!("{shown_args}'{}' ", shown_within(arg, room));
    }
    CommandError::UnknownCommand {
        name: shown(args.first().map_or(b"", |name| name)),
        args: shown_args,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Builds a request from the words in `line`.
    pub(crate) fn request(line: &str) -> Request {
        let args = line
            .split_ascii_whitespace()
            .map(|word| bytes::Bytes::copy_from_slice(word.as_bytes()));
        Request {
            args: args.collect(),
        }
    }

    fn error(line: &str) -> String {
        find(&request(line)).expect_err("an error").to_string()
    }

    #[test]
    fn every_row_is_found_by_its_unique_name() {
        let mut seen = BTreeSet::new();
        for spec in all() {
            assert!(seen.insert(spec.text), "duplicate command {}", spec.text);
            assert_eq!(Name::of(spec.text).spec(), spec);
            assert_eq!(
                by_text(spec.text.to_ascii_uppercase().as_bytes()),
                Some(spec)
            );
            assert_eq!(spec.text, spec.text.to_ascii_lowercase());
            assert!(!spec.summary.is_empty() && !spec.group.is_empty());
            assert!(spec.arity != 0);
        }
    }

    #[test]
    fn lookup_ignores_case() {
        for (line, name) in [
            ("get a", Name::GET),
            ("GeT a", Name::GET),
            ("RKV.put a b", Name::of("rkv.put")),
            ("client ID", Name::of("client|id")),
            ("CLIENT no-EVICT on", Name::of("client|no-evict")),
            ("command", Name::of("command")),
            ("COMMAND docs", Name::of("command|docs")),
        ] {
            assert_eq!(find(&request(line)).unwrap().name, name);
        }
    }

    #[test]
    fn errors_match_redis() {
        // The texts come from redis-server 7.0.15.
        let table = [
            ("get", "ERR wrong number of arguments for 'get' command"),
            ("GET a b", "ERR wrong number of arguments for 'get' command"),
            (
                "client",
                "ERR wrong number of arguments for 'client' command",
            ),
            (
                "client setname",
                "ERR wrong number of arguments for 'client|setname' command",
            ),
            (
                "client foo",
                "ERR unknown subcommand 'foo'. Try CLIENT HELP.",
            ),
            (
                "config config|get",
                "ERR unknown subcommand 'config|get'. Try CONFIG HELP.",
            ),
            (
                "config get",
                "ERR wrong number of arguments for 'config|get' command",
            ),
            (
                "FOO",
                "ERR unknown command 'FOO', with args beginning with: ",
            ),
            (
                "FOO bar baz",
                "ERR unknown command 'FOO', with args beginning with: 'bar' 'baz' ",
            ),
        ];
        for (line, expected) in table {
            assert_eq!(error(line), expected);
        }
    }

    #[test]
    fn unknown_command_error_is_truncated_and_sanitized() {
        let (a, b) = ("a".repeat(200), "b".repeat(100));
        let cut = |n: usize, s: &str| s[..n].to_owned();
        assert_eq!(
            error(&format!("{a} b")),
            format!(
                "ERR unknown command '{}', with args beginning with: 'b' ",
                cut(128, &a)
            )
        );
        assert_eq!(
            error(&format!("FOO {} {b} c", cut(100, &a))),
            format!(
                "ERR unknown command 'FOO', with args beginning with: '{}' '{}' ",
                cut(100, &a),
                cut(25, &b)
            )
        );
        let dirty = Request {
            args: [&b"FOO"[..], b"", b"\r\nx", b"a\0b"]
                .map(bytes::Bytes::from_static)
                .into_iter()
                .collect(),
        };
        assert_eq!(
            find(&dirty).unwrap_err().to_string(),
            "ERR unknown command 'FOO', with args beginning with: '' '  x' 'a' "
        );
    }

    #[test]
    fn only_handshake_commands_are_allowed_before_auth() {
        let free: Vec<_> = all()
            .filter(|spec| spec.is_free_of_auth())
            .map(|spec| spec.text)
            .collect();
        assert_eq!(free, ["quit", "hello", "auth", "reset"]);
    }
}
