//! Finds a command's row: its arity, its keys, whether it writes, and its function.

use std::sync::LazyLock;

use bytes::Bytes;
use rkv_resp::names::Names;
use rkv_resp::{CommandError, Reply, integer};

use crate::refusal::Result;
use crate::{Evaluation, commands};

/// Carries out a command; its name is the first argument.
pub(crate) type Run = fn(&mut Evaluation<'_>, &[Bytes]) -> Result<Reply>;

/// A row of the table.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// In lower case.
    pub name: &'static str,
    /// How many arguments, the name counted; negative: at least so many.
    pub arity: i32,
    /// Which of them are keys.
    pub keys: Keys,
    /// Whether it may write. One that does not can be answered behind a read barrier, without an entry of the log.
    pub writes: bool,
    pub(crate) run: Run,
}

/// The keys among a command's arguments; the name is argument 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// So many from the first argument on.
    First(usize),
    /// All arguments.
    All,
    /// All but the last.
    ButLast,
    /// Every second argument, from the first on.
    Pairs,
    /// The argument at this place says how many keys follow it.
    Counted(usize),
    /// The first argument, and those that the second counts.
    FirstAndCounted,
    /// The argument behind a subcommand's name.
    Second,
    /// The first argument, and the one after the last STORE or STOREDIST.
    AndStored,
    /// All arguments from the second on.
    FromSecond,
    /// The first half of what follows STREAMS.
    Streams,
    /// The first argument, that behind STORE, and the patterns behind BY and GET that stand for keys. A pattern's hashtag is that
    /// of its keys, so they share a slot where it does.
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

    /// The keys among `args`, the name first. Where their number is no number there are none: the command says so.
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
                let behind = args.get(at + 1..).unwrap_or_default();
                behind.iter().take(behind.len() / 2).collect()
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

    /// Whether it does no more than look at keys that stand among its arguments, or change them: it never waits, and is about no key
    /// besides, nor about the node.
    pub fn is_plain(&self) -> bool {
        let is_of_keys = !matches!(self.keys, Keys::First(0) | Keys::Second);
        is_of_keys && !self.name.starts_with("rkv.") && !commands::blocking::may_wait(self.name)
    }

    /// Whether it may have so many arguments, its name counted.
    pub fn takes(&self, count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        count == arity || (self.arity < 0 && count > arity)
    }
}

/// Returns the patterns of SORT that stand for keys, and its destination.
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

/// How long a command may wait that finds nothing to take, in milliseconds; `u64::MAX`: for ever. None: it does not wait. The
/// evaluation never waits: who leads a group keeps those that do.
pub fn waits_ms(args: &[Bytes]) -> Option<u64> {
    commands::blocking::waits_ms(args)
}

/// All rows.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    commands::TABLE.iter().copied().flatten()
}

/// The row of the command that the first argument names, in any letter case; its arity is checked.
pub fn find(args: &[Bytes]) -> Result<&'static Spec, CommandError> {
    let unknown = || rkv_resp::command::unknown(args);
    let spec = args.first().and_then(|name| BY_NAME.find(name));
    let spec = spec.ok_or_else(unknown)?;
    if !spec.takes(args.len()) {
        return Err(CommandError::WrongArity(spec.name));
    }
    // The other subcommands of MEMORY are about the node, which serves them itself.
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

    /// Lost without it: a command is sent to a shard that lacks one of its keys.
    #[test]
    fn keys_of_each_kind() {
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

    /// Lost without it: two functions answer to one name, or one to none.
    #[test]
    fn each_name_stands_once() {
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
