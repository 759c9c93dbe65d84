//! One replica of one group: carries out the effects of its Raft machine.
//!
//! `leader` takes commands on and evaluates them · `apply` makes committed writes in the state · `snapshot` sends the state, and
//! takes in another's · `sweep` deletes what large collections leave · `expiry` deletes keys whose time has come · `apart` has
//! scripts run on another thread, `brief` those that end soon here · `split` gives slots to a new group, `merge` takes a neighbour's in, `census` counts what would go ·
//! `waiting` keeps clients that wait for something to take · `machine` carries out commands of a program's own machine · `saving` writes
//! its state · `stale` answers that may be old · `wave` has writes wait for each other · `glance` what it is like.
//! `stop` halts the replica at data that it cannot apply.

mod apart;
mod apply;
mod brief;
mod census;
mod expiry;
mod glance;
mod leader;
mod machine;
mod merge;
mod saving;
mod snapshot;
mod split;
mod stale;
mod stop;
mod sweep;
mod waiting;
mod wave;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use rkv_raft::{
    Effect, Event, Fault, Group, GroupId, Members, Message, Options, Position, Record, ReplicaId,
    RequestId, Role, Saved, Site, Stone,
};
use rkv_ring::NodeName;
use rkv_storage::{Batch, Error, Op, Store};
use rkv_types::{EventClasses, Limits};
use serde::{Deserialize, Serialize};

use crate::ground::{Ground, Piece};
use crate::journal::{After, Journal};
use crate::layout::{self, Row};
use crate::machine::Machines;
use crate::outbox::Outbox;
use crate::plots::Plots;
use crate::shard::Shard;
use crate::space::Space;
use crate::state::{State, damaged, packed};

use brief::LongScripts;
pub use glance::Glance;
use leader::{Ahead, Asked};
pub(crate) use merge::Content as Taken;
use saving::Saving;
use snapshot::{Incoming, Outgoing};
pub(crate) use split::Birth;
use stop::Progress;
pub use stop::Stop;

/// What a replica finds around it.
pub(crate) struct Around<'a> {
    pub(crate) now: u64,
    pub(crate) plots: &'a mut Plots,
    pub(crate) stones: &'a mut BTreeMap<GroupId, Stone>,
    pub(crate) out: &'a mut Outbox,
    /// Groups that came from a split, and can be opened.
    pub(crate) born: &'a mut Vec<GroupId>,
    pub(crate) limits: Limits,
    pub(crate) classes: EventClasses,
    /// The groups that the ring lists.
    pub(crate) listed: &'a [crate::event::Listed],
    pub(crate) fault: Fault,
}

/// Which replica it is, as the disk has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Which {
    pub(crate) id: ReplicaId,
    /// Where its state has its notes.
    pub(crate) plot: u32,
}

/// One replica.
pub(crate) struct Replica {
    pub(crate) of: GroupId,
    pub(crate) id: ReplicaId,
    /// Tells its writes from those of a replica that was here before.
    pub(crate) life: u64,
    group: Group,
    state: State,
    journal: Journal,
    /// Entries up to here are noted as applied.
    noted: u64,
    /// The store shows the state up to this index, where it lay then.
    shown: (u64, Arc<Ground>),
    /// Entries up to here survive a power cut in the state.
    synced: u64,
    /// While it leads and has applied all that earlier leaders committed.
    ahead: Option<Ahead>,
    asked: BTreeMap<RequestId, Asked>,
    next_request: u64,
    /// How many jobs it has given away.
    jobs: u64,
    long_scripts: LongScripts,
    seed: u64,
    incoming: Option<Incoming>,
    saving: Option<Saving>,
    /// A machine's state in memory is not saved for less log than this, and goes to the store in batches of this size.
    least_bytes: usize,
    /// Groups that splits have founded, and that are not written yet.
    births: Vec<Birth>,
    /// When it learned that its group serves nothing.
    sealed_at: u64,
    /// How many commands came since the last look.
    commands: u64,
    outgoing: BTreeMap<ReplicaId, Outgoing>,
    /// Since when no leader is known.
    leaderless_since: Option<u64>,
    /// See [`Replica::take_new_leader`].
    new_leader: Option<NodeName>,
    space: Space,
    /// It has begun its group alone, and until then leaves requests for when others have what it acknowledges.
    waits_until: u64,
    /// It takes no more events.
    has_ended: bool,
    progress: Progress,
    hosting: machine::Hosting,
    /// Its group has let it go.
    has_left: bool,
    effects: Vec<Effect>,
}

