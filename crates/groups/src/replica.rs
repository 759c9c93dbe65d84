//! One replica of one group: executes the effects of its Raft state machine.
//!
//! A write passes through these stages:
//!
//! ```text
//! request -> proposal batch -> evaluate -> Raft log -> apply -> write queue -> store
//!                                                        |
//!                                                        +-> reply
//! ```
//!
//! The submodules:
//!
//! - `leader`: accepts and evaluates commands.
//! - `client_sessions`: deduplicates the writes that clients retry.
//! - `proposal_batch`: group commit.
//! - `apply`: applies committed entries.
//! - `apply_queue`: orders them with the tasks that use the applied state.
//! - `large_entries`: entries and replies of many megabytes.
//! - `snapshot`: sends and installs snapshots. `snapshot_progress` measures them.
//! - `sweep`: purges deleted collections.
//! - `indexed_expiry` and `expiry`: purge expired keys, in format 2 and in format 1.
//! - `eviction`: enforces `maxmemory`.
//! - `upgrade`: switches the group to data format 2.
//! - `inline_eval` and `background_eval`: evaluate short and long requests.
//! - `split`, `merge` and `shard_stats`: change the shard and measure it.
//! - `blocked_clients`: blocking commands. `presence` and `reservations` serve only those whose
//!   clients are still connected.
//! - `change_polls`: reports changed keys to nodes whose clients cache them.
//! - `machine`, `machine_tasks` and `checkpoint`: run and save custom state machines.
//! - `machine_lifecycle`: reports role transitions and the stop to a state machine.
//! - `state_export`: exports its states.
//! - `digests`: compares the replicas of a shard.
//! - `relocation`: moves renamed collections to their key's slot before a split.
//! - `reads` and `stale`: reads of the applied state.
//! - `frozen_reads`: reads of an earlier state, for backups.
//! - `status`: reports.
//! - `control`: inspection, options and forced elections.
//! - `lost_state`: gives up a corrupt state until a snapshot replaces it.
//! - `stop`: halts the replica at data that it cannot apply.

mod apply;
mod apply_queue;
mod archive;
mod client_sessions;
mod control;
mod digests;
mod evaluator;
mod frozen_reads;
mod large_entries;
mod leader;
mod log_time;
mod lost_state;
mod machine;
mod merge;
mod presence;
mod reads;
mod snapshot;
mod split;
mod stale;
mod status;
mod stop;
pub(crate) mod timeline;
mod upgrade;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use rkv_raft::{
    Effect, Event, Fault, Group, GroupId, Members, Message, Options, PersistentState, Position,
    Record, ReplicaId, ReplicaTombstone, RequestId, Role, StoreAddress,
};
use rkv_ring::NodeName;
use rkv_storage::{Batch, Error, Op, Store};
use rkv_types::{EventClasses, Format, Limits};

use crate::machine::Machines;
use crate::machine::stop::Stop;
use crate::outbox::Outbox;
use crate::shard::Shard;
use crate::state::frozen::FrozenStates;
use crate::state::{Condition, State};
use crate::stats::raft::{RaftRecorder, ReplicaObserver};
use crate::store::entry_chunks::EntryChunks;
use crate::store::layout::{self, Row};
use crate::store::opening::ReplicaRecord;
use crate::store::prefix_map::{PrefixMap, PrefixRange};
use crate::store::prefixes::Prefixes;
use crate::store::read_guard::ReadGuard;
use crate::store::space::Space;
use crate::store::write_queue::{After, WriteQueue};
use crate::store::{corrupt, to_msgpack};
use apply_queue::ApplyQueue;
use evaluator::InlineEval;
use leader::{LeaderRequest, LeaderState};
use machine::checkpoint::Checkpoint;
use reads::LongReads;
use snapshot::{Incoming, Outgoing};
use stop::Progress;
use timeline::Timeline;

