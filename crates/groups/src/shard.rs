//! A group's replicated shard state: its slots, the owners of its former slots, its merge
//! decisions and its data format.
//!
//! The ring lists shards, but the logs decide. A group therefore redirects misrouted requests
//! itself. The left group alone decides a merge, and its decisions are part of its state, so they
//! survive when it is absorbed in turn.

pub(crate) mod entry;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use rkv_changes::mirror::protocol::MirrorState;
use rkv_messages::groups::SlotOwner;
use rkv_raft::{GroupId, LoggedClock};
use rkv_ring::NodeName;
use rkv_ring::slot::SLOTS;
use rkv_types::Format;
use serde::{Deserialize, Serialize};

use crate::changes::retention::Retention;

/// Maximum number of remembered merge decisions. The ring has forgotten older merges too.
const MAX_MERGE_DECISIONS: usize = 1_000;

/// The generation of a replica without members that has a group's keys from before the split that
/// created the group. It serves only as the source of a forced recovery.
pub(crate) const UNSPLIT_GENERATION: u32 = 0;

/// The generation under which a node announces that another of its replicas has absorbed a group.
/// It prevents that group's forced recovery.
pub(crate) const ABSORBED_GENERATION: u32 = u32::MAX;

/// A group's shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shard {
    /// Its first slot.
    pub(crate) first: u16,
    /// The exclusive end of its slots.
    pub(crate) end: u16,
    /// The log's time at the last split or merge; 0 if there was none.
    pub(crate) changed_ms: u64,
    /// The owners of its former slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) gone: Vec<SlotOwner>,
    /// Set while it waits for its left neighbour to absorb it or decline, and serves nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sealed: Option<Seal>,
    /// The last merge request that its left neighbour declined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) declined: Option<u32>,
    /// For each merge request, by number: whether the right group was absorbed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) fates: BTreeMap<u32, bool>,
    /// The numbers of the groups that it has absorbed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) was: BTreeSet<u64>,
    /// `None` in format 1. In format 2, the expiry index is complete for all slots below this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    indexed_to: Option<u16>,
    /// `None` if it has never kept a change log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retention: Option<Box<Retention>>,
    /// The relation of its log time, and thus of its stored expiry times, to Unix time.
    #[serde(default, skip_serializing_if = "LoggedClock::is_unix")]
    pub(crate) clock: LoggedClock,
    /// Whether it is a mirror or fenced, and the shift of its stored times.
    #[serde(default, skip_serializing_if = "MirrorState::is_unused")]
    pub(crate) mirror: MirrorState,
}