/// A machine's state is saved for so much log, of what is kept of it for members that are behind.
const SAVED_PART: usize = 16;

/// How long a new group waits for its second replica before it serves with one.
const ALONE_MS: u64 = 3_000;

/// What it takes to open a replica.
pub(crate) struct Opening {
    pub(crate) of: GroupId,
    pub(crate) which: Which,
    pub(crate) saved: Saved,
    pub(crate) life: u64,
    pub(crate) seed: u64,
    pub(crate) options: Options,
    pub(crate) machines: Machines,
}

impl Replica {
    /// Opens what was found on disk.
    pub(crate) fn open(
        store: Arc<dyn Store>,
        opening: Opening,
        now: u64,
    ) -> Result<Replica, Error> {
        let Opening {
            of,
            which: Which { id, plot },
            mut saved,
            life,
            seed,
            options,
            machines,
        } = opening;
        let state = State::open(store, plot, machines)?;
        let least_bytes = options.keep_bytes / SAVED_PART;
        saved.applied = state.applied.index;
        let progress = Progress::at_open(&state, &saved);
        let group = Group::open(id.clone(), saved, seed, now, options).map_err(damaged)?;
        let shown = (state.applied.index, state.ground.clone());
        let lacks = state.lacks.clone();
        let mut replica = Replica {
            of,
            id,
            life,
            group,
            state,
            journal: Journal::default(),
            noted: shown.0,
            shown,
            synced: 0,
            ahead: None,
            asked: BTreeMap::new(),
            next_request: 0,
            jobs: 0,
            long_scripts: LongScripts::default(),
            seed,
            incoming: None,
            saving: None,
            least_bytes,
            births: Vec::new(),
            sealed_at: now,
            commands: 0,
            outgoing: BTreeMap::new(),
            leaderless_since: Some(now),
            new_leader: None,
            space: Space::default(),
            waits_until: 0,
            has_ended: false,
            progress,
            hosting: machine::Hosting::default(),
            has_left: false,
            effects: Vec::new(),
        };
        if let Some(why) = lacks {
            replica.cannot_go_on(&why);
        }
        Ok(replica)
    }

    /// A replica that was never here before.
    pub(crate) fn create(
        store: Arc<dyn Store>,
        opening: Opening,
        now: u64,
    ) -> Result<Replica, Error> {
        let mut replica = Replica::open(store, opening, now)?;
        let record = replica.record(replica.state.ground.notes);
        replica.journal.write([record], false);
        Ok(replica)
    }

    fn record(&self, plot: u32) -> Op {
        let id = self.id.clone();
        Op::Put(
            layout::row(self.of, Row::Replica),
            packed(&Which { id, plot }),
        )
    }

    /// Begins the group, with this replica alone. Others come at once where they are up.
    pub(crate) fn found(&mut self, now: u64, slots: Range<u16>, others_are_up: bool) {
        if self.state.shard.slots() != slots {
            let notes = self.state.ground.notes;
            self.state.shard = Shard::of(slots.clone());
            self.state.ground = Arc::new(Ground::new(slots, notes));
            let mut batch = Batch::default();
            self.state.note_places(&mut batch);
            self.journal.write(batch.ops, false);
        }
        let me = self.id.clone();
        if others_are_up {
            self.waits_until = now + ALONE_MS;
        }
        self.take(now, Event::Found(Members::of([me])));
    }

    /// Whether what it acknowledged would be on this node alone, and not for long.
    fn waits_for_others(&self, now: u64) -> bool {
        now < self.waits_until && self.members().voters.len() < 2
    }

    pub(crate) fn take(&mut self, now: u64, event: Event) {
        if !self.has_ended {
            self.group.take(now, event);
        }
    }

    /// Whether it is more than an empty replica. One that stopped at an entry which it cannot read still has all before that.
    pub(crate) fn holds(&self) -> bool {
        !self.has_left && self.group.last() > 0
    }

    /// Where its log ends.
    pub(crate) fn last(&self) -> Position {
        self.group.last_position()
    }

    /// Who belongs to the group, as far as this replica knows.
    pub(crate) fn members(&self) -> &Members {
        self.group.members()
    }

    pub(crate) fn has_caught_up(&self, id: &ReplicaId) -> bool {
        self.group.has_caught_up(id)
    }

    pub(crate) fn is_placed(&self) -> bool {
        self.group.is_placed()
    }

