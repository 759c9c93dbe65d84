//! One replica of one group: sequences its Raft state machine and the components around it.
//!
//! A write passes through these stages:
//!
//! ```text
//! request -> proposal batch -> evaluate -> Raft log -> apply -> write queue -> store
//!                                                        |
//!                                                        +-> reply
//! ```
//!
//! [`Replica`] decides only the order of things, in these modules:
//!
//! - `mail`: the events that may arrive on any thread of a concurrent round.
//! - `requests`: dispatches client requests.
//! - `settle`: executes Raft's effects, and handles completed writes and tasks.
//! - `apply` and `apply_machine`: apply committed entries.
//! - `control`: messages from other replicas, comparisons and shard changes.
//! - `lifecycle`: loses, replaces and removes the state.
//! - `restore`: writes records again that the store has lost.
//! - `status`: reports.
//!
//! Each component owns its state and borrows what else it needs. None refers to the replica.
//!
//! - `raft_node`: the Raft state machine. `log_writer` stores its records, and `timeline` keeps its
//!   time steady. `log_deletion` deletes the log of a replica that has left.
//! - `pending`: the requests that await a reply.
//! - `cold_requests`: holds requests whose entries are on a slow disk.
//! - `leader`: evaluates writes, and all else that only the leader does.
//! - `reads` and `frozen_reads`: reads of the applied state, and of an earlier one for backups.
//! - `read_publisher`: the handle through which other threads read.
//! - `stats`: counts the results of evaluations.
//! - `apply_queue`: orders committed entries with the tasks that use the applied state.
//! - `store_progress`: how much of the applied state is stored.
//! - `snapshot`: sends and receives snapshots.
//! - `machine`: hosts a custom state machine.
//! - `service_binding`: the Raft service of its keyspace.
//! - `digests`: compares the replicas of a shard.
//! - `shard_changes`: splits and merges.
//! - `context` and `request_context`: the inputs that components borrow.

/// Lends a replica's components to a [`RequestContext`]. Unlike a method, it leaves the others free
/// to be borrowed.
macro_rules! request_context {
    ($replica:expr, $env:expr) => {
        &mut $crate::replica::request_context::RequestContext {
            raft: &mut $replica.raft,
            pending: &mut $replica.pending,
            evaluator: &mut $replica.evaluator,
            stats: &mut $replica.stats,
            state: &$replica.state,
            timeline: &$replica.timeline,
            space: &$replica.space,
            service: &$replica.service,
            env: $env,
        }
    };
}

mod apply;
mod apply_machine;
mod apply_queue;
mod cold_requests;
pub(crate) mod context;
mod control;
pub(crate) mod digests;
#[cfg(test)]
pub(crate) mod fixtures;
mod frozen_reads;
pub(crate) mod leader;
mod lifecycle;
mod log_deletion;
pub(crate) mod log_writer;
mod machine;
pub(crate) mod mail;
pub(crate) mod pending;
mod raft_node;
mod read_publisher;
mod reads;
pub(crate) mod request_context;
mod requests;
pub(crate) mod restore;
mod service_binding;
mod settle;
mod shard_changes;
mod snapshot;
mod stats;
mod status;
mod store_progress;
pub(crate) mod timeline;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rkv_raft::{
    ArchiveRead, Effect, Event, GroupId, Message, Options, PersistentState, ReplicaId, RequestId,
};
use rkv_ring::keyspace::Eviction;
use rkv_storage::{Batch, Error, Store};

use crate::evaluator::Evaluator;
use crate::event::Writer;
use crate::machine::calls::Results;
use crate::machine::{Machines, SideEffect};
use crate::service::job::ServiceJobResult;
use crate::shard::Shard;
use crate::state::{Condition, State};
use crate::store::entry_chunks::EntryChunks;
use crate::store::opening::ReplicaRecord;
use crate::store::prefix_map::PrefixMap;
use crate::store::space::Space;
use crate::store::write_queue::WriteQueue;
use apply_queue::ApplyQueue;
use apply_queue::large_entries::Prepared;
use cold_requests::{Fetched, are_reads_stalled};
use context::ReplicaContext;
use digests::{Digests, HashedWindow};
use frozen_reads::{Contents, FrozenReads};
use leader::Leader;
use leader::change_reads::ChangePage;
use leader::shard_stats::CountStep;
use log_deletion::LogPage;
use log_writer::LogWriter;
use machine::MachineHost;
use machine::checkpoint::Checkpointer;
use machine::export::ExportedPage;
use pending::PendingRequests;
use raft_node::RaftNode;
use read_publisher::ReadPublisher;
use reads::ReadPath;
use request_context::RequestContext;
use restore::Restores;
use service_binding::ServiceBinding;
use shard_changes::ShardChanges;
use shard_changes::merge::SealedRead;
use snapshot::receiver::SnapshotReceiver;
use snapshot::sender::{PageRead, SnapshotSender};
use stats::ReplicaStats;
use store_progress::StoreProgress;
use timeline::Timeline;

