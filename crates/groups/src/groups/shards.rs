//! Carries out the splits and merges that the ring asks for, and reports their results to it.
//!
//! Between the wish and the report only the groups' logs decide. `policy` is who wishes.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::groups::{Elsewhere, GroupMessage, Letter, ShardMessage};
use rkv_raft::{Fault, GroupId, ReplicaId};
use rkv_ring::NodeName;
use rkv_ring::keyspace::ShardChange;

use super::Groups;
use crate::event::{Effect, Listed, View, Wished};
use crate::opening;
use crate::replica::{Replica, Taken};
use crate::state::damaged;

/// How often it is looked after what is wished.
const STEP_MS: u64 = 50;
/// How often the ring is told the same.
const TELL_MS: u64 = 500;
/// A sealed group wants to open again after this.
const GIVE_UP_MS: u64 = 1_500;
/// A sealed group hands out its state as often.
const HAND_OUT_MS: u64 = 300;
/// Who is to take a group in declines if that does not hand out its state for so long.
const PULL_MS: u64 = 5_000;
/// So many letters to a group that is being founded are kept.
const MOST_KEPT: usize = 256;

/// What is known of shards beside their groups' logs.
#[derive(Default)]
pub(super) struct Shards {
    /// When it is looked after them next, if anything is wished.
    pub(super) step_at: Option<u64>,
    /// Groups that are being founded, and letters for them.
    founded: BTreeMap<GroupId, Vec<Letter>>,
    /// Groups that are on disk and can be opened.
    pub(super) born: Vec<GroupId>,
    /// Who has the slots of groups that are over.
    heirs: BTreeMap<GroupId, Elsewhere>,
    /// Since when a neighbour is to be taken in, by the wish, and how often it was asked for its state.
    pulls: BTreeMap<(u64, u32), (u64, usize)>,
    /// When a sealed group handed out its state last.
    handed: BTreeMap<GroupId, u64>,
    /// When the ring was told something of a group last.
    told: BTreeMap<GroupId, u64>,
}

/// The number of a group within its keyspace.
pub(super) fn number_of(group: GroupId) -> u32 {
    (group.number & u64::from(u32::MAX)) as u32
}

fn are_kin(one: GroupId, other: GroupId) -> bool {
    one.cluster == other.cluster && one.number >> 32 == other.number >> 32
}

impl Shards {
    /// Whether a group is being founded here.
    pub(super) fn is_founded(&self, group: GroupId) -> bool {
        self.founded.contains_key(&group)
    }

    /// Keeps a letter until its group is founded.
    pub(super) fn keep(&mut self, letter: Letter) {
        if let Some(kept) = self.founded.get_mut(&letter.group)
            && kept.len() < MOST_KEPT
        {
            kept.push(letter);
        }
    }

    /// Who has the slots of a group that is over.
    pub(super) fn heir(&self, group: GroupId) -> Option<&Elsewhere> {
        self.heirs.get(&group)
    }
}

impl Groups {
    // ---- new groups --------------------------------------------------------------------------------------------------

    /// Writes what splits have founded, with what was applied.
    pub(super) fn bear_all(&mut self, now: u64, of: GroupId) {
        loop {
            let births = self.replicas.get_mut(&of).map(Replica::births);
            let births = births.filter(|births| !births.is_empty());
            let Some(births) = births else {
                return;
            };
            for mut birth in births {
                let founder = birth.founder.take();
                birth.founder = founder.filter(|id| self.may_found(now, birth.group, id));
                self.with(now, of, |replica, around| replica.bear(birth, around));
            }
            self.with(now, of, Replica::settle);
        }
    }

    /// Whether nothing of a new group is here yet but an empty replica, which then ends: what it has voted stays on disk.
    fn may_found(&mut self, now: u64, group: GroupId, id: &ReplicaId) -> bool {
        let stone = self.stones.get(&group);
        let has_left = stone.is_some_and(|it| it.is_over || it.left.contains(&id.number));
        if has_left || self.shards.is_founded(group) {
            return false;
        }
        if let Some(here) = self.replicas.get(&group) {
            if here.holds() || here.has_left() || here.id != *id {
                return false;
            }
            self.with(now, group, Replica::end_for_founder);
        }
        self.shards.founded.insert(group, Vec::new());
        true
    }

