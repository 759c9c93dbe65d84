//! Finds the keys among a command's arguments.

use bytes::Bytes;

use crate::integer;

/// The positions of keys among a command's arguments. The command name is argument 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyLayout {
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
    /// Argument 1 is the number of key-value pairs that follow it.
    CountedPairs,
    /// Argument 1, and the keys that argument 2 counts.
    FirstAndCounted,
    /// The argument after the subcommand name.
    Second,
    /// For MIGRATE: argument 3, or the arguments after KEYS if that is empty.
    Third,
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

impl KeyLayout {
    /// Returns the first key's index, the last key's index and the step, as in the COMMAND reply.
    /// `None` if the positions depend on other arguments.
    pub(crate) const fn range(self) -> Option<(i32, i32, i32)> {
        Some(match self {
            Self::First(count) => (1, count as i32, 1),
            Self::All => (1, -1, 1),
            Self::ButLast => (1, -2, 1),
            Self::Pairs => (1, -1, 2),
            Self::Second => (2, 2, 1),
            Self::Third => (3, 3, 1),
            Self::FromSecond => (2, -1, 1),
            _ => return None,
        })
    }

    /// For keys whose positions depend on other arguments, returns the range of those at a fixed
    /// position, as Redis reports it with the flag `movablekeys`.
    pub(crate) fn movable_range(self) -> Option<(i32, i32, i32)> {
        match self {
            Self::Counted(_) | Self::CountedPairs | Self::Streams => Some((0, 0, 0)),
            Self::FirstAndCounted | Self::AndStored | Self::Sorted => Some((1, 1, 1)),
            Self::Third => self.range(),
            _ => None,
        }
    }

    /// Returns the keys among `args`, which start with the command name. An invalid key count
    /// yields no counted keys; the handler reports the error.
    #[inline]
    pub fn keys_of(self, args: &[Bytes]) -> Vec<&Bytes> {
        let count = |at: usize| {
            let count = args.get(at).and_then(|count| integer::parse(count));
            count.map_or(0, |count| usize::try_from(count).unwrap_or(0))
        };
        let counted = |at: usize| args.iter().skip(at + 1).take(count(at));
        match self {
            Self::First(count) => args.iter().skip(1).take(count).collect(),
            Self::All => args.iter().skip(1).collect(),
            Self::ButLast => args[..args.len() - 1].iter().skip(1).collect(),
            Self::Pairs => args.iter().skip(1).step_by(2).collect(),
            Self::Counted(at) => counted(at).collect(),
            Self::CountedPairs => args.iter().skip(2).step_by(2).take(count(1)).collect(),
            Self::Third => migrate_keys(args).iter().collect(),
            Self::Second => args.iter().skip(2).take(1).collect(),
            Self::AndStored => {
                let (mut stored, mut options) = (None, args.iter().skip(5));
                while let Some(option) = options.next() {
                    let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
                    if is("STORE") || is("STOREDIST") {
                        stored = options.next();
                    }
                }
                args.get(1).into_iter().chain(stored).collect()
            }
            Self::FromSecond => args.iter().skip(2).collect(),
            Self::Streams => {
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
            Self::Sorted => {
                let (patterns, stored) = sort_keys(args);
                let patterns = args.get(1).into_iter().chain(patterns);
                patterns.chain(stored).collect()
            }
            Self::FirstAndCounted => args.iter().skip(1).take(1).chain(counted(2)).collect(),
        }
    }

    /// [`KeyLayout::keys_of`] without the patterns of SORT.
    #[inline]
    pub fn named_keys_of(self, args: &[Bytes]) -> Vec<&Bytes> {
        match self {
            Self::Sorted => args.get(1).into_iter().chain(sort_keys(args).1).collect(),
            _ => self.keys_of(args),
        }
    }

    /// Returns whether the slots of the keys that the command reads depend on the data: a pattern of SORT
    /// has no complete hashtag before its `*`.
    #[inline]
    pub fn reads_any_slot(self, args: &[Bytes]) -> bool {
        let has_fixed_slot = |pattern: &&Bytes| {
            let prefix = pattern.iter().take_while(|byte| **byte != b'*');
            let mut tag = prefix.skip_while(|byte| **byte != b'{').skip(1);
            matches!(tag.position(|byte| *byte == b'}'), Some(1..))
        };
        self == Self::Sorted && !sort_keys(args).0.iter().all(has_fixed_slot)
    }
}

fn migrate_keys(args: &[Bytes]) -> &[Bytes] {
    let mut at = 6;
    while let Some(option) = args.get(at).filter(|_| args[3].is_empty()) {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        at += match () {
            () if is("KEYS") => return &args[at + 1..],
            () if is("AUTH") => 2,
            () if is("AUTH2") => 3,
            () => 1,
        };
    }
    args.get(3..4).unwrap_or_default()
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

#[cfg(test)]
mod tests {
    use super::KeyLayout::{self, *};
    use crate::command::tests::request;

    #[test]
    fn keys_of_finds_keys_for_every_layout() {
        let keys_of = |layout: KeyLayout, line| {
            let args = request(line).args;
            let keys: Vec<_> = layout.keys_of(&args).into_iter().cloned().collect();
            String::from_utf8(keys.join(&b' ')).unwrap()
        };
        assert_eq!(keys_of(First(1), "get a b"), "a");
        assert_eq!(keys_of(First(2), "rename a b"), "a b");
        assert_eq!(keys_of(All, "del a b c"), "a b c");
        let line = "sort a by w_* limit 0 9 get # get b*->c get d store e";
        assert_eq!(keys_of(Sorted, line), "a w_* b*->c e");
        assert_eq!(keys_of(Pairs, "mset a 1 b 2"), "a b");
        assert_eq!(keys_of(CountedPairs, "msetex 2 a 1 b 2 ex 5"), "a b");
        assert_eq!(keys_of(Counted(1), "zunion 2 a b weights 1 1"), "a b");
        assert_eq!(keys_of(Counted(1), "zunion x a b"), "");
        assert_eq!(keys_of(Second, "xgroup create s g $"), "s");
        assert_eq!(keys_of(Second, "xgroup help"), "");
        let reads = "xreadgroup group streams me count 1 noack streams a b > >";
        assert_eq!(keys_of(Streams, reads), "a b");
        assert_eq!(keys_of(Streams, "xread count 1"), "");
        assert_eq!(keys_of(FirstAndCounted, "zunionstore d 2 a b c"), "d a b");
    }
}
