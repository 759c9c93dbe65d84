//! Confines a script to the slots of its declared keys in a keyspace that may have several shards.
//!
//! The rule does not depend on the current shards, so a script behaves the same before and after a
//! split.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_ring::Slot;
use rkv_ring::slot::SLOTS;

use crate::request::slots::{is_about_all, keys_of};

const OTHER_SLOT: &str = "CROSSSLOT the script accessed a key outside the slot of its declared \
    keys, in a keyspace that may have several shards; none of its writes were applied";
const ALL_KEYS: &str = "ERR a script cannot run a command on all keys in a keyspace that may have \
    several shards; none of its writes were applied";

/// The slots that a script may access.
pub(crate) struct ScriptSlots(BTreeSet<u16>);

impl ScriptSlots {
    /// Returns the slots of `declared` that the shard `first..end` holds, or `None` if the keyspace
    /// has one shard and cannot split.
    pub(crate) fn of(
        declared: &[Bytes],
        (first, end): (u16, u16),
        may_split: bool,
    ) -> Option<Self> {
        let slots = declared.iter().map(|key| Slot::of(key).0);
        let slots = slots.filter(|slot| (first..end).contains(slot));
        (may_split || (first, end) != (0, SLOTS)).then(|| ScriptSlots(slots.collect()))
    }

    /// Returns the error that aborts the script if the command reaches other slots.
    pub(crate) fn check(&self, args: &[Bytes]) -> Result<(), &'static str> {
        // The evaluator reports unknown commands and wrong arities.
        let Ok(keys) = keys_of(args) else {
            return Ok(());
        };
        if is_about_all(args) || args[0].eq_ignore_ascii_case(b"scan") {
            return Err(ALL_KEYS);
        }
        match keys.iter().all(|key| self.0.contains(&Slot::of(key).0)) {
            true => Ok(()),
            false => Err(OTHER_SLOT),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_is_the_same_before_and_after_a_split() {
        let declared = [Bytes::from("{a}1")];
        assert!(ScriptSlots::of(&declared, (0, SLOTS), false).is_none());
        // The slots of `a` and `d` are in the upper half, and that of `b` is in the lower half.
        let upper = (SLOTS / 2, SLOTS);
        for (shard, may_split) in [((0, SLOTS), true), (upper, true), (upper, false)] {
            let slots = ScriptSlots::of(&declared, shard, may_split).unwrap();
            for (line, expected) in [
                ("mget {a}1 {a}2", Ok(())),
                ("time", Ok(())),
                ("get b", Err(OTHER_SLOT)),
                ("mget {a}1 d", Err(OTHER_SLOT)),
                ("flushdb", Err(ALL_KEYS)),
                ("SCAN 0", Err(ALL_KEYS)),
            ] {
                let args = Vec::from_iter(line.split(' ').map(Bytes::from));
                assert_eq!(slots.check(&args), expected, "{line} on {shard:?}");
            }
        }
    }
}