pub(crate) use digests::Window;
pub use digests::{Comparison, ScrubRequest, ShardScrub, ShardScrubState};
pub(crate) use large_entries::DiskLoad;
pub(crate) use leader::eviction::NodeEviction;
pub(crate) use leader::indexed_expiry::NodeExpiry;
pub(crate) use merge::Content as SealedState;
pub(crate) use split::SplitChild;
pub use status::ReplicaStatus;

/// The node-wide state that a replica uses while it handles an event.
pub(crate) struct ReplicaContext<'a> {
    pub(crate) now: u64,
    pub(crate) prefixes: &'a mut Prefixes,
    pub(crate) frozen: &'a mut FrozenStates,
    pub(crate) tombstones: &'a mut BTreeMap<GroupId, ReplicaTombstone>,
    pub(crate) out: &'a mut Outbox,
    pub(crate) disk_load: &'a mut DiskLoad,
    /// Groups created by splits that are ready to be opened.
    pub(crate) ready_children: &'a mut Vec<(GroupId, Timeline)>,
    pub(crate) limits: Limits,
    /// The cluster's format according to this node's ring. Evaluation uses the shard's format.
    pub(crate) format: Format,
    pub(crate) classes: EventClasses,
    pub(crate) subscribers: Option<&'a Arc<dyn crate::Subscribers>>,
    pub(crate) expiry: &'a mut NodeExpiry,
    pub(crate) eviction: &'a mut NodeEviction,
    pub(crate) stats: &'a crate::LeaderStats,
    pub(crate) recorder: &'a mut RaftRecorder,
    /// The groups that the ring lists.
    pub(crate) listed: &'a [crate::event::ListedGroup],
    /// The latest hello from each node.
    pub(crate) hellos: &'a BTreeMap<NodeName, rkv_messages::groups::Hello>,
    /// The requests of this node's clients.
    pub(crate) coordinator: &'a crate::coordinator::Coordinator,
    /// The guard of the replica's state.
    pub(crate) guard: Arc<ReadGuard>,
    pub(crate) fault: Fault,
}

/// One replica.
pub(crate) struct Replica {
    pub(crate) of: GroupId,
    pub(crate) id: ReplicaId,
    /// Distinguishes its writes from those of an earlier local replica of the group.
    pub(crate) life: u64,
    group: Group,
    state: State,
    timeline: Timeline,
    apply_queue: ApplyQueue,
    write_queue: WriteQueue,
    chunks: EntryChunks,
    /// The index of an entry that a crash may have left partly applied, or 0.
    partly_applied: u64,
    /// The applied index that was last queued for writing.
    noted: u64,
    /// The applied index that the store reflects, and the state's location at that index.
    shown: (u64, Arc<PrefixMap>),
    /// The applied index up to which the state is durable.
    synced: u64,
    /// Set while it is the leader and has applied all entries committed by earlier leaders.
    leader_state: Option<LeaderState>,
    asked: BTreeMap<RequestId, LeaderRequest>,
    next_request: u64,
    /// The number of jobs and snapshot reads submitted so far.
    jobs: u64,
    inline: InlineEval,
    long_reads: LongReads,
    snapshots: frozen_reads::Snapshots,
    seed: u64,
    incoming: Option<Incoming>,
    checkpoint: Option<Checkpoint>,
    digests: digests::Digests,
    /// Minimum log growth between checkpoints of an in-memory state, and the size of a checkpoint
    /// batch.
    min_checkpoint_bytes: usize,
    /// Groups created by splits that have not been written yet.
    split_children: Vec<SplitChild>,
    /// When it learned that its group is sealed.
    sealed_at: u64,
    /// The merge for which it last sent its state, and when it may send it again.
    sealed_state_sent: Option<(u32, u64)>,
    /// The number of commands since the last load measurement.
    commands: u64,
    outgoing: BTreeMap<ReplicaId, Outgoing>,
    /// Since when no leader has been known.
    leaderless_since: Option<u64>,
    /// See [`Replica::take_new_leader`].
    new_leader: Option<NodeName>,
    observer: ReplicaObserver,
    space: Space,
    memory: leader::eviction::ReplicaMemory,
    /// After bootstrapping the group, it defers requests until this time or until there is a second
    /// voter.
    waits_until: u64,
    /// Whether it has stopped processing events.
    has_ended: bool,
    progress: Progress,
    hosting: machine::Hosting,
    /// Whether it has been removed from its group.
    has_left: bool,
    effects: Vec<Effect>,
}

