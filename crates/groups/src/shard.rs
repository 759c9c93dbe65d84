//! The shard of a group as its log has it: the slots it serves, where others went, and its decisions about merges.
//!
//! The ring lists shards, the logs decide. So whoever asks the wrong group is told which one has the slots now, and of a merge the left
//! group alone decides: what it has decided goes with its state, also into a group that takes it in.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use rkv_messages::groups::Elsewhere;
use rkv_raft::GroupId;
use rkv_ring::NodeName;
use rkv_ring::slot::SLOTS;
use serde::{Deserialize, Serialize};

/// So many decisions are remembered. Who asks for an older one was away while the ring forgot it too.
const MOST_FATES: usize = 1_000;

/// A group's shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shard {
    /// Its first slot.
    pub(crate) first: u16,
    /// The first slot behind it.
    pub(crate) end: u16,
    /// The log's time when that changed last; 0: never.
    pub(crate) changed_ms: u64,
    /// Where slots are that it has had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) gone: Vec<Elsewhere>,
    /// It serves nothing until its left neighbour has taken it in, or declined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sealed: Option<Seal>,
    /// The last wish that its left neighbour has declined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) declined: Option<u32>,
    /// What came of wishes to merge, by their numbers: whether the right group was taken in.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) fates: BTreeMap<u32, bool>,
    /// The numbers of groups that it has taken in.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) was: BTreeSet<u64>,
}

/// Why a group serves nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seal {
    /// Who is to take it in.
    pub(crate) left: u64,
    /// The number of the wish.
    pub(crate) wish: u32,
    /// The entry that says so.
    pub(crate) index: u64,
}

/// All slots of a keyspace.
impl Default for Shard {
    fn default() -> Shard {
        Shard::of(0..SLOTS)
    }
}

impl Shard {
    pub(crate) fn of(slots: Range<u16>) -> Shard {
        Shard {
            first: slots.start,
            end: slots.end,
            changed_ms: 0,
            gone: Vec::new(),
            sealed: None,
            declined: None,
            fates: BTreeMap::new(),
            was: BTreeSet::new(),
        }
    }

    pub(crate) fn slots(&self) -> Range<u16> {
        self.first..self.end
    }

    /// Whether the keyspace has no other shard.
    pub(crate) fn is_whole(&self) -> bool {
        (self.first, self.end) == (0, SLOTS)
    }

    /// Whether a new group can begin at this slot.
    pub(crate) fn can_split(&self, at: u16) -> bool {
        self.sealed.is_none() && self.first < at && at < self.end
    }

    /// Whether it has given slots to this group once.
    pub(crate) fn has_founded(&self, group: GroupId) -> bool {
        let number = |group: GroupId| (group.cluster, group.number);
        let mut gone = self.gone.iter();
        gone.any(|gone| number(gone.group) == number(group))
    }

    /// Gives the slots from `at` on to another group; returns what that has.
    pub(crate) fn split_off(
        &mut self,
        at: u16,
        time_ms: u64,
        group: GroupId,
        nodes: Vec<NodeName>,
    ) -> Shard {
        let upper = Shard {
            changed_ms: time_ms,
            ..Shard::of(at..self.end)
        };
        self.gone.push(Elsewhere {
            slots: (at, self.end),
            group,
            nodes,
        });
        (self.end, self.changed_ms) = (at, time_ms);
        upper
    }

    /// Whether it may take in the shard that begins there, by this wish.
    pub(crate) fn can_absorb(&self, wish: u32, first: u16) -> bool {
        self.sealed.is_none() && !self.fates.contains_key(&wish) && self.end == first
    }

    /// Takes in the shard behind it, with all that this has decided.
    pub(crate) fn absorb(&mut self, wish: u32, time_ms: u64, right: u64, shard: &Shard) {
        (self.end, self.changed_ms) = (shard.end, time_ms);
        let is_behind = |gone: &&Elsewhere| gone.slots.0 >= shard.end;
        self.gone.retain(|gone| is_behind(&gone));
        self.gone
            .extend(shard.gone.iter().filter(is_behind).cloned());
        self.was.insert(right);
        self.was.extend(&shard.was);
        self.fates.extend(&shard.fates);
        self.decide(wish, true);
    }

    /// It serves nothing from this entry on.
    pub(crate) fn seal(&mut self, left: u64, wish: u32, index: u64) {
        self.sealed.get_or_insert(Seal { left, wish, index });
    }

    /// It serves again.
    pub(crate) fn unseal(&mut self, wish: u32, time_ms: u64) {
        if self.sealed.take_if(|seal| seal.wish == wish).is_some() {
            (self.changed_ms, self.declined) = (time_ms, Some(wish));
        }
    }

    /// What came of a wish, once for all.
    pub(crate) fn decide(&mut self, wish: u32, is_absorbed: bool) {
        self.fates.entry(wish).or_insert(is_absorbed);
        while self.fates.len() > MOST_FATES {
            self.fates.pop_first();
        }
        while self.was.len() > MOST_FATES {
            self.was.pop_first();
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let bytes = rmp_serde::to_vec_named(self);
        bytes.expect("a plain structure").into()
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::ClusterId;

    use super::*;

    fn group(number: u64) -> GroupId {
        GroupId {
            cluster: ClusterId(1),
            number,
            generation: 1,
        }
    }

    /// Lost without it: what was split off is looked for here after it came back, or a merge is decided twice.
    #[test]
    fn what_was_split_off_comes_back_once() {
        let mut left = Shard::default();
        let mut right = left.split_off(100, 7, group(1), Vec::new());
        assert_eq!((left.slots(), right.slots()), (0..100, 100..SLOTS));
        let third = right.split_off(200, 8, group(2), Vec::new());
        right.sealed = Some(Seal {
            left: 0,
            wish: 3,
            index: 9,
        });
        assert!(!right.can_split(150) && left.can_absorb(3, 100) && !left.can_absorb(3, 200));
        left.absorb(3, 9, 1, &right);
        assert_eq!((left.slots(), left.sealed), (0..200, None));
        assert_eq!(left.gone.len(), 1, "{:?}", left.gone);
        assert!(left.has_founded(group(2)) && third.gone.is_empty());
        assert!(!left.can_absorb(3, 200), "decided");
        left.decide(3, false);
        assert_eq!(left.fates, BTreeMap::from([(3, true)]));
    }
}
