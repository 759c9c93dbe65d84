//! Finds the slots that a request touches: those of its keys, or all.

use bytes::Bytes;
use rkv_resp::{CommandError, integer};
use rkv_ring::Slot;

use crate::own::Own;
use crate::request::Request;

/// What commands reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// No key: any group can carry them out.
    Anywhere,
    /// Keys in slots from the first to the last of these.
    Slots(u16, u16),
    /// All keys of the keyspace.
    All,
}

impl Reach {
    fn with(self, other: Reach) -> Reach {
        match (self, other) {
            (Reach::All, _) | (_, Reach::All) => Reach::All,
            (Reach::Anywhere, other) | (other, Reach::Anywhere) => other,
            (Reach::Slots(a, b), Reach::Slots(c, d)) => Reach::Slots(a.min(c), b.max(d)),
        }
    }

    fn of_keys<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Reach {
        let slots = keys.into_iter().map(|key| Slot::of(key).0);
        slots.fold(Reach::Anywhere, |all, slot| {
            all.with(Reach::Slots(slot, slot))
        })
    }

    fn of(args: &[Bytes]) -> Reach {
        match Own::find(args) {
            Some(_) if is_about_all(args) => return Reach::All,
            Some(Own::Script { .. }) => return Reach::of_keys(keys_of_script(args)),
            Some(Own::Watch | Own::Stale) => return Reach::of_keys(&args[1..]),
            Some(Own::Watched) => return Reach::of_keys(args.iter().skip(3)),
            Some(Own::Machine(_)) => {
                let key = args.get(2).filter(|key| !key.is_empty());
                return Reach::of_keys(key);
            }
            Some(_) => return Reach::Anywhere,
            None => {}
        }
        let Ok(spec) = rkv_types::command::find(args) else {
            return Reach::Anywhere;
        };
        match spec.name {
            _ if is_about_all(args) => Reach::All,
            // It goes through the slots one after the other.
            "scan" => {
                let slot = rkv_types::scan_slot(&args[1]);
                Reach::Slots(slot, slot)
            }
            _ if spec.reads_any_slot(args) => Reach::Slots(0, rkv_ring::slot::SLOTS - 1),
            _ => Reach::of_keys(spec.keys_of(args)),
        }
    }
}

impl Request {
    /// What all its commands reach together.
    pub(crate) fn reach(&self) -> Reach {
        let all = self.commands.iter().map(|args| Reach::of(args));
        all.fold(Reach::Anywhere, Reach::with)
    }
}

fn keys_of_script(args: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let count = args.get(2).and_then(|count| integer::parse(count));
    let count = count.and_then(|count| usize::try_from(count).ok());
    args.iter().skip(3).take(count.unwrap_or(0))
}

/// The keys of a command that strong keyspaces serve, in their order; an error for others, and for a wrong number of arguments.
pub fn keys_of(args: &[Bytes]) -> Result<Vec<&Bytes>, CommandError> {
    let Some(own) = Own::find(args) else {
        return rkv_types::command::find(args).map(|spec| spec.keys_of(args));
    };
    own.check(args)?;
    Ok(match own {
        Own::Script { .. } => keys_of_script(args).collect(),
        Own::Watch => args.iter().skip(1).collect(),
        _ => Vec::new(),
    })
}

/// Whether a command is about all keys.
pub fn is_about_all(args: &[Bytes]) -> bool {
    let is = |name: &str| {
        args.first()
            .is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()))
    };
    matches!(Own::find(args), Some(Own::Flush | Own::Count)) || is("keys") || is("randomkey")
}

/// Whether commands that take effect together are about more than one slot. A keyspace that may have several shards refuses them.
pub fn crosses_slots(commands: &[Vec<Bytes>]) -> bool {
    let all = commands.iter().map(|args| Reach::of(args));
    match all.fold(Reach::Anywhere, Reach::with) {
        Reach::Anywhere => false,
        Reach::Slots(first, last) => first != last,
        // Alone it is carried out by one shard after the other.
        Reach::All => commands.len() > 1,
    }
}

/// The slot of commands whose keys share one; none: they have no key.
pub fn slot_of(commands: &[Vec<Bytes>]) -> Option<u16> {
    let all = commands.iter().map(|args| Reach::of(args));
    match all.fold(Reach::Anywhere, Reach::with) {
        Reach::Slots(first, _) => Some(first),
        _ => None,
    }
}

/// What clients are told then.
pub const CROSSES_SLOTS: &str = "CROSSSLOT Keys in request don't hash to the same slot";

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(lines: &[&str]) -> Vec<Vec<Bytes>> {
        let args = |line: &&str| {
            let words = line.split(' ');
            words
                .map(|word| Bytes::copy_from_slice(word.as_bytes()))
                .collect()
        };
        lines.iter().map(args).collect()
    }

    /// Lost without it: a command is carried out on a shard that lacks one of its keys, or is refused though it has one only.
    #[test]
    fn keys_of_one_command_share_a_slot() {
        for alike in [
            &["get a"][..],
            &["mset {a}1 1 {a}2 2"],
            &["incr {a}1", "get {a}2", "time"],
            &["eval x 2 {a}1 {a}2 b"],
            &["dbsize"],
            &["flushdb"],
            &["keys *"],
            &["scan 0"],
            &["ping", "echo b"],
        ] {
            assert!(!crosses_slots(&commands(alike)), "{alike:?}");
        }
        for unlike in [
            &["mget a b"][..],
            &["get a", "get b"],
            &["eval x 2 a b"],
            &["watch a b"],
            &["get a", "dbsize"],
            &["dbsize", "dbsize"],
        ] {
            assert!(crosses_slots(&commands(unlike)), "{unlike:?}");
        }
    }
}
