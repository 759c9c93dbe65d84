//! Executes the splits and merges that the ring requests, and reports their results to it.
//!
//! Between the request and the report, only the groups' logs decide. Requests originate in
//! `policy`.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, RaftEnvelope, ShardMessage, SlotOwner};
use rkv_raft::{Fault, GroupId, PersistentState, ReplicaId};
use rkv_ring::NodeName;
use rkv_ring::keyspace::ShardChange;

use super::Groups;
use super::missed_resharding::{has_missed_merge, unsplit};
use crate::event::{Effect, ListedGroup, ShardPlan, View};
use crate::log_names::log_shard;
use crate::placement::{number_of, same_keyspace};
use crate::replica::timeline::Timeline;
use crate::replica::{Opening, Replica, SealedState, WrittenChild};
use crate::state::State;
use crate::store::{corrupt, opening};

/// Interval between steps of a pending split or merge.
const STEP_MS: u64 = 50;
/// Interval between repeated reports to the ring.
const REPORT_INTERVAL_MS: u64 = 500;
/// Time after which a sealed group asks to cancel the merge.
const GIVE_UP_MS: u64 = 1_500;
/// Time after which the left group declines a merge if it has not received the state.
const PULL_MS: u64 = 5_000;
/// Maximum number of Raft messages buffered for a group that is being created.
const MAX_BUFFERED_MESSAGES: usize = 256;

/// The unreplicated state of splits and merges.
#[derive(Default)]
pub(super) struct Shards {
    /// The time of the next step, if a change is pending.
    pub(super) step_at: Option<u64>,
    /// Groups that are being created, with their buffered messages.
    founded: BTreeMap<GroupId, Vec<RaftEnvelope>>,
    /// The records of those groups, in case the store cannot read them back.
    written: BTreeMap<GroupId, WrittenChild>,
    /// The successors of merged groups.
    heirs: BTreeMap<GroupId, SlotOwner>,
    /// For each pending merge: its start time, and the number of requests for the neighbour's
    /// state.
    pulls: BTreeMap<(u64, u32), (u64, usize)>,
    /// When each group last reported to the ring.
    reported_at: BTreeMap<GroupId, u64>,
}

impl Shards {
    /// Returns whether a group is being created here.
    pub(super) fn is_founded(&self, group: GroupId) -> bool {
        self.founded.contains_key(&group)
    }

    /// Returns whether any group is being created here.
    pub(super) fn is_founding(&self) -> bool {
        !self.founded.is_empty()
    }

    pub(super) fn being_created(&self) -> impl Iterator<Item = GroupId> {
        self.founded.keys().copied()
    }

    /// Buffers a message until its group has been created.
    pub(super) fn keep(&mut self, letter: RaftEnvelope) {
        if let Some(kept) = self.founded.get_mut(&letter.group)
            && kept.len() < MAX_BUFFERED_MESSAGES
        {
            kept.push(letter);
        }
    }

    /// Returns the group that took over the slots of a merged group.
    pub(super) fn heir(&self, group: GroupId) -> Option<&SlotOwner> {
        self.heirs.get(&group)
    }
}

impl Groups {
    // ---- new groups -----------------------------------------------------------------------------

    /// Writes the groups created by splits, in the batch that applies the split.
    pub(super) fn write_children(&mut self, now: u64, group_id: GroupId) {
        loop {
            let split_children = self
                .replicas
                .get_mut(&group_id)
                .map(|it| it.shard_changes.take_children());
            let split_children = split_children.filter(|split_children| !split_children.is_empty());
            let Some(split_children) = split_children else {
                return;
            };
            for mut child in split_children {
                let founder = child.founder.take();
                child.founder = founder.filter(|id| self.may_found(now, child.group, id));
                let child_id = child.group;
                let mut written = None;
                self.with(now, group_id, |replica, env| {
                    written = replica.write_child(child, env);
                });
                if let Some(written) = written {
                    self.shards.written.insert(child_id, written);
                }
            }
            self.with(now, group_id, Replica::settle);
        }
    }

    /// Returns whether the new group can be created here, which requires that at most an empty
    /// replica of it exists. That replica is stopped, and its vote stays on disk.
    fn may_found(&mut self, now: u64, group: GroupId, id: &ReplicaId) -> bool {
        let storage = self.storage.lock();
        let tombstone = storage.tombstones.get(&group);
        let has_left = tombstone.is_some_and(|it| it.is_over || it.left.contains(&id.number));
        drop(storage);
        if has_left || self.shards.is_founded(group) {
            return false;
        }
        if let Some(here) = self.replicas.get(&group) {
            if here.raft.has_data() || here.raft.has_left() || here.raft.id() != id {
                return false;
            }
            self.with(now, group, Replica::end_for_founder);
        }
        self.shards.founded.insert(group, Vec::new());
        true
    }

