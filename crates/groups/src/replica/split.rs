//! Splits a shard: its upper slots become a new group. No keys are copied, since they stay in place
//! in each store.
//!
//! The leader logs the split point and the new group's initial members. A replica that applies the
//! entry narrows its slots and creates its replica of the new group in the same batch. A store that
//! already has a non-empty replica of that group, or a tombstone, only releases the slots.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{
    Event, Fault, GroupId, Members, Position, Proposal, ReplicaId, RequestId, Sessions,
    SnapshotMeta,
};
use rkv_ring::NodeName;
use rkv_storage::{Batch, Op};

use super::leader::LeaderState;
use super::merge::Head;
use super::{Replica, ReplicaContext};
use crate::machine::running::Running;
use crate::request::Request;
use crate::request::slots::SlotSpan;
use crate::shard::Shard;
use crate::shard::entry::ShardEntry;
use crate::state::{Applied, State};
use crate::store::layout::{self, Row};
use crate::store::opening::ReplicaRecord;
use crate::store::overlay::Layer;
use crate::store::to_msgpack;
use crate::store::write_queue::After;

/// This store's part of a group created by a split.
pub(crate) struct SplitChild {
    /// The new group.
    pub(crate) group: GroupId,
    /// This store's replica of it; `None` if none is created here.
    pub(crate) founder: Option<ReplicaId>,
    members: Members,
    state: State,
}

impl Replica {
    // ---- leader ---------------------------------------------------------------------------------

    /// Returns whether this leader may change its shard now.
    pub(super) fn may_step(&self) -> bool {
        let leader_state = self.leader_state.as_ref();
        !self.has_ended
            && !self.is_held()
            && leader_state.is_some_and(|leader_state| !leader_state.background.is_busy())
    }

    /// Proposes to move the slots from `at` onwards to `group`, once their key count is known. The
    /// caller retries until this succeeds. With `is_new`, the group starts with these keys.
    /// Otherwise it already has its own, and these are dropped.
    pub(crate) fn split(
        &mut self,
        at: u16,
        group: GroupId,
        is_new: bool,
        env: &mut ReplicaContext<'_>,
    ) {
        // A single-state machine cannot be split.
        let is_settled = self.group.is_settled() && !self.state.is_in_memory();
        let may_split = |it: &&LeaderState| self.may_step() && !it.is_importing;
        let Some(leader_state) = self.leader_state.as_ref().filter(may_split) else {
            return;
        };
        if !is_settled || !leader_state.shard.can_split(at) || leader_state.shard.has_founded(group)
        {
            return;
        }
        let Some(keys) = leader_state.stats.keys_from(at) else {
            return self.count();
        };
        if !self.prepare_split() || !self.drain_machine_commands(env) {
            return;
        }
        let voters = self.members().voters.clone();
        let founders = match env.fault {
            Fault::FoundersAtApply => Vec::new(),
            _ if !is_new => Vec::new(),
            _ => voters
                .into_iter()
                .map(|id| ReplicaId {
                    number: self.random_id(),
                    ..id
                })
                .collect(),
        };
        let nodes = founders.iter().map(|id| id.site.node.clone()).collect();
        let step = ShardEntry::Split {
            at,
            group,
            founders,
            keys,
        };
        if self.append_step(&step, &Bytes::new(), env)
            && let Some(leader_state) = &mut self.leader_state
        {
            let time_ms = self.group.log_time_ms(env.now);
            leader_state.shard.split_off(at, time_ms, group, nodes);
            leader_state.above.layer.cut(at);
            leader_state.above.keys -= keys;
            leader_state.stats.cut(at);
            leader_state.sweep.cut(at);
            leader_state.indexed_expiry.index.cut(at);
            self.redirect_blocked(env);
        }
    }

