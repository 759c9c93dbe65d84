//! The state machine of all groups on a node: dispatches events to the replicas and collects their
//! effects.
//!
//! - `events` and `settle`: route events to the replicas, and collect their effects.
//! - `replicas`: the table of replicas. `rounds` and `step` settle several of them concurrently.
//! - `schedule`: which replicas to settle, and when maintenance runs.
//! - `reconcile`: creates, moves and removes replicas to match the ring.
//! - `balance`: spreads leaders over the nodes.
//! - `resignation`: moves leaders off a node that is stopping or has an unfit store.
//! - `stores`: exchanges store IDs between nodes.
//! - `witnesses`: the peers' evidence of entries and votes that this node may have lost.
//! - `removed_nodes`: force-removed nodes that still run.
//! - `stale_generation`: replicas of superseded generations and of abandoned branches.
//! - `shards` and `policy`: how and when shards are split and merged.
//! - `shard_sizes`: measures the shards for the plan of a membership change.
//! - `force_recovery` and `recovery`: groups that have permanently lost their majority.
//! - `local_reads`: the routes of reads on other threads.
//! - `relay`: detours around broken links.
//! - `large_messages`: large requests and replies.
//! - `log_memory`: the limit on all logs together.
//! - `space`: full stores.
//! - `losses`: data that the store has lost.
//! - `loss_reports`: repairs and recoveries that may have lost writes.
//! - `peer_repairs` and `consent`: the damage of other nodes, and when a store may be discarded.
//! - `digests`: comparisons of state machine replicas.
//! - `status`: reports for operators.
//! - `versions`: the state machine versions that all members support.

mod balance;
mod consent;
mod digests;
mod events;
mod force_recovery;
mod large_messages;
mod local_reads;
mod log_memory;
mod loss_reports;
mod losses;
mod missed_resharding;
mod peer_repairs;
mod policy;
mod reconcile;
mod recovery;
mod relay;
mod removed_nodes;
mod replicas;
mod resignation;
mod rounds;
mod schedule;
mod settle;
mod shard_sizes;
mod shards;
mod space;
mod stale_generation;
mod status;
mod step;
mod stores;
mod versions;
mod witnesses;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::clock::ClockReading;
use rkv_messages::groups::Hello;
use rkv_raft::{
    Event as RaftEvent, GroupId, Options, PersistentState, ReplicaId, StoreAddress, StoreId,
};
use rkv_ring::NodeName;
use rkv_storage::{Error, Store};
use rkv_types::Limits;

use crate::changes::space::ChangeSpace;
use crate::coordinator::Coordinator;
use crate::event::{ListedGroup, View, Writer};
use crate::log_names::log_shard;
use crate::machine::Machines;
use crate::outbox::Outbox;
use crate::replica::context::{NodeActivity, NodeSettings, ReplicaContext, SharedStorage};
use crate::replica::leader::Leader;
use crate::replica::request_context::RequestContext;
use crate::replica::timeline::Timeline;
use crate::replica::{Opening, Replica, ReplicaStatus};
use crate::state::read_location;
use crate::store::entry_chunks::EntryChunks;
use crate::store::layout;
use crate::store::missing_commits::MissingCommits;
use crate::store::opening::{self, ReplicaRecord};
use crate::store::prefixes::Prefixes;
use balance::Balance;
use log_memory::LogLimits;
use loss_reports::LossReporter;
use losses::LossWatch;
use policy::Policies;
use recovery::Recovery;
use relay::Relays;
use removed_nodes::RemovedNodes;
use replicas::Replicas;
use resignation::Shutdown;
use schedule::Schedule;
use shards::Shards;
use stale_generation::Exports;
use witnesses::Witnesses;

#[doc(hidden)]
pub use loss_reports::{LossReport, LossSink};
pub use losses::RebuildStatus;
pub use policy::MAX_MERGE_BYTES;
pub use status::{Leaderless, Leaders};
#[doc(hidden)]
pub use step::{Executor, Interleaver, ReplicaStep};