    /// Opens the groups that have been written. True: there were some.
    pub(super) fn open_born(&mut self, now: u64) -> bool {
        let has_landed = |of: &GroupId| self.replicas.get(of).is_none_or(Replica::has_landed);
        let ready = self.shards.born.iter().copied().filter(has_landed);
        let ready: Vec<GroupId> = ready.collect();
        self.shards.born.retain(|of| !ready.contains(of));
        for of in &ready {
            if let Err(error) = self.open_one(*of, now) {
                tracing::error!(group = of.number, %error, "a new shard cannot be opened");
            }
            let letters = self.shards.founded.remove(of);
            for letter in letters.unwrap_or_default() {
                self.read_whole(now, letter);
            }
        }
        !ready.is_empty()
    }

    fn open_one(&mut self, of: GroupId, now: u64) -> Result<(), rkv_storage::Error> {
        let found = opening::group(&self.store, of)?;
        let which = found
            .which
            .ok_or_else(|| damaged("a group without a replica"))?;
        let opening = self.opening(of, which, found.saved);
        let replica = Replica::open(self.store.clone(), opening, now)?;
        self.replicas.remove(&of);
        self.is_due(of, None);
        self.add(replica, now);
        self.aim(now);
        Ok(())
    }

    // ---- wishes ------------------------------------------------------------------------------------------------------

    /// Takes the next steps of all that is wished.
    pub(super) fn step_shards(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let Some(view) = self.view.clone() else {
            return;
        };
        let listed = view.groups.iter();
        let listed: BTreeMap<GroupId, &Listed> = listed.map(|it| (it.group, it)).collect();
        let wants = |it: &&Listed| it.wish.is_some() || it.is_expected;
        let mut is_busy = listed.values().any(wants);
        let may_want = |(of, replica): &(&GroupId, &Replica)| {
            let listed = listed.get(of);
            // So it is with nearly all of many groups.
            let is_as_listed =
                listed.is_some_and(|it| !wants(it) && replica.shard().end <= it.slots.1);
            replica.holds() && !(is_as_listed && replica.shard().sealed.is_none())
        };
        let held = self.replicas.iter().filter(may_want);
        for of in held.map(|(of, _)| *of).collect::<Vec<GroupId>>() {
            is_busy |= self.ask_for_fate(now, of, &view);
            let leads = self.replicas.get(&of).is_some_and(Replica::leads);
            if !leads {
                continue;
            }
            let change = match listed.get(&of) {
                Some(listed) if !listed.is_expected => self.step_shard(now, listed, &view),
                // It serves, and the ring lists it not yet.
                _ if view.retired.contains(&of.number) => None,
                _ => self.replicas.get(&of).map(|replica| ShardChange::IsSplit {
                    group: number_of(of),
                    at: replica.shard().first,
                }),
            };
            if let Some(change) = change {
                is_busy = true;
                self.tell_ring(now, of, &view, change, effects);
            }
        }
        self.shards.step_at = is_busy.then_some(now + STEP_MS);
    }

    fn tell_ring(
        &mut self,
        now: u64,
        of: GroupId,
        view: &View,
        change: ShardChange,
        effects: &mut Vec<Effect>,
    ) {
        let kin = view.groups.iter().find(|listed| are_kin(listed.group, of));
        let told_at = self.shards.told.get(&of);
        if let Some(kin) = kin.filter(|_| told_at.is_none_or(|at| now >= at + TELL_MS)) {
            self.shards.told.insert(of, now);
            let keyspace = kin.keyspace.clone();
            effects.push(Effect::Shards { keyspace, change });
        }
    }