/// The minimum log growth between checkpoints is the retained log size divided by this.
const CHECKPOINT_LOG_DIVISOR: usize = 16;

/// How long a new group waits for its second replica before it serves with one.
const SECOND_VOTER_TIMEOUT_MS: u64 = 3_000;

/// The parameters for opening a replica.
pub(crate) struct Opening {
    pub(crate) of: GroupId,
    pub(crate) which: ReplicaRecord,
    pub(crate) saved: PersistentState,
    pub(crate) life: u64,
    pub(crate) seed: u64,
    pub(crate) options: Options,
    pub(crate) machines: Machines,
}

impl Replica {
    /// Opens a replica from its stored records.
    pub(crate) fn open(
        store: Arc<dyn Store>,
        opening: Opening,
        now: u64,
    ) -> Result<Replica, Error> {
        let Opening {
            of,
            which: ReplicaRecord { id, prefix },
            mut saved,
            life,
            seed,
            options,
            machines,
        } = opening;
        let state = State::open(store, prefix, machines)?;
        let min_checkpoint_bytes = options.keep_bytes / CHECKPOINT_LOG_DIVISOR;
        saved.applied = state.applied.index;
        let progress = Progress::at_open(&state, &saved);
        let mut group = Group::open(id.clone(), saved, seed, now, options).map_err(corrupt)?;
        if state.condition == Condition::Lost {
            group.lose_state(now);
        }
        let shown = (state.applied.index, state.prefix_map.clone());
        let lacks = state.lacks.clone();
        let mut replica = Replica {
            of,
            id,
            life,
            group,
            state,
            timeline: Timeline::default(),
            apply_queue: ApplyQueue::default(),
            write_queue: WriteQueue::default(),
            chunks: EntryChunks::default(),
            partly_applied: 0,
            noted: shown.0,
            snapshots: frozen_reads::Snapshots::at(shown.0),
            shown,
            synced: 0,
            leader_state: None,
            asked: BTreeMap::new(),
            next_request: 0,
            jobs: 0,
            inline: InlineEval::default(),
            long_reads: LongReads::default(),
            seed,
            incoming: None,
            checkpoint: None,
            digests: digests::Digests::default(),
            min_checkpoint_bytes,
            split_children: Vec::new(),
            sealed_at: now,
            sealed_state_sent: None,
            commands: 0,
            outgoing: BTreeMap::new(),
            leaderless_since: Some(now),
            new_leader: None,
            observer: ReplicaObserver::default(),
            space: Space::default(),
            memory: leader::eviction::ReplicaMemory::default(),
            waits_until: 0,
            has_ended: false,
            progress,
            hosting: machine::Hosting::default(),
            has_left: false,
            effects: Vec::new(),
        };
        if let Some(why) = lacks {
            replica.record_and_stop(&why);
        }
        Ok(replica)
    }

    /// Creates an empty replica.
    pub(crate) fn create(
        store: Arc<dyn Store>,
        opening: Opening,
        now: u64,
    ) -> Result<Replica, Error> {
        let mut replica = Replica::open(store, opening, now)?;
        let record = replica.record(replica.state.prefix_map.notes);
        replica.write_queue.write([record], false);
        Ok(replica)
    }

    fn record(&self, prefix: u32) -> Op {
        let id = self.id.clone();
        Op::Put(
            layout::row(self.of, Row::Replica),
            to_msgpack(&ReplicaRecord { id, prefix }),
        )
    }

