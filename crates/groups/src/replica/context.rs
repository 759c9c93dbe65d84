//! The node-wide state that replicas share, and through which they emit their effects.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rkv_messages::groups::Hello;
use rkv_messages::service::shard::ShardServices;
use rkv_raft::{CommandId, Fault, GroupId, ReplicaTombstone};
use rkv_ring::NodeName;
use rkv_storage::fetch::Read;
use rkv_types::{EventClasses, Limits};

use super::TaskOutput;
use super::snapshot::pacing::TransferBudget;
use super::timeline::Timeline;
use crate::coordinator::Coordinator;
use crate::evaluate::notifications::Subscribers;
use crate::event::{ListedGroup, View, Writer};
use crate::local_reads::LocalReads;
use crate::outbox::Outbox;
use crate::state::frozen::FrozenStates;
use crate::stats::leader::LeaderStats;
use crate::stats::raft::RaftRecorder;
use crate::store::overlay::LargeRuns;
use crate::store::prefixes::Prefixes;
use crate::store::read_guard::ReadGuard;
use crate::task::{AwaitedReads, ShouldYield, Task, TaskLength};

/// The node-wide state that a replica uses while it handles an event. Other replicas may use all
/// of it concurrently, except `out`.
pub(crate) struct ReplicaContext<'a> {
    pub(crate) now: u64,
    /// The replica that handles the event. The results of its writes, jobs and tasks return to it.
    pub(crate) writer: Writer,
    pub(crate) out: &'a mut Outbox,
    pub(crate) storage: &'a SharedStorage,
    pub(crate) activity: &'a NodeActivity,
    pub(crate) settings: &'a NodeSettings,
    pub(crate) view: Option<&'a View>,
    /// The limit on each change log.
    pub(crate) change_bytes: u64,
    /// The latest hello from each node.
    pub(crate) hellos: &'a BTreeMap<NodeName, Hello>,
    pub(crate) coordinator: &'a dyn LocalRequests,
    /// The guard of the replica's state.
    pub(crate) guard: Arc<ReadGuard>,
    pub(crate) fault: Fault,
}