    /// Since when it knows no leader.
    pub(crate) fn leaderless_since(&self) -> Option<u64> {
        self.leaderless_since
    }

    pub(crate) fn is_leaderless(&self) -> bool {
        self.leaderless_since.is_some()
    }

    /// Returns the leader if the replica has learned of one since the last call.
    pub(crate) fn take_new_leader(&mut self) -> Option<NodeName> {
        self.new_leader.take()
    }

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    pub(crate) fn set_space(&mut self, space: Space) {
        self.group.set_store_full(space.is_local_full);
        self.space = space;
    }

    /// Returns whether the next batch must be written even though the store is full. This holds only
    /// while the leader accepts no new data, and never for a snapshot, so the excess is bounded.
    fn may_use_reserve(&self) -> bool {
        let is_needed = self.space.is_exhausted() || self.leads();
        self.space.is_local_full && is_needed && self.incoming.is_none()
    }

    /// The next generation of the group goes on from what it has: it takes no more events.
    pub(crate) fn end_for_successor(&mut self, around: &mut Around<'_>) {
        self.settle(around);
        self.discard_incoming();
        self.discard_saving();
        self.refuse_all(around);
        self.ahead = None;
        self.has_ended = true;
    }

    /// Its group is founded here: this empty one ends, and its vote alone stays on disk.
    pub(crate) fn end_for_founder(&mut self, around: &mut Around<'_>) {
        self.end_for_successor(around);
        for row in [Row::Replica, Row::Base] {
            self.journal.give_up(&layout::row(self.of, row));
        }
    }

    /// Whether all that it wrote has landed.
    pub(crate) fn has_landed(&self) -> bool {
        self.journal.is_empty()
    }

    /// Writes what this replica begins with, in place of what it was in the last generation: in one batch.
    pub(crate) fn takes_over(
        &mut self,
        saved: &Saved,
        old: GroupId,
        stone: &Stone,
        old_entries: Range<u64>,
    ) {
        let first = saved.base.at.index + 1;
        let entries = (first..).zip(&saved.entries);
        let entries = entries.map(|(at, entry)| Op::Put(layout::entry(self.of, at), entry.clone()));
        let rows = [
            self.record(self.state.ground.notes),
            Op::Put(layout::row(self.of, Row::Vote), packed(&saved.vote)),
            Op::Put(layout::row(self.of, Row::Base), packed(&saved.base)),
            Op::Put(layout::row(old, Row::Stone), packed(stone)),
        ];
        let gone = [Row::Replica, Row::Vote, Row::Base].map(|row| layout::row(old, row));
        let gone = gone
            .into_iter()
            .chain(old_entries.map(|at| layout::entry(old, at)));
        let ops = entries.chain(rows).chain(gone.map(Op::Delete));
        self.journal.write(ops.collect::<Vec<Op>>(), true);
        self.journal.sync();
    }

    /// Whether it has left, and nothing of that is on its way to the disk any more.
    pub(crate) fn is_gone(&self) -> bool {
        self.has_left && self.journal.is_empty()
    }

    pub(crate) fn has_left(&self) -> bool {
        self.has_left
    }

    /// Whether it is a voter, and no change of voters is under way.
    pub(crate) fn votes(&self) -> bool {
        let members = self.group.status().members;
        !self.has_ended && !members.is_joint() && members.voters.contains(&self.id)
    }

    pub(crate) fn leads(&self) -> bool {
        self.ahead.is_some()
    }

    /// How many keys its state holds.
    pub(crate) fn keys(&self) -> i64 {
        self.state.applied.keys
    }

    /// How many keys there are behind all that was taken on. None: that is not known here.
    pub(crate) fn keys_taken_on(&self) -> Option<i64> {
        let is_settled = self.asked.values().all(|asked| !asked.waits_to_write());
        let ahead = self.ahead.as_ref().filter(|_| is_settled)?;
        Some(ahead.keys())
    }

    /// The place of a member on this node, by the latest configuration.
    pub(crate) fn site_of(&self, node: &NodeName) -> Option<Site> {
        let members = self.group.status().members;
        let found = members.all().find(|id| id.site.node == *node);
        found.map(|id| id.site.clone())
    }

