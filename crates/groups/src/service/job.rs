//! Runs consecutive steps of a service on its handler's thread. Each step becomes one log entry,
//! and sees the writes of the earlier ones.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use rkv_messages::service::shard::{
    INTERRUPTED, Output, Progress, ShardExecutor, ShardRequest, ShardTurn,
};
use rkv_storage::Store;
use rkv_types::{Entry, ReadError, Table};

use crate::evaluate::service::ServiceRun;
use crate::evaluate::{EvalContext, Evaluated, budget};
use crate::job::Unapplied;
use crate::store::overlay::{Layer, Layered, StoredTable};
use crate::store::prefix_map::PrefixMap;
use crate::task::ShouldYield;

/// Limits after which a job starts no further step, so that the results so far are not held back.
const MAX_STEPS: usize = 256;
const MAX_BYTES: usize = 1 << 20;

/// The state of a shard as of its last appended entry. The leader appends nothing else meanwhile.
pub(crate) struct JobTable {
    pub(crate) unapplied: Unapplied,
    pub(crate) fresh: Layer,
    pub(crate) prefix_map: Arc<PrefixMap>,
    /// Gone once the leader has abandoned the job. A blocked handler thus neither keeps the store
    /// open, nor reads a state that has changed beneath it.
    pub(crate) store: Weak<Arc<dyn Store>>,
}

impl JobTable {
    fn read<T>(
        &self,
        read: impl FnOnce(&Layered<'_>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let abandoned = || ReadError(INTERRUPTED.into());
        let store = self.store.upgrade().ok_or_else(abandoned)?;
        read(&Layered {
            layers: &[&self.unapplied.layer, &self.fresh],
            stored: StoredTable::new(&**store, &self.prefix_map),
        })
    }
}

impl Table for JobTable {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.read(|table| table.get(key))
    }

    fn range(&self, from: &[u8], to: &[u8], max_count: usize) -> Result<Vec<Entry>, ReadError> {
        self.read(|table| table.range(from, to, max_count))
    }

    fn range_back(
        &self,
        from: &[u8],
        to: &[u8],
        max_count: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        self.read(|table| table.range_back(from, to, max_count))
    }
}

/// An executor, with the requests and the state that it gets.
pub(crate) struct ServiceJob {
    pub(crate) number: u64,
    pub(crate) executor: Box<dyn ShardExecutor>,
    pub(crate) requests: Vec<ShardRequest>,
    pub(crate) table: JobTable,
    pub(crate) context: EvalContext,
    pub(crate) turn: ShardTurn,
}

/// One step, none of which has taken effect yet.
pub(crate) struct ServiceStep {
    /// Whether it has executed the job's next request, and not work of the executor's own.
    pub(crate) is_request: bool,
    pub(crate) evaluated: Evaluated,
    pub(crate) outputs: Vec<Output>,
}

/// Why a job has ended.
pub(crate) enum JobEnd {
    /// It has reached a limit.
    Yielded(Box<dyn ShardExecutor>),
    /// The executor has nothing to do before this monotonic time, unless it is woken.
    Idle(Box<dyn ShardExecutor>, Option<u64>),
    /// A step has failed with this error.
    Failed(String),
}

/// The result of a [`ServiceJob`].
pub(crate) struct ServiceJobResult {
    pub(crate) number: u64,
    pub(crate) steps: Vec<ServiceStep>,
    pub(crate) end: JobEnd,
}

impl ServiceJob {
    pub(crate) fn run(mut self, should_yield: ShouldYield<'_>) -> ServiceJobResult {
        let mut requests = self.requests.iter().peekable();
        let (mut steps, mut bytes) = (Vec::new(), 0);
        let end = loop {
            let budget = budget::unlimited();
            let run = ServiceRun::new(&self.table, self.context, &budget);
            let request = requests.peek().copied();
            let (replies, effects) = match self.executor.step(&self.turn, &run, request) {
                Ok(Progress::Replied(replies, effects)) => (Some(replies), effects),
                Ok(Progress::Worked(effects)) => (None, effects),
                Ok(Progress::Idle(idle_ms)) => {
                    let until = idle_ms.map(|ms| self.turn.now_ms.saturating_add(ms));
                    break JobEnd::Idle(self.executor, until);
                }
                Err(text) => break JobEnd::Failed(text),
            };
            let is_request = requests.next_if(|_| replies.is_some()).is_some();
            let mut evaluated = run.finish(replies.unwrap_or_default());
            evaluated.must_log = effects.must_log;
            bytes += evaluated.outcome.bytes();
            if evaluated.outcome.changes() {
                let unapplied = &mut self.table.unapplied;
                unapplied.add(u64::MAX, evaluated.outcome.clone());
                (self.context.keys, self.context.last_id) = (unapplied.keys, unapplied.last_id);
            }
            steps.push(ServiceStep {
                is_request,
                evaluated,
                outputs: effects.outputs,
            });
            if steps.len() >= MAX_STEPS || bytes >= MAX_BYTES || should_yield() {
                break JobEnd::Yielded(self.executor);
            }
        };
        ServiceJobResult {
            number: self.number,
            steps,
            end,
        }
    }
}
