//! The context of one step of an executor, and the effects that it collects.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::coverage::{EntryPage, PageRange};
use rkv_messages::handler::HandlerError;
use rkv_messages::service::shard::{ShardTurn, StepEffects};

use super::layout::ShardStore;
use super::partition::RaftPartition;
use crate::fault::Fault;
use crate::host::Host;
use crate::replica_store::schedule::Schedule;
use crate::service::resources::TimerClock;
use crate::service::transaction::{EntrySource, Invocation};

/// The size of its writes and replies from which a step starts no further command.
const MAX_STEP_BYTES: usize = 4 << 20;

/// One step, which becomes at most one log entry.
pub(super) struct Step<'a> {
    pub(super) partition: &'a Arc<RaftPartition>,
    pub(super) turn: &'a ShardTurn,
    pub(super) store: ShardStore<'a>,
    pub(super) fault: Fault,
    pub(super) effects: StepEffects,
    pub(super) bytes: usize,
}

impl Step<'_> {
    pub(super) fn now_ms(&self) -> u64 {
        let now_ms = self.partition.host.upgrade().map(|host| host.now_ms());
        now_ms.unwrap_or(0).max(self.turn.now_ms)
    }

    /// Returns the time since `since_ms`. The clock goes back if the node stops during the step.
    pub(super) fn elapsed_ms(&self, since_ms: u64) -> u64 {
        self.now_ms().saturating_sub(since_ms)
    }

    /// Returns the shard's Unix time at the monotonic time `now_ms`.
    fn unix_ms_at(&self, now_ms: u64) -> u64 {
        self.turn.unix_ms + (now_ms - self.turn.now_ms)
    }

    /// Returns the current time as timers see it.
    pub(super) fn clock(&self) -> TimerClock {
        let now_ms = self.now_ms();
        self.partition
            .resources
            .timer_clock(now_ms, self.unix_ms_at(now_ms))
    }

    /// Returns the circumstances of a callback that starts now.
    pub(super) fn invocation(&self) -> Invocation {
        let now_ms = self.now_ms();
        self.partition.invocation(now_ms, self.unix_ms_at(now_ms))
    }

    /// Returns the entries for a call of the handler that starts at `since_ms`.
    pub(super) fn source(&self, since_ms: u64) -> StepSource<'_> {
        StepSource {
            step: self,
            since_ms,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= MAX_STEP_BYTES
    }

    /// Stores an entry, and records it in `schedule`.
    pub(super) fn put(
        &mut self,
        schedule: &mut Schedule,
        store_key: &Bytes,
        entry: &Bytes,
    ) -> Result<(), String> {
        self.bytes += store_key.len() + entry.len();
        schedule.observe(store_key, Some(entry));
        self.store.put(store_key, entry)
    }

    /// Has `output` called once this step is committed, unless the node has stopped.
    pub(super) fn after_commit(&mut self, output: impl FnOnce(&Host) + Send + 'static) {
        let host = self.partition.host.clone();
        self.effects.outputs.push(Box::new(move || {
            if let Some(host) = host.upgrade() {
                output(&host);
            }
        }));
    }
}

/// The entries as the handler reads them.
pub(super) struct StepSource<'a> {
    step: &'a Step<'a>,
    since_ms: u64,
}

impl EntrySource for StepSource<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>, HandlerError> {
        self.step.store.get(key)
    }

    fn page(&self, range: &PageRange) -> Result<EntryPage, HandlerError> {
        self.step.store.page(range)
    }

    fn check_message(&self, service: &str, command: &[u8]) -> Result<(), HandlerError> {
        let host = self.step.partition.host.upgrade();
        let host = host.ok_or_else(|| HandlerError::Busy("the node has stopped".to_owned()))?;
        host.check_message(service, command)
    }

    fn elapsed_ms(&self) -> u64 {
        self.step.elapsed_ms(self.since_ms)
    }
}
