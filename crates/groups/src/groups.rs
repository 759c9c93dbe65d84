//! All groups of one node: dispatches events to its replicas and collects their effects.
//!
//! `wanted` what the ring wants of them · `balance` who leads · `stores` which store each node has · `outcasts` nodes that were removed ·
//! `outlived` replicas of outdated generations · `shards` splits and merges, `policy` when · `anew` groups that lost a majority for good ·
//! `relay` detours around cut links · `space` full stores · `told` what people are told · `versions` what the members' machines understand.

mod anew;
mod balance;
mod outcasts;
mod outlived;
mod policy;
mod relay;
mod shards;
mod space;
mod stores;
mod told;
mod versions;
mod wanted;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::{GroupAnswer, GroupMessage, Hello, Letter};
use rkv_raft::{
    Delivery, Event as Happens, GroupId, Message, Options, ReplicaId, Saved, Site, Stone, StoreId,
};
use rkv_ring::NodeName;
use rkv_storage::{Error, Scan, Store};
use rkv_types::{EventClasses, Limits};

pub use policy::MERGE_BYTES;
pub use told::{Leaderless, Leaders};

use crate::aside::Keep;
use crate::company::Asking;
use crate::coordinator::Coordinator;
use crate::event::{Effect, Event, View, Writer};
use crate::layout;
use crate::machine::Machines;
use crate::opening;
use crate::outbox::Outbox;
use crate::plots::Plots;
use crate::replica::{Around, Glance, Opening, Replica, Which};
use crate::state::places;
use balance::Balance;
use outcasts::Outcasts;
use outlived::Keeping;
use policy::Policies;
use relay::Relays;
use shards::Shards;

/// How often it is looked whether something was forgotten: a message that was lost, a state that is not synced.
const LOOK_MS: u64 = 1_000;
/// The same while nothing happens.
const LOOK_AT_REST_MS: u64 = 4_000;
/// A replica at rest is looked at once in so many seconds.
const SELDOM: u64 = 16;

/// Who this node is.
#[derive(Debug, Clone)]
pub struct Identity {
    /// Its name.
    pub node: NodeName,
    /// Names this life of its data folder, and no other.
    pub life: NodeName,
    /// Rises with each start of that life.
    pub boot: u64,
    /// From the system's randomness.
    pub seed: u64,
    /// Whether its store may lack what it once acknowledged.
    pub may_lack: bool,
}

/// How many replicas lie on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Figures {
    /// All of them.
    pub replicas: usize,
    /// Those that vote, with no change of voters under way.
    pub voters: usize,
    /// Those that lead.
    pub leaders: usize,
}

/// The groups of one node.
pub struct Groups {
    me: Site,
    store: Arc<dyn Store>,
    replicas: BTreeMap<GroupId, Replica>,
    stones: BTreeMap<GroupId, Stone>,
    plots: Plots,
    coordinator: Coordinator,
    view: Option<Arc<View>>,
    /// What others say that they have.
    hellos: BTreeMap<NodeName, Hello>,
    outcasts: Outcasts,
    shards: Shards,
    policy: Policies,
    balance: Balance,
    relays: Relays,
    /// Whether the store rejects new data.
    is_full: bool,
    /// The groups that others know to be held here.
    told: Vec<GroupId>,
    /// When it was looked last whether something was forgotten.
    looked_at: u64,
    /// Something has happened since.
    has_news: bool,
    /// This node is about to stop, and its store goes with it.
    leaves: bool,
    /// Groups that seem to be lost, and who has said since then what it has.
    suspected: BTreeMap<GroupId, BTreeSet<NodeName>>,
    /// See [`Event::AcceptLoss`].
    accepted: BTreeSet<GroupId>,
    /// See [`Groups::keeps_asides`].
    keep: Option<Keep>,
    /// What is on its way there.
    asides: BTreeMap<GroupId, Keeping>,
    /// Replicas whose group goes on as another generation, which takes over what they have.
    successions: BTreeMap<GroupId, GroupId>,
    /// When each replica is to be settled.
    dues: BTreeSet<(u64, GroupId)>,
    due_of: BTreeMap<GroupId, u64>,
    /// Replicas that something happened to.
    touched: BTreeSet<GroupId>,
    is_clock_trusted: bool,
    /// What the wall clock showed when it was trusted last, and when that was.
    wall: Option<(u64, u64)>,
    looks_at: u64,
    lives: u64,
    seed: u64,
    options: Options,
    limits: Limits,
    classes: EventClasses,
    machines: Machines,
    out: Outbox,
}

