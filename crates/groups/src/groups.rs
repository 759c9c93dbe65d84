//! The state machine of all groups on a node: dispatches events to the replicas and collects their
//! effects.
//!
//! - `reconcile`: creates, moves and removes replicas to match the ring.
//! - `balance`: spreads leaders over the nodes.
//! - `stores`: exchanges store IDs between nodes.
//! - `witnesses`: the peers' evidence of entries and votes that this node may have lost.
//! - `removed_nodes`: force-removed nodes that still run.
//! - `stale_generation`: replicas of superseded generations and of abandoned branches.
//! - `shards` and `policy`: how and when shards are split and merged.
//! - `force_recovery`: groups that have permanently lost their majority.
//! - `local_reads`: reads that bypass the coordinator.
//! - `relay`: detours around broken links.
//! - `large_messages`: large requests and replies.
//! - `log_memory`: the limit on all logs together.
//! - `space`: full stores.
//! - `losses`: data that the store has lost.
//! - `peer_repairs` and `consent`: the damage of other nodes, and when a store may be discarded.
//! - `digests`: comparisons of state machine replicas.
//! - `status`: reports for operators.
//! - `versions`: the state machine versions that all members support.

mod balance;
mod consent;
mod digests;
mod force_recovery;
mod large_messages;
mod local_reads;
mod log_memory;
mod losses;
mod missed_resharding;
mod peer_repairs;
mod policy;
mod reconcile;
mod relay;
mod removed_nodes;
mod shards;
mod space;
mod stale_generation;
mod status;
mod stores;
mod versions;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::clock::ClockReading;
use rkv_messages::groups::{GroupMessage, GroupReply, Hello, LARGE_BODY_BYTES, RaftEnvelope};
use rkv_raft::{
    Delivery, Event as RaftEvent, GroupId, Message, Options, PersistentState, ReplicaId,
    ReplicaTombstone, StoreAddress, StoreId,
};
use rkv_ring::NodeName;
use rkv_storage::{Error, Store};
use rkv_types::{EventClasses, Limits};

use crate::changes::space::ChangeSpace;
use crate::coordinator::Coordinator;
use crate::coordinator::request_batch::PendingRequest;
use crate::event::{Effect, Event, ListedGroup, View, Writer};
use crate::export::diverged::ExportSink;
use crate::machine::Machines;
use crate::outbox::Outbox;
use crate::replica::context::{DiskLoad, NodeReclaim, ReplicaContext};
use crate::replica::leader::Leader;
use crate::replica::pending::Arrival;
use crate::replica::request_context::RequestContext;
use crate::replica::timeline::Timeline;
use crate::replica::{Opening, Replica, ReplicaStatus};
use crate::state::frozen::FrozenStates;
use crate::state::read_location;
use crate::stats::raft::RaftRecorder;
use crate::store::entry_chunks::EntryChunks;
use crate::store::layout;
use crate::store::opening::{self, ReplicaRecord};
use crate::store::prefixes::Prefixes;
use balance::Balance;
use log_memory::LogMemory;
use losses::LossWatch;
use policy::Policies;
use relay::Relays;
use removed_nodes::RemovedNodes;
use shards::Shards;
use stale_generation::ExportState;
use witnesses::Witnesses;

pub use losses::RebuildStatus;
pub use policy::MAX_MERGE_BYTES;
pub use status::{Leaderless, Leaders};

#[doc(hidden)]
pub use crate::compat::groups_names::*;

/// Interval of periodic maintenance, which handles lost messages and unsynced state.
const MAINTENANCE_MS: u64 = 1_000;
/// The same interval while the node is idle.
const IDLE_MAINTENANCE_MS: u64 = 4_000;
/// Maintenance interval for an idle replica, in seconds.
const IDLE_REPLICA_MAINTENANCE_S: u64 = 16;

/// The identity of this node.
#[derive(Debug, Clone)]
pub struct Identity {
    /// Its name.
    pub node: NodeName,
    /// A unique name for this incarnation of its data directory.
    pub life: NodeName,
    /// The boot ID, which increases with each restart of that incarnation.
    pub boot: u64,
    /// A random seed.
    pub seed: u64,
    /// Whether its store may have lost acknowledged writes.
    pub may_lack: bool,
}

/// Counts of a node's replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicaCounts {
    /// All replicas.
    pub replicas: usize,
    /// Voters in groups that are not in a joint configuration.
    pub voters: usize,
    /// Leaders.
    pub leaders: usize,
    /// Keys that the leaders have expired in data format 2 since the node started.
    pub expired_keys: u64,
    /// Keys that the leaders have evicted since the node started.
    pub evicted_keys: u64,
    /// Deleted collections and ranges whose elements the leaders have yet to purge.
    pub pending_purges: usize,
    /// The total size of their logs in memory, in bytes.
    pub log_bytes: usize,
}