    /// Opens the new groups that have been written. Returns whether there were any.
    pub(super) fn open_children(&mut self, now: u64) -> bool {
        let is_written =
            |group_id: &GroupId| self.replicas.get(group_id).is_none_or(Replica::is_written);
        let mut storage = self.storage.lock();
        let children = &mut storage.ready_children;
        let ready = Vec::from_iter(children.extract_if(.., |(group_id, _)| is_written(group_id)));
        drop(storage);
        let is_any = !ready.is_empty();
        for (group_id, timeline) in ready {
            if let Err(error) = self.open_one(group_id, timeline, now) {
                log_shard!(error, group_id, %error, "failed to open a new shard");
                if self.loss_watch.give_up_on(&error) {
                    // An empty replica must not take its place, because it may have voted.
                    continue;
                }
            }
            let letters = self.shards.founded.remove(&group_id);
            for letter in letters.unwrap_or_default() {
                self.deliver(now, letter);
            }
        }
        is_any
    }

    /// Opens a new group, from memory if the store fails to read it. The group may need this
    /// replica for its majority, without which no member consents to the store's replacement.
    fn open_one(
        &mut self,
        group_id: GroupId,
        timeline: Timeline,
        now: u64,
    ) -> Result<(), rkv_storage::Error> {
        let written = self.shards.written.remove(&group_id);
        let (state, mut opening) = match (self.read_child(group_id), written) {
            (Err(error), Some(child)) => {
                log_shard!(
                    warn, group_id, %error,
                    "failed to read a new shard; opening it from memory"
                );
                // Only the empty replica that the split has stopped can have voted.
                let stopped = self.replicas.get(&group_id);
                let vote = stopped.map(|replica| replica.raft.persistent_state().vote);
                let saved = PersistentState {
                    vote: vote.unwrap_or_default(),
                    base: child.base,
                    ..PersistentState::default()
                };
                (child.state, self.opening(group_id, child.record, saved))
            }
            (result, _) => result?,
        };
        opening.timeline = timeline;
        let replica = Replica::with_state(state, opening, now)?;
        self.remove(group_id);
        self.add(replica, now);
        self.update_targets(now);
        Ok(())
    }

    fn read_child(&mut self, group_id: GroupId) -> Result<(State, Opening), rkv_storage::Error> {
        let stored = opening::group(&self.store, group_id)?;
        let record = stored
            .record
            .ok_or_else(|| corrupt("missing replica record of a new shard"))?;
        let state = State::open(self.store.clone(), record.prefix, self.machines.clone())?;
        let opening = Opening {
            chunks: stored.chunks,
            ..self.opening(group_id, record, stored.saved)
        };
        Ok((state, opening))
    }

    // ---- requested changes ----------------------------------------------------------------------

    /// Advances all pending splits and merges.
    pub(super) fn step_shards(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let Some(view) = self.view.clone() else {
            return;
        };
        let ring_groups = view.groups.iter();
        let ring_groups: BTreeMap<GroupId, &ListedGroup> =
            ring_groups.map(|it| (it.group, it)).collect();
        let wants = |it: &&ListedGroup| it.wish.is_some() || it.is_expected;
        let mut is_busy = ring_groups.values().any(wants);
        let may_want = |(group_id, replica): &(&GroupId, &Replica)| {
            let ring_group = ring_groups.get(group_id);
            // Fast path: nearly all groups match the ring.
            let is_as_listed =
                ring_group.is_some_and(|it| !wants(it) && replica.state().shard.end == it.slots.1);
            replica.raft.has_data() && !(is_as_listed && replica.state().shard.sealed.is_none())
        };
        let changing = self.replicas.iter().filter(may_want);
        for group_id in changing
            .map(|(group_id, _)| *group_id)
            .collect::<Vec<GroupId>>()
        {
            is_busy |= self.poll_merge_outcome(now, group_id, &view);
            let leads = self.replicas.get(&group_id).is_some_and(Replica::leads);
            if !leads {
                continue;
            }
            let change = match ring_groups.get(&group_id) {
                Some(ring_group) if !ring_group.is_expected => {
                    self.step_shard(now, ring_group, &view)
                }
                // The group is serving, but the ring does not list it yet.
                _ if view.retired.contains(&group_id.number) => None,
                _ => self
                    .replicas
                    .get(&group_id)
                    .map(|replica| ShardChange::IsSplit {
                        group: number_of(group_id),
                        at: replica.state().shard.first,
                    }),
            };
            if let Some(change) = change {
                is_busy = true;
                self.report_to_ring(now, group_id, &view, change, effects);
            }
        }
        self.shards.step_at = is_busy.then_some(now + STEP_MS);
    }

