//! Splits a shard: its upper slots become a new group without copying, since the keys stay where they are in each store.
//!
//! The leader writes where, and who founds the new group. A replica that applies that narrows its slots, and founds its part of the
//! new group in the same batch. Whoever has more than an empty replica of that, or a stone, only lets the slots go.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::GroupAnswer;
use rkv_raft::{
    Base, Event, Fault, GroupId, Members, Position, Proposal, ReplicaId, RequestId, Sessions,
};
use rkv_ring::NodeName;
use rkv_storage::{Batch, Op};

use super::merge::Head;
use super::{Around, Replica, Which};
use crate::journal::After;
use crate::layers::Layer;
use crate::layout::{self, Row};
use crate::machine::running::Running;
use crate::reach::Reach;
use crate::request::Request;
use crate::shard::Shard;
use crate::state::{Applied, State, packed};
use crate::step::Step;

/// This store's part of a new group.
pub(crate) struct Birth {
    /// Which.
    pub(crate) group: GroupId,
    /// This store's replica of it; none: it founds nothing here.
    pub(crate) founder: Option<ReplicaId>,
    members: Members,
    state: State,
}

impl Replica {
    // ---- the leader --------------------------------------------------------------------------------------------------

    /// Whether this leader may change its shard now.
    pub(super) fn may_step(&self) -> bool {
        let ahead = self.ahead.as_ref();
        !self.has_ended && ahead.is_some_and(|ahead| !ahead.apart.is_busy())
    }

    /// Gives the slots from `at` on to a group, once it is known how many keys go. What cannot be now is tried again. `is_new`: the
    /// group begins with them; else it has others' in their place, and these are dropped.
    pub(crate) fn split(&mut self, at: u16, group: GroupId, is_new: bool, around: &mut Around<'_>) {
        // A single state has no parts.
        let is_settled = self.group.is_settled() && !self.state.is_in_memory();
        let Some(ahead) = self.ahead.as_ref().filter(|_| self.may_step()) else {
            return;
        };
        if !is_settled || !ahead.shard.can_split(at) || ahead.shard.has_founded(group) {
            return;
        }
        let Some(keys) = ahead.census.keys_from(at) else {
            return self.count();
        };
        if !self.has_carried_out_all(around) {
            return;
        }
        let voters = self.members().voters.clone();
        let founders = match around.fault {
            Fault::FoundersAtApply => Vec::new(),
            _ if !is_new => Vec::new(),
            _ => voters
                .into_iter()
                .map(|id| ReplicaId {
                    number: self.draw(),
                    ..id
                })
                .collect(),
        };
        let nodes = founders.iter().map(|id| id.site.node.clone()).collect();
        let step = Step::Split {
            at,
            group,
            founders,
            keys,
        };
        if self.append_step(&step, &Bytes::new(), around)
            && let Some(ahead) = &mut self.ahead
        {
            let time_ms = self.group.log_time_ms(around.now);
            ahead.shard.split_off(at, time_ms, group, nodes);
            ahead.above.layer.cut(at);
            ahead.above.keys -= keys;
            ahead.census.cut(at);
            ahead.sweep.cut(at);
            self.send_away(around);
        }
    }