impl Groups {
    /// Opens what the store holds, in a program without machines.
    pub fn open(
        identity: &Identity,
        store: Arc<dyn Store>,
        options: Options,
        limits: Limits,
        now: u64,
    ) -> Result<Groups, Error> {
        let machines = Machines::default();
        Groups::open_with(machines, identity, store, options, limits, now)
    }

    /// Opens what the store holds. These machines run here.
    pub fn open_with(
        machines: Machines,
        identity: &Identity,
        store: Arc<dyn Store>,
        options: Options,
        limits: Limits,
        now: u64,
    ) -> Result<Groups, Error> {
        let id = opening::identity(&store, identity.may_lack, identity.seed)?;
        let found = opening::groups(&store)?;
        let mut used = Vec::new();
        for which in found.values().filter_map(|found| found.which.as_ref()) {
            let (ground, _) = places(&store, which.plot)?;
            used.extend(ground.parts().map(|(_, plot)| plot).chain([which.plot]));
        }
        let plots = Plots::open(store.clone(), used.into_iter())?;
        let mut groups = Groups {
            me: Site {
                node: identity.node.clone(),
                store: id,
            },
            coordinator: Coordinator::new(identity, options.fault),
            store,
            replicas: BTreeMap::new(),
            stones: BTreeMap::new(),
            plots,
            view: None,
            hellos: BTreeMap::new(),
            outcasts: Outcasts::default(),
            shards: Shards::default(),
            policy: Policies::default(),
            balance: Balance::default(),
            relays: Relays::default(),
            is_full: false,
            told: Vec::new(),
            looked_at: now,
            has_news: true,
            leaves: false,
            suspected: BTreeMap::new(),
            accepted: BTreeSet::new(),
            keep: None,
            asides: BTreeMap::new(),
            successions: BTreeMap::new(),
            dues: BTreeSet::new(),
            due_of: BTreeMap::new(),
            touched: BTreeSet::new(),
            is_clock_trusted: false,
            wall: None,
            looks_at: now,
            lives: 0,
            seed: identity.seed,
            options,
            limits,
            classes: EventClasses::default(),
            machines,
            out: Outbox::default(),
        };
        for (of, found) in found {
            groups.reopen(of, found, now)?;
        }
        Ok(groups)
    }

    fn reopen(&mut self, of: GroupId, found: opening::Found, now: u64) -> Result<(), Error> {
        if let Some(stone) = found.stone {
            self.stones.insert(of, stone);
        }
        let Some(which) = found.which else {
            if found.has_log {
                // It left, and the node ended before all of its log was deleted.
                let (from, to) = layout::entries(of);
                self.store.drop_now(&from, &to)?;
            }
            return Ok(());
        };
        let opening = self.opening(of, which, found.saved);
        let replica = Replica::open(self.store.clone(), opening, now)?;
        self.add(replica, now);
        Ok(())
    }