    /// Bootstraps the group with this replica as its only member. If `others_are_up`, requests wait
    /// briefly for a second voter.
    pub(crate) fn found(&mut self, now: u64, slots: Range<u16>, others_are_up: bool) {
        if self.state.shard.slots() != slots {
            let notes = self.state.prefix_map.notes;
            self.state.shard = Shard::of(slots.clone());
            self.state.prefix_map = Arc::new(PrefixMap::new(slots, notes));
            let mut batch = Batch::default();
            self.state.note_places(&mut batch);
            self.write_queue.write(batch.ops, false);
        }
        let me = self.id.clone();
        if others_are_up {
            self.waits_until = now + SECOND_VOTER_TIMEOUT_MS;
        }
        self.take(now, Event::Found(Members::of([me])));
    }

    /// Returns whether requests should wait, because this new group is about to get a second voter.
    fn waits_for_others(&self, now: u64) -> bool {
        now < self.waits_until && self.members().voters.len() < 2
    }

    pub(crate) fn take(&mut self, now: u64, event: Event) {
        let is_transfer = matches!(
            &event,
            Event::Heard {
                message: Message::Stand { .. },
                ..
            }
        );
        let is_declined = is_transfer && self.apply_queue.is_stalled(now);
        // The proposal may have been computed from a failed read.
        let is_tainted = matches!(event, Event::Propose { .. }) && self.state.guard.is_tainted();
        if !self.has_ended && !is_declined && !is_tainted {
            self.group.take(now, event);
        }
    }

    pub(crate) fn guard(&self) -> Arc<ReadGuard> {
        self.state.guard.clone()
    }

    /// Returns whether the replica has data. One that stopped at an undecodable entry still has all
    /// earlier ones.
    pub(crate) fn holds(&self) -> bool {
        !self.has_left && self.group.last() > 0
    }

    /// Returns the position of the last log entry.
    pub(crate) fn last(&self) -> Position {
        self.group.last_position()
    }

    /// Returns the latest membership known to this replica.
    pub(crate) fn members(&self) -> &Members {
        self.group.members()
    }

    pub(crate) fn has_caught_up(&self, id: &ReplicaId) -> bool {
        self.group.has_caught_up(id)
    }

    pub(crate) fn is_placed(&self) -> bool {
        self.group.is_placed()
    }

    /// Returns since when no leader has been known.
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

    pub(crate) fn log_bytes(&self) -> usize {
        self.group.log_bytes()
    }

    pub(crate) fn set_log_limit(&mut self, bytes: usize) {
        self.group.set_log_limit(bytes);
    }

    pub(crate) fn set_space(&mut self, space: Space) {
        self.group.set_store_full(space.is_local_full);
        self.space = space;
    }

    /// Returns whether the next batch must be written even though the store is full. This holds
    /// only while the leader accepts no new data and there is no snapshot, or for the writes that
    /// precede the marker of a lost state, so the excess is bounded.
    fn may_use_reserve(&self) -> bool {
        let is_needed = self.space.is_exhausted() || self.leads();
        let is_marking = self.state.condition == Condition::Marking;
        self.space.is_local_full && (is_marking || is_needed && self.incoming.is_none())
    }

    /// Stops processing events, so that the group's next generation can take over the data.
    pub(crate) fn end_for_successor(&mut self, env: &mut ReplicaContext<'_>) {
        self.settle(env);
        self.discard_incoming();
        self.discard_checkpoint();
        self.refuse_all(env);
        self.leader_state = None;
        self.has_ended = true;
    }

    /// Stops this empty replica because a split creates its group here. Only its vote stays on
    /// disk.
    pub(crate) fn end_for_founder(&mut self, env: &mut ReplicaContext<'_>) {
        self.end_for_successor(env);
        for row in [Row::Replica, Row::Base] {
            self.write_queue.give_up(&layout::row(self.of, row));
        }
    }

    /// Returns whether all its writes have completed.
    pub(crate) fn is_written(&self) -> bool {
        self.write_queue.is_empty()
    }