    fn draw(&mut self) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005) + 1;
        let mixed = (self.seed ^ (self.seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)).max(1)
    }

    /// False: it cannot be appended now.
    pub(super) fn append_step(
        &mut self,
        step: &Step,
        entries: &Bytes,
        around: &mut Around<'_>,
    ) -> bool {
        let (id, body) = (None, step.encode(entries));
        let before = self.group.last();
        // Nobody waits for it.
        let request = RequestId(0);
        let proposal = Proposal::Command { id, body };
        self.take(around.now, Event::Propose { request, proposal });
        self.group.last() > before
    }

    /// Those who wait for keys that this group serves no more ask elsewhere.
    pub(super) fn send_away(&mut self, around: &mut Around<'_>) {
        let Some(ahead) = &mut self.ahead else {
            return;
        };
        let slots = match ahead.shard.sealed {
            Some(_) => 0..0,
            None => ahead.shard.slots(),
        };
        for request in ahead.waiting.outside(&slots) {
            if let Some(asked) = self.asked.remove(&request) {
                asked.ask_elsewhere(around);
            }
        }
    }

    // ---- all replicas ------------------------------------------------------------------------------------------------

    /// A committed entry changes the shard.
    pub(super) fn take_step(
        &mut self,
        step: Step,
        entries: Bytes,
        batch: &mut Batch,
        around: &mut Around<'_>,
    ) {
        tracing::info!(
            group = self.of.number,
            ?step,
            "the shard of a strong keyspace changes"
        );
        let applied = &self.state.applied;
        match step {
            Step::Split {
                at,
                group,
                founders,
                keys,
            } => self.split_off((at, group), founders, keys, around),
            Step::Seal { left, wish } => {
                self.state.shard.seal(left, wish, applied.index);
                self.sealed_at = around.now;
            }
            Step::Unseal { wish } => self.state.shard.unseal(wish, applied.time_ms),
            Step::Decline { wish } => self.state.shard.decide(wish, false),
            Step::Absorb {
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
                self.take_in(wish, right, &head, entries, batch, around);
            }
        }
        self.state.note_places(batch);
        if self.leads() {
            // Its followers hear at once that this is committed, and not with the next sign of life.
            let request = RequestId(0);
            self.take(around.now, Event::Read { request });
        }
    }

    fn split_off(
        &mut self,
        (at, group): (u16, GroupId),
        mut founders: Vec<ReplicaId>,
        keys: i64,
        around: &mut Around<'_>,
    ) {
        if around.fault == Fault::FoundersAtApply {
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
        let mut ground = (*state.ground).clone();
        let theirs = ground.split_off(at, around.plots.allot());
        state.ground = Arc::new(ground);
        let sessions = match around.fault {
            Fault::SessionNotSplit => Sessions::default(),
            _ => state.sessions.clone(),
        };
        let founder = founders.iter().find(|id| id.site == self.id.site);
        self.births.push(Birth {
            group,
            founder: founder.cloned(),
            members: Members::of(founders),
            state: State {
                store: state.store.clone(),
                ground: Arc::new(theirs),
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

    /// What splits have founded since the last time.
    pub(crate) fn births(&mut self) -> Vec<Birth> {
        std::mem::take(&mut self.births)
    }

    /// Writes this store's part of a new group, or lets its keys go.
    pub(crate) fn bear(&mut self, birth: Birth, around: &Around<'_>) {
        let Birth {
            group,
            founder,
            members,
            state,
        } = birth;
        let Some(id) = founder else {
            return self.abandon(state.ground.keys());
        };
        let base = Base {
            at: Position { term: 1, index: 1 },
            time_ms: state.applied.time_ms,
            members,
        };
        let plot = state.ground.notes;
        let mut batch = Batch::default();
        // Its vote stays: it may have been asked for one before it was founded.
        batch.put(
            layout::row(group, Row::Replica),
            packed(&Which { id, plot }),
        );
        batch.put(layout::row(group, Row::Base), packed(&base));
        if around.fault == Fault::VoteOverwritten {
            batch.ops.push(Op::Delete(layout::row(group, Row::Vote)));
        }
        state.write_all_notes(&mut batch);
        self.journal.write(batch.ops, true);
        self.journal.then(After::Born(group));
        self.journal.sync();
    }

    /// The slots that its commands may touch.
    pub(super) fn slots_ahead(&self) -> (u16, u16) {
        let ahead = self.ahead.as_ref().map(|ahead| &ahead.shard);
        let shard = ahead.unwrap_or(&self.state.shard);
        (shard.first, shard.end)
    }

    // ---- who asks the wrong group ------------------------------------------------------------------------------------

    /// What a client's coordinator is told whose keys this group does not serve, by a shard as it is for that request.
    pub(super) fn misses(
        shard: &Shard,
        request: Option<&Request>,
        part: Option<(u16, u16)>,
    ) -> Option<GroupAnswer> {
        match shard.sealed {
            Some(_) => Some(GroupAnswer::Busy),
            None => Replica::lacks(shard, request, part),
        }
    }

    /// The same, whether or not the group serves.
    pub(super) fn lacks(
        shard: &Shard,
        request: Option<&Request>,
        part: Option<(u16, u16)>,
    ) -> Option<GroupAnswer> {
        if shard.is_whole() && part.is_none() {
            return None;
        }
        let has = |slot: &u16| shard.slots().contains(slot);
        let is_here = match request.map(Request::reach) {
            None | Some(Reach::Anywhere) => true,
            Some(Reach::Slots(first, last)) => has(&first) && has(&last),
            // All keys of a part, as its coordinator knows it.
            Some(Reach::All) => part == Some((shard.first, shard.end)),
        };
        (!is_here).then(|| GroupAnswer::WrongShard {
            slots: (shard.first, shard.end),
            others: shard.gone.clone(),
        })
    }
}