    fn opening(&mut self, of: GroupId, which: Which, saved: Saved) -> Opening {
        self.lives += 1;
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005) + 1;
        Opening {
            of,
            which,
            saved,
            life: self.lives,
            seed: self.seed ^ of.number,
            options: self.options.clone(),
            machines: self.machines.clone(),
        }
    }

    /// Returns the wall clock, extrapolated from its last trusted reading.
    fn wall_ms(&self, now: u64) -> Option<u64> {
        let (at, unix_ms) = self.wall?;
        Some(unix_ms + now.saturating_sub(at))
    }

    fn add(&mut self, mut replica: Replica, now: u64) {
        // A stale reading would start the group's clock late, and keys would expire early when it
        // is corrected.
        let unix_ms = self.wall_ms(now).filter(|_| self.is_clock_trusted);
        replica.take(now, Happens::Clock { unix_ms });
        for (node, is_up) in self.view.iter().flat_map(|view| &view.others) {
            if !is_up {
                let (node, is_up) = (node.clone(), false);
                replica.take(now, Happens::Peer { node, is_up });
            }
        }
        self.touched.insert(replica.of);
        self.replicas.insert(replica.of, replica);
    }

    /// A replica that was never here before.
    fn create(&mut self, of: GroupId, number: u64, now: u64) -> bool {
        let site = self.me.clone();
        let id = ReplicaId { site, number };
        let plot = self.plots.allot();
        let opening = self.opening(of, Which { id, plot }, Saved::default());
        match Replica::create(self.store.clone(), opening, now) {
            Ok(replica) => self.add(replica, now),
            Err(error) => {
                tracing::error!(group = of.number, %error, "no replica can be made");
                return false;
            }
        }
        true
    }

    // ---- what others ask ---------------------------------------------------------------------------------------------

    /// Which store this node has.
    pub fn store(&self) -> StoreId {
        self.me.store
    }

    /// Whether the ring lets this node go, and no replica lies here that its group has not let go. None comes any more.
    pub fn may_go(&self) -> bool {
        let lets_go = self.view.as_ref().is_some_and(|view| view.lets_go);
        lets_go && self.replicas.is_empty()
    }

    /// Whether no other node is known.
    pub(crate) fn is_alone(&self) -> bool {
        let view = self.view.as_ref();
        view.is_some_and(|view| view.others.is_empty() && view.removed.is_empty())
    }

    /// How many keys the replicas here hold.
    pub fn keys(&self) -> i64 {
        self.replicas.values().map(Replica::keys).sum()
    }

    /// The keyspaces in which this node has keys, by all that its leaders have taken on. None: a replica here does not lead, and
    /// may have more than it has applied.
    pub fn keyspaces_with_keys(&self) -> Option<Vec<String>> {
        let view = self.view.as_ref()?;
        let mut with_keys = Vec::new();
        for (of, replica) in self.replicas.iter().filter(|(_, it)| it.holds()) {
            if replica.keys_taken_on()? > 0 {
                let listed = view.groups.iter().find(|listed| listed.group == *of);
                let name = listed.map(|listed| listed.keyspace.clone());
                with_keys.push(name.unwrap_or_else(|| format!("group {}", of.number)));
            }
        }
        Some(with_keys)
    }

    /// The groups that this node leads.
    pub fn led(&self) -> impl Iterator<Item = GroupId> {
        let led = self.replicas.iter().filter(|(_, replica)| replica.leads());
        led.map(|(of, _)| *of)
    }

    /// Each replica here, for who watches from outside.
    pub fn glances(&self) -> impl Iterator<Item = Glance> {
        self.replicas.values().filter_map(Replica::glance)
    }

    /// An applied entry in the log of the replica here, as the store has it.
    pub fn entry(&self, of: GroupId, index: u64) -> Result<Option<Bytes>, Error> {
        let replica = self.replicas.get(&of);
        replica.map_or(Ok(None), |replica| replica.entry(index))
    }

    /// The state of the replica here as the store shows it, under keys that are the same everywhere, and up to which entry.
    pub fn content(&self, of: GroupId) -> Result<(u64, Vec<(Bytes, Bytes)>), Error> {
        let replica = self.replicas.get(&of);
        replica.map_or(Ok((0, Vec::new())), Replica::content)
    }

    /// How many replicas lie here, and what they are.
    pub fn figures(&self) -> Figures {
        let count = |is: fn(&Replica) -> bool| {
            let found = self.replicas.values().filter(|replica| is(replica));
            found.count()
        };
        Figures {
            replicas: count(Replica::holds),
            voters: count(Replica::votes),
            leaders: count(Replica::leads),
        }
    }

    /// Whether nothing waits for its time.
    pub(crate) fn rest(&self) -> bool {
        self.dues.is_empty()
            && self.shards.step_at.is_none()
            && self.outcasts.are_none()
            && !self.coordinator.has_outages()
    }

    /// When something is to be done at the latest, with nothing else happening.
    pub fn due(&self) -> u64 {
        let replicas = self.dues.first().map(|(due, _)| *due);
        let shards = self.shards.step_at;
        let others = [self.coordinator.due(), self.plots.due(), replicas, shards];
        let due = others.into_iter().flatten().min();
        due.map_or(self.looks_at, |due| due.min(self.looks_at))
    }

    // ---- what happens ------------------------------------------------------------------------------------------------

    /// Takes an event in and says what follows.
    pub fn step(&mut self, now: u64, event: Event, effects: &mut Vec<Effect>) {
        self.take(now, event);
        self.settle(now, effects);
    }

    /// Takes an event in; what follows is said by [`Groups::settle`].
    pub fn take(&mut self, now: u64, event: Event) {
        if !matches!(event, Event::Clock(_)) {
            self.has_news = true;
            self.looks_at = self.looks_at.min(now + LOOK_MS);
        }
        match event {
            Event::Heard {
                from,
                message,
                body,
            } => self.hear(now, from, message, body),
            Event::Written { by, result } => self.written(now, by, &result),
            Event::Opened { by, to, entries } => self.opened(now, by, &to, entries),
            Event::View(view) => self.sees(now, view),
            Event::Clock(unix_ms) => {
                self.is_clock_trusted = unix_ms.is_some();
                self.wall = unix_ms.map(|unix_ms| (now, unix_ms)).or(self.wall);
                for replica in self.replicas.values_mut() {
                    replica.take(now, Happens::Clock { unix_ms });
                }
            }
            Event::Ask {
                ask,
                keyspace,
                request,
                until_ms,
            } => self.coordinator.ask(Asking {
                ask,
                keyspace,
                request,
                until_ms,
            }),
            Event::NotifyOf(classes) => self.classes = classes,
            Event::Forget(ask) => self.coordinator.forget(ask, &mut self.out),
            Event::Worked { by, worked } => {
                if let Writer::Replica(of, life) = by {
                    self.with(now, of, |replica, around| {
                        if replica.life == life {
                            replica.worked(*worked, around);
                        }
                    });
                }
            }
            Event::Leave => {
                self.leaves = true;
                self.end_empty_ones(now);
                self.greet(true);
                self.aim(now);
            }
            Event::AcceptLoss(groups) => {
                self.accepted.extend(groups);
                self.greet(true);
                self.looks_at = now;
            }
            Event::HoldWrites(hold) => self.coordinator.hold_writes(hold),
            Event::CannotBegin { keyspace, text } => {
                self.coordinator.cannot_begin(&keyspace, &text);
            }
        }
    }

    /// Runs something on a replica.
    fn with<T>(
        &mut self,
        now: u64,
        of: GroupId,
        run: impl FnOnce(&mut Replica, &mut Around<'_>) -> T,
    ) -> Option<T> {
        let replica = self.replicas.get_mut(&of)?;
        self.touched.insert(of);
        let mut around = Around {
            now,
            plots: &mut self.plots,
            stones: &mut self.stones,
            out: &mut self.out,
            born: &mut self.shards.born,
            limits: self.limits,
            classes: self.classes,
            listed: self.view.as_ref().map_or(&[], |view| &view.groups),
            fault: self.options.fault,
        };
        Some(run(replica, &mut around))
    }

    fn written(&mut self, now: u64, by: Writer, result: &Result<(), Error>) {
        match by {
            Writer::Plots => self.plots.ended(now, result),
            Writer::Replica(of, life) => {
                self.with(now, of, |replica, around| {
                    if replica.life == life {
                        replica.ended(result, around);
                    }
                });
            }
        }
    }

    fn opened(&mut self, now: u64, by: Writer, to: &ReplicaId, entries: Result<Scan, Error>) {
        if let Writer::Replica(of, life) = by {
            self.with(now, of, |replica, around| {
                if replica.life == life {
                    replica.opened(to, entries, around);
                }
            });
        }
    }

    fn hear(&mut self, now: u64, from: NodeName, message: GroupMessage, body: Bytes) {
        self.hear_via(now, (from, None), message, body);
    }

    /// Handles a message of node `from` that arrived directly or through the relay `via`.
    fn hear_via(
        &mut self,
        now: u64,
        (from, via): (NodeName, Option<NodeName>),
        message: GroupMessage,
        mut body: Bytes,
    ) {
        if self.outcasts.speaks(now, &from) {
            self.is_known_to_be(now, &from, true);
        }
        match message {
            GroupMessage::Letters(letters) => {
                for letter in letters {
                    if !self.read(now, letter, &mut body) {
                        return;
                    }
                }
            }
            GroupMessage::Hello(hello) => self.greeted(now, from, hello),
            GroupMessage::Ask {
                group,
                id,
                attempt,
                part,
            } => {
                self.relays.request_came(&from, via);
                let to = from.clone();
                let asked = (id.boot, id.number);
                let taken = self.with(now, group, |replica, around| {
                    replica.ask(from, (id, attempt), part, body, around);
                });
                if taken.is_none() {
                    let answer = match self.shards.heir(group) {
                        Some(heir) => GroupAnswer::WrongShard {
                            slots: (0, 0),
                            others: vec![heir.clone()],
                        },
                        None => GroupAnswer::NotLeader { leader: None },
                    };
                    let message = GroupMessage::Answer {
                        asked,
                        attempt,
                        answer,
                    };
                    self.out.send(to, message, Bytes::new());
                }
            }
            GroupMessage::Forget { group, id } => {
                self.with(now, group, |replica, _| replica.forget(&id));
            }
            GroupMessage::Answer {
                asked,
                attempt,
                answer,
            } => {
                let asked = (asked, attempt);
                self.coordinator.answered(now, &from, asked, answer, body);
            }
            GroupMessage::Relayed { from: origin, to } => {
                self.receive_relayed(now, from, (origin, to), body);
            }
            GroupMessage::Shard(message) => self.hear_of_shards(now, from, message, body),
            GroupMessage::Page {
                group,
                from,
                to,
                base,
                number,
                is_last,
            } => {
                if self.is_here(now, group, Some(&to)) {
                    self.with(now, group, |replica, around| {
                        replica.page(from, base, (number, is_last), body, around);
                    });
                }
            }
            GroupMessage::Paged {
                group,
                from,
                to,
                index,
                number,
            } => {
                if self.is_here(now, group, Some(&to)) {
                    self.with(now, group, |replica, around| {
                        replica.paged(&from, index, number, around);
                    });
                }
            }
        }
    }

    /// Hands a letter to its replica. False: its entries are not there, nor those of the letters behind it.
    fn read(&mut self, now: u64, mut letter: Letter, body: &mut Bytes) -> bool {
        let is_whole = letter.message.put_bodies(body);
        if is_whole && self.shards.is_founded(letter.group) {
            self.shards.keep(letter);
        } else if is_whole {
            self.read_whole(now, letter);
        }
        is_whole
    }

    fn read_whole(&mut self, now: u64, letter: Letter) {
        let Letter {
            group,
            from,
            to,
            message,
        } = letter;
        let is_over = self.stones.get(&group).is_some_and(|stone| stone.is_over);
        if is_over && message == Message::Inquire {
            let nobody = ReplicaId {
                site: self.me.clone(),
                number: 0,
            };
            self.out.letter(group, &nobody, from, Message::Dismissed);
        } else if message == Message::Dismissed && !self.replicas.contains_key(&group) {
            // Nobody is here who could go.
        } else if message == Message::Dismissed && self.is_here(now, group, to.as_ref()) {
            self.with(now, group, |replica, around| {
                replica.is_dismissed(from, around)
            });
        } else if self.is_here(now, group, to.as_ref()) {
            self.with(now, group, |replica, around| {
                replica.take(around.now, Happens::Heard { from, message });
            });
        }
    }

    /// Whether this replica is here; one that never was is made, empty. `None` is whichever is here.
    fn is_here(&mut self, now: u64, of: GroupId, to: Option<&ReplicaId>) -> bool {
        let view = self.view.as_ref();
        if view.is_none_or(|view| view.cluster != of.cluster) || self.shards.is_founded(of) {
            return false;
        }
        let here = self.replicas.get(&of).map(|replica| &replica.id);
        let Some(to) = to else {
            return here.is_some();
        };
        if to.site != self.me {
            // An emptied store is another one: it knows nothing of what its predecessor promised.
            return false;
        }
        match Stone::receive(self.stones.get(&of), here, to.number) {
            Delivery::Deliver => true,
            Delivery::Drop => false,
            // It would be let go only by and by, and this node goes before.
            Delivery::Create if view.is_some_and(|view| view.lets_go) || self.leaves => false,
            Delivery::Create => {
                let is_made = self.create(of, to.number, now);
                // It may lead before anything changes.
                self.aim(now);
                is_made
            }
        }
    }

    // ---- what follows ------------------------------------------------------------------------------------------------

    /// Says what follows from all that was taken in.
    pub fn settle(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let first_effect = effects.len();
        self.watch_space(now);
        if now >= self.looks_at {
            let had_news = std::mem::take(&mut self.has_news);
            self.look(now, effects);
            self.step_shards(now, effects);
            // Who waits for a key to end is told by whoever looks.
            let no_key_ends = || self.replicas.values().all(|it| it.ending() == 0);
            let is_calm = !had_news && self.rest() && self.policy.rests() && no_key_ends();
            self.looks_at = now + if is_calm { LOOK_AT_REST_MS } else { LOOK_MS };
        } else if self.shards.step_at.is_some_and(|at| now >= at) {
            self.step_shards(now, effects);
        }
        while let Some((_, of)) = self.dues.first().filter(|(due, _)| *due <= now) {
            let of = *of;
            self.touched.insert(of);
            self.is_due(of, None);
        }
        let mut local = VecDeque::new();
        loop {
            while let Some(of) = self.touched.pop_first() {
                self.settle_one(now, of, effects);
            }
            let view = self.view.as_deref();
            self.coordinator
                .settle(now, view, &self.me, &mut self.out, effects);
            self.out.post(&self.me.node, view, effects, &mut local);
            if local.is_empty() && !self.open_born(now) {
                break;
            }
            // All before anybody is settled: what many clients ask shares a write.
            for (message, body) in local.drain(..) {
                self.hear(now, self.me.node.clone(), message, body);
            }
        }
        for node in self.coordinator.take_silent() {
            self.choose_relay(now, node);
        }
        let new_effects = &mut effects[first_effect..];
        self.relays.reroute(&self.me.node, new_effects);
        if let Some(batch) = self.plots.step(now) {
            effects.push(Effect::Write {
                by: Writer::Plots,
                batch: Arc::new(batch),
                sync: false,
            });
        }
    }

    fn settle_one(&mut self, now: u64, of: GroupId, effects: &mut Vec<Effect>) {
        if self.is_full && self.replicas.contains_key(&of) {
            // Its voters may have changed, or it is new.
            let space = self.space_of(of);
            self.with(now, of, |replica, _| replica.set_space(space));
        }
        let new_leader = self.with(now, of, |replica, around| {
            replica.settle(around);
            replica.take_new_leader()
        });
        if let Some(leader) = new_leader.flatten() {
            self.coordinator.leader_changed(now, of, &leader);
        }
        self.bear_all(now, of);
        self.touched.remove(&of);
        let Some(replica) = self.replicas.get(&of) else {
            return;
        };
        let due = replica.due();
        if let Some(&next) = self.successions.get(&of).filter(|_| replica.has_landed()) {
            self.successions.remove(&of);
            if let Err(error) = self.succeed(of, next, now) {
                tracing::error!(group = of.number, %error, "the next generation cannot begin");
            }
            return;
        }
        if replica.is_gone() {
            self.replicas.remove(&of);
            let (from, to) = layout::entries(of);
            effects.push(Effect::DropRange(from, to));
            return self.is_due(of, None);
        }
        self.is_due(of, due);
    }

    fn is_due(&mut self, of: GroupId, due: Option<u64>) {
        let before = match due {
            Some(due) => self.due_of.insert(of, due),
            None => self.due_of.remove(&of),
        };
        if let Some(before) = before {
            self.dues.remove(&(before, of));
        }
        if let Some(due) = due {
            self.dues.insert((due, of));
        }
    }

    /// What may have been forgotten.
    fn look(&mut self, now: u64, effects: &mut Vec<Effect>) {
        self.greet(false);
        self.tell_news();
        self.tell_versions();
        self.look_after_outcasts(now);
        self.test_direct_links();
        self.review_space(now);
        self.step_down_if_full(now);
        let before = std::mem::replace(&mut self.looked_at, now);
        let is_due = |(of, replica): &(&GroupId, &Replica)| {
            let turn = |at: u64| (of.number + at / 1_000) / SELDOM;
            !replica.rests(now) || turn(now) > turn(before)
        };
        let due = self.replicas.iter().filter(is_due).map(|(of, _)| *of);
        for of in due.collect::<Vec<GroupId>>() {
            self.with(now, of, |replica, around| replica.look_after(around));
        }
        if let Some(view) = self.view.clone() {
            self.end_those_that_are_over(now, &view);
            effects.extend(self.begin_anew(now, &view));
            effects.extend(self.look_at_policies(now, &view));
            self.balance_leaders(now, &view);
            self.probe_leaders(now, &view);
        }
    }
}
