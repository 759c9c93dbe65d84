//! Command lookup and metadata: arity, key positions, whether a command writes, and its handler.

use std::sync::LazyLock;

use bytes::Bytes;
use rkv_resp::names::Names;
use rkv_resp::{CommandError, Reply, integer};

use crate::error::Result;
use crate::{Evaluation, commands};

/// A command handler. The first argument is the command name.
pub(crate) type Run = fn(&mut Evaluation<'_>, &[Bytes]) -> Result<Reply>;

/// The specification of one command.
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
}

/// The positions of keys among a command's arguments. The command name is argument 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// This many arguments, starting at argument 1.
    First(usize),
    /// All arguments.
    All,
    /// All arguments except the last.
    ButLast,
    /// Every second argument, starting at argument 1.
    Pairs,
    /// The argument at this index is the number of keys that follow it.
    Counted(usize),
    /// Argument 1, and the keys that argument 2 counts.
    FirstAndCounted,
    /// The argument after the subcommand name.
    Second,
    /// The first argument, and the one after the last STORE or STOREDIST.
    AndStored,
    /// All arguments from argument 2 onwards.
    FromSecond,
    /// The first half of the arguments after STREAMS.
    Streams,
    /// For SORT: argument 1, the STORE destination, and the BY and GET patterns that refer to keys.
    /// A pattern has the same hashtag as the keys that it expands to, so they map to its slot.
    Sorted,
}

impl Spec {
    pub(crate) const fn reads(name: &'static str, arity: i32, keys: Keys, run: Run) -> Spec {
        Spec {
            name,
            arity,
            keys,
            writes: false,
            run,
        }
    }

    pub(crate) const fn writes(name: &'static str, arity: i32, keys: Keys, run: Run) -> Spec {
        Spec {
            name,
            arity,
            keys,
            writes: true,
            run,
        }
    }

    /// Returns the keys among `args`, which start with the command name. An invalid key count
    /// yields no counted keys; the handler reports the error.
    pub fn keys_of<'a>(&self, args: &'a [Bytes]) -> Vec<&'a Bytes> {
        let counted = |at: usize| {
            let count = args.get(at).and_then(|count| integer::parse(count));
            let count = count.and_then(|count| usize::try_from(count).ok());
            args.iter().skip(at + 1).take(count.unwrap_or(0))
        };
        match self.keys {
            Keys::First(count) => args.iter().skip(1).take(count).collect(),
            Keys::All => args.iter().skip(1).collect(),
            Keys::ButLast => args[..args.len() - 1].iter().skip(1).collect(),
            Keys::Pairs => args.iter().skip(1).step_by(2).collect(),
            Keys::Counted(at) => counted(at).collect(),
            Keys::Second => args.iter().skip(2).take(1).collect(),
            Keys::AndStored => {
                let (mut stored, mut options) = (None, args.iter().skip(5));
                while let Some(option) = options.next() {
                    let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
                    if is("STORE") || is("STOREDIST") {
                        stored = options.next();
                    }
                }
                args.get(1).into_iter().chain(stored).collect()
            }
            Keys::FromSecond => args.iter().skip(2).collect(),
            Keys::Streams => {
                let mut at = 1;
                while let Some(option) = args.get(at) {
                    let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
                    at += match () {
                        () if is("STREAMS") => break,
                        () if is("GROUP") => 3,
                        () if is("NOACK") => 1,
                        () => 2,
                    };
                }
                let tail = args.get(at + 1..).unwrap_or_default();
                tail.iter().take(tail.len() / 2).collect()
            }
            Keys::Sorted => {
                let (patterns, stored) = sort_keys(args);
                let patterns = args.get(1).into_iter().chain(patterns);
                patterns.chain(stored).collect()
            }
            Keys::FirstAndCounted => args.iter().skip(1).take(1).chain(counted(2)).collect(),
        }
    }

    /// [`Spec::keys_of`] without the patterns of SORT.
    pub fn named_keys_of<'a>(&self, args: &'a [Bytes]) -> Vec<&'a Bytes> {
        match self.keys {
            Keys::Sorted => args.get(1).into_iter().chain(sort_keys(args).1).collect(),
            _ => self.keys_of(args),
        }
    }

    /// Whether the slots of the keys that the command reads depend on the data: a pattern of SORT
    /// has no complete hashtag before its `*`.
    pub fn reads_any_slot(&self, args: &[Bytes]) -> bool {
        let has_fixed_slot = |pattern: &&Bytes| {
            let prefix = pattern.iter().take_while(|byte| **byte != b'*');
            let mut tag = prefix.skip_while(|byte| **byte != b'{').skip(1);
            matches!(tag.position(|byte| *byte == b'}'), Some(1..))
        };
        self.keys == Keys::Sorted && !sort_keys(args).0.iter().all(has_fixed_slot)
    }

    /// Returns whether the command only reads or writes keys named in its arguments. Such a command
    /// never blocks and does not concern other keys or the node.
    pub fn is_plain(&self) -> bool {
        let is_of_keys = !matches!(self.keys, Keys::First(0) | Keys::Second);
        is_of_keys && !self.name.starts_with("rkv.") && !commands::blocking::may_wait(self.name)
    }

    /// Returns whether `count` arguments, including the name, satisfy the arity.
    pub fn takes(&self, count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        count == arity || (self.arity < 0 && count > arity)
    }
}

