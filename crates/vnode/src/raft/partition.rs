//! One partition of a Raft service on this node: its handler, and the status of its executor.
//!
//! **Invariant:** the handler is here, in one executor or in one lifecycle task. Two commands of a
//! partition therefore never overlap on a node, even if one outlives its leadership.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rkv_messages::coverage::{EntryPage, PageRange};
use rkv_messages::handler::HandlerError;
use rkv_messages::message::{RequestId, Span, VnodeId};
use rkv_messages::service::shard::{ServiceReplica, ShardExecutor};
use rkv_ring::{NodeName, PartitionCount, Slot};

use super::RaftHandler;
use super::executor::Executor;
use crate::host::Host;
use crate::metrics::services::ServiceCounters;
use crate::service::job::{Callback, DetachedVnode, Job, JobId, JobKind, JobResult, MAX_FUTURES};
use crate::service::resources::ServiceResources;
use crate::service::transaction::{EntrySource, Invocation};
use crate::settings::Limits;

/// A handler, and the callbacks that it has received.
pub(super) struct HandlerState {
    pub(super) vnode: Box<dyn DetachedVnode>,
    pub(super) is_started: bool,
    pub(super) is_active: bool,
}

/// The last report of the current executor.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExecutorStatus {
    /// The timers and messages, without the dead letters.
    pub(crate) scheduled: usize,
    pub(crate) dead_letters: usize,
    /// The requests that waited behind its last job when that started.
    pub(crate) queued: usize,
    pub(crate) skipped_value: Option<HandlerError>,
    /// For tests: the monotonic time of the timers' clock at which the next timer or message
    /// starts. 0 while there is work.
    pub(crate) idle_until_ms: u64,
    /// The number of its steps.
    pub(crate) steps: u64,
}

#[derive(Default)]
pub(crate) struct PartitionState {
    /// `None` while it is lent.
    handler: Option<HandlerState>,
    /// Whether an executor waits for the handler's return.
    is_awaited: bool,
    /// The number of local replicas. There are two while a newer one replaces an older one.
    pub(crate) replicas: usize,
    /// The number of the latest executor. An abandoned one may outlive its successor's start.
    executor: u64,
    /// `None` while no executor runs.
    pub(crate) status: Option<ExecutorStatus>,
}

/// See the module documentation.
pub(crate) struct RaftPartition {
    /// Weak, so that a blocked handler does not keep the store open.
    pub(super) host: Weak<Host>,
    pub(crate) name: &'static str,
    pub(crate) id: VnodeId,
    pub(super) partitions: PartitionCount,
    pub(super) slots: Span,
    pub(super) node: NodeName,
    pub(super) counters: Arc<ServiceCounters>,
    pub(super) resources: Arc<ServiceResources>,
    pub(super) futures: Limits,
    state: Mutex<PartitionState>,
}

