//! Orders the work on a replica's applied state, part of which runs in [tasks](crate::task).
//!
//! At most one *exclusive* task runs at a time, and no entry is applied meanwhile. Committed
//! entries wait in the Raft log, which emits a limited number per turn. Emitted entries wait here,
//! together with the reads and the promotion to leader that assume them to be applied. Replication,
//! heartbeats and elections do not depend on the applied state and continue.
//!
//! - `large_entries`: decodes entries of many megabytes in a task.
//! - `machine_tasks`: batches a state machine's calls and commands into tasks.

pub(super) mod large_entries;
pub(super) mod machine_tasks;

use std::collections::VecDeque;

use rkv_messages::groups::GroupReply;
use rkv_raft::{Effect, GroupId, Role};

use super::context::ReplicaContext;
use super::pending::PendingRequests;
use super::{ExclusiveOutput, TaskOutput};
use crate::log_names::log_shard;
use crate::machine::calls::Call;
use crate::task::{ShouldYield, TaskLength};
use large_entries::Prepared;

/// Maximum size of the entries that a replica applies in one turn. One entry may be larger.
const MAX_APPLY_BYTES: usize = 1 << 20;
/// Maximum length of the queue. Further requests are told to retry.
const MAX_QUEUED: usize = 16_384;
/// After a task that took this long, the next one is expected to be long too.
const LONG_TASK_MS: u64 = 10;
/// A replica whose exclusive task has run for this long is stalled, and avoids being the leader. It
/// exceeds the timeout of a request, so that retries do not carry a hanging query to other
/// replicas.
const STALLED_MS: u64 = 15_000;
/// The delay before a command is applied again after the store has failed to read its state.
const RETRY_DELAY_MS: u64 = 200;

/// The work that waits for the applied state.
#[derive(Default)]
pub(super) struct ApplyQueue {
    /// Raft's effects in order. Entries stay here until their task has completed.
    effects: VecDeque<Effect>,
    /// Calls of the state machine that do not change it. They too stay until they have completed.
    calls: VecDeque<Call>,
    prepared: Option<Prepared>,
    is_checkpoint_due: bool,
    is_count_due: bool,
    /// When to apply the next command again, after a failed read.
    retry_at: Option<u64>,
    task: Option<ExclusiveTask>,
    /// The number of exclusive tasks so far.
    started: u64,
    was_long: bool,
}

struct ExclusiveTask {
    number: u64,
    started_at: u64,
    is_reported: bool,
}

impl ApplyQueue {
    // ---- effects --------------------------------------------------------------------------------

    pub(super) fn has_effects(&self) -> bool {
        !self.effects.is_empty()
    }

    pub(super) fn push_back(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }

    /// Puts back an effect that has to wait.
    pub(super) fn push_front(&mut self, effect: Effect) {
        self.effects.push_front(effect);
    }

