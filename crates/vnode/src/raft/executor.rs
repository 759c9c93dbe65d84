//! Runs one partition while its leader appends all of its steps.
//!
//! A step either executes a request, or does the executor's own work: it loads the schedule, sends
//! and deletes messages, activates the handler, and runs due timers and accepted messages.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::service::shard::{
    INTERRUPTED, Progress, ShardData, ShardExecutor, ShardRequest, ShardTurn, StepEffects,
};

use super::layout::{Layout, ShardStore};
use super::lease::HandlerLease;
use super::numbers::MessageNumbers;
use super::outbox::Outbox;
use super::partition::{ExecutorStatus, RaftPartition};
use super::requests::Operations;
use super::step::Step;
use crate::fault::Fault;
use crate::replica_store::schedule::{QueueId, Schedule};
use crate::reply::rejected;
use crate::service::backlog;
use crate::service::call::{Outcome, PendingCall};
use crate::service::failure::{HANDLER_FAILED, describe_rejection};
use crate::service::memory::Charge;
use crate::service::time_share::TimeShare;
use crate::service::transaction::Invocation;

/// The longest pause while work waits for a time, because a step of the clock may bring that
/// forward.
const MAX_IDLE_MS: u64 = 10_000;
/// The interval at which an executor checks an obstacle whose end does not wake it.
pub(super) const POLL_MS: u64 = 100;

/// See the module documentation.
pub(super) struct Executor {
    partition: Arc<RaftPartition>,
    /// Distinguishes it from the partition's other executors.
    number: u64,
    /// Created by the first step, because that takes a moment.
    layout: Option<Arc<Layout>>,
    pub(super) handler: HandlerLease,
    pub(super) schedule: Schedule,
    /// The cursor of the schedule's next page, until all have been loaded.
    load_cursor: Option<Bytes>,
    schedule_memory: Charge,
    pub(super) numbers: MessageNumbers,
    outbox: Outbox,
    pub(super) share: TimeShare,
    /// The queue that goes first if timers and accepted messages are both due.
    pub(super) next_queue: QueueId,
    steps: u64,
}

impl Executor {
    pub(super) fn new(partition: Arc<RaftPartition>, number: u64) -> Executor {
        let mut schedule = Schedule::new(partition.partitions);
        schedule.is_enabled = true;
        Executor {
            number,
            layout: None,
            handler: HandlerLease::new(partition.clone()),
            schedule,
            load_cursor: Some("0".into()),
            schedule_memory: Charge::default(),
            numbers: MessageNumbers::default(),
            outbox: Outbox::default(),
            share: TimeShare::default(),
            next_queue: QueueId::Timers,
            steps: 0,
            partition,
        }
    }

    fn is_loaded(&self) -> bool {
        self.load_cursor.is_none()
    }

    fn advance(
        &mut self,
        step: &mut Step<'_>,
        request: Option<&ShardRequest>,
    ) -> Result<Progress, String> {
        if step.turn.is_paused {
            self.handler.release();
        }
        let operations = request.map(Operations::decode);
        let is_works_turn = match &operations {
            Some(operations) if operations.is_admin() => !self.is_loaded(),
            Some(_) => !self.share.is_clients_turn(),
            None => true,
        };
        let work_in_ms = is_works_turn.then(|| self.work_in_ms(step)).flatten();
        let elapsed_ms = step.now_ms() - step.turn.now_ms;
        let replies = match operations {
            _ if work_in_ms == Some(0) => {
                self.work(step, request.is_some())?;
                None
            }
            Some(operations) if operations.waits_for_handler(step) && !self.handler.acquire() => {
                return Ok(Progress::Idle(Some(elapsed_ms + POLL_MS)));
            }
            Some(operations) => Some(self.execute_all(step, operations)?),
            None => {
                let idle_ms = work_in_ms.map(|ms| elapsed_ms + ms.min(MAX_IDLE_MS));
                return Ok(Progress::Idle(idle_ms));
            }
        };
        self.numbers.save(step)?;
        let effects = std::mem::take(&mut step.effects);
        Ok(match replies {
            Some(replies) => Progress::Replied(replies, effects),
            None => Progress::Worked(effects),
        })
    }

    /// Returns the milliseconds until there is work of its own, or `None` if none will arise by
    /// itself.
    fn work_in_ms(&mut self, step: &Step<'_>) -> Option<u64> {
        if !self.is_loaded() {
            return Some(0);
        } else if step.turn.is_paused {
            return None;
        }
        let sends_in_ms = self.outbox.work_in_ms(&self.schedule, step.clock());
        sends_in_ms
            .into_iter()
            .chain(self.handler_work_in_ms(step))
            .min()
    }

