//! Orders the work on a replica's applied state, part of which runs in [tasks](crate::task).
//!
//! At most one *exclusive* task runs at a time, and no entry is applied meanwhile. Committed
//! entries wait in the Raft log, which emits a limited number per turn. Emitted entries wait here,
//! together with the reads and the promotion to leader that assume them to be applied. Replication,
//! heartbeats and elections do not depend on the applied state and continue.

use std::collections::VecDeque;

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{Effect, Event, Role};

use super::large_entries::Prepared;
use super::machine::tasks::machine_command;
use super::{Replica, ReplicaContext};
use crate::event::Writer;
use crate::machine::calls::Call;
use crate::task::{ShouldYield, Task, TaskLength};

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
    pub(super) effects: VecDeque<Effect>,
    /// Calls of the state machine that do not change it. They too stay until they have completed.
    pub(super) calls: VecDeque<Call>,
    pub(super) prepared: Option<Prepared>,
    pub(super) is_checkpoint_due: bool,
    pub(super) is_count_due: bool,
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
    /// Returns whether an exclusive task is running.
    pub(super) fn is_busy(&self) -> bool {
        self.task.is_some()
    }

    /// Delays the next command, whose state the store has failed to read.
    pub(super) fn retry_later(&mut self, now: u64) {
        self.retry_at = Some(now + RETRY_DELAY_MS);
    }

    /// Returns the time until which commands are delayed, if they are.
    pub(super) fn retry_at(&self) -> Option<u64> {
        self.retry_at
    }

    pub(super) fn is_full(&self) -> bool {
        self.effects.len() + self.calls.len() >= MAX_QUEUED
    }

    pub(super) fn is_stalled(&self, now: u64) -> bool {
        let task = self.task.as_ref();
        task.is_some_and(|task| now >= task.started_at + STALLED_MS)
    }

    /// Returns how many bytes of committed entries Raft may emit in this turn.
    pub(super) fn budget(&self) -> usize {
        match self.is_busy() || !self.effects.is_empty() {
            true => 0,
            false => MAX_APPLY_BYTES,
        }
    }

    /// Returns the expected length of a task that runs user code.
    pub(super) fn expected_length(&self) -> TaskLength {
        match self.was_long {
            true => TaskLength::Long,
            false => TaskLength::Short,
        }
    }
}