/// Returns SORT's patterns that refer to keys, and its destination.
fn sort_keys(args: &[Bytes]) -> (Vec<&Bytes>, Option<&Bytes>) {
    let (mut patterns, mut stored, mut options) = (Vec::new(), None, args.iter().skip(2));
    while let Some(option) = options.next() {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        if is("BY") || is("GET") {
            patterns.extend(options.next().filter(|it| it.contains(&b'*')));
        } else if is("STORE") {
            stored = options.next();
        } else if is("LIMIT") {
            options.nth(1);
        }
    }
    (patterns, stored)
}

static BY_NAME: LazyLock<Names<&'static Spec>> =
    LazyLock::new(|| Names::new(all().map(|spec| (spec.name, spec))));

/// Returns the timeout of a blocking command in milliseconds, where `u64::MAX` means no timeout.
/// Returns `None` if the command does not block.
///
/// An evaluation never blocks. The group's leader tracks blocked clients.
pub fn waits_ms(args: &[Bytes]) -> Option<u64> {
    commands::blocking::waits_ms(args)
}

/// Returns the specifications of all commands.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    commands::TABLE.iter().copied().flatten()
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
        commands::find_subcommand(spec, args)?;
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<Bytes> {
        let words = line.split(' ');
        words
            .map(|word| Bytes::copy_from_slice(word.as_bytes()))
            .collect()
    }

    #[test]
    fn keys_of_finds_keys_for_every_layout() {
        let keys_of = |keys, line| {
            let spec = Spec {
                keys,
                ..commands::TABLE[0][0]
            };
            let args = args(line);
            let keys: Vec<_> = spec.keys_of(&args).into_iter().cloned().collect();
            String::from_utf8(keys.join(&b' ')).unwrap()
        };
        assert_eq!(keys_of(Keys::First(1), "get a b"), "a");
        assert_eq!(keys_of(Keys::First(2), "rename a b"), "a b");
        assert_eq!(keys_of(Keys::All, "del a b c"), "a b c");
        let line = "sort a by w_* limit 0 9 get # get b*->c get d store e";
        assert_eq!(keys_of(Keys::Sorted, line), "a w_* b*->c e");
        assert_eq!(keys_of(Keys::Pairs, "mset a 1 b 2"), "a b");
        assert_eq!(keys_of(Keys::Counted(1), "zunion 2 a b weights 1 1"), "a b");
        assert_eq!(keys_of(Keys::Counted(1), "zunion x a b"), "");
        assert_eq!(keys_of(Keys::Second, "xgroup create s g $"), "s");
        assert_eq!(keys_of(Keys::Second, "xgroup help"), "");
        let reads = "xreadgroup group streams me count 1 noack streams a b > >";
        assert_eq!(keys_of(Keys::Streams, reads), "a b");
        assert_eq!(keys_of(Keys::Streams, "xread count 1"), "");
        assert_eq!(
            keys_of(Keys::FirstAndCounted, "zunionstore d 2 a b c"),
            "d a b"
        );
    }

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