impl RaftPartition {
    /// Returns `None` unless `raft` is a handler that `host` runs.
    pub(crate) fn new(
        host: &Host,
        raft: &RaftHandler,
        id: VnodeId,
        partitions: PartitionCount,
    ) -> Option<RaftPartition> {
        let handler = HandlerState {
            vnode: raft.handler.vnode(id.partition).detach()?,
            is_started: false,
            is_active: false,
        };
        let (first, last) = partitions.slots(id.partition).into_inner();
        let (counters, resources) = host.shared_by(id.service)?;
        Some(RaftPartition {
            host: host.downgrade(),
            name: raft.handler.name(),
            id,
            partitions,
            slots: Span { first, last },
            node: host.view().me().clone(),
            counters,
            resources,
            futures: Limits::new(MAX_FUTURES),
            state: Mutex::new(PartitionState {
                handler: Some(handler),
                ..PartitionState::default()
            }),
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, PartitionState> {
        self.state.lock()
    }

    /// Registers a local replica.
    pub(crate) fn open(self: Arc<Self>) -> Box<dyn ServiceReplica> {
        self.state().replicas += 1;
        Box::new(OpenReplica(self))
    }

    /// Has the local leader run its executor.
    pub(crate) fn wake(&self) {
        if let Some(host) = self.host.upgrade() {
            host.wake_raft_partition(self.name, Slot(self.slots.first));
        }
    }

    /// Removes the handler. If it is lent, the executor is woken on its return.
    pub(super) fn take_handler(&self) -> Option<HandlerState> {
        let mut state = self.state();
        state.is_awaited = state.handler.is_none();
        state.handler.take()
    }

    pub(super) fn return_handler(&self, handler: HandlerState) {
        let mut state = self.state();
        state.handler = Some(handler);
        if std::mem::take(&mut state.is_awaited) {
            drop(state);
            self.wake();
        }
    }

    /// Replaces the status, unless a later executor than number `executor` has been created.
    pub(super) fn publish(&self, executor: u64, status: Option<ExecutorStatus>) {
        let mut state = self.state();
        if state.executor == executor {
            state.status = status;
        }
    }

    /// Raises the alarm for a failure that no caller sees.
    pub(super) fn report_failure(&self, text: &str) {
        if let Some(host) = self.host.upgrade() {
            let description = format!("partition {}: {text}", self.id.partition);
            self.counters.record_failure(host.now_ms(), description);
        }
    }

    /// Returns the circumstances of a callback, which may use neither timers nor futures.
    pub(super) fn invocation(&self, now_ms: u64, wall_ms: u64) -> Invocation {
        const NO_COMMAND: &str = "only a command can";
        Invocation {
            node: self.node.clone(),
            vnode_id: self.id,
            slots: self.slots,
            wall_ms,
            timer_wall_ms: self.resources.timer_clock(now_ms, wall_ms).wall_ms,
            now_ms,
            is_clock_disputed: false,
            is_fallback: false,
            unique_id: 0,
            schedule_capacity: Err(NO_COMMAND),
            futures: Err(NO_COMMAND),
            message_ids: None,
            ignores_receipts: false,
        }
    }

    /// Runs one job of `handler`, which first deactivates and activates it as `activation` says.
    pub(super) fn run(
        &self,
        handler: HandlerState,
        activation: ActivationChange,
        kind: JobKind,
        invocation: Invocation,
        source: &dyn EntrySource,
    ) -> (HandlerState, JobResult) {
        let job = Job {
            id: JobId {
                vnode_id: self.id,
                partitions: self.partitions,
                number: RequestId(0),
            },
            vnode: handler.vnode,
            invocation,
            must_deactivate: handler.is_active && activation != ActivationChange::Keep,
            must_activate: activation == ActivationChange::Reload,
            kind,
        };
        let is_started = match &job.kind {
            JobKind::Callback(callback) => matches!(callback, Callback::Start),
            _ => handler.is_started,
        };
        let finished = job.run(source, &self.counters, &self.resources.aborts);
        finished
            .deactivation_panic
            .inspect(|text| self.report_failure(text));
        if let JobResult::Panicked(text) | JobResult::ActivationFailed(text) = &finished.result {
            self.report_failure(text);
        }
        let handler = HandlerState {
            vnode: finished.vnode,
            is_started,
            is_active: match activation {
                ActivationChange::Keep => handler.is_active,
                ActivationChange::End => false,
                ActivationChange::Reload => true,
            },
        };
        (handler, finished.result)
    }

    /// Returns the work that deactivates, starts or stops a handler that no executor has, if that
    /// is due. The work may block.
    pub(crate) fn lifecycle_work(
        self: &Arc<Self>,
        host: &Host,
    ) -> Option<Box<dyn FnOnce() + Send>> {
        let mut state = self.state();
        let has_replica = state.replicas > 0;
        let is_outdated = |it: &mut HandlerState| it.is_active || it.is_started != has_replica;
        let handler = state.handler.take_if(is_outdated)?;
        let kind = match (handler.is_started, has_replica) {
            (false, true) => JobKind::Callback(Callback::Start),
            (true, false) => JobKind::Callback(Callback::Stop),
            _ => JobKind::Nothing,
        };
        let (partition, invocation) =
            (self.clone(), self.invocation(host.now_ms(), host.wall_ms()));
        Some(Box::new(move || {
            let (handler, _) =
                partition.run(handler, ActivationChange::End, kind, invocation, &NoEntries);
            partition.return_handler(handler);
        }))
    }
}

/// What happens to a handler's activation before a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ActivationChange {
    Keep,
    End,
    Reload,
}

struct OpenReplica(Arc<RaftPartition>);

impl ServiceReplica for OpenReplica {
    fn executor(&self) -> Box<dyn ShardExecutor> {
        let mut state = self.0.state();
        state.executor += 1;
        state.status = None;
        Box::new(Executor::new(self.0.clone(), state.executor))
    }
}

impl Drop for OpenReplica {
    fn drop(&mut self) {
        self.0.state().replicas -= 1;
    }
}

/// The source of a callback that gets no entries.
struct NoEntries;

impl EntrySource for NoEntries {
    fn get(&self, _: &Bytes) -> Result<Option<Bytes>, HandlerError> {
        Err(NO_ENTRIES.into())
    }

    fn page(&self, _: &PageRange) -> Result<EntryPage, HandlerError> {
        Err(NO_ENTRIES.into())
    }

    fn check_message(&self, _: &str, _: &[u8]) -> Result<(), HandlerError> {
        Err(NO_ENTRIES.into())
    }

    fn elapsed_ms(&self) -> u64 {
        0
    }
}

const NO_ENTRIES: &str = "this callback has no entries";
