//! Preserves the keys of a replica that has missed a split or a merge, in case it is the only
//! survivor. A replica whose group has a majority simply catches up.
//!
//! **A missed split.** The replica still has the keys of the new group, so its node announces them
//! as that group's [`UNSPLIT_GENERATION`], which keeps the group from starting empty. The recovered
//! parent repeats the split without members, and the new group recovers from the result.
//!
//! **A missed merge.** The recovered left group takes over the slots without their keys. The right
//! group's replica cannot be sealed without a leader, so it is exported instead of absorbed. This
//! requires that the ring still lists the merge, which it does for a keyspace's latest 64.
//!
//! **A merge that the ring has forgotten** in its own forced recovery. The right group must not
//! recover, because its writes would be discarded when the left group reports the merge again. A
//! node whose replica has logged the merge therefore announces the right group's
//! [`ABSORBED_GENERATION`].

use std::collections::BTreeMap;

use rkv_messages::groups::HostedReplica;
use rkv_raft::{GroupId, Position};

use super::Groups;
use crate::event::{ListedGroup, View};
use crate::placement::same_keyspace;
use crate::replica::Replica;
use crate::shard::entry::ShardEntry;
use crate::shard::{ABSORBED_GENERATION, Shard, UNSPLIT_GENERATION};

/// Returns the listed groups that start within `shard`, which belongs to `group_id`, and that it
/// has not absorbed.
pub(super) fn unsplit<'a>(
    group_id: GroupId,
    shard: &'a Shard,
    view: &'a View,
) -> impl Iterator<Item = &'a ListedGroup> {
    view.groups.iter().filter(move |it| {
        same_keyspace(it.group, group_id)
            && (shard.first + 1..shard.end).contains(&it.slots.0)
            && !shard.was.contains(&it.group.number)
    })
}

/// Returns whether a recovered group lacks slots that an earlier generation has absorbed. Slots
/// that it has split off to a group that still exists only show that the ring is behind.
pub(super) fn has_missed_merge(ring_group: &ListedGroup, shard: &Shard, view: &View) -> bool {
    let mut neighbours = shard.gone.iter().filter(|it| it.slots.0 == shard.end);
    ring_group.group.generation > 1
        && shard.end < ring_group.slots.1
        && neighbours.all(|it| view.retired.contains(&it.group.number))
}

/// Returns the listed groups whose slots a replica has absorbed, or will once it applies its log.
fn absorbed_by(replica: &Replica, view: &View) -> Vec<GroupId> {
    let state = replica.state();
    if state.shard.is_whole() && state.shard.was.is_empty() || !replica.raft.has_data() {
        return Vec::new();
    }
    let mut numbers = Vec::from_iter(state.shard.was.iter().copied());
    let mut slots = state.shard.slots();
    let unapplied = replica.raft.entries_after(state.applied.index);
    for entry in unapplied.filter_map(ShardEntry::of_log_entry) {
        if let ShardEntry::Absorb { right, shard, .. } = entry {
            numbers.push(right);
            slots.end = shard.end;
        }
    }
    if numbers.is_empty() {
        return Vec::new();
    }
    let absorbed = view.groups.iter().filter(|listed| {
        (slots.start + 1..slots.end).contains(&listed.slots.0)
            && numbers.contains(&listed.group.number)
    });
    absorbed.map(|listed| listed.group).collect()
}

/// Returns the entry of a hello for a special generation, which has no log.
fn announcement(group: GroupId, generation: u32) -> HostedReplica {
    HostedReplica {
        group: GroupId {
            generation,
            ..group
        },
        last: Position::default(),
        is_led: false,
        committed: None,
        term: 0,
    }
}

/// What becomes of the keys of an obsolete replica.
pub(super) enum Disposal {
    Delete,
    /// It is not yet known whether another replica has them.
    Wait,
    Export,
}

impl Groups {
    /// Returns what groups can be recovered from on this node: its replicas, and the keys of splits
    /// that they have missed. The result also names the groups that they have absorbed.
    pub(super) fn recovery_sources(&self) -> Vec<HostedReplica> {
        let mut sources = Vec::from_iter(self.hosted());
        let Some(view) = &self.view else {
            return sources;
        };
        let ends = BTreeMap::from_iter(view.groups.iter().map(|it| (it.group.number, it.slots.1)));
        let has_extra_slots = |(id, replica): &(&GroupId, &Replica)| {
            let end = replica.state().shard.end;
            replica.raft.has_data() && ends.get(&id.number).is_some_and(|ring_end| *ring_end < end)
        };
        let missed = (self.replicas.iter().filter(has_extra_slots))
            .flat_map(|(id, replica)| unsplit(*id, &replica.state().shard, view))
            .map(|it| it.group);
        let missed = missed.chain(self.shards.being_created());
        sources.extend(missed.map(|group| announcement(group, UNSPLIT_GENERATION)));
        let absorbed = (self.replicas.values()).flat_map(|replica| absorbed_by(replica, view));
        sources.extend(absorbed.map(|group| announcement(group, ABSORBED_GENERATION)));
        sources
    }

    /// Decides on a leaderless replica whose group has continued as `successor`. It may have the
    /// last copy of slots that the successor has split off.
    pub(super) fn disposal_after_recovery(
        &self,
        successor: &ListedGroup,
        shard: &Shard,
        view: &View,
    ) -> Disposal {
        let founder = successor.founder.as_ref().map(|(node, _)| node);
        let has_other_copy = |child: &ListedGroup| {
            let is_copy = |it: &HostedReplica| it.group.number == child.group.number;
            // Of the replicas that have missed the split, only the founder's will repeat it.
            self.hosted().any(|it| is_copy(&it))
                || self.hellos.iter().any(|(node, hello)| {
                    let mut copies = hello.holds.iter().filter(|it| is_copy(it));
                    copies.any(|it| it.last.index > 0 || founder == Some(node))
                })
        };
        let mut live = view.others.iter().filter(|(_, is_up)| **is_up);
        let is_informed =
            live.all(|(node, _)| self.hellos.get(node).is_some_and(|it| it.ring == view.ring));
        match unsplit(successor.group, shard, view).find(|it| !has_other_copy(it)) {
            None => Disposal::Delete,
            Some(child) if child.is_expected || !is_informed => Disposal::Wait,
            Some(_) => Disposal::Export,
        }
    }

    /// Decides on the replica of a group that the ring lists as absorbed.
    pub(super) fn disposal_after_merge(
        &self,
        group_id: GroupId,
        shard: &Shard,
        view: &View,
    ) -> Disposal {
        let Some(left) = view.groups.iter().find(|it| {
            let has_previous_slot = it.slots.0 < shard.first && shard.first <= it.slots.1;
            same_keyspace(it.group, group_id) && !it.is_expected && has_previous_slot
        }) else {
            return Disposal::Delete;
        };
        let local = (self.replicas.iter())
            .filter(|(id, it)| same_keyspace(**id, group_id) && it.raft.has_data())
            .filter(|(id, _)| !view.retired.contains(&id.number))
            .find(|(_, it)| it.state().shard.slots().contains(&left.slots.0));
        match local {
            _ if self.shards.is_founding() => Disposal::Wait,
            None => Disposal::Delete,
            Some((_, it)) if it.state().shard.was.contains(&group_id.number) => Disposal::Delete,
            Some((id, it)) if *id != left.group || it.raft.is_leaderless() => Disposal::Wait,
            Some((_, it)) if it.state().shard.end < left.slots.1 => Disposal::Wait,
            Some(_) if left.group.generation > 1 => Disposal::Export,
            Some(_) => Disposal::Delete,
        }
    }
}
