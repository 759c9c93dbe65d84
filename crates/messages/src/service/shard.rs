//! The interface between a shard's leader and the Raft service that runs on it.
//!
//! `rkv-groups` queues the requests, evaluates Redis commands and logs their writes. `rkv-vnode`
//! runs the handler, its timers and its messages, and stores them through those commands.
//!
//! **Invariant:** an executor sees only its own steps. If the leader does not append one of them,
//! or anything else changes the shard, the leader drops the executor and creates another.

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_ring::{Partition, PartitionCount};

/// The error of a read in a step that the leader has abandoned.
pub const INTERRUPTED: &str = "the command was interrupted";

/// The Raft services of a node's program.
pub trait ShardServices: Send + Sync {
    /// Reports that this node has a replica of a partition, until the result is dropped. Returns
    /// `None` if the program lacks the service.
    fn open(
        &self,
        service: &str,
        partitions: PartitionCount,
        partition: Partition,
    ) -> Option<Box<dyn ServiceReplica>>;
}

/// One partition of a service on this node.
pub trait ServiceReplica: Send + Sync {
    /// Returns an executor that assumes nothing about the shard. Runs no user code.
    fn executor(&self) -> Box<dyn ShardExecutor>;
}

/// Runs a partition on its leader.
pub trait ShardExecutor: Send {
    /// Executes `request`, or else some work of its own. May block.
    ///
    /// After an error, the step's writes are discarded and the executor must be dropped.
    fn step(
        &mut self,
        turn: &ShardTurn,
        data: &dyn ShardData,
        request: Option<&ShardRequest>,
    ) -> Result<Progress, String>;
}

/// The keys of a shard, including the writes of all earlier steps.
pub trait ShardData {
    /// Evaluates a Redis command. Fails with the text of its error.
    fn run(&self, args: &[Bytes]) -> Result<Reply, String>;
}

/// The circumstances of consecutive steps.
#[derive(Debug, Clone, Copy)]
pub struct ShardTurn {
    /// The monotonic time at which the first step was started.
    pub now_ms: u64,
    /// The shard's Unix time at `now_ms`.
    pub unix_ms: u64,
    /// The number of requests that wait behind those of this turn.
    pub queued_requests: usize,
    pub is_paused: bool,
    /// Whether the stores are too full for writes that add data.
    pub is_full: bool,
    /// The size of the longest string that may be stored.
    pub max_value_bytes: usize,
}

/// Encoded [`ShardOp`](super::raft::ShardOp)s that commit together.
#[derive(Debug, Clone)]
pub struct ShardRequest {
    pub ops: Vec<Bytes>,
    /// The monotonic time at which it reached the leader.
    pub arrived_ms: u64,
}

/// Something that would reveal a step's result. It must not block.
pub type Output = Box<dyn FnOnce() + Send>;

/// The effects of a step besides its writes.
#[derive(Default)]
pub struct StepEffects {
    /// Called once this step and all earlier ones are committed. Dropped if the leader changes
    /// first.
    pub outputs: Vec<Output>,
    /// Whether the step needs a log entry even without writes, because it must not run twice.
    pub must_log: bool,
}

/// The result of [`ShardExecutor::step`].
pub enum Progress {
    /// It has executed the request. There is one encoded reply per operation.
    Replied(Vec<Bytes>, StepEffects),
    /// It has done work of its own, and the request still waits.
    Worked(StepEffects),
    /// It has nothing to do until it is woken, or for this many milliseconds from the turn's start.
    /// If there was a request, it has to wait that long too.
    Idle(Option<u64>),
}