/// The groups of one node.
pub struct Groups {
    me: StoreAddress,
    store: Arc<dyn Store>,
    replicas: BTreeMap<GroupId, Replica>,
    tombstones: BTreeMap<GroupId, ReplicaTombstone>,
    prefixes: Prefixes,
    frozen: FrozenStates,
    coordinator: Coordinator,
    view: Option<Arc<View>>,
    /// The latest hello from each node.
    hellos: BTreeMap<NodeName, Hello>,
    witnesses: Witnesses,
    removed_nodes: RemovedNodes,
    shards: Shards,
    policy: Policies,
    balance: Balance,
    relays: Relays,
    loss_watch: LossWatch,
    log_memory: LogMemory,
    log_archives: LogMemory,
    change_space: ChangeSpace,
    /// See [`Groups::archive_logs`].
    min_archive_bytes: Option<usize>,
    /// Whether the store rejects new data.
    is_full: bool,
    /// The locally held groups that were last announced.
    told: Vec<GroupId>,
    /// When maintenance last ran.
    maintained_at: u64,
    /// Whether any event other than a clock reading has arrived since then.
    has_activity: bool,
    /// Whether this node is about to stop and lose its store.
    leaves: bool,
    /// Groups that appear to be lost, with the nodes that have reported their replicas since.
    suspected: BTreeMap<GroupId, BTreeSet<NodeName>>,
    /// See [`Event::AcceptLoss`].
    accepted: BTreeSet<GroupId>,
    /// See [`Groups::keeps_asides`].
    keep: Option<ExportSink>,
    /// Exports in progress.
    asides: BTreeMap<GroupId, ExportState>,
    /// Maps a replica's group to the next generation, which inherits its data.
    successions: BTreeMap<GroupId, GroupId>,
    /// When each replica is to be settled.
    dues: BTreeSet<(u64, GroupId)>,
    due_of: BTreeMap<GroupId, u64>,
    /// Replicas that need to be settled.
    touched: BTreeSet<GroupId>,
    /// The latest reading of the wall clock.
    clock: Option<ClockReading>,
    maintenance_at: u64,
    lives: u64,
    seed: u64,
    options: Options,
    limits: Limits,
    classes: EventClasses,
    subscribers: Option<Arc<dyn crate::Subscribers>>,
    expiry: NodeReclaim,
    eviction: NodeReclaim,
    pub(crate) stats: Arc<crate::LeaderStats>,
    pub(crate) recorder: RaftRecorder,
    machines: Machines,
    out: Outbox,
    disk_load: DiskLoad,
}

impl Groups {
    /// Opens the groups in the store, without custom state machines.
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

    /// Opens the groups in the store, with the state machines that this node can run.
    pub fn open_with(
        machines: Machines,
        identity: &Identity,
        store: Arc<dyn Store>,
        options: Options,
        limits: Limits,
        now: u64,
    ) -> Result<Groups, Error> {
        options.fault.assert_available();
        let id = opening::identity(&store, identity.may_lack, identity.seed)?;
        let stored = opening::groups(&store)?;
        let mut used = Vec::new();
        for record in stored.values().filter_map(|stored| stored.record.as_ref()) {
            let (prefix_map, _) = read_location(&store, record.prefix)?;
            used.extend(
                prefix_map
                    .parts()
                    .map(|(_, prefix)| prefix)
                    .chain([record.prefix]),
            );
        }
        let prefixes = Prefixes::open(store.clone(), used.into_iter())?;
        let mut groups = Groups {
            me: StoreAddress {
                node: identity.node.clone(),
                store: id,
            },
            coordinator: Coordinator::new(identity.life.clone(), identity.boot, options.fault),
            loss_watch: LossWatch::new(&*store, identity.seed),
            store,
            replicas: BTreeMap::new(),
            tombstones: BTreeMap::new(),
            prefixes,
            frozen: FrozenStates::new(usize::MAX),
            view: None,
            hellos: BTreeMap::new(),
            witnesses: Witnesses::default(),
            removed_nodes: RemovedNodes::default(),
            shards: Shards::default(),
            policy: Policies::default(),
            balance: Balance::default(),
            relays: Relays::default(),
            log_memory: LogMemory::new(usize::MAX),
            log_archives: LogMemory::new(0),
            change_space: ChangeSpace::default(),
            min_archive_bytes: None,
            is_full: false,
            told: Vec::new(),
            maintained_at: now,
            has_activity: true,
            leaves: false,
            suspected: BTreeMap::new(),
            accepted: BTreeSet::new(),
            keep: None,
            asides: BTreeMap::new(),
            successions: BTreeMap::new(),
            dues: BTreeSet::new(),
            due_of: BTreeMap::new(),
            touched: BTreeSet::new(),
            clock: None,
            maintenance_at: now,
            lives: 0,
            seed: identity.seed,
            options,
            limits,
            classes: EventClasses::default(),
            subscribers: None,
            expiry: NodeReclaim::default(),
            eviction: NodeReclaim::default(),
            stats: Arc::default(),
            recorder: RaftRecorder::default(),
            machines,
            out: Outbox::default(),
            disk_load: DiskLoad::default(),
        };
        for (group_id, stored) in stored {
            groups.reopen(group_id, stored, now)?;
        }
        if let Some(losses) = &groups.loss_watch.losses {
            losses.attach_groups();
        }
        Ok(groups)
    }