pub use digests::{Comparison, ScrubRequest, ShardScrub, ShardScrubState};
pub(crate) use log_deletion::LogDeletion;
pub(crate) use shard_changes::merge::SealedState;
pub(crate) use shard_changes::split::WrittenChild;
pub use snapshot::pacing::TransferBudget;
pub use status::ReplicaStatus;

/// One replica. The groups may query the visible components, and change their settings.
pub(crate) struct Replica {
    /// Distinguishes its writes from those of an earlier local replica of the group.
    pub(crate) writer: Writer,
    pub(crate) raft: RaftNode,
    log: LogWriter,
    pub(crate) log_deletion: LogDeletion,
    timeline: Timeline,
    state: State,
    apply_queue: ApplyQueue,
    write_queue: WriteQueue,
    progress: StoreProgress,
    restores: Restores,
    space: Space,
    /// Set while it is the leader and has applied all entries committed by earlier leaders.
    leader: Option<Leader>,
    pub(crate) pending: PendingRequests,
    evaluator: Evaluator,
    stats: ReplicaStats,
    reads: ReadPath,
    pub(crate) publisher: ReadPublisher,
    frozen_reads: FrozenReads,
    snapshot_sender: SnapshotSender,
    snapshot_receiver: SnapshotReceiver,
    pub(crate) machine: MachineHost,
    checkpointer: Checkpointer,
    service: ServiceBinding,
    pub(crate) digests: Digests,
    pub(crate) shard_changes: ShardChanges,
    /// Estimates its next work: the size of its mail, halved whenever it has been settled. Commands
    /// cause work again when they are committed and stored.
    pub(crate) recent_bytes: usize,
    /// A reused buffer for Raft's effects.
    effects: Vec<Effect>,
}

/// The output of a replica's task.
enum TaskOutput {
    Nothing,
    /// That of the exclusive task with this number.
    Exclusive(u64, ExclusiveOutput),
    Archive(Result<Vec<Bytes>, Error>, ArchiveRead),
    LogPage(LogPage),
    SnapshotPage(PageRead),
    /// The prefix of a received snapshot, the number of its last page, and its state.
    SnapshotOpened(u32, u64, Box<Result<State, Error>>),
    SealedState(SealedRead),
    /// The ID of a frozen state, the request that has read it, and the reply.
    FrozenRead(u64, RequestId, Result<Bytes, String>),
    /// A request whose entries have been fetched.
    Fetched(RequestId, Fetched),
    Export(ExportedPage),
    ChangePage(Box<ChangePage>),
    ServiceJob(Box<ServiceJobResult>),
}

/// The output of a task during which the applied state has not changed.
enum ExclusiveOutput {
    /// The serialized single state.
    Checkpoint(Result<Bytes, String>),
    Count(CountStep),
    Prepared(Prepared),
    Digest(HashedWindow),
    /// The ID of a frozen single state, and its contents.
    Frozen(u64, Contents),
    /// The side effects of a change of the voters.
    Members(Vec<SideEffect>),
    /// The results of calls and commands, and the number of failed reads before them.
    Machine(Results, u64),
}