    /// Replaces the previous generation's records with this replica's initial ones, in one batch.
    pub(crate) fn takes_over(
        &mut self,
        saved: &PersistentState,
        old: GroupId,
        tombstone: &ReplicaTombstone,
        (old_entries, mut old_chunks): (Range<u64>, EntryChunks),
    ) {
        let first = saved.base.at.index + 1;
        for (index, entry) in (first..).zip(&saved.entries) {
            let chunk_bytes = old_chunks.has(index).then(|| Limits::default().chunk_bytes);
            self.write_entry(index, entry.clone(), chunk_bytes);
        }
        self.find_partly_applied();
        let rows = [
            self.record(self.state.prefix_map.notes),
            Op::Put(layout::row(self.of, Row::Vote), to_msgpack(&saved.vote)),
            Op::Put(layout::row(self.of, Row::Base), to_msgpack(&saved.base)),
            Op::Put(layout::row(old, Row::Stone), to_msgpack(tombstone)),
        ];
        let gone = [Row::Replica, Row::Vote, Row::Base].map(|row| layout::row(old, row));
        let gone = gone
            .into_iter()
            .chain(old_entries.map(|at| layout::entry(old, at)));
        let ops = rows.into_iter().chain(gone.map(Op::Delete));
        self.write_queue.write(ops, true);
        self.write_queue.write(old_chunks.remove(old, ..), false);
        self.write_queue.sync();
    }

    /// Returns whether it has been removed and all its writes have completed.
    pub(crate) fn is_gone(&self) -> bool {
        self.has_left && self.write_queue.is_empty()
    }

    pub(crate) fn has_left(&self) -> bool {
        self.has_left
    }

    /// Returns whether it is a voter and the configuration is not joint.
    pub(crate) fn votes(&self) -> bool {
        let members = self.group.status().members;
        !self.has_ended && !members.is_joint() && members.voters.contains(&self.id)
    }

    pub(crate) fn leads(&self) -> bool {
        self.leader_state.is_some()
    }

    /// Returns the number of keys in the applied state.
    pub(crate) fn keys(&self) -> i64 {
        self.state.applied.keys
    }

    /// Returns the number of keys after all accepted writes; `None` if that is not known here.
    pub(crate) fn accepted_keys(&self) -> Option<i64> {
        let is_settled = self.asked.values().all(|asked| !asked.waits_to_write());
        let leader_state = self.leader_state.as_ref().filter(|_| is_settled)?;
        Some(leader_state.keys())
    }

    /// Returns the store address of the member on `node`, in the latest configuration.
    pub(crate) fn site_of(&self, node: &NodeName) -> Option<StoreAddress> {
        let members = self.group.status().members;
        let found = members.all().find(|id| id.site.node == *node);
        found.map(|id| id.site.clone())
    }

    /// Returns when the replica must next be settled.
    pub(crate) fn due(&self) -> Option<u64> {
        let group = self.group.due().filter(|_| !self.has_ended);
        // The end of a job or of a snapshot's hold settles the replica.
        let idle = self.leader_state.as_ref().filter(|it| it.serves_blocked());
        let waiting = idle.and_then(|it| it.waiting.due());
        let proposal_batch = self
            .leader_state
            .as_ref()
            .and_then(|it| it.proposal_batch.due());
        let expiry = self
            .leader_state
            .as_ref()
            .and_then(|it| it.indexed_expiry.due);
        // A large entry waits for earlier writes, whose end settles the replica.
        let is_waiting = !self.apply_queue.effects.is_empty() && !self.write_queue.is_empty();
        let retry = self.apply_queue.retry_at();
        let is_idle = !self.apply_queue.is_busy() && !is_waiting && retry.is_none();
        let can_apply = !self.has_ended && is_idle;
        let backlog = (can_apply && self.group.has_backlog()).then_some(0);
        let leader_state = self.leader_state.as_ref();
        let all = [
            group,
            leader_state.and_then(|it| it.change_polls.due()),
            waiting,
            proposal_batch,
            expiry,
            self.leader_state.as_ref().and_then(|it| it.eviction.due),
            backlog,
            retry,
            self.snapshots.due(),
            leader_state.and(self.timeline.defers_until()),
            self.write_queue.due(),
        ];
        all.into_iter().flatten().min()
    }

