//! The metadata of a command: a row of the command [`table`]. Requests are dispatched by [`Name`].

use bytes::Bytes;

#[doc(hidden)]
pub use crate::compat::command_names::*;
use crate::error::{printable, printable_within};
use crate::keys::KeyLayout;
use crate::table::{self, ROWS};
use crate::{CommandError, Request};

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
    /// Stands for every [custom](crate::custom) command.
    pub(crate) const CUSTOM: Name = Name(u16::MAX);

    /// Returns the command with this lowercase name.
    ///
    /// Panics if there is none, which is a compile error in a constant.
    pub const fn of(text: &str) -> Name {
        let mut at = 0;
        while at < ROWS.len() {
            if is_same(ROWS[at].text.as_bytes(), text.as_bytes()) {
                return ROWS[at].name;
            }
            at += 1;
        }
        panic!("no such command in the table")
    }

    /// Returns the command's table row. Panics for a custom command, which has none.
    #[inline]
    pub fn spec(self) -> &'static Spec {
        &ROWS[self.index()]
    }

    /// Returns the command's index in [`table::all`].
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl std::fmt::Debug for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(ROWS.get(self.index()).map_or("custom", |spec| spec.text))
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
    /// The key positions and flags that COMMAND reports.
    pub keys: Option<Keys>,
    /// Which arguments are keys.
    pub layout: KeyLayout,
    /// The flags of the keys after the first. Empty if they are the same as the first key's.
    pub(crate) other_access: &'static [&'static str],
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
    /// Differences from Redis on Raft keyspaces, for commands that access keys.
    pub on_strong: &'static str,
    /// Why quorum keyspaces reject the command, and the remedy. `None` if they serve it.
    pub rejection: Option<&'static str>,
    /// Whether Raft groups evaluate the command, or any of its subcommands.
    pub is_on_raft: bool,
    /// The keyspace event for the command's first key, if it is always the same.
    pub event: Option<&'static str>,
    pub(crate) subcommand_count: usize,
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
    /// Returns whether the command has a flag, such as `write`.
    pub fn has_flag(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    /// Returns whether the command is in an ACL category, given without the `@` and in any case.
    pub fn is_in_category(&self, category: &[u8]) -> bool {
        let mut categories = self.categories.iter();
        categories.any(|it| category.eq_ignore_ascii_case(&it.as_bytes()[1..]))
    }

    /// Returns whether the command's ACL categories show that it accesses a keyspace's contents.
    pub fn is_about_keys(&self) -> bool {
        let about = ["@read", "@write", "@keyspace", "@scripting"];
        self.categories.iter().any(|it| about.contains(it))
    }

    /// Returns whether the command is allowed before authentication.
    pub fn is_free_of_auth(&self) -> bool {
        self.has_flag("no_auth")
    }

    /// Returns whether an application has added the command.
    pub fn is_custom(&self) -> bool {
        self.name == Name::CUSTOM
    }

    /// Returns whether any kind of keyspace serves the command.
    pub fn is_served(&self) -> bool {
        self.rejection.is_none() || self.is_on_raft
    }

    /// Returns the subcommands of a container command.
    pub fn subcommands(&self) -> &'static [Spec] {
        &ROWS.get(self.name.index() + 1..).unwrap_or_default()[..self.subcommand_count]
    }

    /// Returns whether this is a subcommand, such as `client|id`.
    pub const fn is_subcommand(&self) -> bool {
        let mut rest = self.text.as_bytes();
        while let [first, others @ ..] = rest {
            if *first == b'|' {
                return true;
            }
            rest = others;
        }
        false
    }

    /// Returns the name without its container: `id` for `client|id`.
    pub(crate) fn short_text(&self) -> &'static str {
        self.text
            .split_once('|')
            .map_or(self.text, |(_, short)| short)
    }

    pub(crate) fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        let is_named = |spec: &&Spec| spec.short_text().as_bytes().eq_ignore_ascii_case(name);
        self.subcommands().iter().find(is_named)
    }

    /// Returns the subcommand that `args` name, or this command if it has no subcommands or `args`
    /// name none. Fails if the subcommand is unknown.
    #[inline]
    pub fn resolve(&'static self, args: &[Bytes]) -> Result<&'static Spec, CommandError> {
        match args.get(1) {
            Some(name) if self.subcommand_count > 0 => {
                self.subcommand(name)
                    .ok_or_else(|| CommandError::UnknownSubcommand {
                        subcommand: printable(name),
                        container: self.text.to_ascii_uppercase(),
                    })
            }
            _ => Ok(self),
        }
    }

    /// Returns whether `count` arguments, including the name, satisfy the arity.
    #[inline]
    pub fn takes(&self, count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        count == arity || self.arity < 0 && count > arity
    }

    /// Fails unless `args` satisfy the arity.
    #[inline]
    pub fn check_arity(&self, args: &[Bytes]) -> Result<(), CommandError> {
        match self.name {
            _ if self.takes(args.len()) => Ok(()),
            Name::EXEC => Err(CommandError::ExecArity),
            _ => Err(CommandError::WrongArity(self.text)),
        }
    }

    /// Fails with the reason and the remedy if the command is rejected on a Raft keyspace
    /// (`is_raft`) or on a quorum keyspace.
    #[inline]
    pub fn check_served(&self, is_raft: bool) -> Result<(), CommandError> {
        match self.rejection {
            Some(text) if !(is_raft && self.is_on_raft) => {
                let name = self.text.split('|').next().unwrap_or_default();
                Err(CommandError::Refused {
                    name: name.to_ascii_uppercase(),
                    text,
                })
            }
            _ => Ok(()),
        }
    }

    /// Returns the flags of the key with this index among the keys of a request. For SET they depend
    /// on whether an option reveals the current value.
    pub(crate) fn key_flags(&self, args: &[Bytes], index: usize) -> &'static [&'static str] {
        let reads = |arg: &Bytes| {
            arg.eq_ignore_ascii_case(b"GET")
                || crate::arguments::set::Comparison::named(arg).is_some()
        };
        match self.name {
            Name::SET if args.iter().skip(3).any(reads) => &["RW", "access", "update"],
            Name::SET => &["OW", "update"],
            _ if index > 0 && !self.other_access.is_empty() => self.other_access,
            _ => self.keys.map_or(&[], |keys| keys.access),
        }
    }
}

