//! Finds the slots that a request touches: those of its keys, or all.

use bytes::{Buf, Bytes};
use rkv_messages::machine_keys::KeyRange;
use rkv_resp::{CommandError, integer};
use rkv_ring::Slot;

use crate::request::keyspace_commands::KeyspaceCommand;
use crate::request::{EncodedRequest, Request};

/// The slots that commands touch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotSpan {
    /// No keys, so any group can execute them.
    Anywhere,
    /// Keys within this inclusive slot range.
    Slots(u16, u16),
    /// All keys of the keyspace.
    All,
}

impl SlotSpan {
    pub(crate) fn with(self, other: SlotSpan) -> SlotSpan {
        match (self, other) {
            (SlotSpan::All, _) | (_, SlotSpan::All) => SlotSpan::All,
            (SlotSpan::Anywhere, other) | (other, SlotSpan::Anywhere) => other,
            (SlotSpan::Slots(a, b), SlotSpan::Slots(c, d)) => SlotSpan::Slots(a.min(c), b.max(d)),
        }
    }

    fn of_keys<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> SlotSpan {
        let slots = keys.into_iter().map(|key| Slot::of(key).0);
        slots.fold(SlotSpan::Anywhere, |all, slot| {
            all.with(SlotSpan::Slots(slot, slot))
        })
    }

    fn of(args: &[Bytes]) -> SlotSpan {
        match KeyspaceCommand::find(args) {
            Some(_) if is_about_all(args) => return SlotSpan::All,
            Some(KeyspaceCommand::Script { .. }) => return SlotSpan::of_keys(keys_of_script(args)),
            Some(KeyspaceCommand::Watch | KeyspaceCommand::Stale) => {
                return SlotSpan::of_keys(&args[1..]);
            }
            Some(KeyspaceCommand::Changes) => {
                let slot = crate::request::invalidations::Poll::decode(args)
                    .map_or(0, |poll| poll.slots.0);
                return SlotSpan::Slots(slot, slot);
            }
            Some(KeyspaceCommand::ImportStep | KeyspaceCommand::ImportPosition) => {
                return SlotSpan::Slots(0, 0);
            }
            Some(KeyspaceCommand::Snapshot(_)) => {
                let slot = encoded_slot(args.get(2));
                return SlotSpan::Slots(slot, slot);
            }
            Some(KeyspaceCommand::Endpoint(_) | KeyspaceCommand::Service(_)) => {
                let slot = encoded_slot(args.get(1));
                return SlotSpan::Slots(slot, slot);
            }
            Some(KeyspaceCommand::Watched) => return SlotSpan::of_keys(args.iter().skip(3)),
            Some(KeyspaceCommand::Machine(
                crate::request::keyspace_commands::MachineOp::Export,
            )) => {
                let cursor = args.get(3).map_or(&[][..], |cursor| cursor);
                let (slot, _) = rkv_types::store::key_layout::slot_of(cursor);
                return SlotSpan::Slots(slot, slot);
            }
            Some(KeyspaceCommand::Machine(op)) if op.has_range() => {
                let range = args.get(2).and_then(|range| KeyRange::decode(range));
                let slot = range.map_or(0, |range| range.from.slot());
                return SlotSpan::Slots(slot, slot);
            }
            Some(KeyspaceCommand::Machine(_)) => {
                let key = args.get(2).filter(|key| !key.is_empty());
                return SlotSpan::of_keys(key);
            }
            Some(_) => return SlotSpan::Anywhere,
            None => {}
        }
        let Ok(spec) = rkv_types::command::find(args) else {
            return SlotSpan::Anywhere;
        };
        match spec.name {
            _ if is_about_all(args) => SlotSpan::All,
            // SCAN visits the slots in order.
            "scan" => {
                let slot = rkv_types::scan_slot(&args[1]);
                SlotSpan::Slots(slot, slot)
            }
            _ if spec.reads_any_slot(args) => SlotSpan::Slots(0, rkv_ring::slot::SLOTS - 1),
            _ => SlotSpan::of_keys(spec.keys_of(args)),
        }
    }
}

impl Request {
    /// Returns the slots that the commands touch together.
    pub(crate) fn reach(&self) -> SlotSpan {
        let all = self.commands.iter().map(|args| SlotSpan::of(args));
        all.fold(SlotSpan::Anywhere, SlotSpan::with)
    }
}

impl EncodedRequest {
    /// Records the slots of the `commands` that it encodes, so that the driver can route it among
    /// several shards without decoding it.
    #[doc(hidden)]
    pub fn record_slots<'a>(&mut self, commands: impl Iterator<Item = &'a Vec<Bytes>>) {
        let all = commands.map(|args| SlotSpan::of(args));
        self.reach = Some(all.fold(SlotSpan::Anywhere, SlotSpan::with));
    }

    /// Returns the slots that it touches; `None` if it is malformed.
    pub(crate) fn reach(&mut self) -> Option<SlotSpan> {
        let decoded = || Some(Request::decode(self.body.clone())?.reach());
        self.reach = self.reach.or_else(decoded);
        self.reach
    }
}

fn keys_of_script(args: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let count = args.get(2).and_then(|count| integer::parse(count));
    let count = count.and_then(|count| usize::try_from(count).ok());
    args.iter().skip(3).take(count.unwrap_or(0))
}

/// Returns the keys of a command, in order. Fails if Raft keyspaces do not serve the command or
/// its arity is wrong.
pub fn keys_of(args: &[Bytes]) -> Result<Vec<&Bytes>, CommandError> {
    let Some(command) = KeyspaceCommand::find(args) else {
        return rkv_types::command::find(args).map(|spec| spec.keys_of(args));
    };
    command.check(args)?;
    Ok(match command {
        KeyspaceCommand::Script { .. } => keys_of_script(args).collect(),
        KeyspaceCommand::Watch => args.iter().skip(1).collect(),
        _ => Vec::new(),
    })
}

/// Returns whether a command operates on all keys.
pub fn is_about_all(args: &[Bytes]) -> bool {
    let is = |name: &str| {
        args.first()
            .is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()))
    };
    matches!(
        KeyspaceCommand::find(args),
        Some(KeyspaceCommand::Flush | KeyspaceCommand::Count | KeyspaceCommand::MemoryStatus)
    ) || is("keys")
        || is("randomkey")
}

/// Returns whether an atomic sequence of commands touches more than one slot. A keyspace that may
/// have several shards rejects such a sequence.
pub fn crosses_slots(commands: &[Vec<Bytes>]) -> bool {
    let all = commands.iter().map(|args| SlotSpan::of(args));
    match all.fold(SlotSpan::Anywhere, SlotSpan::with) {
        SlotSpan::Anywhere => false,
        SlotSpan::Slots(first, last) => first != last,
        // A single such command is executed shard by shard.
        SlotSpan::All => commands.len() > 1,
    }
}

/// Returns the slot of commands whose keys share one; `None` if they have no keys.
pub fn slot_of(commands: &[Vec<Bytes>]) -> Option<u16> {
    let all = commands.iter().map(|args| SlotSpan::of(args));
    match all.fold(SlotSpan::Anywhere, SlotSpan::with) {
        SlotSpan::Slots(first, _) => Some(first),
        _ => None,
    }
}

/// The error for commands that cross slots.
pub const CROSSES_SLOTS: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// Decodes the slot by which an internal command is routed.
fn encoded_slot(argument: Option<&Bytes>) -> u16 {
    let slot = argument.and_then(|it| (&it[..]).try_get_u16().ok());
    slot.unwrap_or(0)
}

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

    #[test]
    fn cross_slot_commands_are_detected() {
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