    /// Executes the effects of all events so far, and submits the next write batch.
    pub(crate) fn settle(&mut self, env: &mut ReplicaContext<'_>) {
        if self.group.due().is_some_and(|due| due <= env.now) {
            let allowance_ms = env.disk_load.allowance_ms(env.now);
            self.group.set_disk_allowance_ms(allowance_ms);
            self.take(env.now, Event::Tick);
        }
        self.check_reads(env);
        self.drain_apply_queue(env);
        self.group.set_apply_budget(self.apply_queue.budget());
        self.log_clock(env.now);
        self.follow_format(env);
        self.sweep(env);
        self.step_expiry(env);
        self.step_eviction(env);
        self.relocate(env);
        self.log_proposal_batch(env);
        self.serve_waiting(env);
        while !self.has_ended {
            self.check_reads(env);
            let mut effects = std::mem::take(&mut self.effects);
            self.group.settle(env.now, &mut effects);
            self.observe_log(env);
            if effects.is_empty() {
                break;
            }
            for effect in effects.drain(..) {
                self.execute(effect, env);
            }
            self.effects = effects;
            self.report_lifecycle(env);
        }
        self.make_space_for_snapshot(env);
        self.read_archive(env);
        self.answer_polls(env);
        if let Some(leader_state) = &mut self.leader_state {
            (leader_state.changed).advance(env.now, self.state.applied.index);
        }
        self.step_down_if_stopped(env);
        self.report_lifecycle(env);
        self.check_long_read();
        self.step_snapshots(env);
        self.schedule_expiry(env);
        self.schedule_eviction(env);
        self.check_reads(env);
        if !self.split_children.is_empty() {
            // New groups must be written in the same batch as the applied entries.
            return;
        }
        self.start_exclusive_task(env);
        self.note_applied();
        self.begin_sending(env);
        let (store, may_use_reserve) = (&self.state.store, self.may_use_reserve());
        // Entries in the apply queue may be waiting for these writes.
        let may_defer = !store.is_volatile() && self.apply_queue.effects.is_empty();
        if self.write_queue.defer(env.now, may_defer) {
            return;
        }
        let is_congested = || store.is_congested();
        let submitted = (self.write_queue).submit(env.now, may_use_reserve, is_congested);
        if let Some((batch, sync)) = submitted {
            if let Some(leader_state) = self.leader_state.as_mut().filter(|_| sync) {
                leader_state.proposal_batch.leaves(env.now);
            }
            env.out.write(self.of, self.life, batch, sync);
        }
    }

    fn execute(&mut self, effect: Effect, env: &mut ReplicaContext<'_>) {
        match effect {
            Effect::Role(_) if self.has_stopped() => {}
            // Raft may have emitted these before the state was lost.
            Effect::Apply { .. } | Effect::ReadAt { .. } | Effect::Role(Role::Leader)
                if self.has_lost_state() => {}
            // Raft assumes that the entries before these effects have been applied.
            Effect::Apply { .. } | Effect::ReadAt { .. } | Effect::Role(Role::Leader) => {
                self.execute_in_order(effect, env);
            }
            Effect::Write {
                write,
                records,
                sync,
            } => self.write(write, records, sync, env),
            Effect::Send { to, message } => {
                env.out.letter(self.of, &self.id, to, message);
            }
            Effect::Inquire => env.out.inquire(self.of, &self.id),
            Effect::Refused { request, why } => self.refused(request, why, env),
            Effect::SendSnapshot { to } => self.queue_snapshot(to),
            Effect::Discard { index } => self.discard(index),
            Effect::Role(role) => {
                self.drop_leader_effects(env);
                self.has_role(&role, env);
            }
            Effect::Leave => self.leave(env),
            Effect::Stopped { index, error } => self.stop(Stop::bad_entry(index, error)),
        }
    }