impl Replica {
    /// Runs `work` in a task, and then `done` with its result, unless the replica is gone.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        length: TaskLength,
        env: &mut ReplicaContext<'_>,
        work: impl FnOnce(ShouldYield<'_>) -> T + Send + 'static,
        done: impl FnOnce(&mut Replica, T, &mut ReplicaContext<'_>) + Send + 'static,
    ) {
        env.out.task(Task {
            by: Writer::Replica(self.of, self.life),
            length,
            work: Box::new(|should_yield| {
                let result = work(should_yield);
                Box::new(|replica, env| done(replica, result, env))
            }),
        });
    }

    /// Like [`Replica::spawn`], but the applied state does not change until `done` is called. It is
    /// never called if a snapshot replaces the state.
    pub(super) fn spawn_exclusive<T: Send + 'static>(
        &mut self,
        length: TaskLength,
        env: &mut ReplicaContext<'_>,
        work: impl FnOnce(ShouldYield<'_>) -> T + Send + 'static,
        done: impl FnOnce(&mut Replica, T, &mut ReplicaContext<'_>) + Send + 'static,
    ) {
        self.apply_queue.started += 1;
        let number = self.apply_queue.started;
        self.apply_queue.task = Some(ExclusiveTask {
            number,
            started_at: env.now,
            is_reported: false,
        });
        self.spawn(length, env, work, move |replica, result, env| {
            let queue = &mut replica.apply_queue;
            if let Some(task) = queue.task.take_if(|task| task.number == number) {
                queue.was_long = env.now >= task.started_at + LONG_TASK_MS;
                done(replica, result, env);
            }
        });
    }

    /// Executes an effect that depends on the applied state, or queues it.
    pub(super) fn execute_in_order(&mut self, effect: Effect, env: &mut ReplicaContext<'_>) {
        let waiting = match self.apply_queue.effects.is_empty() {
            true => self.try_execute(effect, env),
            false => Some(effect),
        };
        self.apply_queue.effects.extend(waiting);
    }

    /// Executes queued effects until one has to wait.
    pub(super) fn drain_apply_queue(&mut self, env: &mut ReplicaContext<'_>) {
        self.apply_queue.retry_at.take_if(|at| *at <= env.now);
        while let Some(effect) = self.apply_queue.effects.pop_front() {
            if let Some(waiting) = self.try_execute(effect, env) {
                self.apply_queue.effects.push_front(waiting);
                break;
            }
        }
    }

    /// Executes an effect, or returns it if it needs a task or has to wait for one.
    fn try_execute(&mut self, effect: Effect, env: &mut ReplicaContext<'_>) -> Option<Effect> {
        match effect {
            // The replica has stopped at an earlier entry, or has been removed.
            _ if self.has_ended => {}
            Effect::Apply { .. } if self.apply_queue.is_busy() => return Some(effect),
            Effect::Apply {
                index,
                entry,
                request,
            } => match machine_command(&entry) {
                None if !self.needs_preparing(&entry, env)
                    && self.voter_change(index, &entry).is_none() =>
                {
                    self.apply(index, entry, request, env);
                }
                Some(it) if self.skip_machine_entry((index, entry.time_ms), it, request, env) => {}
                _ => {
                    return Some(Effect::Apply {
                        index,
                        entry,
                        request,
                    });
                }
            },
            Effect::ReadAt { request, .. } => self.may_serve(request, env),
            Effect::Role(role) => self.has_role(&role, env),
            _ => unreachable!("other effects do not depend on the applied state"),
        }
        None
    }

    /// Starts the next exclusive task, if none is running.
    pub(super) fn start_exclusive_task(&mut self, env: &mut ReplicaContext<'_>) {
        if !self.apply_queue.is_busy() && std::mem::take(&mut self.apply_queue.is_checkpoint_due) {
            self.start_checkpoint(env);
        }
        if !self.apply_queue.is_busy() && std::mem::take(&mut self.apply_queue.is_count_due) {
            self.start_count(env);
        }
        if !self.apply_queue.is_busy() {
            self.start_preparing(env);
        }
        if !self.apply_queue.is_busy() {
            self.start_members_task(env);
        }
        if !self.apply_queue.is_busy() {
            self.start_machine_task(env);
        }
    }

    /// Drops the queued effects of a leadership that has ended.
    pub(super) fn drop_leader_effects(&mut self, env: &mut ReplicaContext<'_>) {
        let pending = &mut self.asked;
        self.apply_queue.effects.retain(|effect| match effect {
            Effect::ReadAt { request, .. } => {
                if let Some(read) = pending.remove(request) {
                    read.redirect(env);
                }
                false
            }
            Effect::Role(Role::Leader) => false,
            _ => true,
        });
    }

    /// Abandons all work on the applied state, which a snapshot is about to replace.
    pub(super) fn reset_apply_queue(&mut self, env: &mut ReplicaContext<'_>) {
        self.drop_leader_effects(env);
        self.reject_calls(env);
        let started = self.apply_queue.started;
        let old = std::mem::take(&mut self.apply_queue);
        self.apply_queue.started = started;
        for effect in old.effects {
            if let Effect::Apply { request, .. } = effect
                && let Some(write) = request.and_then(|request| self.asked.remove(&request))
            {
                write.answer(GroupReply::Unsure, Bytes::new(), env);
            }
        }
    }

    /// Reports a stalled task, and hands leadership to another replica, where the same work may
    /// complete.
    pub(super) fn handle_stall(&mut self, now: u64) {
        if !self.apply_queue.is_stalled(now) || self.has_ended {
            return;
        }
        if let Some(task) = &mut self.apply_queue.task
            && !std::mem::replace(&mut task.is_reported, true)
        {
            tracing::warn!(
                group = self.of.number,
                applied = self.state.applied.index,
                "a call of the state machine or a read of the store has not returned for {} s; \
                 this replica applies no entries until it does",
                STALLED_MS / 1_000
            );
        }
        let voters = self.members().voters.iter();
        let ready = voters.filter(|id| **id != self.id && self.group.has_caught_up(id));
        let ready: Vec<_> = ready.collect();
        // Some of them may be stalled too, so each is tried in turn.
        let turn = (now / 1_000) as usize % ready.len().max(1);
        if let Some(to) = ready.get(turn).map(|id| (*id).clone()) {
            self.take(now, Event::Transfer { to });
        }
    }
}
