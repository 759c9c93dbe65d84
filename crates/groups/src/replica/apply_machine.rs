//! Records what a state machine's task has done: its checks, queries and committed commands.

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{CommandId, DedupResult, Effect, Entry, RequestId};
use rkv_storage::Batch;
use rkv_types::store::key_layout::slot_of;

use super::Replica;
use super::apply_queue::machine_tasks::machine_command;
use super::context::ReplicaContext;
use crate::evaluate::outcome::Outcome;
use crate::machine::calls::{Call, CallResult, Execution, Results};
use crate::machine::command::Command;
use crate::machine::request::MachineRequest;
use crate::machine::running::{Running, check_version};
use crate::machine::stop::Stop;

impl Replica {
    /// Fails if this program cannot apply commands of this machine and version. The first command
    /// determines the group's state machine.
    pub(super) fn run_machine(&mut self, machine: &str, version: u32) -> Result<(), Stop> {
        let prefix = self.state.prefix_map.notes;
        if self.state.running.is_none() {
            let running = Running::begin(machine, &self.state.machines)?;
            match running.one {
                // Entries before the in-memory state exists are recorded as in any other group.
                Some(_) => self.record_applied(),
                None => self.write_queue.write([running.head(prefix, None)], true),
            }
            self.state.running = Some(running);
            self.apply_queue
                .notify_role(self.leads(), &self.state, &self.raft);
            self.apply_queue
                .notify_members(self.raft.members(), &self.state);
        }
        let running = self.state.running.as_mut();
        let running = running.expect("the state machine was just started");
        if running.name != machine {
            let reason = format!("it has the machine {}, not {machine}", running.name);
            return Err(Stop::new(reason));
        }
        check_version(machine, &*running.machine, version)?;
        if running.version < version {
            running.version = version;
            if running.one.is_none() {
                self.write_queue.write([running.head(prefix, None)], true);
            }
        }
        Ok(())
    }

    /// Completes a committed command that needs no user code: a duplicate, or one at which the
    /// replica stops. Returns `false` for any other.
    pub(super) fn skip_machine_entry(
        &mut self,
        (index, time_ms): (u64, u64),
        (id, body): (Option<&CommandId>, &Bytes),
        request: Option<RequestId>,
        env: &mut ReplicaContext<'_>,
    ) -> bool {
        let command = Command::decode(body.clone());
        let command = command.ok_or_else(|| Stop::bad_entry(index, "it is corrupt"));
        if let Err(stop) = command.and_then(|it| self.run_machine(&it.machine, it.version)) {
            self.record_and_stop(stop);
            return true;
        }
        let reply = match id.map(|id| self.state.sessions.look(id)) {
            Some(DedupResult::Open) | None => return false,
            Some(DedupResult::Closed) => None,
            Some(DedupResult::Done(reply)) => Some(reply),
        };
        (self.state.applied.index, self.state.applied.time_ms) = (index, time_ms);
        self.complete_command(body.len(), request, reply, env);
        true
    }

    pub(super) fn machine_task_done(&mut self, results: Results, env: &mut ReplicaContext<'_>) {
        for result in results.calls {
            let (id, command, checked) = match (self.apply_queue.pop_call(), result) {
                (Some(Call::Check(id, _, command)), CallResult::Checked(checked)) => {
                    (id, command, checked)
                }
                (Some(Call::Check(id, _, command)), CallResult::Page(version, key)) => {
                    (id, MachineRequest { key, ..command }, Ok(version))
                }
                (Some(Call::Query(id, ..)), CallResult::Reply(reply, load)) => {
                    if self.leads() {
                        let group = || env.ring_group(self.raft.group_id());
                        let load = load.or_else(|| group()?.policy.missing_key_load);
                        self.stats.add_load(load.unwrap_or(1).into());
                    }
                    if let Some(query) = self.pending.remove(id) {
                        query.done(reply, env);
                    }
                    continue;
                }
                _ => continue,
            };
            let version_for = |needed| {
                self.machine
                    .version_for(&command.machine, needed, &self.state)
            };
            let version = checked.and_then(version_for);
            // The role may have changed during the check.
            match (self.pending.remove(id), &mut self.leader) {
                (Some(request), Some(leader)) => {
                    leader.log_command(request, command, version, request_context!(self, env));
                }
                (Some(request), None) => request.redirect(env),
                (None, _) => {}
            }
        }
        if self.raft.has_ended() {
            return;
        }
        for execution in results.commands {
            let Some(Effect::Apply {
                index,
                entry,
                request,
            }) = self.apply_queue.pop_front()
            else {
                unreachable!("entries stay queued until their task has completed");
            };
            self.record_execution(index, &entry, request, execution, env);
        }
        if let Some(stop) = results.stop {
            self.record_and_stop(stop);
        }
    }

    /// Records an applied command in the state and in its session, and replies.
    fn record_execution(
        &mut self,
        index: u64,
        entry: &Entry,
        request: Option<RequestId>,
        execution: Execution,
        env: &mut ReplicaContext<'_>,
    ) {
        let (id, body) = machine_command(entry).expect("a task applies only commands");
        (self.state.applied.index, self.state.applied.time_ms) = (index, entry.time_ms);
        let (mut batch, reply) = (Batch::default(), execution.reply);
        if let Some(id) = id {
            self.state
                .record_reply(id, reply.clone(), &Vec::new(), &reply, &mut batch);
        }
        if self.state.is_in_memory() {
            self.state.applied.keys = 1;
            self.frozen_reads.record_change(index);
        } else {
            let mut outcome = Outcome::default();
            for (write, keys) in execution.writes {
                if let Some(leader) = &mut self.leader {
                    leader.record_machine_write(slot_of(&write.0).0, keys);
                }
                outcome.keys += keys;
                outcome.writes.push(write);
            }
            self.apply_outcome(outcome, &mut batch, env);
            self.write_queue.write(batch.ops, true);
        }
        // Only the leader measures the shard's load.
        if self.leads() {
            self.stats.add_load(execution.load);
        }
        if request.is_some() {
            env.out.run(execution.side_effects);
        }
        self.complete_command(body.len(), request, Some(reply), env);
    }

    /// Replies to the last applied command, which took `bytes` in the log.
    fn complete_command(
        &mut self,
        bytes: usize,
        request: Option<RequestId>,
        reply: Option<Bytes>,
        env: &mut ReplicaContext<'_>,
    ) {
        match (request.and_then(|id| self.pending.remove(id)), reply) {
            (Some(request), Some(reply)) => request.done(reply, env),
            // The coordinator has already completed the request.
            (Some(request), None) => request.reject(GroupReply::Unsure, env),
            (None, _) => {}
        }
        self.update_machine(self.state.applied.index, bytes);
    }

    /// Updates a state machine's key count and log growth after the entry at `index`, which has a
    /// command of `bytes`.
    pub(super) fn update_machine(&mut self, index: u64, bytes: usize) {
        if let Some(leader) = &mut self.leader {
            leader
                .tail
                .update_machine_keys(self.state.applied.keys, self.raft.last() > index);
        }
        if self.checkpointer.record_entry(bytes, &mut self.state) {
            self.apply_queue.request_checkpoint();
        }
    }
}