    fn has_role(&mut self, role: &Role, env: &mut ReplicaContext<'_>) {
        self.leaderless_since = match role {
            Role::Follower { leader: None } => self.leaderless_since.or(Some(env.now)),
            _ => None,
        };
        self.new_leader = match role {
            Role::Leader => Some(self.id.site.node.clone()),
            Role::Follower { leader } => leader.as_ref().map(|id| id.site.node.clone()),
        };
        self.hosting.leader = self.new_leader.clone();
        self.observe_role(role, env);
        let leader_state = match role {
            Role::Leader => Some(LeaderState {
                has_machine: self.state.running.is_some(),
                is_importing: self.state.may_be_importing(),
                ..LeaderState::of(&self.state.applied, &self.state.shard)
            }),
            Role::Follower { .. } => None,
        };
        if let Some(before) = std::mem::replace(&mut self.leader_state, leader_state) {
            // None of these requests was appended.
            let requests = before
                .background
                .into_all()
                .chain(before.waiting.into_all());
            let requests = requests.chain(before.proposal_batch.into_all());
            let requests = requests.chain(before.change_polls.into_all());
            for request in requests.collect::<Vec<RequestId>>() {
                if let Some(asked) = self.asked.remove(&request) {
                    asked.redirect(env);
                }
            }
        }
        if self.leader_state.is_none() {
            self.outgoing.clear();
        }
        self.switch_timeline(env.now);
        self.follow_format(env);
        self.follow_eviction_settings(env.now);
        self.notify_role();
    }

    fn write(
        &mut self,
        write: u64,
        records: Vec<Record>,
        sync: bool,
        env: &mut ReplicaContext<'_>,
    ) {
        for record in records {
            self.write_record(record, env);
        }
        self.write_queue.then(After::Write(write));
        if sync {
            self.write_queue.sync();
        }
    }

    fn write_record(&mut self, record: Record, env: &mut ReplicaContext<'_>) {
        let (row, value) = match record {
            Record::Vote(vote) => (Row::Vote, to_msgpack(&vote)),
            Record::Base(base) => (Row::Base, to_msgpack(&base)),
            Record::Entry { index, bytes } => {
                env.disk_load.add_entry(env.now, bytes.len());
                let chunk_bytes = self.chunk_bytes(&bytes, env);
                return self.write_entry(index, bytes, chunk_bytes);
            }
            Record::Drop { first, last } => {
                let keys = (first..=last).map(|index| layout::entry(self.of, index));
                let chunks = self.chunks.remove(self.of, first..=last);
                let deletes = keys.map(Op::Delete).chain(chunks);
                return self.write_queue.write(deletes, false);
            }
            Record::Install { index } => return self.install(index, env),
        };
        let put = Op::Put(layout::row(self.of, row), value);
        self.write_queue.write([put], false);
    }

    /// Handles the result of the in-flight write batch.
    pub(crate) fn ended(&mut self, result: &Result<(), Error>, env: &mut ReplicaContext<'_>) {
        let Some(landed) = self.write_queue.ended(env.now, result) else {
            return;
        };
        if let Some(leader_state) = self.leader_state.as_mut().filter(|_| landed.is_synced) {
            let in_flight = self.asked.values().map(|asked| asked.writes).sum();
            leader_state.proposal_batch.is_written(env.now, in_flight);
        }
        for after in landed.after {
            match after {
                After::Write(write) => self.take(env.now, Event::Landed { write }),
                After::Applied { index, prefix_map } => {
                    self.shown = (index, prefix_map);
                    let dropped = self.state.fresh.drop_through(index);
                    self.free(dropped, env);
                    if landed.is_synced {
                        self.is_synced(index, env.now);
                    }
                }
                After::Page { prefix, number } => self.page_written(prefix, number, env),
                After::Saved(prefix) => self.page_is_saved(prefix),
                After::Abandoned(piece) => env.frozen.abandoned(piece),
                After::MarkedLost(prefix) => self.marked_lost(prefix),
                After::ChildWritten(group) => {
                    let timeline = self.timeline.for_child(env.now, self.log_state(env.now));
                    env.ready_children.push((group, timeline));
                }
            }
        }
    }

