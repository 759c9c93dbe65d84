//! Proposes the entries that change a shard: splits, merges and the switch to data format 2.
//! `shard_changes` describes splits and merges, and applies them.
//!
//! The ring only permits format 2; the log decides. A leader whose ring has format 2 logs an
//! upgrade entry, and evaluates in format 2 from that entry on. A later leader therefore either has
//! the entry or has none of the writes that followed it, however old its own ring is.

use std::ops::Range;

use bytes::Bytes;
use rkv_messages::items::ItemsWriter;
use rkv_raft::{Fault, GroupId, ReplicaId};
use rkv_ring::slot::SLOTS;

use super::Leader;
use crate::replica::raft_node::RaftNode;
use crate::replica::request_context::RequestContext;
use crate::replica::shard_changes::merge::{Head, SealedState};
use crate::replica::timeline::MAX_SKEW_MS;
use crate::shard::entry::ShardEntry;

/// Proposes a shard entry that carries no keys, and returns its index.
fn append(entry: &ShardEntry, cx: &mut RequestContext<'_, '_>) -> Option<u64> {
    cx.raft
        .propose_internal(cx.env.now, entry.encode(&Bytes::new()))
}

/// Returns a replica number derived from `seed`.
fn replica_number(seed: u64) -> u64 {
    let mixed = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)).max(1)
}

impl Leader {
    fn may_change_shard(&self, raft: &RaftNode) -> bool {
        !raft.has_ended() && self.may_append()
    }

    /// Redirects blocked requests whose keys this group no longer serves.
    fn redirect_blocked(&mut self, cx: &mut RequestContext<'_, '_>) {
        let slots = match self.tail.shard.sealed {
            Some(_) => 0..0,
            None => self.tail.shard.slots(),
        };
        self.blocked.redirect_outside(&slots, cx.pending, cx.env);
    }

    // ---- splits ---------------------------------------------------------------------------------

    /// Returns whether the slots from `at` onwards may move to `group`.
    pub(crate) fn may_split(&self, at: u16, group: GroupId, cx: &RequestContext<'_, '_>) -> bool {
        // A single-state machine cannot be split.
        let is_settled = cx.raft.is_settled() && !cx.state.is_in_memory();
        let is_valid = self.tail.shard.can_split(at) && !self.tail.shard.has_founded(group);
        let is_allowed = !self.tail.is_importing && self.tail.shard.mirror.allows_split();
        is_settled && is_valid && self.may_change_shard(cx.raft) && is_allowed
    }

    /// Proposes to move the slots from `at` onwards, which have `keys` keys, to `group`. With
    /// `is_new`, the group starts with these keys. Otherwise it uses them only if it is lost.
    pub(crate) fn split(
        &mut self,
        at: u16,
        group: GroupId,
        is_new: bool,
        keys: i64,
        cx: &mut RequestContext<'_, '_>,
    ) {
        if !self.reclaimer.prepare_split(&self.tail, cx.state)
            || !self.admission.drain_machine_commands(&self.tail, cx)
        {
            return;
        }
        let mut founders = Vec::new();
        if is_new && cx.env.fault.active() != Fault::FoundersAtApply {
            founders.extend(cx.raft.members().voters.iter().map(|id| ReplicaId {
                number: replica_number(cx.evaluator.next_seed()),
                site: id.site.clone(),
            }));
        }
        let nodes = founders.iter().map(|id| id.site.node.clone()).collect();
        let entry = ShardEntry::Split {
            at,
            group,
            founders,
            keys,
        };
        if append(&entry, cx).is_some() {
            self.tail
                .shard
                .split_off(at, cx.log_time_ms(), group, nodes);
            self.tail.unapplied.layer.cut(at);
            self.tail.unapplied.keys -= keys;
            self.stats.cut(at);
            self.reclaimer.sweep.cut(at);
            self.reclaimer.expiry.index.cut(at);
            self.redirect_blocked(cx);
        }
    }

    // ---- merges ---------------------------------------------------------------------------------

    /// Proposes to stop serving until the left neighbour has decided.
    pub(crate) fn seal(&mut self, left: u64, plan_id: u32, cx: &mut RequestContext<'_, '_>) {
        if self.may_change_shard(cx.raft)
            && self.tail.shard.sealed.is_none()
            && (self.tail.owns_data() || self.tail.shard.mirror.requires_merge())
            && let Some(index) = append(
                &ShardEntry::Seal {
                    left,
                    wish: plan_id,
                },
                cx,
            )
        {
            self.tail.shard.seal(left, plan_id, index);
            self.redirect_blocked(cx);
        }
    }

    /// Proposes to serve again, after the left neighbour has declined.
    pub(crate) fn unseal(&mut self, plan_id: u32, cx: &mut RequestContext<'_, '_>) {
        let seal = self.tail.shard.sealed;
        if self.may_change_shard(cx.raft)
            && seal.is_some_and(|seal| seal.wish == plan_id)
            && append(&ShardEntry::Unseal { wish: plan_id }, cx).is_some()
        {
            self.tail.shard.unseal(plan_id, cx.log_time_ms());
        }
    }