    fn report_to_ring(
        &mut self,
        now: u64,
        group_id: GroupId,
        view: &View,
        change: ShardChange,
        effects: &mut Vec<Effect>,
    ) {
        let kin = view
            .groups
            .iter()
            .find(|ring_group| same_keyspace(ring_group.group, group_id));
        let reported_at = self.shards.reported_at.get(&group_id);
        if let Some(kin) =
            kin.filter(|_| reported_at.is_none_or(|at| now >= at + REPORT_INTERVAL_MS))
        {
            self.shards.reported_at.insert(group_id, now);
            let keyspace = kin.keyspace.clone();
            effects.push(Effect::Shards { keyspace, change });
        }
    }

    /// Advances a leader's pending change. Returns the result to report to the ring, if any.
    fn step_shard(
        &mut self,
        now: u64,
        ring_group: &ListedGroup,
        view: &View,
    ) -> Option<ShardChange> {
        let group_id = ring_group.group;
        let shard = self.replicas.get(&group_id)?.state().shard.clone();
        let (left, end) = (number_of(group_id), shard.end);
        match ring_group.wish {
            Some((plan_id, ShardPlan::Split { at, into })) => {
                let is_over = !shard.has_founded(into) && !shard.slots().contains(&at);
                if is_over {
                    return Some(ShardChange::CalledOff { wish: plan_id });
                }
                if shard.has_founded(into) {
                    // The new group should have reported this itself, but may have lost its
                    // majority.
                    let is_late = self.is_split_report_late(now, group_id);
                    let group = number_of(into);
                    return is_late.then_some(ShardChange::IsSplit { group, at });
                }
                if self.voter_with_lost_store(group_id).is_none() {
                    self.with(now, group_id, |it, env| it.split(at, into, true, env));
                }
                None
            }
            Some((plan_id, ShardPlan::Absorb { right })) => match shard.fates.get(&plan_id) {
                Some(true) => Some(ShardChange::IsMerged {
                    left,
                    right: number_of(right),
                }),
                Some(false) => Some(ShardChange::CalledOff { wish: plan_id }),
                None => {
                    self.pull(now, (group_id, right, plan_id), view);
                    None
                }
            },
            Some((plan_id, ShardPlan::Yield { left })) => {
                if shard.sealed.is_none() && shard.declined != Some(plan_id) {
                    self.with_leader(now, group_id, |it, cx| it.seal(left.number, plan_id, cx));
                }
                None
            }
            // A recovered ring may have forgotten a merge, and a recovered group a split.
            None if end > ring_group.slots.1 => {
                let behind = |it: &&ListedGroup| {
                    it.slots.0 == ring_group.slots.1 && same_keyspace(it.group, group_id)
                };
                let next = view
                    .groups
                    .iter()
                    .filter(|it| !it.is_expected)
                    .find(behind)?;
                if shard.was.contains(&next.group.number) {
                    let right = number_of(next.group);
                    return Some(ShardChange::IsMerged { left, right });
                }
                // Starting with the last one leaves each group exactly its own slots.
                let missed = unsplit(group_id, &shard, view).filter(|it| !it.is_expected);
                let (at, into) = missed.map(|it| (it.slots.0, it.group)).max()?;
                self.with(now, group_id, |it, env| it.split(at, into, false, env));
                None
            }
            None if has_missed_merge(ring_group, &shard, view) => {
                let slots = end..ring_group.slots.1;
                self.loss_reporter
                    .report_emptied(ring_group, (slots.start, slots.end));
                self.with_leader(now, group_id, |it, cx| it.absorb_empty(slots, cx));
                None
            }
            None => None,
        }
    }

    /// Requests a sealed neighbour's state, trying one node after another.
    fn pull(&mut self, now: u64, (left, right, plan_id): (GroupId, GroupId, u32), view: &View) {
        let pull = self.shards.pulls.entry((left.number, plan_id));
        let (since, tries) = pull.or_insert((now, 0));
        *tries += 1;
        let (since, tries) = (*since, *tries);
        if now >= since + PULL_MS {
            self.with_leader(now, left, |it, cx| it.decline(plan_id, cx));
            return;
        }
        let row = view.groups.iter().filter(|it| it.group == right);
        let mut nodes: Vec<&NodeName> = row.flat_map(|it| &it.row).collect();
        nodes.extend(view.others.keys().chain([&self.me.node]));
        let to = nodes[tries % nodes.len()].clone();
        let message = ShardMessage::Pull {
            right,
            left,
            wish: plan_id,
        };
        self.out
            .send(to, GroupMessage::Shard(message), Bytes::new());
    }