#[doc(hidden)]
pub use crate::compat::groups_names::*;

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
    replicas: Replicas,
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
    schedule: Schedule,
    recovery: Recovery,
    exports: Exports,
    logs: LogLimits,
    loss_watch: LossWatch,
    loss_reporter: LossReporter,
    change_space: ChangeSpace,
    /// Whether the store rejects new data.
    is_full: bool,
    /// The locally held groups that were last announced.
    announced: Vec<GroupId>,
    shutdown: Shutdown,
    /// The latest reading of the wall clock.
    clock: Option<ClockReading>,
    incarnations: u64,
    seed: u64,
    options: Options,
    machines: Machines,
    settings: NodeSettings,
    storage: SharedStorage,
    pub(crate) activity: Arc<NodeActivity>,
    out: Outbox,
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
            loss_reporter: LossReporter::default(),
            witnesses: Witnesses::new(MissingCommits::open(&*store)?),
            store,
            replicas: Replicas::default(),
            view: None,
            hellos: BTreeMap::new(),
            removed_nodes: RemovedNodes::default(),
            shards: Shards::default(),
            policy: Policies::default(),
            balance: Balance::default(),
            relays: Relays::default(),
            change_space: ChangeSpace::default(),
            is_full: false,
            announced: Vec::new(),
            shutdown: Shutdown::default(),
            clock: None,
            incarnations: 0,
            seed: identity.seed,
            options,
            machines,
            schedule: Schedule::new(now),
            recovery: Recovery::default(),
            exports: Exports::default(),
            logs: LogLimits::new(),
            settings: NodeSettings::default(),
            storage: SharedStorage::new(prefixes),
            activity: Arc::default(),
            out: Outbox::default(),
        };
        groups.settings.limits = limits;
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
            self.storage.lock().tombstones.insert(group_id, tombstone);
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
        self.incarnations += 1;
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005) + 1;
        Opening {
            group_id,
            record,
            saved,
            chunks: EntryChunks::default(),
            timeline: Timeline::default(),
            incarnation: self.incarnations,
            seed: self.seed ^ group_id.number,
            options: self.options.clone(),
            machines: self.machines.clone(),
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
        self.schedule.touched.insert(group_id);
        self.replicas.insert(Box::new(replica));
        self.route_reads();
    }

    fn remove(&mut self, group_id: GroupId) {
        self.replicas.remove(&group_id);
        self.route_reads();
        self.logs.memory.remove(group_id);
        self.logs.archives.remove(group_id);
        self.schedule.set_due(group_id, None);
    }

    /// Creates an empty replica. Returns whether that succeeded.
    fn create(&mut self, group_id: GroupId, number: u64, now: u64) -> bool {
        let site = self.me.clone();
        let id = ReplicaId { site, number };
        let prefix = self.storage.lock().prefixes.allocate();
        let opening = self.opening(
            group_id,
            ReplicaRecord::new(id, prefix),
            PersistentState::default(),
        );
        match Replica::create(self.store.clone(), opening, now) {
            Ok(replica) => self.add(replica, now),
            Err(error) => {
                log_shard!(error, group_id, %error, "failed to create a replica");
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
            if leader.tail.keys() > 0 {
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
        let purges = self.local_leaders().map(|it| it.reclaimer.pending_purges());
        ReplicaCounts {
            replicas: count(|it| it.raft.has_data()),
            voters: count(|it| it.raft.votes()),
            leaders: count(Replica::leads),
            expired_keys: self.activity.expiry.deleted_keys(),
            evicted_keys: self.activity.eviction.deleted_keys(),
            pending_purges: purges.sum(),
            log_bytes: self.logs.memory.used(),
        }
    }

    // ---- access ---------------------------------------------------------------------------------

    /// Calls `run` on a replica and marks it for settling. `None` if there is no such replica.
    fn with<T>(
        &mut self,
        now: u64,
        group_id: GroupId,
        run: impl FnOnce(&mut Replica, &mut ReplicaContext<'_>) -> T,
    ) -> Option<T> {
        debug_assert!(self.schedule.mail.is_empty(), "mail is delivered first");
        let replica = self.replicas.get_mut(&group_id)?;
        self.schedule.touched.insert(group_id);
        let mut env = ReplicaContext {
            now,
            writer: replica.writer,
            out: &mut self.out,
            storage: &self.storage,
            activity: &self.activity,
            settings: &self.settings,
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
}