    /// What a leader does about a wish, or tells the ring.
    fn step_shard(&mut self, now: u64, listed: &Listed, view: &View) -> Option<ShardChange> {
        let of = listed.group;
        let shard = self.replicas.get(&of)?.shard().clone();
        let (left, end) = (number_of(of), shard.end);
        match listed.wish {
            Some((wish, Wished::Split { at, into })) => {
                let is_over = !shard.has_founded(into) && !shard.slots().contains(&at);
                if is_over {
                    return Some(ShardChange::CalledOff { wish });
                }
                if shard.has_founded(into) {
                    // It should have said so itself, and may have lost its majority.
                    let is_late = self.has_rested(now, of);
                    let group = number_of(into);
                    return is_late.then_some(ShardChange::IsSplit { group, at });
                }
                self.with(now, of, |it, around| it.split(at, into, true, around));
                None
            }
            Some((wish, Wished::Absorb { right })) => match shard.fates.get(&wish) {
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
            Some((wish, Wished::Yield { left })) => {
                if shard.sealed.is_none() && shard.declined != Some(wish) {
                    self.with(now, of, |it, around| it.seal(left.number, wish, around));
                }
                None
            }
            // A ring that was recovered may have forgotten a merge; a group that was, a split.
            None if end > listed.slots.1 => {
                let behind = |it: &&Listed| it.slots.0 == listed.slots.1 && are_kin(it.group, of);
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
                self.with(now, of, |it, around| it.split(at, into, false, around));
                None
            }
            None => None,
        }
    }

    /// Asks a sealed neighbour for its state, one node after the other.
    fn pull(&mut self, now: u64, (left, right, wish): (GroupId, GroupId, u32), view: &View) {
        let pull = self.shards.pulls.entry((left.number, wish));
        let (since, tries) = pull.or_insert((now, 0));
        *tries += 1;
        let (since, tries) = (*since, *tries);
        if now >= since + PULL_MS {
            self.with(now, left, |it, around| it.decline(wish, around));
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

    /// A sealed group asks what became of it, until it knows.
    fn ask_for_fate(&mut self, now: u64, of: GroupId, view: &View) -> bool {
        let fault = self.options.fault;
        let replica = self.replicas.get(&of);
        let sealed = replica.and_then(|it| Some((it.shard().sealed?, it.sealed_for(now))));
        let Some((seal, for_ms)) = sealed else {
            return false;
        };
        let is_wished = view.groups.iter().any(|listed| {
            let wish = listed.wish.map(|(wish, _)| wish);
            listed.group == of && wish == Some(seal.wish)
        });
        let gives_up = for_ms > GIVE_UP_MS || !is_wished;
        if fault == Fault::SealForgotten && for_ms > STEP_MS {
            self.with(now, of, |it, around| it.unseal(seal.wish, around));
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

    // ---- what groups say to each other -------------------------------------------------------------------------------

    pub(super) fn hear_of_shards(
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
            ShardMessage::Pull { right, left, wish } => {
                let handed_at = self.shards.handed.get(&right);
                let is_due = handed_at.is_none_or(|at| now >= at + HAND_OUT_MS);
                let replica = self.replicas.get(&right).filter(|_| is_due);
                let content = replica.and_then(|it| it.hand_out(left.number, wish));
                content.map(|content| {
                    self.shards.handed.insert(right, now);
                    let message = ShardMessage::Content { right, left, wish };
                    (message, content.encode())
                })
            }
            ShardMessage::Content { right, left, wish } => {
                if let Some(content) = Taken::decode(body) {
                    self.with(now, left, |it, around| {
                        it.absorb(wish, right.number, content, around);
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
                self.learn_fate(now, right, wish, heir);
                None
            }
        };
        if let Some((message, body)) = answer {
            self.out.send(from, GroupMessage::Shard(message), body);
        }
    }

    /// What became of a sealed group, as far as a replica here knows.
    fn fate(
        &mut self,
        now: u64,
        right: GroupId,
        (left, wish): (u64, u32),
        gives_up: bool,
    ) -> Option<(ShardMessage, Bytes)> {
        let kin = self.replicas.iter();
        let kin = kin.filter(|(of, it)| are_kin(**of, right) && **of != right && it.holds());
        let mut decides = None;
        for (of, replica) in kin {
            let shard = replica.shard();
            if let Some(is_absorbed) = shard.fates.get(&wish) {
                let heir = is_absorbed.then(|| Elsewhere {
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
            self.with(now, of, |it, around| it.decline(wish, around));
        }
        None
    }

    fn learn_fate(&mut self, now: u64, of: GroupId, wish: u32, heir: Option<Elsewhere>) {
        let replica = self.replicas.get(&of).filter(|it| !it.has_left());
        let seal = replica.and_then(|it| it.shard().sealed);
        if seal.is_none_or(|seal| seal.wish != wish) {
            return;
        }
        let Some(heir) = heir else {
            self.with(now, of, |it, around| it.unseal(wish, around));
            return;
        };
        self.shards.heirs.insert(of, heir);
        self.stones.entry(of).or_default().is_over = true;
        self.with(now, of, Replica::leave);
    }
}