/// Resolves a request to a command or subcommand that quorum keyspaces serve, and checks the arity.
/// Allocates only on failure.
pub fn find(request: &Request) -> Result<&'static Spec, CommandError> {
    let command = table::command_of(&request.args)?;
    command.check_served(false)?;
    let spec = command.resolve(&request.args)?;
    spec.check_arity(&request.args).map(|()| spec)
}

/// Like [`table::get`], but only for commands that quorum keyspaces serve.
pub fn by_text(text: &[u8]) -> Option<&'static Spec> {
    table::get(text).filter(|spec| spec.rejection.is_none())
}

/// Returns the "unknown command" error for `args`, which start with the command name. As in Redis,
/// arguments are quoted until they fill 128 bytes, and the last one is truncated to fit.
pub fn unknown(args: &[Bytes]) -> CommandError {
    let mut shown_args = String::new();
    for arg in args.iter().skip(1) {
        if shown_args.len() >= 128 {
            break;
        }
        let room = 128 - shown_args.len();
        shown_args = format!("{shown_args}'{}' ", printable_within(arg, room));
    }
    CommandError::UnknownCommand {
        name: printable(args.first().map_or(b"", |name| name)),
        args: shown_args,
    }
}

#[cfg(test)]
pub(crate) mod tests {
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
    fn rejection_explains_the_reason_whatever_the_arguments() {
        assert!(error("SetNX a b").starts_with("ERR SETNX needs all replicas to agree"));
        assert!(error("incrbyfloat").starts_with("ERR INCRBYFLOAT would lose counts"));
        assert!(error("xgroup nosuch").starts_with("ERR XGROUP operates on streams"));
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
        let free: Vec<_> = table::all()
            .filter(|spec| spec.is_free_of_auth())
            .map(|spec| spec.text)
            .collect();
        assert_eq!(free, ["quit", "hello", "auth", "reset"]);
    }
}