    fn is_synced(&mut self, index: u64, now: u64) {
        self.synced = index;
        self.take(now, Event::Synced { index });
    }

    /// Returns whether maintenance can be skipped: the replica is quiesced, its applied state is
    /// synced, and no key is about to expire.
    pub(crate) fn rests(&self, now: u64) -> bool {
        let is_done = |leader_state: &LeaderState| {
            let at = (self.group.last(), self.group.log_time_ms(now));
            let expiry_rests = match leader_state.shard.format() {
                Format::V1 => leader_state.expiry.rests(at),
                Format::V2 => leader_state.next_expiry_step(at.1).is_none(),
            };
            leader_state.sweep.rests(&leader_state.shard) && expiry_rests
        };
        self.due().is_none()
            && !self.apply_queue.is_busy()
            && self.write_queue.is_empty()
            && self.synced >= self.state.applied.index
            && self.outgoing.is_empty()
            && self.leader_state.as_ref().is_none_or(is_done)
    }

    /// Runs periodic maintenance, including a sync of the applied state so that the log can be
    /// compacted.
    pub(crate) fn maintain(&mut self, env: &mut ReplicaContext<'_>) {
        let (index, prefix_map) = match self.state.is_in_memory() {
            true => self.shown.clone(),
            false => (self.state.applied.index, self.state.prefix_map.clone()),
        };
        if !self.has_ended && self.synced < index && self.write_queue.is_empty() {
            self.write_queue.then(After::Applied { index, prefix_map });
            self.write_queue.sync();
        }
        self.send_again(env);
        self.handle_stall(env.now);
        self.log_window(env);
        let has_machine = self
            .leader_state
            .as_ref()
            .is_some_and(|leader_state| leader_state.has_machine);
        if self.state.running.is_none() && !has_machine {
            self.look_for_dropped();
            self.expire(env);
        }
    }

    /// Handles the leader's notice that this replica was removed, even if it has stopped.
    pub(crate) fn is_dismissed(&mut self, from: ReplicaId, env: &mut ReplicaContext<'_>) {
        let message = Message::Dismissed;
        match self.has_ended && !self.has_left {
            true => self.leave(env),
            false => self.take(env.now, Event::Heard { from, message }),
        }
    }

    /// Deletes this replica because it was removed or its group is obsolete.
    pub(crate) fn leave(&mut self, env: &mut ReplicaContext<'_>) {
        let tombstone = env.tombstones.entry(self.of).or_default();
        tombstone.left.insert(self.id.number);
        let tombstone = to_msgpack(tombstone);
        let rows = [Row::Replica, Row::Vote, Row::Base];
        let gone = rows.map(|row| Op::Delete(layout::row(self.of, row)));
        let tombstone = Op::Put(layout::row(self.of, Row::Stone), tombstone);
        match env.fault {
            Fault::NoStones => drop(env.tombstones.remove(&self.of)),
            _ => self.write_queue.write([tombstone], false),
        }
        self.write_queue.write(gone, false);
        self.discard_incoming();
        self.discard_checkpoint();
        self.delete_loss_marker();
        self.abandon(self.state.prefix_map.all());
        self.write_queue.sync();
        (self.has_ended, self.has_left) = (true, true);
        self.leader_state = None;
        self.refuse_all(env);
        tracing::info!(
            group = self.of.number, replica = %self.id,
            "removing a replica of a strong keyspace"
        );
    }

    /// Marks ranges as unreferenced and schedules their deletion.
    fn abandon(&mut self, pieces: impl IntoIterator<Item = PrefixRange>) {
        for piece in pieces {
            self.write_queue.write([Prefixes::unused(piece)], false);
            self.write_queue.then(After::Abandoned(piece));
        }
    }
}