    fn work(&mut self, step: &mut Step<'_>, has_request: bool) -> Result<(), String> {
        let started_ms = step.now_ms();
        if let Some(cursor) = self.load_cursor.clone() {
            let page = step.store.schedule_page(cursor)?;
            for (store_key, entry) in &page.entries {
                self.schedule.observe(store_key, Some(entry));
            }
            self.load_cursor = page.next;
        } else {
            let commands = self.run_due_commands(step, has_request)?;
            self.outbox.advance(step, &mut self.schedule)?;
            if commands > 0 {
                return Ok(());
            }
        }
        self.share.record(false, step.elapsed_ms(started_ms));
        Ok(())
    }

    /// Executes a command, and stores its writes unless it has failed. The outcome keeps its reply.
    pub(super) fn execute(
        &mut self,
        step: &mut Step<'_>,
        call: PendingCall,
    ) -> Result<Outcome, String> {
        let (started_ms, is_scheduled) = (step.now_ms(), call.is_scheduled());
        let key = call.key.clone();
        let message_ids = self.numbers.ids(step)?;
        let (partition, size) = (step.partition, self.schedule.size());
        let invocation = |call: &PendingCall| Invocation {
            schedule_capacity: Ok(backlog::capacity(
                size,
                &partition.resources.memory.schedules,
                call,
            )),
            futures: Ok(partition.futures.clone()),
            message_ids: Some(message_ids),
            ignores_receipts: step.fault == Fault::ReceiptIgnored,
            ..step.invocation()
        };
        let mut outcome = self.handler.execute(step, call, invocation);

        let max_bytes = step.turn.max_value_bytes;
        if outcome
            .entries
            .values()
            .any(|entry| entry.len() > max_bytes)
        {
            self.handler.invalidate();
            let blame = if is_scheduled { HANDLER_FAILED } else { "" };
            outcome = Outcome::reply(rejected(format!(
                "{blame}a value or command exceeds `limits.value_bytes`, which is {max_bytes} bytes"
            )));
        }
        for (store_key, entry) in std::mem::take(&mut outcome.entries) {
            self.numbers.record(&store_key);
            step.put(&mut self.schedule, &store_key, &entry)?;
        }
        for future in std::mem::take(&mut outcome.futures) {
            step.effects.must_log = true;
            let service = partition.id.service;
            step.after_commit(move |host| host.start_future(service, future, None));
        }
        if let Some((error, host)) = outcome.final_rejection.take().zip(partition.host.upgrade()) {
            host.warn(format!(
                "service '{}' {}",
                partition.name,
                describe_rejection(&key, &error)
            ));
        }
        if is_scheduled {
            // The reload after its failure counts towards its share. Later commands get the error.
            let _ = self.handler.activate(step);
        }
        self.share
            .record(!is_scheduled, step.elapsed_ms(started_ms));
        Ok(outcome)
    }

    fn publish(&mut self, step: &Step<'_>, is_idle: bool) {
        let (size, resources) = (self.schedule.size(), &step.partition.resources);
        self.schedule_memory
            .set(&resources.memory.schedules, size.bytes);
        self.steps += u64::from(!is_idle);
        let idle_until_ms = match is_idle && resources.has_test_clock() {
            true => {
                let clock = step.clock();
                let idle_ms = self.schedule.idle_for_ms(clock);
                idle_ms.map_or(u64::MAX, |ms| clock.now_ms.saturating_add(ms))
            }
            false => 0,
        };
        let status = ExecutorStatus {
            scheduled: size.timers + size.messages + size.inbound,
            dead_letters: self.schedule.dead_letters(),
            skipped_value: self.handler.skipped_value().cloned(),
            queued: step.turn.queued_requests,
            idle_until_ms,
            steps: self.steps,
        };
        self.partition.publish(self.number, Some(status));
    }
}

impl ShardExecutor for Executor {
    fn step(
        &mut self,
        turn: &ShardTurn,
        data: &dyn ShardData,
        request: Option<&ShardRequest>,
    ) -> Result<Progress, String> {
        let partition = self.partition.clone();
        let host = partition.host.upgrade().ok_or("the node has stopped")?;
        let (fault, receipt_ttl_ms) = (host.fault(), host.receipt_ttl_ms());
        drop(host);
        self.schedule.is_numbered = fault != Fault::MessagesUnordered;
        let layout = || Layout::new(partition.id.service, partition.slots, receipt_ttl_ms).into();
        let layout = self.layout.get_or_insert_with(layout).clone();
        let mut step = Step {
            partition: &partition,
            turn,
            store: ShardStore {
                layout: &layout,
                data,
            },
            fault,
            effects: StepEffects::default(),
            bytes: 0,
        };
        let result = self.advance(&mut step, request);
        match &result {
            Ok(progress) => self.publish(&step, matches!(progress, Progress::Idle(_))),
            Err(text) if text.contains(INTERRUPTED) => {}
            Err(text) => partition.report_failure(&format!("failed to access the data: {text}")),
        }
        result
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.partition.publish(self.number, None);
    }
}