/// The pending merge for which a group is sealed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seal {
    /// The number of the absorbing group.
    pub(crate) left: u64,
    /// The number of the merge request.
    pub(crate) wish: u32,
    /// The log index of the seal.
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
            indexed_to: None,
            retention: None,
            clock: LoggedClock::default(),
            mirror: MirrorState::default(),
        }
    }

    pub(crate) fn slots(&self) -> Range<u16> {
        self.first..self.end
    }

    /// Returns the first slot and the exclusive end.
    pub(crate) fn bounds(&self) -> (u16, u16) {
        (self.first, self.end)
    }

    /// Returns the format in which the group writes.
    pub(crate) fn format(&self) -> Format {
        match self.indexed_to {
            Some(_) => Format::V2,
            None => Format::V1,
        }
    }

    /// Switches to format 2, and records that the expiry index is complete below `indexed_to`.
    pub(crate) fn upgrade(&mut self, indexed_to: u16) {
        self.indexed_to = self.indexed_to.max(Some(indexed_to));
    }

    /// Returns the first slot that may have TTLs without an index entry; `None` if there is none.
    pub(crate) fn first_unindexed(&self) -> Option<u16> {
        let first = self.indexed_to.unwrap_or(0).max(self.first);
        (first < self.end).then_some(first)
    }

    /// Returns whether the shard covers all slots.
    pub(crate) fn is_whole(&self) -> bool {
        (self.first, self.end) == (0, SLOTS)
    }

    /// Returns whether the shard can be split at this slot.
    pub(crate) fn can_split(&self, at: u16) -> bool {
        self.sealed.is_none() && self.first < at && at < self.end
    }

    /// Returns whether it has split slots off to this group.
    pub(crate) fn has_founded(&self, group: GroupId) -> bool {
        let number = |group: GroupId| (group.cluster, group.number);
        let mut gone = self.gone.iter();
        gone.any(|gone| number(gone.group) == number(group))
    }

    /// Returns a shard of other slots with the same format, clock and mirror state.
    pub(crate) fn sibling(&self, slots: Range<u16>) -> Shard {
        Shard {
            indexed_to: self.indexed_to,
            clock: self.clock,
            mirror: self.mirror,
            ..Shard::of(slots)
        }
    }

    /// Moves the slots from `at` onwards to another group, and returns that group's shard.
    pub(crate) fn split_off(
        &mut self,
        at: u16,
        time_ms: u64,
        group: GroupId,
        nodes: Vec<NodeName>,
    ) -> Shard {
        let upper = Shard {
            changed_ms: time_ms,
            ..self.sibling(at..self.end)
        };
        self.gone.push(SlotOwner {
            slots: (at, self.end),
            group,
            nodes,
        });
        (self.end, self.changed_ms) = (at, time_ms);
        upper
    }

    /// Returns whether this merge request may absorb the shard that starts at `first`.
    pub(crate) fn can_absorb(&self, plan_id: u32, first: u16) -> bool {
        self.sealed.is_none() && !self.fates.contains_key(&plan_id) && self.end == first
    }

    /// Absorbs the right neighbour, including its merge decisions.
    pub(crate) fn absorb(&mut self, plan_id: u32, time_ms: u64, right: u64, shard: &Shard) {
        if self.format().max(shard.format()) == Format::V2 {
            let unindexed = self.first_unindexed().or(shard.first_unindexed());
            self.indexed_to = Some(unindexed.unwrap_or(shard.end));
        }
        (self.end, self.changed_ms) = (shard.end, time_ms);
        let is_behind = |gone: &&SlotOwner| gone.slots.0 >= shard.end;
        self.gone.retain(|gone| is_behind(&gone));
        self.gone
            .extend(shard.gone.iter().filter(is_behind).cloned());
        self.mirror.absorb(&shard.mirror);
        self.was.insert(right);
        self.was.extend(&shard.was);
        self.fates.extend(&shard.fates);
        self.decide(plan_id, true);
    }

    /// Stops serving from this entry onwards.
    pub(crate) fn seal(&mut self, left: u64, plan_id: u32, index: u64) {
        self.sealed.get_or_insert(Seal {
            left,
            wish: plan_id,
            index,
        });
    }

    /// Resumes serving.
    pub(crate) fn unseal(&mut self, plan_id: u32, time_ms: u64) {
        if self.sealed.take_if(|seal| seal.wish == plan_id).is_some() {
            (self.changed_ms, self.declined) = (time_ms, Some(plan_id));
        }
    }

    /// Records the outcome of a merge request. The first decision is final.
    pub(crate) fn decide(&mut self, plan_id: u32, is_absorbed: bool) {
        self.fates.entry(plan_id).or_insert(is_absorbed);
        while self.fates.len() > MAX_MERGE_DECISIONS {
            self.fates.pop_first();
        }
        while self.was.len() > MAX_MERGE_DECISIONS {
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

    #[test]
    fn format_and_index_progress_survive_splits_and_merges() {
        let mut left = Shard::default();
        let released = left.split_off(300, 1, group(1), Vec::new());
        left.upgrade(150);
        let mut right = left.split_off(100, 2, group(2), Vec::new());
        assert_eq!((left.format(), left.first_unindexed()), (Format::V2, None));
        assert_eq!(right.first_unindexed(), Some(150));
        right.upgrade(SLOTS);
        right.upgrade(0);
        left.absorb(1, 3, 2, &right);
        assert_eq!(left.first_unindexed(), None);
        left.absorb(2, 4, 1, &released);
        assert_eq!(
            (left.format(), left.first_unindexed()),
            (Format::V2, Some(300))
        );

        let mut released = Shard::of(0..100);
        released.absorb(1, 3, 2, &right);
        assert_eq!(
            (released.format(), released.first_unindexed()),
            (Format::V2, Some(0))
        );
    }

    #[test]
    fn merge_restores_split_slots_and_is_decided_once() {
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
