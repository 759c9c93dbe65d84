//! Applies committed entries to the state, in the order of the apply queue.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::LARGE_BODY_BYTES;
use rkv_raft::{CommandId, Content, Effect, Entry, Fault, LoggedClock, Proposal, RequestId};
use rkv_storage::Batch;
use rkv_types::Write;

use super::Replica;
use super::apply_queue::large_entries::Prepared;
use super::apply_queue::machine_tasks::{machine_command, voter_change};
use super::context::ReplicaContext;
use super::digests::Window;
use super::shard_changes::merge::{Head, SealedState};
use crate::evaluate::notifications;
use crate::evaluate::outcome::Outcome;
use crate::log_names::log_shard;
use crate::request::client_writes;
use crate::shard::entry::ShardEntry;
use crate::state::Anchor;
use crate::store::detached;
use crate::store::write_queue::{has_shareable_value, store_ops};

impl Replica {
    /// Executes queued effects until one has to wait.
    pub(super) fn drain_apply_queue(&mut self, env: &mut ReplicaContext<'_>) {
        self.apply_queue.end_delay(env.now);
        while let Some(effect) = self.apply_queue.pop_front() {
            if let Some(waiting) = self.try_execute(effect, env) {
                return self.apply_queue.push_front(waiting);
            }
        }
    }