    /// When it is to be settled at the latest.
    pub(crate) fn due(&self) -> Option<u64> {
        let group = self.group.due().filter(|_| !self.has_ended);
        // Blocked requests do not time out while a script runs; its end settles the replica.
        let idle = self.ahead.as_ref().filter(|it| !it.apart.is_busy());
        let waiting = idle.and_then(|it| it.waiting.due());
        let wave = self.ahead.as_ref().and_then(|it| it.wave.due());
        let all = [group, waiting, wave, self.journal.due()];
        all.into_iter().flatten().min()
    }

    /// Says what follows from all that it was given.
    pub(crate) fn settle(&mut self, around: &mut Around<'_>) {
        if self.group.due().is_some_and(|due| due <= around.now) {
            self.take(around.now, Event::Tick);
        }
        self.sweep(around);
        self.log_wave(around);
        self.serve_waiting(around);
        while !self.has_ended {
            let mut effects = std::mem::take(&mut self.effects);
            self.group.settle(around.now, &mut effects);
            if effects.is_empty() {
                break;
            }
            for effect in effects.drain(..) {
                self.carry_out(effect, around);
            }
            self.effects = effects;
        }
        self.step_down_if_stopped(around);
        if !self.births.is_empty() {
            // They are written with what was applied.
            return;
        }
        self.note_applied();
        self.begin_sending(around);
        if let Some((batch, sync)) = self.journal.submit(around.now, self.may_use_reserve()) {
            if let Some(ahead) = self.ahead.as_mut().filter(|_| sync) {
                ahead.wave.leaves(around.now);
            }
            around.out.write(self.of, self.life, batch, sync);
        }
    }

    fn carry_out(&mut self, effect: Effect, around: &mut Around<'_>) {
        match effect {
            // Raft assumes that the entries before these effects have been applied.
            Effect::ReadAt { .. } | Effect::Role(_) if self.has_stopped() => {}
            Effect::Write {
                write,
                records,
                sync,
            } => self.write(write, records, sync, around),
            Effect::Send { to, message } => {
                around.out.letter(self.of, &self.id, to, message);
            }
            Effect::Inquire => around.out.inquire(self.of, &self.id),
            Effect::Apply {
                index,
                entry,
                request,
            } => self.apply(index, entry, request, around),
            Effect::ReadAt { request, .. } => self.may_serve(request, around),
            Effect::Refused { request, why } => self.refused(request, why, around),
            Effect::SendSnapshot { to } => self.is_to_send(to),
            Effect::Discard { index } => self.discard(index),
            Effect::Role(role) => self.has_role(&role, around),
            Effect::Leave => self.leave(around),
            Effect::Stopped { index, error } => self.stop(Stop::bad_entry(index, error)),
        }
    }

    fn has_role(&mut self, role: &Role, around: &mut Around<'_>) {
        self.leaderless_since = match role {
            Role::Follower { leader: None } => self.leaderless_since.or(Some(around.now)),
            _ => None,
        };
        self.new_leader = match role {
            Role::Leader => Some(self.id.site.node.clone()),
            Role::Follower { leader } => leader.as_ref().map(|id| id.site.node.clone()),
        };
        let ahead = match role {
            Role::Leader => Some(Ahead {
                has_machine: self.state.running.is_some(),
                ..Ahead::of(&self.state.applied, &self.state.shard)
            }),
            Role::Follower { .. } => None,
        };
        if let Some(before) = std::mem::replace(&mut self.ahead, ahead) {
            // Nothing of these was appended.
            let requests = before.apart.into_all().chain(before.waiting.into_all());
            let requests = requests.chain(before.wave.into_all());
            for request in requests.collect::<Vec<RequestId>>() {
                if let Some(asked) = self.asked.remove(&request) {
                    asked.ask_elsewhere(around);
                }
            }
        }
        if self.ahead.is_none() {
            self.outgoing.clear();
        }
        self.tell_role();
    }

    fn write(&mut self, write: u64, records: Vec<Record>, sync: bool, around: &mut Around<'_>) {
        for record in records {
            self.write_record(record, around);
        }
        self.journal.then(After::Write(write));
        if sync {
            self.journal.sync();
        }
    }

    fn write_record(&mut self, record: Record, around: &mut Around<'_>) {
        let (key, value, has_value) = match record {
            Record::Vote(vote) => (layout::row(self.of, Row::Vote), packed(&vote), false),
            Record::Base(base) => (layout::row(self.of, Row::Base), packed(&base), false),
            Record::Entry { index, bytes } => (layout::entry(self.of, index), bytes, true),
            Record::Drop { first, last } => {
                let keys = (first..=last).map(|index| layout::entry(self.of, index));
                return self.journal.write(keys.map(Op::Delete), false);
            }
            Record::Install { index } => return self.install(index, around),
        };
        self.journal.write([Op::Put(key, value)], has_value);
    }

