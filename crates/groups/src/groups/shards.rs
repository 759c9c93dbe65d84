//! Executes the splits and merges that the ring requests, and reports their results to it.
//!
//! Between the request and the report, only the groups' logs decide. Requests originate in
//! `policy`.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, RaftEnvelope, ShardMessage, SlotOwner};
use rkv_raft::{Fault, GroupId, ReplicaId};
use rkv_ring::NodeName;
use rkv_ring::keyspace::ShardChange;

use super::Groups;
use crate::event::{Effect, ListedGroup, ShardPlan, View};
use crate::placement::{number_of, same_keyspace};
use crate::replica::timeline::Timeline;
use crate::replica::{Opening, Replica, SealedState};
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
    /// Groups that are on disk and can be opened.
    pub(super) ready_children: Vec<(GroupId, Timeline)>,
    /// The successors of merged groups.
    heirs: BTreeMap<GroupId, SlotOwner>,
    /// For each pending merge: its start time, and the number of requests for the neighbour's
    /// state.
    pulls: BTreeMap<(u64, u32), (u64, usize)>,
    /// When each group last reported to the ring.
    told: BTreeMap<GroupId, u64>,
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
    pub(super) fn write_children(&mut self, now: u64, of: GroupId) {
        loop {
            let split_children = self
                .replicas
                .get_mut(&of)
                .map(|it| it.shard_changes.take_children());
            let split_children = split_children.filter(|split_children| !split_children.is_empty());
            let Some(split_children) = split_children else {
                return;
            };
            for mut child in split_children {
                let founder = child.founder.take();
                child.founder = founder.filter(|id| self.may_found(now, child.group, id));
                self.with(now, of, |replica, env| replica.write_child(child, env));
            }
            self.with(now, of, Replica::settle);
        }
    }

    /// Returns whether the new group can be created here, which requires that at most an empty
    /// replica of it exists. That replica is stopped, and its vote stays on disk.
    fn may_found(&mut self, now: u64, group: GroupId, id: &ReplicaId) -> bool {
        let tombstone = self.tombstones.get(&group);
        let has_left = tombstone.is_some_and(|it| it.is_over || it.left.contains(&id.number));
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
        let is_written = |of: &GroupId| self.replicas.get(of).is_none_or(Replica::is_written);
        let children = &mut self.shards.ready_children;
        let ready = Vec::from_iter(children.extract_if(.., |(of, _)| is_written(of)));
        let is_any = !ready.is_empty();
        for (of, timeline) in ready {
            if let Err(error) = self.open_one(of, timeline, now) {
                tracing::error!(group = of.number, %error, "failed to open a new shard");
            }
            let letters = self.shards.founded.remove(&of);
            for letter in letters.unwrap_or_default() {
                self.read_whole(now, letter);
            }
        }
        is_any
    }

    fn open_one(
        &mut self,
        of: GroupId,
        timeline: Timeline,
        now: u64,
    ) -> Result<(), rkv_storage::Error> {
        let found = opening::group(&self.store, of)?;
        let which = found
            .which
            .ok_or_else(|| corrupt("missing replica record of a new shard"))?;
        let opening = Opening {
            chunks: found.chunks,
            timeline,
            ..self.opening(of, which, found.saved)
        };
        let replica = Replica::open(self.store.clone(), opening, now)?;
        self.replicas.remove(&of);
        self.forget_log(of);
        self.is_due(of, None);
        self.add(replica, now);
        self.update_targets(now);
        Ok(())
    }

    // ---- requested changes ----------------------------------------------------------------------

    /// Advances all pending splits and merges.
    pub(super) fn step_shards(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let Some(view) = self.view.clone() else {
            return;
        };
        let listed = view.groups.iter();
        let listed: BTreeMap<GroupId, &ListedGroup> = listed.map(|it| (it.group, it)).collect();
        let wants = |it: &&ListedGroup| it.wish.is_some() || it.is_expected;
        let mut is_busy = listed.values().any(wants);
        let may_want = |(of, replica): &(&GroupId, &Replica)| {
            let listed = listed.get(of);
            // Fast path: nearly all groups match the ring.
            let is_as_listed =
                listed.is_some_and(|it| !wants(it) && replica.state().shard.end <= it.slots.1);
            replica.raft.has_data() && !(is_as_listed && replica.state().shard.sealed.is_none())
        };
        let held = self.replicas.iter().filter(may_want);
        for of in held.map(|(of, _)| *of).collect::<Vec<GroupId>>() {
            is_busy |= self.poll_merge_outcome(now, of, &view);
            let leads = self.replicas.get(&of).is_some_and(Replica::leads);
            if !leads {
                continue;
            }
            let change = match listed.get(&of) {
                Some(listed) if !listed.is_expected => self.step_shard(now, listed, &view),
                // The group is serving, but the ring does not list it yet.
                _ if view.retired.contains(&of.number) => None,
                _ => self.replicas.get(&of).map(|replica| ShardChange::IsSplit {
                    group: number_of(of),
                    at: replica.state().shard.first,
                }),
            };
            if let Some(change) = change {
                is_busy = true;
                self.report_to_ring(now, of, &view, change, effects);
            }
        }
        self.shards.step_at = is_busy.then_some(now + STEP_MS);
    }

    fn report_to_ring(
        &mut self,
        now: u64,
        of: GroupId,
        view: &View,
        change: ShardChange,
        effects: &mut Vec<Effect>,
    ) {
        let kin = view
            .groups
            .iter()
            .find(|listed| same_keyspace(listed.group, of));
        let told_at = self.shards.told.get(&of);
        if let Some(kin) = kin.filter(|_| told_at.is_none_or(|at| now >= at + REPORT_INTERVAL_MS)) {
            self.shards.told.insert(of, now);
            let keyspace = kin.keyspace.clone();
            effects.push(Effect::Shards { keyspace, change });
        }
    }

    /// Advances a leader's pending change. Returns the result to report to the ring, if any.
    fn step_shard(&mut self, now: u64, listed: &ListedGroup, view: &View) -> Option<ShardChange> {
        let of = listed.group;
        let shard = self.replicas.get(&of)?.state().shard.clone();
        let (left, end) = (number_of(of), shard.end);
        match listed.wish {
            Some((wish, ShardPlan::Split { at, into })) => {
                let is_over = !shard.has_founded(into) && !shard.slots().contains(&at);
                if is_over {
                    return Some(ShardChange::CalledOff { wish });
                }
                if shard.has_founded(into) {
                    // The new group should have reported this itself, but may have lost its
                    // majority.
                    let is_late = self.is_split_report_late(now, of);
                    let group = number_of(into);
                    return is_late.then_some(ShardChange::IsSplit { group, at });
                }
                self.with(now, of, |it, env| it.split(at, into, true, env));
                None
            }
            Some((wish, ShardPlan::Absorb { right })) => match shard.fates.get(&wish) {
                Some(true) => Some(ShardChange::IsMerged {
                    left,
                    right: number_of(right),
                }),
                Some(false) => Some(ShardChange::CalledOff { wish }),
                None => {
                    self.pull(now, (of, right, wish), view);
                    None
                }
            },
            Some((wish, ShardPlan::Yield { left })) => {
                if shard.sealed.is_none() && shard.declined != Some(wish) {
                    self.with_leader(now, of, |it, cx| it.seal(left.number, wish, cx));
                }
                None
            }
            // A recovered ring may have forgotten a merge, and a recovered group a split.
            None if end > listed.slots.1 => {
                let behind =
                    |it: &&ListedGroup| it.slots.0 == listed.slots.1 && same_keyspace(it.group, of);
                let next = view
                    .groups
                    .iter()
                    .filter(|it| !it.is_expected)
                    .find(behind)?;
                if shard.was.contains(&next.group.number) {
                    let right = number_of(next.group);
                    return Some(ShardChange::IsMerged { left, right });
                }
                let (at, into) = (listed.slots.1, next.group);
                self.with(now, of, |it, env| it.split(at, into, false, env));
                None
            }
            None => None,
        }
    }

    /// Requests a sealed neighbour's state, trying one node after another.
    fn pull(&mut self, now: u64, (left, right, wish): (GroupId, GroupId, u32), view: &View) {
        let pull = self.shards.pulls.entry((left.number, wish));
        let (since, tries) = pull.or_insert((now, 0));
        *tries += 1;
        let (since, tries) = (*since, *tries);
        if now >= since + PULL_MS {
            self.with_leader(now, left, |it, cx| it.decline(wish, cx));
            return;
        }
        let row = view.groups.iter().filter(|listed| listed.group == right);
        let mut nodes: Vec<&NodeName> = row.flat_map(|listed| &listed.row).collect();
        nodes.extend(view.others.keys().chain([&self.me.node]));
        let to = nodes[tries % nodes.len()].clone();
        let message = ShardMessage::Pull { right, left, wish };
        self.out
            .send(to, GroupMessage::Shard(message), Bytes::new());
    }

    /// Polls for the outcome of a sealed group's merge. Returns whether the group is sealed.
    fn poll_merge_outcome(&mut self, now: u64, of: GroupId, view: &View) -> bool {
        let fault = self.options.fault;
        let replica = self.replicas.get(&of);
        let sealed = replica
            .and_then(|it| Some((it.state().shard.sealed?, it.shard_changes.sealed_for(now))));
        let Some((seal, for_ms)) = sealed else {
            return false;
        };
        let is_wished = view.groups.iter().any(|listed| {
            let wish = listed.wish.map(|(wish, _)| wish);
            listed.group == of && wish == Some(seal.wish)
        });
        let gives_up = for_ms > GIVE_UP_MS || !is_wished;
        if fault == Fault::SealForgotten && for_ms > STEP_MS {
            self.with_leader(now, of, |it, cx| it.unseal(seal.wish, cx));
        }
        let message = GroupMessage::Shard(ShardMessage::Fate {
            right: of,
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
        let answer = match message {
            ShardMessage::Measure { of, by } => self.measured(now, of, by),
            ShardMessage::Measured {
                of,
                usage,
                has_rested,
                ..
            } => {
                self.policy.heard(now, of, usage, has_rested);
                None
            }
            ShardMessage::Pull { right, .. } => {
                let message = GroupMessage::Shard(message);
                self.with(now, right, |it, env| it.receive(from, message, body, env));
                return;
            }
            ShardMessage::Content { right, left, wish } => {
                if let Some(content) = SealedState::decode(body) {
                    self.with_leader(now, left, |it, cx| {
                        it.absorb(wish, right.number, content, cx)
                    });
                }
                None
            }
            ShardMessage::Fate {
                right,
                left,
                wish,
                gives_up,
            } => self.fate(now, right, (left, wish), gives_up),
            ShardMessage::FateIs { right, wish, heir } => {
                self.handle_merge_outcome(now, right, wish, heir);
                None
            }
        };
        if let Some((message, body)) = answer {
            self.out.send(from, GroupMessage::Shard(message), body);
        }
    }

    /// Returns the outcome of a sealed group's merge, if a local replica knows it.
    fn fate(
        &mut self,
        now: u64,
        right: GroupId,
        (left, wish): (u64, u32),
        gives_up: bool,
    ) -> Option<(ShardMessage, Bytes)> {
        let kin = self.replicas.iter();
        let kin = kin
            .filter(|(of, it)| same_keyspace(**of, right) && **of != right && it.raft.has_data());
        let mut decides = None;
        for (of, replica) in kin {
            let shard = &replica.state().shard;
            if let Some(is_absorbed) = shard.fates.get(&wish) {
                let heir = is_absorbed.then(|| SlotOwner {
                    slots: (shard.first, shard.end),
                    group: *of,
                    nodes: vec![self.me.node.clone()],
                });
                return Some((ShardMessage::FateIs { right, wish, heir }, Bytes::new()));
            }
            let is_left = of.number == left || shard.was.contains(&left);
            if replica.leads() && is_left {
                decides = Some(*of);
            }
        }
        if let Some(of) = decides.filter(|_| gives_up) {
            self.with_leader(now, of, |it, cx| it.decline(wish, cx));
        }
        None
    }

    fn handle_merge_outcome(&mut self, now: u64, of: GroupId, wish: u32, heir: Option<SlotOwner>) {
        let replica = self.replicas.get(&of).filter(|it| !it.raft.has_left());
        let seal = replica.and_then(|it| it.state().shard.sealed);
        if seal.is_none_or(|seal| seal.wish != wish) {
            return;
        }
        let Some(heir) = heir else {
            self.with_leader(now, of, |it, cx| it.unseal(wish, cx));
            return;
        };
        self.shards.heirs.insert(of, heir);
        self.tombstones.entry(of).or_default().is_over = true;
        self.with(now, of, Replica::leave);
    }
}