    /// Executes an effect, or returns it if it needs a task or has to wait for one.
    pub(super) fn try_execute(
        &mut self,
        effect: Effect,
        env: &mut ReplicaContext<'_>,
    ) -> Option<Effect> {
        match effect {
            // The replica has stopped at an earlier entry, or has been removed.
            _ if self.raft.has_ended() => {}
            Effect::Apply { .. } if self.apply_queue.is_busy() => return Some(effect),
            Effect::Apply {
                index,
                entry,
                request,
            } => match machine_command(&entry) {
                None if !self.apply_queue.needs_preparing(&entry, env)
                    && voter_change(index, &entry, &self.state, &self.raft).is_none() =>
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
            Effect::Role(role) => self.change_role(&role, env),
            _ => unreachable!("other effects do not depend on the applied state"),
        }
        None
    }

    /// Applies any entry but a state machine command.
    pub(super) fn apply(
        &mut self,
        index: u64,
        entry: Entry,
        request: Option<RequestId>,
        env: &mut ReplicaContext<'_>,
    ) {
        let mut batch = Batch::default();
        // The branch starts before the entry, whose time may cover positions of a lost history.
        if self.may_follow_rollback(&entry) && self.state.open_branch() {
            self.state.write_location(&mut batch);
        }
        self.state.applied.index = index;
        self.state.applied.time_ms = entry.time_ms;
        if matches!(entry.content, Content::Begin | Content::Members(_)) {
            self.state.applied.anchor = self.raft.head(index).as_ref().map(Anchor::of);
        }
        let (mut replies, mut delays_reply) = (Bytes::new(), false);
        match entry.content {
            Content::Proposal(Proposal::Command { body, .. }) if ShardEntry::is_one(&body) => {
                let Some((change, entries)) = ShardEntry::decode(body) else {
                    return self.raft.stop_at(index);
                };
                self.apply_shard_entry(change, entries, &mut batch, env);
            }
            Content::Proposal(Proposal::Command { body, .. }) if Window::is_in(&body) => {
                let time_ms = self.log_time_ms(env.now);
                let (state, progress, queue) = (&self.state, &self.progress, &mut self.apply_queue);
                match Window::decode(body) {
                    Some(window) => self
                        .digests
                        .start_hash(window, state, progress, time_ms, queue, env),
                    None => self.raft.stop_at(index),
                }
            }
            Content::Proposal(Proposal::Command { id, body }) => {
                let Some(logged_replies) = self.apply_commands(id, body, &mut batch, env) else {
                    return self.raft.stop_at(index);
                };
                replies = logged_replies;
                if let Some(all) = self
                    .leader
                    .as_mut()
                    .and_then(|it| it.take_notifications(index))
                {
                    delays_reply = (env.settings.subscribers.as_ref())
                        .is_some_and(|it| notifications::delays_reply(&all, &**it));
                    env.out.notify(self.raft.group_id(), all);
                }
            }
            Content::Proposal(Proposal::EndLife { node, boot }) => {
                let changes = self.state.sessions.end_life(&node, boot);
                self.state.write_sessions(changes, &mut batch);
            }
            Content::Proposal(Proposal::Clock(clock)) => {
                self.apply_clock(env.now, clock, &mut batch)
            }
            Content::Members(members) => self.apply_queue.notify_members(&members, &self.state),
            Content::Begin | Content::Proposal(Proposal::Time) => {}
        }
        self.update_machine(index, 0);
        if !self.state.is_in_memory() {
            self.write_queue.write_all(batch.ops.into_vec(), true);
        }
        if let Some(request) = request.and_then(|id| self.pending.remove(id)) {
            request.done(replies, env);
            if delays_reply {
                env.out.delay_last_message();
            }
        }
    }

    /// Returns whether an entry may be the first sign of a return to older data. A restart leads to
    /// an election, and a resumed snapshot of a machine's memory to a step of the clocks.
    fn may_follow_rollback(&self, entry: &Entry) -> bool {
        match &entry.content {
            Content::Begin => true,
            Content::Proposal(Proposal::Clock(clock)) => {
                clock.offset_ms != self.state.shard.clock.offset_ms
            }
            _ => false,
        }
    }

    /// Applies the outcome of Redis commands, and returns their replies; `None` if it is corrupt.
    fn apply_commands(
        &mut self,
        id: Option<CommandId>,
        body: Bytes,
        batch: &mut Batch,
        env: &mut ReplicaContext<'_>,
    ) -> Option<Bytes> {
        let (index, bytes) = (self.state.applied.index, body.len());
        let (client_writes, body) = client_writes::decode(body)?;
        let items = Outcome::items(body.clone())?;
        let outcome = match self.apply_queue.take_prepared() {
            Some(Prepared::Writes(outcome, writes, mut batches)) => {
                self.before_writing(writes.writes(), env);
                self.state.fresh.write_indexed(writes);
                let last = batches.pop().unwrap_or_default();
                self.write_queue.write_ahead(batches);
                self.write_queue.write_all(last, true);
                *outcome
            }
            Some(Prepared::Nothing) | None => {
                let leader = self.leader.as_mut();
                let writes = leader.and_then(|it| it.tail.take_writes(index));
                Outcome::decode(body, writes.filter(|it| !has_shareable_value(it)))?
            }
        };
        let replies = outcome.replies.clone();
        if let Some(id) = &id {
            // A slice would retain the whole entry.
            let kept = match replies.len() > LARGE_BODY_BYTES.max(bytes / 2) {
                true => replies.clone(),
                false => detached(&replies),
            };
            self.state
                .record_reply(id, kept, &client_writes, &replies, batch);
        }
        let (flushes, mirror) = (outcome.empties, outcome.mirror.clone());
        self.apply_outcome(outcome, batch, env);
        if let Some(mirror) = mirror {
            let before = std::mem::replace(&mut self.state.shard.mirror, *mirror);
            let is_partial = before.is_partial() || mirror.is_partial();
            if is_partial {
                self.state.skip_changes();
            }
            self.state.write_location(batch);
            if is_partial {
                return Some(replies);
            }
        }
        self.state.record_changes(
            self.raft.group_id(),
            flushes,
            &items,
            batch,
            &mut self.write_queue,
        );
        Some(replies)
    }

    /// Applies the writes of the current entry.
    pub(super) fn apply_outcome(
        &mut self,
        outcome: Outcome,
        batch: &mut Batch,
        env: &mut ReplicaContext<'_>,
    ) {
        if outcome.empties {
            self.flush(batch, env);
        }
        let applied = &mut self.state.applied;
        applied.keys += outcome.keys;
        applied.last_id = applied.last_id.max(outcome.last_id);
        let index = applied.index;
        if let Some(leader) = &mut self.leader {
            env.free_runs(leader.tail.drop_writes_through(index));
        }
        let mut writes = outcome.writes;
        self.before_writing(&writes, env);
        let ops = store_ops(self.raft.group_id(), &self.state.prefix_map, &mut writes);
        batch.ops.extend(ops);
        self.state.fresh.write(index, writes);
    }

    /// Records writes that are about to be submitted to the store, for all reads in progress.
    fn before_writing(&mut self, writes: &[Write], env: &ReplicaContext<'_>) {
        if !writes.is_empty() {
            self.frozen_reads.record_change(self.state.applied.index);
            self.reads.record_writes(writes);
            self.publisher
                .record_writes(self.state.applied.index, writes);
            let frozen = &env.storage.lock().frozen;
            frozen.before_writing(&self.state.prefix_map, writes);
        }
    }

    /// Deletes all keys by switching to a new prefix.
    pub(super) fn flush(&mut self, batch: &mut Batch, env: &mut ReplicaContext<'_>) {
        self.write_queue.abandon(self.state.prefix_map.keys());
        self.state
            .move_to(env.storage.lock().prefixes.allocate(), batch);
        self.state.applied.keys = 0;
        self.frozen_reads.record_change(self.state.applied.index);
    }

    /// Applies a committed offset of the log time.
    fn apply_clock(&mut self, now: u64, clock: LoggedClock, batch: &mut Batch) {
        let before = std::mem::replace(&mut self.state.shard.clock, clock);
        if before.offset_ms != clock.offset_ms {
            log_shard!(
                info,
                self.raft.group_id(),
                offset_ms = clock.offset_ms,
                "the wall clocks have moved against the log time; TTLs are unaffected"
            );
        }
        let unix_ms = self.state.applied_unix_ms();
        let changes = self.state.sessions.rewind_clients(unix_ms);
        self.state.write_sessions(changes, batch);
        self.state.write_location(batch);
        self.step_timeline(now);
    }

    fn apply_shard_entry(
        &mut self,
        change: ShardEntry,
        entries: Bytes,
        batch: &mut Batch,
        env: &mut ReplicaContext<'_>,
    ) {
        let is_routine = matches!(change, ShardEntry::Retain(_));
        if !is_routine {
            self.frozen_reads.record_change(self.state.applied.index);
            self.apply_queue.reject_calls(&mut self.pending, env);
            log_shard!(
                info, target: "rkv_groups::replica::split",
                self.raft.group_id(),
                step = ?change,
                "applying a shard change of a Raft keyspace"
            );
        }
        let state = &mut self.state;
        match change {
            ShardEntry::Split {
                at,
                group,
                founders,
                keys,
            } => {
                self.shard_changes
                    .split_off((at, group), founders, keys, state, &self.raft, env);
            }
            ShardEntry::Seal {
                left,
                wish: plan_id,
            } => {
                state.shard.seal(left, plan_id, state.applied.index);
                self.shard_changes.record_seal(env.now);
            }
            ShardEntry::Unseal { wish: plan_id } => {
                state.shard.unseal(plan_id, state.applied.time_ms)
            }
            ShardEntry::Decline { wish: plan_id } => state.shard.decide(plan_id, false),
            ShardEntry::Retain(retain) => state.retain_changes(self.raft.group_id(), retain, batch),
            ShardEntry::Upgrade { indexed_to } => state.shard.upgrade(indexed_to),
            ShardEntry::Absorb {
                wish: plan_id,
                right,
                shard,
                keys,
                last_id,
                machine,
                changes,
            } => {
                let head = Head {
                    shard: *shard,
                    keys,
                    last_id,
                    time_ms: 0,
                    changes,
                    machine,
                };
                self.absorb(plan_id, right, &SealedState { head, entries }, batch, env);
            }
        }
        self.state.write_location(batch);
        if self.leads() && !is_routine {
            // Let the followers learn of the commit now, and not with the next heartbeat.
            self.raft.contact_followers(env.now);
        }
    }

    /// Applies a committed merge.
    fn absorb(
        &mut self,
        plan_id: u32,
        right: u64,
        sealed: &SealedState,
        batch: &mut Batch,
        env: &mut ReplicaContext<'_>,
    ) {
        let (index, shard) = (self.state.applied.index, &sealed.head.shard);
        let Some((outcome, sessions, rows)) = sealed.contents() else {
            return self.raft.stop_at(index);
        };
        if !self.state.shard.can_absorb(plan_id, shard.first) {
            return self.state.shard.decide(plan_id, false);
        }
        if let Some((machine, version)) = &sealed.head.machine
            && let Err(stop) = self.run_machine(machine, *version)
        {
            // A program that has the state machine must apply this entry again.
            self.state.applied.index = index - 1;
            return self.record_and_stop(stop);
        }
        let state = &mut self.state;
        state
            .shard
            .absorb(plan_id, state.applied.time_ms, right, shard);
        let mut prefix_map = (*state.prefix_map).clone();
        prefix_map.extend(shard.end, env.storage.lock().prefixes.allocate());
        state.prefix_map = Arc::new(prefix_map);
        let mut log = sealed.head.changes.as_deref().cloned();
        if env.fault.active() == Fault::MergeDropsChanges {
            log.iter_mut().for_each(|log| log.tracks.clear());
        }
        state.absorb_changes(log, shard.retention.as_deref(), rows, batch);
        let changes = state.sessions.take_in(sessions);
        state.write_sessions(changes, batch);
        self.apply_outcome(outcome, batch, env);
    }

    /// Records the applied index in the same batch as the applied writes.
    pub(super) fn record_applied(&mut self) {
        if !self.raft.has_ended() {
            self.progress
                .queue_applied(&self.state, &mut self.write_queue);
        }
    }
}