    fn reopen(
        &mut self,
        group_id: GroupId,
        stored: opening::StoredGroup,
        now: u64,
    ) -> Result<(), Error> {
        if let Some(tombstone) = stored.tombstone {
            self.tombstones.insert(group_id, tombstone);
        }
        let Some(record) = stored.record else {
            if stored.has_log {
                // The replica was removed, but the node stopped before its log was fully deleted.
                let (from, to) = layout::entries(group_id);
                self.store.drop_now(&from, &to)?;
            }
            return Ok(());
        };
        let opening = Opening {
            chunks: stored.chunks,
            ..self.opening(group_id, record, stored.saved)
        };
        let mut replica = Replica::open(self.store.clone(), opening, now)?;
        if let Some(first) = stored.first_archived {
            replica.raft.delete_archive_from(first);
        }
        self.add(replica, now);
        Ok(())
    }

    fn opening(
        &mut self,
        group_id: GroupId,
        record: ReplicaRecord,
        saved: PersistentState,
    ) -> Opening {
        self.lives += 1;
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005) + 1;
        Opening {
            group_id,
            record,
            saved,
            chunks: EntryChunks::default(),
            timeline: Timeline::default(),
            incarnation: self.lives,
            seed: self.seed ^ group_id.number,
            options: self.options.clone(),
            machines: self.machines.clone(),
        }
    }

    fn set_clock(&mut self, now: u64, reading: Option<ClockReading>) {
        self.clock = reading;
        for (group_id, replica) in &mut self.replicas {
            if replica.set_clock(now, reading) {
                self.touched.insert(*group_id);
            }
        }
    }

    fn add(&mut self, mut replica: Replica, now: u64) {
        replica.set_clock(now, self.clock);
        let guard = self.vote_guard(&replica);
        replica.raft.set_vote_guard(guard);
        for (node, is_up) in self.view.iter().flat_map(|view| &view.others) {
            if !is_up {
                let (node, is_up) = (node.clone(), false);
                replica.take(now, RaftEvent::Peer { node, is_up });
            }
        }
        let group_id = replica.raft.group_id();
        self.touched.insert(group_id);
        self.replicas.insert(group_id, replica);
    }

    /// Creates an empty replica. Returns whether that succeeded.
    fn create(&mut self, group_id: GroupId, number: u64, now: u64) -> bool {
        let site = self.me.clone();
        let id = ReplicaId { site, number };
        let prefix = self.prefixes.allocate();
        let opening = self.opening(
            group_id,
            ReplicaRecord::new(id, prefix),
            PersistentState::default(),
        );
        match Replica::create(self.store.clone(), opening, now) {
            Ok(replica) => self.add(replica, now),
            Err(error) => {
                tracing::error!(group = group_id.number, %error, "failed to create a replica");
                return false;
            }
        }
        true
    }

    // ---- queries --------------------------------------------------------------------------------

    /// Returns the ID of this node's store.
    pub fn store(&self) -> StoreId {
        self.me.store
    }

    /// Returns whether the ring has released this node and all its replicas have been removed. It
    /// then accepts no new ones.
    pub fn may_go(&self) -> bool {
        let lets_go = self.view.as_ref().is_some_and(|view| view.lets_go);
        lets_go && self.replicas.is_empty()
    }

    /// Whether no other node is known.
    pub(crate) fn is_alone(&self) -> bool {
        let view = self.view.as_ref();
        view.is_some_and(|view| view.others.is_empty() && view.removed.is_empty())
    }

    /// Returns the number of keys in the local replicas.
    pub fn keys(&self) -> i64 {
        self.replicas
            .values()
            .map(|it| it.state().applied.keys)
            .sum()
    }

    /// Returns the keyspaces in which this node has keys, counting all writes that its leaders have
    /// accepted. `None` if a local replica is not the leader, and may have unapplied writes.
    pub fn keyspaces_with_keys(&self) -> Option<Vec<String>> {
        self.view.as_ref()?;
        let mut with_keys = Vec::new();
        for (group_id, replica) in self.replicas.iter().filter(|(_, it)| it.raft.has_data()) {
            let leader = replica
                .leader()
                .filter(|_| !replica.pending.has_unlogged_write())?;
            if leader.keys() > 0 {
                let name = self.ring_group(*group_id).map(|it| it.keyspace.clone());
                with_keys.push(name.unwrap_or_else(|| format!("group {}", group_id.number)));
            }
        }
        Some(with_keys)
    }

    /// The groups that this node leads.
    pub fn led(&self) -> impl Iterator<Item = GroupId> {
        let led = self.replicas.iter().filter(|(_, replica)| replica.leads());
        led.map(|(group_id, _)| *group_id)
    }

    /// Returns the status of each running local replica.
    pub fn glances(&self) -> impl Iterator<Item = ReplicaStatus> {
        self.replicas.values().filter_map(Replica::status)
    }

    /// Returns an applied log entry of the local replica, as stored.
    pub fn entry(&self, group_id: GroupId, index: u64) -> Result<Option<Bytes>, Error> {
        let replica = self.replicas.get(&group_id);
        replica.map_or(Ok(None), |replica| replica.raft.stored_entry(index))
    }

    /// Returns the applied index and the stored state of the local replica. Keys are normalized, so
    /// that replicas can be compared.
    pub fn content(&self, group_id: GroupId) -> Result<(u64, Vec<(Bytes, Bytes)>), Error> {
        let replica = self.replicas.get(&group_id);
        replica.map_or(Ok((0, Vec::new())), Replica::content)
    }

    /// Returns the local replica of a group, unless it is empty or has been removed.
    fn replica_with_data(&self, group_id: GroupId) -> Option<&Replica> {
        self.replicas.get(&group_id).filter(|it| it.raft.has_data())
    }

    /// Returns the ring's entry for a group.
    fn ring_group(&self, group_id: GroupId) -> Option<&ListedGroup> {
        self.view
            .as_ref()?
            .groups
            .iter()
            .find(|it| it.group == group_id)
    }

    fn local_leaders(&self) -> impl Iterator<Item = &Leader> {
        self.replicas.values().filter_map(Replica::leader)
    }

    /// Returns the replica counts.
    pub fn figures(&self) -> ReplicaCounts {
        let count = |is: fn(&Replica) -> bool| {
            let matching = self.replicas.values().filter(|replica| is(replica));
            matching.count()
        };
        ReplicaCounts {
            replicas: count(|it| it.raft.has_data()),
            voters: count(|it| it.raft.votes()),
            leaders: count(Replica::leads),
            expired_keys: self.expiry.deleted_keys,
            evicted_keys: self.eviction.deleted_keys,
            pending_purges: self.local_leaders().map(Leader::pending_purges).sum(),
            log_bytes: self.log_memory.used(),
        }
    }

    /// Returns whether the groups are idle, with no pending timer.
    pub(crate) fn rest(&self) -> bool {
        self.dues.is_empty()
            && self.shards.step_at.is_none()
            && self.removed_nodes.are_none()
            && !self.coordinator.has_outages()
    }

    /// Returns when the groups must next be settled if no event arrives.
    pub fn due(&self) -> u64 {
        let replicas = self.dues.first().map(|(due, _)| *due);
        let shards = self.shards.step_at;
        let others = [
            self.coordinator.due(),
            self.prefixes.due(),
            replicas,
            shards,
        ];
        let due = others.into_iter().flatten().min();
        due.map_or(self.maintenance_at, |due| due.min(self.maintenance_at))
    }

    // ---- events ---------------------------------------------------------------------------------

    /// Processes an event and appends the resulting effects.
    pub fn step(&mut self, now: u64, event: Event, effects: &mut Vec<Effect>) {
        self.take(now, event);
        self.settle(now, effects);
    }

    /// Processes an event. [`Groups::settle`] produces the resulting effects.
    pub fn take(&mut self, now: u64, event: Event) {
        if !matches!(event, Event::Clock(_) | Event::ClockReading(_)) {
            self.record_activity(now);
        }
        match event {
            Event::Heard {
                from,
                message,
                body,
            } => self.receive(now, from, message, body),
            Event::Written {
                by: Writer::Plots,
                result,
            } => self.prefixes.batch_written(now, &result),
            Event::Written { by, result } => {
                self.with_writer(now, by, |replica, env| replica.batch_written(&result, env))
            }
            Event::Opened { by, to, entries } => self.with_writer(now, by, |replica, env| {
                replica.scan_opened(&to, entries, env)
            }),
            Event::View(view) => self.set_view(now, view),
            Event::SilentPeers(nodes) => self.suspect_groups_on(now, &nodes),
            Event::Clock(unix_ms) => {
                self.set_clock(now, unix_ms.map(|ms| ClockReading::agreed(now, ms)));
            }
            Event::ClockReading(reading) => self.set_clock(now, Some(reading)),
            Event::CorrectTime { to, group } => {
                let message = GroupMessage::CorrectTime { group };
                self.out.send(to, message, Bytes::new());
            }
            Event::Ask {
                ask,
                keyspace,
                request,
                until_ms,
            } => self.coordinator.submit(PendingRequest {
                request_id: ask,
                keyspace,
                request,
                until_ms,
            }),
            Event::NotifyOf(classes) => self.classes = classes,
            Event::Subscribers(subscribers) => self.subscribers = Some(subscribers),
            Event::Delivered(replies) => {
                for (to, message, body) in replies {
                    self.out.send(to, message, body);
                }
            }
            Event::TrimBatch(entries) => self.limits.trim_batch = entries,
            Event::ChangeLogSpace { max_bytes, is_low } => {
                (self.change_space.max_bytes, self.change_space.is_low) = (max_bytes, is_low);
                self.review_change_space();
            }
            Event::Forget(request_id) => self.coordinator.forget(now, request_id, &mut self.out),
            Event::Unblock(request_id) => self.coordinator.unblock(now, request_id),
            Event::Worked { by, worked } => {
                self.with_writer(now, by, |replica, env| replica.job_done(*worked, env))
            }
            Event::TaskDone(result) => self.with_writer(now, result.by, |replica, env| {
                replica.task_done(result, env)
            }),
            Event::Leave => {
                self.leaves = true;
                self.remove_empty_replicas(now);
                self.send_hellos(true);
                self.update_targets(now);
            }
            Event::Shutdown => self.with_each(now, Replica::report_shutdown),
            Event::AcceptLoss(groups) => {
                self.accepted.extend(groups);
                self.send_hellos(true);
                self.maintenance_at = now;
            }
            Event::Elect {
                to,
                group,
                candidate,
                term,
            } => {
                let message = GroupMessage::Elect {
                    group,
                    candidate,
                    term,
                };
                self.out.send(to, message, Bytes::new());
            }
            Event::AwaitsRebuild(awaits_rebuild) => {
                self.loss_watch.awaits_rebuild = awaits_rebuild;
                self.send_hellos(true);
            }
            Event::HoldWrites(hold) => self.coordinator.hold_writes(hold),
            Event::CompareStates(request) => {
                self.with_each(now, |replica, env| replica.compare_states(request, env))
            }
            Event::Scrub(request) => self.scrub(now, request),
            Event::CannotBegin { keyspace, text } => {
                self.coordinator.cannot_begin(&keyspace, &text);
            }
        }
    }

    /// Returns to the maintenance interval of a busy node.
    fn record_activity(&mut self, now: u64) {
        self.has_activity = true;
        self.maintenance_at = self.maintenance_at.min(now + MAINTENANCE_MS);
    }

    /// Calls `run` on a replica and marks it for settling. `None` if there is no such replica.
    fn with<T>(
        &mut self,
        now: u64,
        group_id: GroupId,
        run: impl FnOnce(&mut Replica, &mut ReplicaContext<'_>) -> T,
    ) -> Option<T> {
        let replica = self.replicas.get_mut(&group_id)?;
        self.touched.insert(group_id);
        let mut env = ReplicaContext {
            now,
            writer: replica.writer,
            prefixes: &mut self.prefixes,
            frozen: &mut self.frozen,
            tombstones: &mut self.tombstones,
            out: &mut self.out,
            disk_load: &mut self.disk_load,
            ready_children: &mut self.shards.ready_children,
            limits: self.limits,
            format: self.view.as_ref().map(|it| it.format).unwrap_or_default(),
            classes: self.classes,
            subscribers: self.subscribers.as_ref(),
            expiry: &mut self.expiry,
            eviction: &mut self.eviction,
            stats: &self.stats,
            recorder: &mut self.recorder,
            ring_groups: self.view.as_ref().map_or(&[], |view| &view.groups),
            view: self.view.as_deref(),
            change_bytes: self.change_space.limit(group_id),
            hellos: &self.hellos,
            coordinator: &self.coordinator,
            guard: replica.state().guard.clone(),
            fault: self.options.fault,
        };
        Some(run(replica, &mut env))
    }

    /// Calls `run` on each replica, and marks all for settling.
    fn with_each(&mut self, now: u64, mut run: impl FnMut(&mut Replica, &mut ReplicaContext<'_>)) {
        for group_id in Vec::from_iter(self.replicas.keys().copied()) {
            self.with(now, group_id, &mut run);
        }
    }

    /// Like [`Groups::with`], but only if the group's replica is still the one that issued some
    /// work.
    fn with_writer(
        &mut self,
        now: u64,
        writer: Writer,
        run: impl FnOnce(&mut Replica, &mut ReplicaContext<'_>),
    ) {
        if let Writer::Replica(group_id, _) = writer {
            self.with(now, group_id, |replica, env| {
                if replica.writer == writer {
                    run(replica, env);
                }
            });
        }
    }

    /// Like [`Groups::with`], but only if the replica is the leader.
    fn with_leader(
        &mut self,
        now: u64,
        group_id: GroupId,
        run: impl FnOnce(&mut Leader, &mut RequestContext<'_, '_>),
    ) {
        self.with(now, group_id, |replica, env| replica.with_leader(env, run));
    }

    fn receive(&mut self, now: u64, from: NodeName, message: GroupMessage, body: Bytes) {
        self.receive_via(now, (from, None), message, body);
    }

    /// Handles a message of node `from` that arrived directly or through the relay `via`.
    fn receive_via(
        &mut self,
        now: u64,
        (from, via): (NodeName, Option<NodeName>),
        message: GroupMessage,
        mut body: Bytes,
    ) {
        if self.removed_nodes.speaks(now, &from) {
            self.set_liveness(now, &from, true);
        }
        match message {
            GroupMessage::Letters(letters) => {
                for letter in letters {
                    if !self.read(now, letter, &mut body) {
                        return;
                    }
                }
            }
            GroupMessage::Hello(hello) => self.handle_hello(now, from, hello),
            GroupMessage::Ask {
                group,
                id,
                attempt,
                part,
                client_writes,
            } => {
                self.relays.request_came(&from, via);
                let to = from.clone();
                let request = (id.boot, id.number);
                let taken = self.with(now, group, |replica, env| {
                    replica.receive_request(
                        Arrival {
                            from,
                            id,
                            attempt,
                            part,
                            body,
                            client_writes,
                        },
                        env,
                    );
                });
                if taken.is_none() {
                    let reply = match self.shards.heir(group) {
                        Some(heir) => GroupReply::WrongShard {
                            slots: (0, 0),
                            others: vec![heir.clone()],
                        },
                        None => GroupReply::NotLeader { leader: None },
                    };
                    self.out.reply(to, request, attempt, reply, Bytes::new());
                }
            }
            GroupMessage::Wake { group, id, token } => {
                let reply = self.coordinator.answer_wake(now, group, id, token);
                self.out.send(from, reply, Bytes::new());
            }
            GroupMessage::LossProbe { group, id, attempt } => {
                self.answer_loss_probe(from, group, (id, attempt));
            }
            GroupMessage::Answer {
                asked,
                attempt,
                answer,
            } => {
                let asked = (asked, attempt);
                if body.len() > LARGE_BODY_BYTES && answer == GroupReply::Done {
                    self.coordinator.release_reply(asked, &mut self.out);
                }
                self.coordinator.answered(now, &from, asked, answer, body);
            }
            GroupMessage::Relayed { from: origin, to } => {
                self.receive_relayed(now, from, (origin, to), body);
            }
            GroupMessage::Shard(message) => self.receive_shard_message(now, from, message, body),
            GroupMessage::Page { .. } if !self.loss_watch.accepts_snapshots() => {}
            GroupMessage::Page { group, ref to, .. }
            | GroupMessage::Paged { group, ref to, .. } => {
                if self.is_here(now, group, Some(to)) {
                    self.with(now, group, |it, env| it.receive(from, message, body, env));
                }
            }
            GroupMessage::Forget { group, .. }
            | GroupMessage::Claim { group, .. }
            | GroupMessage::Elect { group, .. }
            | GroupMessage::CorrectTime { group }
            | GroupMessage::Digest { group, .. } => {
                self.with(now, group, |it, env| it.receive(from, message, body, env));
            }
        }
    }

    /// Delivers a Raft message to its replica. Returns `false` if `body` lacks its entries, and
    /// therefore those of all later messages.
    fn read(&mut self, now: u64, mut letter: RaftEnvelope, body: &mut Bytes) -> bool {
        let is_whole = letter.message.put_bodies(body);
        if is_whole && self.shards.is_founded(letter.group) {
            self.shards.keep(letter);
        } else if is_whole {
            self.read_whole(now, letter);
        }
        is_whole
    }

    fn read_whole(&mut self, now: u64, letter: RaftEnvelope) {
        let RaftEnvelope {
            group,
            from,
            to,
            message,
        } = letter;
        let is_over = self
            .tombstones
            .get(&group)
            .is_some_and(|tombstone| tombstone.is_over);
        if is_over && message == Message::Inquire {
            let nobody = ReplicaId {
                site: self.me.clone(),
                number: 0,
            };
            self.out.letter(group, &nobody, from, Message::Dismissed);
        } else if message == Message::Dismissed && !self.replicas.contains_key(&group) {
            // There is no replica to remove.
        } else if message == Message::Dismissed
            && (self.may_need_export(group) || from.number == 0 && self.defer_dismissal(now, group))
        {
            // The replica is obsolete, and is removed after its export.
        } else if self.is_here(now, group, to.as_ref()) {
            self.with(now, group, |replica, env| {
                // A stopped replica takes no events, but must still learn of its removal.
                let has_stopped = replica.raft.has_ended() && !replica.raft.has_left();
                match message {
                    Message::Dismissed if has_stopped => replica.leave(env),
                    message => replica.take(now, RaftEvent::Heard { from, message }),
                }
            });
        }
    }

    /// Returns whether the addressed replica exists, creating an empty one if it never has. A `to`
    /// of `None` matches any local replica of the group.
    fn is_here(&mut self, now: u64, group_id: GroupId, to: Option<&ReplicaId>) -> bool {
        let view = self.view.as_ref();
        if view.is_none_or(|view| view.cluster != group_id.cluster)
            || self.shards.is_founded(group_id)
        {
            return false;
        }
        let here = self
            .replicas
            .get(&group_id)
            .map(|replica| replica.raft.id());
        let Some(to) = to else {
            return here.is_some();
        };
        if to.site != self.me {
            // A wiped store has a new identity and knows nothing of its predecessor's votes.
            return false;
        }
        match ReplicaTombstone::receive(self.tombstones.get(&group_id), here, to.number) {
            Delivery::Deliver => true,
            Delivery::Drop => false,
            // This node would exit before the group could remove the new replica again.
            Delivery::Create if view.is_some_and(|view| view.lets_go) || self.leaves => false,
            Delivery::Create => {
                let is_made = self.create(group_id, to.number, now);
                // It may become leader before the next view arrives.
                self.update_targets(now);
                is_made
            }
        }
    }

    // ---- effects --------------------------------------------------------------------------------

    /// Appends the effects of all events processed so far.
    pub fn settle(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let first_effect = effects.len();
        self.watch_space(now);
        self.watch_losses(now);
        if now >= self.maintenance_at {
            let had_activity = std::mem::take(&mut self.has_activity);
            self.run_maintenance(now, effects);
            self.step_shards(now, effects);
            // Maintenance expires keys, and clients may be waiting for those events.
            let no_key_ends = || self.local_leaders().all(|it| it.keys_with_ttl() == 0);
            let is_calm = !had_activity && self.rest() && self.policy.rests() && no_key_ends();
            self.maintenance_at = now
                + if is_calm {
                    IDLE_MAINTENANCE_MS
                } else {
                    MAINTENANCE_MS
                };
        } else if self.shards.step_at.is_some_and(|at| now >= at) {
            self.step_shards(now, effects);
        }
        while let Some((_, group_id)) = self.dues.first().filter(|(due, _)| *due <= now) {
            let group_id = *group_id;
            self.touched.insert(group_id);
            self.set_due(group_id, None);
        }
        let mut local = VecDeque::new();
        loop {
            while let Some(group_id) = self.touched.pop_first() {
                self.settle_one(now, group_id, effects);
            }
            let view = self.view.as_deref();
            self.coordinator
                .settle(now, view, &self.me, &mut self.out, effects);
            self.prepare_large_messages();
            let view = self.view.as_deref();
            self.out.post(&self.me.node, view, effects, &mut local);
            if local.is_empty() && !self.open_children(now) {
                break;
            }
            // Deliver all messages before settling, so that concurrent requests share a write.
            for (message, body) in local.drain(..) {
                self.receive(now, self.me.node.clone(), message, body);
            }
        }
        for node in self.coordinator.take_silent() {
            self.choose_relay(now, node);
        }
        let new_effects = &mut effects[first_effect..];
        self.relays.reroute(&self.me.node, new_effects);
        self.frozen.release(&mut self.prefixes);
        if let Some(batch) = self.prefixes.step(now) {
            effects.push(Effect::Write {
                by: Writer::Plots,
                batch: Arc::new(batch),
                sync: false,
            });
        }
    }

    fn settle_one(&mut self, now: u64, group_id: GroupId, effects: &mut Vec<Effect>) {
        if self.is_full && self.replicas.contains_key(&group_id) {
            // Its voters may have changed, or it is new.
            let space = self.space_of(group_id);
            self.with(now, group_id, |replica, _| replica.set_space(space));
        }
        if let Some(replica) = self.replicas.get_mut(&group_id) {
            let (format, raft) = (replica.state().shard.format(), &mut replica.raft);
            raft.set_log_limit(self.log_memory.limit_for(raft.log_bytes()));
            raft.set_archive_limit(self.log_archives.limit_for(raft.archive_bytes()), format);
        }
        let new_leader = self.with(now, group_id, |replica, env| {
            replica.settle(env);
            replica.raft.take_new_leader()
        });
        if let Some(leader) = new_leader.flatten() {
            self.coordinator.leader_changed(now, group_id, &leader);
        }
        self.write_children(now, group_id);
        self.touched.remove(&group_id);
        let Some(replica) = self.replicas.get(&group_id) else {
            return;
        };
        self.log_memory.record(group_id, replica.raft.log_bytes());
        self.log_archives
            .record(group_id, replica.raft.archive_bytes());
        if replica.raft.has_diverged() && !replica.raft.has_ended() {
            self.maintenance_at = now;
        }
        let due = replica.due();
        if let Some(&next) = self
            .successions
            .get(&group_id)
            .filter(|_| replica.is_written())
        {
            self.successions.remove(&group_id);
            if let Err(error) = self.succeed(group_id, next, now) {
                tracing::error!(
                    group = group_id.number, %error,
                    "failed to start the group's next generation"
                );
            }
            return;
        }
        if replica.raft.has_left() && replica.is_written() {
            self.replicas.remove(&group_id);
            self.forget_log(group_id);
            let (from, to) = layout::entries(group_id);
            effects.push(Effect::DropRange(from, to));
            return self.set_due(group_id, None);
        }
        self.set_due(group_id, due);
    }

    fn set_due(&mut self, group_id: GroupId, due: Option<u64>) {
        let before = match due {
            Some(due) => self.due_of.insert(group_id, due),
            None => self.due_of.remove(&group_id),
        };
        if let Some(before) = before {
            self.dues.remove(&(before, group_id));
        }
        if let Some(due) = due {
            self.dues.insert((due, group_id));
        }
    }

    /// Runs periodic maintenance.
    fn run_maintenance(&mut self, now: u64, effects: &mut Vec<Effect>) {
        self.send_hellos(false);
        self.announce_groups();
        self.announce_repairs(now);
        self.update_versions();
        self.poll_removed_nodes(now);
        self.test_direct_links();
        self.review_space(now);
        self.step_down_if_unfit(now);
        self.review_log_limits();
        self.review_change_space();
        let before = std::mem::replace(&mut self.maintained_at, now);
        let is_due = |(group_id, replica): &(&GroupId, &Replica)| {
            let turn = |at: u64| (group_id.number + at / 1_000) / IDLE_REPLICA_MAINTENANCE_S;
            !replica.is_idle(now) || turn(now) > turn(before)
        };
        let due = self
            .replicas
            .iter()
            .filter(is_due)
            .map(|(group_id, _)| *group_id);
        for group_id in due.collect::<Vec<GroupId>>() {
            self.with(now, group_id, |replica, env| replica.maintain(env));
        }
        if let Some(view) = self.view.clone() {
            // An earlier attempt may have met a lost range.
            self.bootstrap_assigned_groups(now, &view);
            self.remove_obsolete_replicas(now, &view);
            self.replace_diverged_replicas(now, &view);
            effects.extend(self.recover_lost_groups(now, &view));
            effects.extend(self.apply_policies(now, &view));
            self.balance_leaders(now, &view);
            self.probe_leaders(now, &view);
        }
    }
}