    /// Polls for the outcome of a sealed group's merge. Returns whether the group is sealed.
    fn poll_merge_outcome(&mut self, now: u64, group_id: GroupId, view: &View) -> bool {
        let fault = self.options.fault;
        let replica = self.replicas.get(&group_id);
        let sealed = replica
            .and_then(|it| Some((it.state().shard.sealed?, it.shard_changes.sealed_for(now))));
        let Some((seal, for_ms)) = sealed else {
            return false;
        };
        let is_planned = view.groups.iter().any(|ring_group| {
            let plan_id = ring_group.wish.map(|(plan_id, _)| plan_id);
            ring_group.group == group_id && plan_id == Some(seal.wish)
        });
        // A follower can apply the seal before it receives the ring with the plan.
        let is_cancelled = !is_planned && replica.is_some_and(Replica::leads);
        let gives_up = for_ms > GIVE_UP_MS || is_cancelled;
        if fault.active() == Fault::SealForgotten && for_ms > STEP_MS {
            self.with_leader(now, group_id, |it, cx| it.unseal(seal.wish, cx));
        }
        let message = GroupMessage::Shard(ShardMessage::Fate {
            right: group_id,
            left: seal.left,
            wish: seal.wish,
            gives_up,
        });
        for node in view.others.keys().chain([&self.me.node]) {
            self.out.send(node.clone(), message.clone(), Bytes::new());
        }
        true
    }

    // ---- messages between groups ----------------------------------------------------------------

    pub(super) fn receive_shard_message(
        &mut self,
        now: u64,
        from: NodeName,
        message: ShardMessage,
        body: Bytes,
    ) {
        let reply = match message {
            ShardMessage::Measure { of: group_id, by } => self.measured(now, group_id, by),
            ShardMessage::Measured {
                of: group_id,
                usage,
                has_rested,
                ..
            } => {
                self.policy.heard(now, group_id, usage, has_rested);
                None
            }
            ShardMessage::Pull { right, .. } => {
                let message = GroupMessage::Shard(message);
                self.with(now, right, |it, env| it.receive(from, message, body, env));
                return;
            }
            ShardMessage::Content {
                right,
                left,
                wish: plan_id,
            } => {
                if let Some(content) = SealedState::decode(body) {
                    self.with_leader(now, left, |it, cx| {
                        it.absorb(plan_id, right.number, content, cx)
                    });
                }
                None
            }
            ShardMessage::Fate {
                right,
                left,
                wish: plan_id,
                gives_up,
            } => self.fate(now, right, (left, plan_id), gives_up),
            ShardMessage::FateIs {
                right,
                wish: plan_id,
                heir,
            } => {
                self.handle_merge_outcome(now, right, plan_id, heir);
                None
            }
        };
        if let Some((message, body)) = reply {
            self.out.send(from, GroupMessage::Shard(message), body);
        }
    }

    /// Returns the outcome of a sealed group's merge, if a local replica knows it.
    fn fate(
        &mut self,
        now: u64,
        right: GroupId,
        (left, plan_id): (u64, u32),
        gives_up: bool,
    ) -> Option<(ShardMessage, Bytes)> {
        let kin = self.replicas.iter();
        let kin = kin.filter(|(group_id, it)| {
            same_keyspace(**group_id, right) && **group_id != right && it.raft.has_data()
        });
        let mut decides = None;
        for (group_id, replica) in kin {
            let shard = &replica.state().shard;
            if let Some(is_absorbed) = shard.fates.get(&plan_id) {
                let heir = is_absorbed.then(|| SlotOwner {
                    slots: (shard.first, shard.end),
                    group: *group_id,
                    nodes: vec![self.me.node.clone()],
                });
                return Some((
                    ShardMessage::FateIs {
                        right,
                        wish: plan_id,
                        heir,
                    },
                    Bytes::new(),
                ));
            }
            let is_left = group_id.number == left || shard.was.contains(&left);
            if replica.leads() && is_left {
                decides = Some(*group_id);
            }
        }
        if let Some(group_id) = decides.filter(|_| gives_up) {
            self.with_leader(now, group_id, |it, cx| it.decline(plan_id, cx));
        }
        None
    }

    fn handle_merge_outcome(
        &mut self,
        now: u64,
        group_id: GroupId,
        plan_id: u32,
        heir: Option<SlotOwner>,
    ) {
        let replica = self
            .replicas
            .get(&group_id)
            .filter(|it| !it.raft.has_left());
        let seal = replica.and_then(|it| it.state().shard.sealed);
        if seal.is_none_or(|seal| seal.wish != plan_id) {
            return;
        }
        let Some(heir) = heir else {
            self.with_leader(now, group_id, |it, cx| it.unseal(plan_id, cx));
            return;
        };
        self.shards.heirs.insert(group_id, heir);
        self.storage
            .lock()
            .tombstones
            .entry(group_id)
            .or_default()
            .is_over = true;
        self.with(now, group_id, Replica::leave);
    }
}