    /// Proposes to decline a merge. The decision is final.
    pub(crate) fn decline(&mut self, plan_id: u32, cx: &mut RequestContext<'_, '_>) {
        let is_open =
            self.tail.shard.sealed.is_none() && !self.tail.shard.fates.contains_key(&plan_id);
        if self.may_change_shard(cx.raft)
            && is_open
            && append(&ShardEntry::Decline { wish: plan_id }, cx).is_some()
        {
            self.tail.shard.decide(plan_id, false);
        }
    }

    /// Proposes to absorb the right neighbour, if it is still adjacent.
    pub(crate) fn absorb(
        &mut self,
        plan_id: u32,
        right: u64,
        sealed: SealedState,
        cx: &mut RequestContext<'_, '_>,
    ) {
        if !self.may_change_shard(cx.raft) {
            return;
        }
        let head = &sealed.head;
        let (left_mirror, right_mirror) = (self.tail.shard.mirror, head.shard.mirror);
        if !left_mirror.allows_merge_with(&right_mirror) {
            return self.decline(plan_id, cx);
        }
        let is_behind = cx.log_time_ms() < head.time_ms
            || left_mirror.data_ms(cx.log_time_ms()) < right_mirror.data_ms(head.time_ms);
        // Stored expiry times of one timeline would be wrong in another.
        let is_other_timeline = head.shard.clock.is_detached
            || left_mirror.shift_ms.abs_diff(right_mirror.shift_ms) > MAX_SKEW_MS
            || cx.clock_offset().0.abs_diff(head.shard.clock.offset_ms) > MAX_SKEW_MS;
        if self.tail.shard.fates.contains_key(&plan_id) || is_behind && !is_other_timeline {
            // Time must not go back for its keys. The clock soon catches up, and the state is
            // resent.
            return;
        } else if is_other_timeline || !self.tail.shard.can_absorb(plan_id, head.shard.first) {
            return self.decline(plan_id, cx);
        }
        self.propose_absorb(plan_id, right, &sealed, cx);
    }

    fn propose_absorb(
        &mut self,
        plan_id: u32,
        right: u64,
        sealed: &SealedState,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let head = &sealed.head;
        let Some((mut outcome, ..)) = sealed.contents() else {
            return;
        };
        outcome.last_id = outcome.last_id.max(self.tail.unapplied.last_id);
        let entry = ShardEntry::Absorb {
            wish: plan_id,
            right,
            shard: Box::new(head.shard.clone()),
            keys: head.keys,
            last_id: head.last_id,
            machine: head.machine.clone(),
            changes: head.changes.clone(),
        };
        if let Some(index) = cx
            .raft
            .propose_internal(cx.env.now, entry.encode(&sealed.entries))
        {
            self.tail
                .shard
                .absorb(plan_id, cx.log_time_ms(), right, &head.shard);
            self.tail.has_machine |= head.machine.is_some();
            // Watched keys may have changed in the absorbed shard.
            self.changed.empty(index);
            self.blocks.clear();
            self.reclaimer.eviction.record(&outcome, None);
            self.tail.unapplied.add(index, outcome);
            self.stats.reset();
            self.reclaimer.expiry.index.reload();
        }
    }

    /// Proposes to take over the adjacent `slots`, whose group no longer exists, without any keys.
    pub(crate) fn absorb_empty(&mut self, slots: Range<u16>, cx: &mut RequestContext<'_, '_>) {
        // The ring numbers its requests upwards.
        let unused_id = (0..=u32::MAX).rfind(|id| !self.tail.shard.fates.contains_key(id));
        let Some(plan_id) = unused_id.filter(|id| self.tail.shard.can_absorb(*id, slots.start))
        else {
            return;
        };
        let head = Head {
            shard: self.tail.shard.sibling(slots),
            keys: 0,
            last_id: 0,
            time_ms: 0,
            machine: None,
            changes: None,
        };
        if self.may_change_shard(cx.raft) {
            let entries = ItemsWriter::new().finish();
            // Naming the absorbed group would allow its replicas to be deleted without an export.
            let right = cx.raft.group_id().number;
            self.propose_absorb(plan_id, right, &SealedState { head, entries }, cx);
        }
    }

    // ---- data format ----------------------------------------------------------------------------

    /// Logs the upgrade if the ring is ahead of the group.
    pub(crate) fn follow_format(&mut self, cx: &mut RequestContext<'_, '_>) {
        if cx.env.view.map(|it| it.format).unwrap_or_default() > self.tail.format() {
            let has_no_ttls = self.tail.keys() == 0 || self.tail.has_machine;
            self.log_upgrade(if has_no_ttls { SLOTS } else { 0 }, cx);
        }
    }

    /// Logs that the group uses format 2 and that its expiry index is complete below `indexed_to`,
    /// unless the leader cannot append now.
    pub(super) fn log_upgrade(&mut self, indexed_to: u16, cx: &mut RequestContext<'_, '_>) {
        if self.may_write() && append(&ShardEntry::Upgrade { indexed_to }, cx).is_some() {
            self.tail.shard.upgrade(indexed_to);
        }
    }
}