    /// Its batch has ended.
    pub(crate) fn ended(&mut self, result: &Result<(), Error>, around: &mut Around<'_>) {
        let Some(landed) = self.journal.ended(around.now, result) else {
            return;
        };
        if let Some(ahead) = self.ahead.as_mut().filter(|_| landed.is_synced) {
            let under_way = self.asked.values().map(|asked| asked.writes).sum();
            ahead.wave.has_landed(around.now, under_way);
        }
        for after in landed.after {
            match after {
                After::Write(write) => self.take(around.now, Event::Landed { write }),
                After::Applied { index, ground } => {
                    self.shown = (index, ground);
                    self.state.fresh.shown_upto(index);
                    if landed.is_synced {
                        self.is_synced(index, around.now);
                    }
                }
                After::Page { plot, number } => self.page_landed(plot, number, around),
                After::Saved(plot) => self.page_is_saved(plot),
                After::Abandoned(piece) => around.plots.abandoned(piece),
                After::Born(group) => around.born.push(group),
            }
        }
    }

    fn is_synced(&mut self, index: u64, now: u64) {
        self.synced = index;
        // Who receives the state needs the log behind it afterwards.
        let sent = self.outgoing.values().filter_map(Outgoing::index);
        let index = sent.chain([index]).min().unwrap_or(index);
        self.take(now, Event::Synced { index });
    }

    /// Whether there is nothing to look after: it is silent, all that it has applied is synced, and no key ends yet.
    pub(crate) fn rests(&self, now: u64) -> bool {
        let is_done = |ahead: &Ahead| {
            let at = (self.group.last(), self.group.log_time_ms(now));
            ahead.sweep.rests(&ahead.shard) && ahead.expiry.rests(at)
        };
        self.due().is_none()
            && self.journal.is_empty()
            && self.synced >= self.state.applied.index
            && self.outgoing.is_empty()
            && self.ahead.as_ref().is_none_or(is_done)
    }

    /// Something that happens now and then: what was applied last is synced, so that the log can be cut.
    pub(crate) fn look_after(&mut self, around: &mut Around<'_>) {
        let (index, ground) = match self.state.is_in_memory() {
            true => self.shown.clone(),
            false => (self.state.applied.index, self.state.ground.clone()),
        };
        if !self.has_ended && self.synced < index && self.journal.is_empty() {
            self.journal.then(After::Applied { index, ground });
            self.journal.sync();
        }
        self.send_again(around);
        let has_machine = self.ahead.as_ref().is_some_and(|ahead| ahead.has_machine);
        if self.state.running.is_none() && !has_machine {
            self.look_for_dropped();
            self.expire(around);
        }
    }

    /// Its leader says that the group has let it go. One that stopped hears that too.
    pub(crate) fn is_dismissed(&mut self, from: ReplicaId, around: &mut Around<'_>) {
        let message = Message::Dismissed;
        match self.has_ended && !self.has_left {
            true => self.leave(around),
            false => self.take(around.now, Event::Heard { from, message }),
        }
    }

    /// The group has let this replica go, or is over.
    pub(crate) fn leave(&mut self, around: &mut Around<'_>) {
        let stone = around.stones.entry(self.of).or_default();
        stone.left.insert(self.id.number);
        let stone = packed(stone);
        let rows = [Row::Replica, Row::Vote, Row::Base];
        let gone = rows.map(|row| Op::Delete(layout::row(self.of, row)));
        let stone = Op::Put(layout::row(self.of, Row::Stone), stone);
        match around.fault {
            Fault::NoStones => drop(around.stones.remove(&self.of)),
            _ => self.journal.write([stone], false),
        }
        self.journal.write(gone, false);
        self.discard_incoming();
        self.discard_saving();
        self.abandon(self.state.ground.all());
        self.journal.sync();
        (self.has_ended, self.has_left) = (true, true);
        self.ahead = None;
        self.refuse_all(around);
        tracing::info!(group = self.of.number, replica = %self.id, "a replica of a strong keyspace leaves");
    }

    /// Nobody refers to these from here on.
    fn abandon(&mut self, pieces: impl IntoIterator<Item = Piece>) {
        for piece in pieces {
            self.journal.write([Plots::unused(piece)], false);
            self.journal.then(After::Abandoned(piece));
        }
    }
}