    pub(super) fn pop_front(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    pub(super) fn is_full(&self) -> bool {
        self.effects.len() + self.calls.len() >= MAX_QUEUED
    }

    /// Returns how many bytes of committed entries Raft may emit in this turn.
    pub(super) fn budget(&self) -> usize {
        match self.is_busy() || !self.effects.is_empty() {
            true => 0,
            false => MAX_APPLY_BYTES,
        }
    }

    /// Delays the next command, whose state the store has failed to read.
    pub(super) fn retry_later(&mut self, now: u64) {
        self.retry_at = Some(now + RETRY_DELAY_MS);
    }

    /// Returns the time until which commands are delayed, if they are.
    pub(super) fn retry_at(&self) -> Option<u64> {
        self.retry_at
    }

    /// Ends the delay of commands if its time is over.
    pub(super) fn end_delay(&mut self, now: u64) {
        self.retry_at.take_if(|at| *at <= now);
    }

    /// Drops the queued effects of a leadership that has ended.
    pub(super) fn drop_leader_effects(
        &mut self,
        pending: &mut PendingRequests,
        env: &mut ReplicaContext<'_>,
    ) {
        self.effects.retain(|effect| match effect {
            Effect::ReadAt { request, .. } => {
                pending.redirect(*request, env);
                false
            }
            Effect::Role(Role::Leader) => false,
            _ => true,
        });
    }

    /// Abandons all work on the applied state, which a snapshot is about to replace.
    pub(super) fn reset(&mut self, pending: &mut PendingRequests, env: &mut ReplicaContext<'_>) {
        self.drop_leader_effects(pending, env);
        self.reject_calls(pending, env);
        let old = std::mem::take(self);
        self.started = old.started;
        for effect in old.effects {
            if let Effect::Apply {
                request: Some(id), ..
            } = effect
            {
                pending.reject(id, GroupReply::Unsure, env);
            }
        }
    }

    // ---- exclusive tasks ------------------------------------------------------------------------

    /// Returns whether an exclusive task is running.
    pub(super) fn is_busy(&self) -> bool {
        self.task.is_some()
    }

    /// Runs `work` in a task, during which the applied state does not change.
    pub(super) fn spawn(
        &mut self,
        length: TaskLength,
        env: &mut ReplicaContext<'_>,
        work: impl FnOnce(ShouldYield<'_>) -> ExclusiveOutput + Send + 'static,
    ) {
        self.started += 1;
        let number = self.started;
        self.task = Some(ExclusiveTask {
            number,
            started_at: env.now,
            is_reported: false,
        });
        env.spawn(length, move |should_yield| {
            TaskOutput::Exclusive(number, work(should_yield))
        });
    }

    /// Ends the task with this number. Returns `false` if its output is obsolete, because a
    /// snapshot has replaced the state.
    pub(super) fn finish(&mut self, now: u64, number: u64) -> bool {
        let Some(task) = self.task.take_if(|task| task.number == number) else {
            return false;
        };
        self.was_long = now >= task.started_at + LONG_TASK_MS;
        true
    }

    /// Returns the expected length of a task that runs user code.
    fn expected_length(&self) -> TaskLength {
        match self.was_long {
            true => TaskLength::Long,
            false => TaskLength::Short,
        }
    }

    pub(super) fn is_stalled(&self, now: u64) -> bool {
        let task = self.task.as_ref();
        task.is_some_and(|task| now >= task.started_at + STALLED_MS)
    }

    /// Logs a stalled task once.
    pub(super) fn report_stall(&mut self, group_id: GroupId, applied: u64) {
        if let Some(task) = &mut self.task
            && !std::mem::replace(&mut task.is_reported, true)
        {
            log_shard!(
                warn,
                group_id,
                applied,
                "a call of the state machine or a read of the store has not returned for {} s; \
                 this replica applies no entries until it does",
                STALLED_MS / 1_000
            );
        }
    }

    pub(super) fn request_checkpoint(&mut self) {
        self.is_checkpoint_due = true;
    }

    /// Returns whether to start a requested checkpoint now.
    pub(super) fn take_checkpoint_turn(&mut self) -> bool {
        !self.is_busy() && std::mem::take(&mut self.is_checkpoint_due)
    }

    /// Sets whether the leader waits to count its keys.
    pub(super) fn request_count(&mut self, is_due: bool) {
        self.is_count_due = is_due;
    }

    /// Returns whether to start a requested count now.
    pub(super) fn take_count_turn(&mut self) -> bool {
        !self.is_busy() && std::mem::take(&mut self.is_count_due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{TestNode, request};

    #[test]
    fn running_task_blocks_entries_and_other_tasks() {
        let (mut node, mut queue) = (TestNode::new(), ApplyQueue::default());
        queue.spawn(TaskLength::Long, &mut node.env(), |_| {
            ExclusiveOutput::Members(Vec::new())
        });
        queue.request_checkpoint();
        assert!(queue.budget() == 0 && !queue.take_checkpoint_turn());
        assert!(!queue.is_stalled(STALLED_MS) && queue.is_stalled(node.now + STALLED_MS));
        assert!(queue.finish(node.now + LONG_TASK_MS, 1));
        assert_eq!(queue.expected_length(), TaskLength::Long);
        assert!(queue.budget() > 0 && queue.take_checkpoint_turn());
    }

    #[test]
    fn reset_redirects_reads_and_makes_the_running_task_obsolete() {
        let (mut node, mut queue) = (TestNode::new(), ApplyQueue::default());
        let mut pending = PendingRequests::default();
        let work = |_: ShouldYield<'_>| ExclusiveOutput::Members(Vec::new());
        queue.spawn(TaskLength::Long, &mut node.env(), work);
        let request = pending.add(request(1, "get a"));
        queue.push_back(Effect::ReadAt { request, index: 1 });
        queue.reset(&mut pending, &mut node.env());
        assert_eq!(
            node.replies(),
            [(1, GroupReply::NotLeader { leader: None })]
        );
        queue.spawn(TaskLength::Long, &mut node.env(), work);
        assert!(!queue.finish(1, 1) && queue.finish(1, 2));
    }
}