    fn random_id(&mut self) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005) + 1;
        let mixed = (self.seed ^ (self.seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)).max(1)
    }

    /// Proposes a shard entry. Returns `false` if it cannot be appended now.
    pub(super) fn append_step(
        &mut self,
        step: &ShardEntry,
        entries: &Bytes,
        env: &mut ReplicaContext<'_>,
    ) -> bool {
        let (id, body) = (None, step.encode(entries));
        let before = self.group.last();
        // No client waits for this proposal.
        let request = RequestId(0);
        let proposal = Proposal::Command { id, body };
        self.take(env.now, Event::Propose { request, proposal });
        self.group.last() > before
    }

    /// Redirects blocked requests whose keys this group no longer serves.
    pub(super) fn redirect_blocked(&mut self, env: &mut ReplicaContext<'_>) {
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        let slots = match leader_state.shard.sealed {
            Some(_) => 0..0,
            None => leader_state.shard.slots(),
        };
        for request in leader_state.waiting.outside(&slots) {
            if let Some(asked) = self.asked.remove(&request) {
                asked.redirect(env);
            }
        }
    }

    // ---- all replicas ---------------------------------------------------------------------------

    /// Applies a committed shard entry.
    pub(super) fn take_step(
        &mut self,
        step: ShardEntry,
        entries: Bytes,
        batch: &mut Batch,
        env: &mut ReplicaContext<'_>,
    ) {
        tracing::info!(
            group = self.of.number,
            ?step,
            "applying a shard change of a strong keyspace"
        );
        let applied = &self.state.applied;
        match step {
            ShardEntry::Split {
                at,
                group,
                founders,
                keys,
            } => self.split_off((at, group), founders, keys, env),
            ShardEntry::Seal { left, wish } => {
                self.state.shard.seal(left, wish, applied.index);
                self.sealed_at = env.now;
            }
            ShardEntry::Unseal { wish } => self.state.shard.unseal(wish, applied.time_ms),
            ShardEntry::Decline { wish } => self.state.shard.decide(wish, false),
            ShardEntry::Upgrade { indexed_to } => self.state.shard.upgrade(indexed_to),
            ShardEntry::Absorb {
                wish,
                right,
                shard,
                keys,
                last_id,
                machine,
            } => {
                let head = Head {
                    shard,
                    keys,
                    last_id,
                    time_ms: 0,
                    machine,
                };
                self.take_in(wish, right, &head, entries, batch, env);
            }
        }
        self.state.note_places(batch);
        if self.leads() {
            // Let the followers learn of the commit now, and not with the next heartbeat.
            let request = RequestId(0);
            self.take(env.now, Event::Read { request });
        }
    }

    fn split_off(
        &mut self,
        (at, group): (u16, GroupId),
        mut founders: Vec<ReplicaId>,
        keys: i64,
        env: &mut ReplicaContext<'_>,
    ) {
        if env.fault == Fault::FoundersAtApply {
            let voters = self.group.members().voters.iter();
            founders = voters
                .map(|id| ReplicaId {
                    number: id.site.store.0 ^ group.number,
                    site: id.site.clone(),
                })
                .collect();
        }
        let state = &mut self.state;
        if !state.shard.can_split(at) {
            return;
        }
        let nodes: Vec<NodeName> = founders.iter().map(|id| id.site.node.clone()).collect();
        let time_ms = state.applied.time_ms;
        let upper = state.shard.split_off(at, time_ms, group, nodes);
        state.applied.keys -= keys;
        state.fresh.cut(at);
        let mut prefix_map = (*state.prefix_map).clone();
        let theirs = prefix_map.split_off(at, env.prefixes.allocate());
        state.prefix_map = Arc::new(prefix_map);
        let sessions = match env.fault {
            Fault::SessionNotSplit => Sessions::default(),
            _ => state.sessions.clone(),
        };
        let founder = founders.iter().find(|id| id.site == self.id.site);
        self.split_children.push(SplitChild {
            group,
            founder: founder.cloned(),
            members: Members::of(founders),
            state: State {
                store: state.store.clone(),
                guard: state.guard.clone(),
                condition: state.condition,
                prefix_map: Arc::new(theirs),
                applied: Applied {
                    index: 1,
                    keys,
                    ..state.applied
                },
                shard: upper,
                sessions,
                fresh: Layer::default(),
                machines: state.machines.clone(),
                running: state.running.as_ref().and_then(Running::for_another),
                lacks: None,
            },
        });
    }

    /// Returns the groups that splits have created since the last call.
    pub(crate) fn split_children(&mut self) -> Vec<SplitChild> {
        std::mem::take(&mut self.split_children)
    }

    /// Writes this store's replica of a new group, or releases its keys.
    pub(crate) fn write_child(&mut self, child: SplitChild, env: &ReplicaContext<'_>) {
        let SplitChild {
            group,
            founder,
            members,
            state,
        } = child;
        let Some(id) = founder else {
            return self.abandon(state.prefix_map.keys());
        };
        let base = SnapshotMeta {
            at: Position { term: 1, index: 1 },
            time_ms: state.applied.time_ms,
            members,
        };
        let prefix = state.prefix_map.notes;
        let mut batch = Batch::default();
        // Keep the vote: the replica may have voted before the split was applied here.
        batch.put(
            layout::row(group, Row::Replica),
            to_msgpack(&ReplicaRecord { id, prefix }),
        );
        batch.put(layout::row(group, Row::Base), to_msgpack(&base));
        if env.fault == Fault::VoteOverwritten {
            batch.ops.push(Op::Delete(layout::row(group, Row::Vote)));
        }
        state.write_all_notes(&mut batch);
        self.write_queue.write(batch.ops, true);
        self.write_queue.then(After::ChildWritten(group));
        self.write_queue.sync();
    }

    /// Returns the slots that commands may touch.
    pub(super) fn appended_slots(&self) -> (u16, u16) {
        let leader_state = self
            .leader_state
            .as_ref()
            .map(|leader_state| &leader_state.shard);
        let shard = leader_state.unwrap_or(&self.state.shard);
        (shard.first, shard.end)
    }

    // ---- misrouted requests ---------------------------------------------------------------------

    /// Returns the reply to a request that `shard` cannot serve, because it is sealed or lacks the
    /// keys; `None` if it can.
    pub(super) fn misses(
        shard: &Shard,
        request: Option<&Request>,
        part: Option<(u16, u16)>,
    ) -> Option<GroupReply> {
        match shard.sealed {
            Some(_) => Some(GroupReply::Busy),
            None => Replica::lacks(shard, request, part),
        }
    }

    /// Returns a redirect if `shard` lacks the request's keys, whether or not it is sealed.
    pub(super) fn lacks(
        shard: &Shard,
        request: Option<&Request>,
        part: Option<(u16, u16)>,
    ) -> Option<GroupReply> {
        if shard.is_whole() && part.is_none() {
            return None;
        }
        let has = |slot: &u16| shard.slots().contains(slot);
        let is_here = match request.map(Request::reach) {
            None | Some(SlotSpan::Anywhere) => true,
            Some(SlotSpan::Slots(first, last)) => has(&first) && has(&last),
            // The shard must match the slots that the coordinator expects.
            Some(SlotSpan::All) => part == Some((shard.first, shard.end)),
        };
        (!is_here).then(|| GroupReply::WrongShard {
            slots: (shard.first, shard.end),
            others: shard.gone.clone(),
        })
    }
}
