//! The order of a replica's turn: background work, Raft's effects, tasks and the next write batch.
//! Completed writes and tasks return here.

use rkv_messages::clock::ClockReading;
use rkv_raft::{Effect, Event, Proposal, Record, Role};
use rkv_storage::Error;

use super::cold_requests::are_reads_stalled;
use super::context::ReplicaContext;
use super::leader::Leader;
use super::machine::checkpoint::Checkpointer;
use super::raft_node::NO_REQUEST;
use super::timeline::LogState;
use super::{ExclusiveOutput, Replica, TaskOutput};
use crate::machine::stop::Stop;
use crate::state::Condition;
use crate::store::write_queue::{After, Written};
use crate::task::{TaskLength, TaskResult};

impl Replica {
    /// Returns when the replica must next be settled.
    pub(crate) fn due(&self) -> Option<u64> {
        let is_running = !self.raft.has_ended();
        // A large entry waits for earlier writes, whose end settles the replica.
        let is_waiting = self.apply_queue.has_effects() && !self.write_queue.is_empty();
        let retry = self.apply_queue.retry_at();
        let can_apply = is_running && !self.apply_queue.is_busy() && !is_waiting && retry.is_none();
        let timers = [
            self.raft.due().filter(|_| is_running),
            self.leader.as_ref().and_then(Leader::due),
            (can_apply && self.raft.has_backlog()).then_some(0),
            retry,
            self.frozen_reads.due(),
            self.timeline.defers_until().filter(|_| self.leads()),
            self.write_queue.due(),
            self.snapshot_sender.due(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Makes a leader propose requests without waiting for others, up to the time `until`.
    pub(crate) fn suspend_batching(&mut self, until: u64) {
        if let Some(leader) = &mut self.leader {
            leader.proposal_batch.suspend(until);
        }
    }

    /// Executes the effects of all events so far, and submits the next write batch.
    pub(crate) fn settle(&mut self, env: &mut ReplicaContext<'_>) {
        let now = env.now;
        self.recent_bytes /= 2;
        self.follow_service(env);
        if self.raft.due().is_some_and(|due| due <= now) {
            let allowance_ms = env.storage.lock().disk_load.allowance_ms(now);
            self.raft.group_mut().set_disk_allowance_ms(allowance_ms);
            self.raft.take(now, Event::Tick);
        }
        self.check_reads(env);
        self.drain_apply_queue(env);
        self.raft
            .group_mut()
            .set_apply_budget(self.apply_queue.budget());
        self.log_clock(now);

        self.with_leader(env, Leader::step_background);
        let batch = self.leader.as_mut().map(|it| it.proposal_batch.take(now));
        for id in batch.unwrap_or_default() {
            if let Some(request) = self.pending.remove(id) {
                self.log(request, env);
            }
        }
        self.with_leader(env, Leader::serve_blocked);
        self.with_leader(env, Leader::step_service);
        self.snapshot_sender.send_waiting(&mut self.raft, env);
        self.snapshot_sender.review_attempts(&self.raft);

        while !self.raft.has_ended() {
            self.check_reads(env);
            let mut effects = std::mem::take(&mut self.effects);
            self.raft.settle(&mut effects, env);
            if effects.is_empty() {
                break;
            }
            for effect in effects.drain(..) {
                self.execute(effect, env);
            }
            self.effects = effects;
            self.machine
                .report_role(self.leads(), &self.raft, &self.state, env);
        }

        self.with_leader(env, |leader, cx| leader.unlogged.send_ready(cx));
        self.make_space_for_snapshot(env);
        self.admit_replication();
        self.raft.read_archive(env);
        self.with_leader(env, Leader::publish_changes);
        if self.raft.stopped().is_some() {
            // Give up leadership and release the pending requests.
            self.pending.abandon_all(env);
            self.snapshot_sender.clear();
            if self.leader.take().is_some() {
                self.apply_queue.notify_role(false, &self.state, &self.raft);
            }
        }
        self.machine
            .report_role(self.leads(), &self.raft, &self.state, env);
        self.reads
            .check_location(&self.state, self.raft.has_ended());
        let cx = request_context!(self, env);
        self.frozen_reads
            .step(self.leader.as_mut(), &mut self.apply_queue, cx);
        self.with_leader(env, Leader::schedule_background);
        self.with_leader(env, Leader::schedule_service);
        self.check_reads(env);
        // New groups must be written in the same batch as the applied entries.
        if !self.shard_changes.has_children() {
            self.start_exclusive_task(env);
            self.submit_writes(env);
        }
        if self.raft.has_left() {
            (self.log_deletion).step(self.raft.group_id(), &self.write_queue, env);
        }
        self.publisher
            .update(self.leader.as_ref(), request_context!(self, env));
    }

    /// Updates the replica's record of the service of its keyspace.
    pub(super) fn follow_service(&mut self, env: &ReplicaContext<'_>) {
        self.service
            .update(self.raft.group_id(), self.raft.has_left(), env);
    }

    fn execute(&mut self, effect: Effect, env: &mut ReplicaContext<'_>) {
        match effect {
            Effect::Role(_) if self.raft.stopped().is_some() => {}
            // Raft may have emitted these before the state was lost.
            Effect::Apply { .. }
            | Effect::ReadAt { .. }
            | Effect::Role(Role::Leader)
            | Effect::SendSnapshot { .. }
                if self.has_lost_state() => {}
            // Raft assumes that the entries before these effects have been applied.
            Effect::Apply { .. } | Effect::ReadAt { .. } | Effect::Role(Role::Leader) => {
                if self.apply_queue.has_effects() {
                    self.apply_queue.push_back(effect);
                } else if let Some(waiting) = self.try_execute(effect, env) {
                    self.apply_queue.push_back(waiting);
                }
            }
            Effect::Write {
                write,
                records,
                sync,
            } => {
                for record in records {
                    let format = self.state.shard.format();
                    match record {
                        Record::Install { index } => self.install(index, env),
                        record => self.log.write(record, format, &mut self.write_queue, env),
                    }
                }
                self.write_queue.then(After::Write(write));
                if sync {
                    self.write_queue.sync();
                }
            }
            Effect::Send { to, message } => {
                env.out
                    .letter(self.raft.group_id(), self.raft.id(), to, message);
            }
            Effect::Inquire => env.out.inquire(self.raft.group_id(), self.raft.id()),
            Effect::Refused { request, why } => self.pending.forward_rejection(request, why, env),
            Effect::SendSnapshot { to } => {
                // A member that has lost its state may be ahead of the last checkpoint.
                if self.state.is_in_memory()
                    && self.progress.stored_index() < self.state.applied.index
                    && !self.checkpointer.is_writing()
                    && self.raft.reports_lost_state(&to)
                {
                    self.apply_queue.request_checkpoint();
                }
                self.snapshot_sender.queue(to);
            }
            Effect::Discard { index } => self
                .snapshot_receiver
                .discard_at(index, &mut self.write_queue),
            Effect::Role(role) => {
                self.apply_queue.drop_leader_effects(&mut self.pending, env);
                self.change_role(&role, env);
            }
            Effect::Leave => self.leave(env),
            Effect::Stopped { index, error } => self.raft.stop(Stop::bad_entry(index, error)),
        }
    }

    pub(super) fn change_role(&mut self, role: &Role, env: &mut ReplicaContext<'_>) {
        let now = env.now;
        self.raft.record_role(role, env);
        let leader = (*role == Role::Leader).then(|| Leader::new(&self.state));
        if let Some(previous) = std::mem::replace(&mut self.leader, leader) {
            previous.end(&mut self.pending, env);
        }
        if self.leads() {
            self.timeline.lead(now);
            self.log_clock(now);
            self.with_leader(env, |leader, cx| {
                leader.follow_format(cx);
                let (reclaimer, settings) = (&mut leader.reclaimer, cx.evaluator.eviction());
                reclaimer.follow_eviction(&leader.tail, now, settings, cx.raft);
            });
        } else {
            self.snapshot_sender.clear();
            self.timeline.follow(now, self.log_state(now));
            self.raft.take(now, Event::Clock { unix_ms: None });
        }
        self.apply_queue
            .notify_role(self.leads(), &self.state, &self.raft);
    }

    // ---- writes ---------------------------------------------------------------------------------

    /// Returns whether the group needs this replica's log even if its store is full. The leader then
    /// accepts no new data, so the excess is bounded.
    fn is_needed_while_full(&self) -> bool {
        (self.space.is_exhausted() || self.leads()) && !self.snapshot_receiver.is_receiving()
    }

    /// Keeps entries and snapshot pages out of the write queue while the store would reject them.
    /// The queue is ordered, so they would enter the reserve along with the next write that must.
    fn admit_replication(&mut self) {
        let has_space = !self.space.is_local_full;
        let accepts_entries = has_space || self.is_needed_while_full();
        self.raft.group_mut().set_accepts_entries(accepts_entries);
        if has_space {
            self.snapshot_receiver.queue_pages(&mut self.write_queue);
        }
    }

    fn submit_writes(&mut self, env: &mut ReplicaContext<'_>) {
        self.record_applied();
        let stored = &self.progress;
        if self.write_queue.is_still() && stored.is_consistent_at(stored.stored_index()) {
            let keys = self.state.applied.keys;
            self.snapshot_sender
                .start_queued(stored, keys, &mut self.raft, env);
        }
        let store = &self.state.store;
        // Entries in the apply queue may be waiting for these writes.
        let may_defer = !store.is_volatile() && !self.apply_queue.has_effects();
        if self.write_queue.defer(env.now, may_defer) {
            return;
        }
        // The marker of a lost state follows the writes that were queued before the store filled up.
        let is_marking = self.state.condition == Condition::Marking;
        let may_use_reserve =
            self.space.is_local_full && (is_marking || self.is_needed_while_full());
        let is_congested = || store.is_congested();
        let submitted = (self.write_queue).submit(env.now, may_use_reserve, is_congested);
        if let Some((batch, sync)) = submitted {
            // Proposals wait for `sync_finished`, so it must follow.
            let reports_sync = self.write_queue.reports_sync();
            if let Some(leader) = self.leader.as_mut().filter(|_| reports_sync) {
                leader.proposal_batch.sync_started(env.now);
            }
            env.out.write(self.writer, batch, sync);
        }
    }

    /// Handles the result of the in-flight write batch.
    pub(super) fn batch_written(
        &mut self,
        result: &Result<(), Error>,
        env: &mut ReplicaContext<'_>,
    ) {
        let now = env.now;
        let Some(Written { after, is_synced }) = self.write_queue.batch_written(now, result) else {
            return;
        };
        if let Some(leader) = self.leader.as_mut().filter(|_| is_synced) {
            let in_flight = self.pending.logged_commands();
            leader.proposal_batch.sync_finished(now, in_flight);
        }
        for action in after {
            let (state, raft) = (&mut self.state, &mut self.raft);
            match action {
                After::Write(write) => raft.take(now, Event::Landed { write }),
                After::Applied { index, prefix_map } => {
                    self.progress.record_stored(index, prefix_map);
                    env.free_runs(state.fresh.drop_through(index));
                    state.recent_changes.record_stored(index);
                }
                After::Page { prefix, number } => {
                    self.snapshot_receiver
                        .page_written(prefix, number, state, raft, env);
                }
                After::Saved(prefix) => {
                    self.checkpointer
                        .write_page(prefix, state, raft, &mut self.write_queue)
                }
                After::Abandoned(range) => env.storage.lock().frozen.abandoned(range),
                After::MarkedLost(prefix) => {
                    if state.prefix_map.notes == prefix && !self.write_queue.has(&action) {
                        state.condition = Condition::Lost;
                    }
                }
                After::Restored(loss_id) => self.restores.finish(loss_id),
                After::ChildWritten(group) => {
                    let timeline = self.timeline.for_child(now, self.log_state(now));
                    env.storage.lock().ready_children.push((group, timeline));
                }
            }
        }
        if is_synced && let Some(index) = self.progress.record_sync() {
            self.raft.take(now, Event::Synced { index });
        }
    }

    // ---- tasks ----------------------------------------------------------------------------------

    /// Starts the first exclusive task that is due, if none is running.
    fn start_exclusive_task(&mut self, env: &mut ReplicaContext<'_>) {
        let (queue, state, raft) = (&mut self.apply_queue, &mut self.state, &self.raft);
        if queue.take_checkpoint_turn() && !raft.has_ended() {
            Checkpointer::start(state, queue, env);
        }
        if queue.take_count_turn()
            && let Some(leader) = &mut self.leader
        {
            let task = leader.start_count(env.now, raft.last(), state);
            queue.spawn(TaskLength::Long, env, |_| {
                ExclusiveOutput::Count(task.run())
            });
        }
        let stored_index = self.progress.stored_index();
        queue.start_preparing(raft.group_id(), state, stored_index, &self.log, env);
        queue.start_members_task(state, raft, env);
        queue.start_machine_task(state, raft, env);
    }

    /// Passes the output of a task to the component that has started it.
    pub(crate) fn task_done(&mut self, result: TaskResult, env: &mut ReplicaContext<'_>) {
        self.check_reads(env);
        let (state, raft) = (&self.state, &mut self.raft);
        match result.into_output() {
            TaskOutput::Nothing => {}
            TaskOutput::Exclusive(number, output) => {
                if self.apply_queue.finish(env.now, number) {
                    self.exclusive_task_done(output, env);
                }
            }
            TaskOutput::Archive(entries, read) => raft.finish_archive_read(&read, entries),
            TaskOutput::LogPage(page) => self.log_deletion.page_read(page, &mut self.write_queue),
            TaskOutput::SnapshotPage(read) => self.snapshot_sender.page_read(read, raft, env),
            TaskOutput::SnapshotOpened(prefix, last_page, opened) => {
                self.snapshot_receiver
                    .set_state(prefix, *opened, &mut self.write_queue);
                self.snapshot_receiver
                    .page_written(prefix, last_page, state, raft, env);
            }
            TaskOutput::SealedState(read) => {
                self.shard_changes.send_sealed_state(read, state, raft, env)
            }
            TaskOutput::FrozenRead(id, request_id, result) => {
                if let Some(request) = self.pending.remove(request_id) {
                    self.frozen_reads.finish_read(id, request, result, env);
                }
            }
            TaskOutput::Fetched(id, fetched) => {
                if let Some(request) = self.pending.remove(id) {
                    self.dispatch(request, Some(fetched), env);
                }
            }
            TaskOutput::ChangePage(page) => {
                self.with_leader(env, |leader, cx| leader.finish_change_read(*page, cx))
            }
            TaskOutput::ServiceJob(result) => {
                self.with_leader(env, |leader, cx| leader.finish_service_job(*result, cx))
            }
            TaskOutput::Export(page) => page.reply(state, &mut self.pending, env),
        }
    }

    fn exclusive_task_done(&mut self, output: ExclusiveOutput, env: &mut ReplicaContext<'_>) {
        match output {
            ExclusiveOutput::Checkpoint(serialized) => {
                let (state, queue) = (&mut self.state, &mut self.write_queue);
                let prefixes = &mut env.storage.lock().prefixes;
                self.checkpointer
                    .write(serialized, state, &self.raft, queue, prefixes);
            }
            ExclusiveOutput::Count(step) => {
                if let Some(leader) = &mut self.leader {
                    leader.stats.finish_step(step);
                }
            }
            ExclusiveOutput::Prepared(prepared) => self.apply_queue.set_prepared(prepared),
            ExclusiveOutput::Digest(local) => {
                let may_write = self.leader.as_ref().is_some_and(Leader::may_write);
                let is_complete =
                    self.digests
                        .share(local, may_write, &mut self.raft, &self.state, env);
                self.follow_comparison(is_complete, env);
            }
            ExclusiveOutput::Frozen(id, contents) => self.frozen_reads.set_contents(id, contents),
            ExclusiveOutput::Members(side_effects) => {
                if !self.raft.has_ended()
                    && let Some(Effect::Apply {
                        index,
                        entry,
                        request,
                    }) = self.apply_queue.pop_front()
                {
                    // A replica leads only after it has applied the entries of earlier leaders.
                    if self.leads() {
                        env.out.run(side_effects);
                    }
                    self.apply(index, entry, request, env);
                    self.frozen_reads.record_change(index);
                }
            }
            ExclusiveOutput::Machine(mut results, failed_reads) => {
                // The store recovers from an I/O error, so that is no reason to stop.
                if self.state.guard.failed_reads() > failed_reads && results.stop.take().is_some() {
                    self.apply_queue.retry_later(env.now);
                }
                self.machine_task_done(results, env);
            }
        }
    }

    // ---- time -----------------------------------------------------------------------------------

    /// Passes the node's clock. Returns whether the replica must be settled.
    pub(crate) fn set_clock(&mut self, now: u64, reading: Option<ClockReading>) -> bool {
        if let Some(reading) = reading {
            let unix_ms = reading.unix_ms_at(now);
            self.raft.group_mut().set_wall_clock(now, unix_ms);
        }
        self.timeline.set_reading(reading);
        self.step_timeline(now);
        self.timeline.unlogged().is_some() || self.publisher.has_handle()
    }

    /// Starts a new leader's time if it can, and appends a changed offset.
    fn log_clock(&mut self, now: u64) {
        if self.timeline.awaits_clock() {
            self.step_timeline(now);
        }
        if let Some(clock) = self.timeline.unlogged()
            && self.leader.as_ref().is_some_and(Leader::may_write)
            && self
                .raft
                .propose(now, NO_REQUEST, Proposal::Clock(clock))
                .is_some()
        {
            self.timeline.has_appended(clock);
        }
    }

    pub(super) fn step_timeline(&mut self, now: u64) {
        if let Some(time_ms) = self.timeline.step(now, self.log_state(now)) {
            let unix_ms = Some(time_ms);
            self.raft.take(now, Event::Clock { unix_ms });
        }
    }

    pub(super) fn log_state(&self, now: u64) -> LogState {
        let has_machine = self.leader.as_ref().is_some_and(|it| it.tail.has_machine);
        LogState {
            time_ms: self.raft.log_time_ms(now),
            clock: self.state.shard.clock,
            is_machine: has_machine || self.state.running.is_some(),
        }
    }

    // ---- maintenance ----------------------------------------------------------------------------

    /// Returns whether maintenance can be skipped: the replica is quiesced, its applied state is
    /// synced, and no key is about to expire.
    pub(crate) fn is_idle(&self, now: u64) -> bool {
        let log_ms = || self.raft.log_time_ms(now);
        let is_done = |it: &Leader| it.reclaimer.is_idle(&it.tail, self.raft.last(), log_ms());
        self.due().is_none()
            && !self.apply_queue.is_busy()
            && self.write_queue.is_empty()
            && self.progress.is_synced(self.state.applied.index)
            && self.snapshot_sender.is_idle()
            && self.leader.as_ref().is_none_or(is_done)
            && !self.leads_with_stalled_reads()
    }

    fn leads_with_stalled_reads(&self) -> bool {
        self.leader.is_some() && are_reads_stalled(&*self.state.store)
    }

    /// Runs periodic maintenance.
    pub(crate) fn maintain(&mut self, env: &mut ReplicaContext<'_>) {
        let is_running = !self.raft.has_ended();
        if is_running {
            self.progress.queue_sync(&self.state, &mut self.write_queue);
        }
        self.snapshot_sender.retransmit(&mut self.raft, env);
        if is_running && self.apply_queue.is_stalled(env.now) {
            self.apply_queue
                .report_stall(self.raft.group_id(), self.state.applied.index);
            // The same work may complete on another replica.
            self.raft.transfer_to_any(env.now);
        } else if is_running && self.leads_with_stalled_reads() {
            self.raft.transfer_to_any(env.now);
        }
        self.log_window(env);
        self.with_leader(env, Leader::scan);
    }
}