impl<'a> ReplicaContext<'a> {
    /// Returns the ring's entry for a group.
    pub(super) fn ring_group(&self, group_id: GroupId) -> Option<&'a ListedGroup> {
        self.view?.groups.iter().find(|it| it.group == group_id)
    }

    /// See [`View::read_only`].
    pub(super) fn is_standby(&self) -> bool {
        self.view.is_some_and(|view| view.read_only)
    }

    /// Runs `work` in a task. The replica receives its output, unless it is gone by then.
    pub(super) fn spawn(
        &mut self,
        length: TaskLength,
        work: impl FnOnce(ShouldYield<'_>) -> TaskOutput + Send + 'static,
    ) {
        self.out.task(self.task(length, work));
    }

    /// Like [`ReplicaContext::spawn`], on one of the threads for handlers.
    pub(super) fn spawn_handler(
        &mut self,
        work: impl FnOnce(ShouldYield<'_>) -> TaskOutput + Send + 'static,
    ) {
        self.out.task(Task {
            is_handler: true,
            ..self.task(TaskLength::Long, work)
        });
    }

    fn task(
        &self,
        length: TaskLength,
        work: impl FnOnce(ShouldYield<'_>) -> TaskOutput + Send + 'static,
    ) -> Task {
        Task {
            by: self.writer,
            length,
            is_handler: false,
            work: Box::new(|should_yield| Box::new(work(should_yield))),
            awaits: None,
        }
    }

    /// Has `reads` fetched for a request of `held_bytes`. The replica then receives `output`.
    pub(super) fn fetch(&mut self, reads: Vec<Read>, held_bytes: usize, output: TaskOutput) {
        self.out.task(Task {
            awaits: Some(AwaitedReads { reads, held_bytes }),
            ..self.task(TaskLength::Short, |_| output)
        });
    }

    /// Drops a large value in a task.
    pub(super) fn free(&mut self, value: impl Send + 'static) {
        self.spawn(TaskLength::Long, |_| {
            drop(value);
            TaskOutput::Nothing
        });
    }

    /// Drops the writes of large entries in a task, if there are any.
    pub(super) fn free_runs(&mut self, runs: LargeRuns) {
        if !runs.is_empty() {
            self.free(runs);
        }
    }
}

/// The requests of this node's clients.
pub(crate) trait LocalRequests {
    /// See [`Coordinator::has_client`].
    fn has_client(&self, id: &CommandId) -> bool;
    /// See [`Coordinator::is_confined`].
    fn is_confined(&self, now: u64, id: &CommandId) -> bool;
}

impl LocalRequests for Coordinator {
    fn has_client(&self, id: &CommandId) -> bool {
        Coordinator::has_client(self, id)
    }

    fn is_confined(&self, now: u64, id: &CommandId) -> bool {
        Coordinator::is_confined(self, now, id)
    }
}

impl LocalRequests for Mutex<Coordinator> {
    fn has_client(&self, id: &CommandId) -> bool {
        self.lock().is_ok_and(|it| it.has_client(id))
    }

    fn is_confined(&self, now: u64, id: &CommandId) -> bool {
        self.lock().is_ok_and(|it| it.is_confined(now, id))
    }
}

/// The settings of evaluations and snapshots. Replicas only read them.
#[derive(Default)]
pub(crate) struct NodeSettings {
    /// The number of changes of the view and of `classes`.
    pub(crate) version: u64,
    pub(crate) limits: Limits,
    pub(crate) classes: EventClasses,
    pub(crate) subscribers: Option<Arc<dyn Subscribers>>,
    pub(crate) services: Option<Arc<dyn ShardServices>>,
    pub(crate) transfer_budget: Option<Arc<dyn TransferBudget>>,
}

/// The bookkeeping of the store that a node's replicas share.
pub(crate) struct NodeStorage {
    pub(crate) prefixes: Prefixes,
    pub(crate) frozen: FrozenStates,
    pub(crate) tombstones: BTreeMap<GroupId, ReplicaTombstone>,
    pub(crate) disk_load: DiskLoad,
    /// Groups that are on disk and can be opened.
    pub(crate) ready_children: Vec<(GroupId, Timeline)>,
}

/// A handle to the [`NodeStorage`].
#[derive(Clone)]
pub(crate) struct SharedStorage(Arc<Mutex<NodeStorage>>);

impl SharedStorage {
    pub(crate) fn new(prefixes: Prefixes) -> SharedStorage {
        SharedStorage(Arc::new(Mutex::new(NodeStorage {
            prefixes,
            frozen: FrozenStates::new(usize::MAX),
            tombstones: BTreeMap::new(),
            disk_load: DiskLoad::default(),
            ready_children: Vec::new(),
        })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, NodeStorage> {
        // A panic in any replica ends the driver.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The counters of a node's replicas, and the pace of their background steps.
#[derive(Default)]
pub(crate) struct NodeActivity {
    pub(crate) expiry: NodeReclaim,
    pub(crate) eviction: NodeReclaim,
    pub(crate) stats: Arc<LeaderStats>,
    pub(crate) reads: Arc<LocalReads>,
    pub(crate) recorder: RaftRecorder,
}

/// The state of expiry, or of eviction, that a node's groups share.
#[derive(Debug, Default)]
pub(crate) struct NodeReclaim {
    next_step_at: AtomicU64,
    deleted_keys: AtomicU64,
}

impl NodeReclaim {
    /// Returns the earliest time for a background step of any group, so that the driver handles its
    /// events between two steps. In a concurrent round, each thread may take one.
    pub(super) fn next_step_at(&self) -> u64 {
        self.next_step_at.load(Relaxed)
    }

    pub(super) fn record_step(&self, now: u64) {
        self.next_step_at.store(now + 1, Relaxed);
    }

    /// Returns the number of keys that this node has deleted as a leader.
    pub(crate) fn deleted_keys(&self) -> u64 {
        self.deleted_keys.load(Relaxed)
    }

    pub(super) fn add_deleted(&self, keys: u64) {
        if keys > 0 {
            self.deleted_keys.fetch_add(keys, Relaxed);
        }
    }
}

/// The size from which an entry counts towards the [`DiskLoad`].
const MIN_SLOW_ENTRY_BYTES: usize = 2 << 20;
/// The rate at which a slow disk logs and applies large entries: 5 MB/s.
const SLOW_DISK_BYTES_PER_MS: u64 = 5_000;
/// Maximum time by which large entries delay the detection of a stalled disk.
const MAX_DISK_ALLOWANCE_MS: u64 = 30_000;

/// Estimates how long a node's disk may be busy with large entries.
///
/// The writes of all groups queue behind them. A leader must not mistake that for a stalled disk
/// and step down, since the other replicas are writing the same entries.
#[derive(Debug, Default)]
pub(crate) struct DiskLoad {
    busy_until: u64,
}

impl DiskLoad {
    /// Records a log entry of any group that is about to be written.
    pub(super) fn add_entry(&mut self, now: u64, bytes: usize) {
        if bytes > MIN_SLOW_ENTRY_BYTES {
            let until = self.busy_until.max(now) + bytes as u64 / SLOW_DISK_BYTES_PER_MS;
            self.busy_until = until.min(now + MAX_DISK_ALLOWANCE_MS);
        }
    }

    /// Returns how much longer than usual a write may take.
    pub(super) fn allowance_ms(&self, now: u64) -> u64 {
        match now < self.busy_until {
            true => MAX_DISK_ALLOWANCE_MS,
            false => 0,
        }
    }
}