/// The parameters for opening a replica.
pub(crate) struct Opening {
    pub(crate) group_id: GroupId,
    pub(crate) record: ReplicaRecord,
    pub(crate) saved: PersistentState,
    pub(crate) chunks: EntryChunks,
    /// That of the group from which this one has just split off, or else the default.
    pub(crate) timeline: Timeline,
    /// See [`Replica::writer`].
    pub(crate) incarnation: u64,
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
        let state = State::open(store, opening.record.prefix, opening.machines.clone())?;
        Replica::with_state(state, opening, now)
    }

    /// Opens a replica without reading the store. `state` must equal the stored one.
    pub(crate) fn with_state(state: State, opening: Opening, now: u64) -> Result<Replica, Error> {
        let Opening {
            group_id,
            record,
            saved,
            seed,
            options,
            ..
        } = opening;
        let mut replica = Replica {
            writer: Writer::Replica(group_id, opening.incarnation),
            checkpointer: Checkpointer::new(options.keep_bytes),
            publisher: ReadPublisher::new(group_id, seed, options.fault),
            raft: RaftNode::open((group_id, record.id), saved, &state, seed, options, now)?,
            log: LogWriter::new(group_id, opening.chunks),
            log_deletion: LogDeletion::default(),
            timeline: opening.timeline,
            progress: StoreProgress::of(&state),
            frozen_reads: FrozenReads::at(state.applied.index),
            state,
            apply_queue: ApplyQueue::default(),
            write_queue: WriteQueue::default(),
            restores: Restores::default(),
            space: Space::default(),
            leader: None,
            pending: PendingRequests::default(),
            evaluator: Evaluator::new(seed),
            stats: ReplicaStats::default(),
            reads: ReadPath::default(),
            snapshot_sender: SnapshotSender::default(),
            snapshot_receiver: SnapshotReceiver::default(),
            machine: MachineHost::default(),
            service: ServiceBinding::default(),
            digests: Digests::default(),
            shard_changes: ShardChanges::new(now),
            recent_bytes: 0,
            effects: Vec::new(),
        };
        replica
            .progress
            .find_partly_applied(&replica.state, &replica.log);
        replica
            .raft
            .group_mut()
            .set_lost_through(record.lost_through.unwrap_or_default());
        if replica.raft.lost_through().is_some()
            && replica.raft.last() == replica.state.applied.index
        {
            replica.progress.assume_partly_applied(&replica.state);
        }
        if let Some(stop) = replica.state.lacks.clone() {
            replica.record_and_stop(stop);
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
        let record = replica.raft.record(replica.state.prefix_map.notes);
        replica.write_queue.write([record], false);
        Ok(replica)
    }

    /// Bootstraps the group with this replica and `peers` as its voters. If the ring places it on
    /// further nodes, requests wait for those.
    pub(crate) fn bootstrap(&mut self, now: u64, slots: Range<u16>, peers: Vec<ReplicaId>) {
        if self.state.shard.slots() != slots {
            let prefix = self.state.prefix_map.notes;
            self.state.shard = Shard::of(slots.clone());
            self.state.prefix_map = Arc::new(PrefixMap::new(slots, prefix));
            let mut batch = Batch::default();
            self.state.write_location(&mut batch);
            self.write_queue.write(batch.ops, false);
        }
        self.raft.bootstrap(now, peers);
        self.raft.start_placement_wait(now);
    }

    /// Passes an event from outside the replica to Raft.
    pub(crate) fn take(&mut self, now: u64, event: Event) {
        match (&event, &mut self.leader) {
            // A stalled replica declines a leadership transfer.
            (
                Event::Heard {
                    message: Message::Stand { .. },
                    ..
                },
                _,
            ) if self.apply_queue.is_stalled(now) || are_reads_stalled(&*self.state.store) => {
                return;
            }
            (Event::Peer { node, is_up: false }, Some(leader)) => {
                leader.blocked.cancel_all_of(node, &mut self.pending);
            }
            _ => {}
        }
        self.raft.take(now, event);
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn has_lost_state(&self) -> bool {
        self.state.condition != Condition::Intact && !self.raft.has_left()
    }

    /// Returns whether all its writes have completed.
    pub(crate) fn is_written(&self) -> bool {
        self.write_queue.is_empty()
    }

    pub(crate) fn leads(&self) -> bool {
        self.leader.is_some()
    }

    pub(crate) fn leader(&self) -> Option<&Leader> {
        self.leader.as_ref()
    }

    /// Calls `run` if this replica is the leader.
    pub(crate) fn with_leader(
        &mut self,
        env: &mut ReplicaContext<'_>,
        run: impl FnOnce(&mut Leader, &mut RequestContext<'_, '_>),
    ) {
        if let Some(leader) = &mut self.leader {
            run(leader, request_context!(self, env));
        }
    }

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    pub(crate) fn set_space(&mut self, space: Space) {
        self.raft.group_mut().set_store_full(space.is_local_full);
        self.space = space;
    }

    /// Sets the keyspace's `maxmemory` and its policy.
    pub(crate) fn set_eviction(&mut self, now: u64, settings: Eviction) {
        self.evaluator.set_eviction(settings);
        if let Some(leader) = &mut self.leader {
            leader
                .reclaimer
                .follow_eviction(&leader.tail, now, settings, &self.raft);
        }
    }
}
