//! Batches a state machine's calls and committed commands into tasks, and records their results.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{CommandId, Content, DedupResult, Effect, Entry, Proposal, RequestId};
use rkv_ring::NodeName;
use rkv_storage::Batch;
use rkv_types::key_layout::slot_of;

use crate::evaluate::outcome::Outcome;
use crate::machine::calls::{Call, CallResult, Committed, Execution, MachineTask, Results};
use crate::machine::command::Command;
use crate::machine::stop::Stop;
use crate::machine::{Context, guarded, split_name};
use crate::replica::{Replica, ReplicaContext};
use crate::task::ShouldYield;

/// Maximum number of calls, and of commands, in one task.
const MAX_TASK_STEPS: usize = 1_024;

/// Returns the ID and the body of an entry if it is a state machine command.
pub(crate) fn machine_command(entry: &Entry) -> Option<(Option<&CommandId>, &Bytes)> {
    match &entry.content {
        Content::Proposal(Proposal::Command { id, body }) if Command::is_in(body) => {
            Some((id.as_ref(), body))
        }
        _ => None,
    }
}

/// The command IDs of one task. The sessions learn of them only when it completes.
#[derive(Default)]
struct TaskSessions<'a> {
    /// For each coordinator, the highest boot ID and lowest open number.
    closed_below: BTreeMap<&'a NodeName, (u64, u64)>,
    seen: BTreeSet<(u64, u64, &'a NodeName)>,
}

impl<'a> TaskSessions<'a> {
    /// Adds a command. Returns `false` if an earlier one duplicates or closes it.
    fn add(&mut self, id: &'a CommandId) -> bool {
        let closed_below = self.closed_below.entry(&id.node).or_default();
        let is_open = (id.boot, id.number) >= *closed_below;
        *closed_below = (*closed_below).max((id.boot, id.lowest_open));
        is_open && self.seen.insert((id.number, id.boot, &id.node))
    }
}

impl Replica {
    /// Queues a call of a hook. While a task hangs, only the latest one of each kind is added.
    pub(crate) fn queue_notification(&mut self, call: Call) {
        if self.state.running.is_none() {
            return;
        }
        let calls = &mut self.apply_queue.calls;
        let kind = std::mem::discriminant(&call);
        let is_outdated = |at: &usize| std::mem::discriminant(&calls[*at]) == kind;
        if let Some(at) = (MAX_TASK_STEPS..calls.len()).find(is_outdated) {
            calls.remove(at);
        }
        calls.push_back(call);
    }

    /// Tells the coordinators of all queued checks and queries to retry, because the shard may no
    /// longer own their keys. No task may be running.
    pub(crate) fn reject_calls(&mut self, env: &mut ReplicaContext<'_>) {
        let pending = &mut self.asked;
        self.apply_queue.calls.retain(|call| {
            let (Call::Check(request, ..) | Call::Query(request, ..)) = call else {
                return true;
            };
            if let Some(request) = pending.remove(request) {
                request.answer(GroupReply::Busy, Bytes::new(), env);
            }
            false
        });
    }

    /// Completes a committed command that needs no user code: a duplicate, or one at which the
    /// replica stops. Returns `false` for any other.
    pub(crate) fn skip_machine_entry(
        &mut self,
        (index, time_ms): (u64, u64),
        (id, body): (Option<&CommandId>, &Bytes),
        request: Option<RequestId>,
        env: &mut ReplicaContext<'_>,
    ) -> bool {
        let command = Command::decode(body.clone());
        let command = command.ok_or_else(|| Stop::bad_entry(index, "it is corrupt"));
        if let Err(stop) = command.and_then(|it| self.runs(&it.machine, it.version)) {
            self.record_and_stop(&stop);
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

    /// Returns the commands at the front of the queue that one task can apply.
    fn next_commands(&self) -> Vec<Committed> {
        let Some(running) = self.state.running.as_ref().filter(|_| !self.has_ended) else {
            return Vec::new();
        };
        let mut sessions = TaskSessions::default();
        let effects = self.apply_queue.effects.iter().take(MAX_TASK_STEPS);
        let commands = effects.enumerate().map_while(|(position, effect)| {
            let Effect::Apply { index, entry, .. } = effect else {
                return None;
            };
            let (id, body) = machine_command(entry)?;
            let command = Command::decode(body.clone())?;
            let is_open =
                |id| self.state.sessions.look(id) == DedupResult::Open && sessions.add(id);
            let is_plain = command.machine == running.name && command.version <= running.version;
            // A range is read from the applied state, without the changes of the same task, and a
            // restore needs the voters at its own index.
            let is_plain =
                is_plain && (position == 0 || !(command.is_range || command.is_restore()));
            (is_plain && id.is_none_or(is_open)).then_some(Committed {
                index: *index,
                time_ms: entry.time_ms,
                command,
            })
        });
        commands.collect()
    }

    /// Starts a task for the queued calls and commands, if there are any.
    pub(crate) fn start_machine_task(&mut self, env: &mut ReplicaContext<'_>) {
        let commands = match self.apply_queue.retry_at() {
            Some(_) => Vec::new(),
            None => self.next_commands(),
        };
        if commands.is_empty() && self.apply_queue.calls.is_empty() {
            return;
        }
        let calls = self.apply_queue.calls.iter().take(MAX_TASK_STEPS);
        let calls: Vec<Call> = calls.cloned().collect();
        let running = self.state.running.as_ref();
        let has_state = self.state.is_in_memory() && self.state.applied.keys > 0;
        let first = commands
            .first()
            .filter(|it| self.state.is_in_memory() && (!has_state || it.command.is_restore()));
        let task = MachineTask {
            has_single_state: has_state,
            first_voters: first.and_then(|first| self.voters_at(first.index)),
            shard_end: self.state.shard.end,
            machine: running.map(|it| it.machine.clone()),
            version: running.map_or(1, |it| it.version),
            single: running.and_then(|it| Some(it.one.as_ref()?.state.clone())),
            fresh: self.state.fresh.clone(),
            store: self.state.store.clone(),
            prefix_map: self.state.prefix_map.clone(),
            changed: BTreeMap::new(),
        };
        let failed_reads = self.state.guard.failed_reads();
        self.spawn_exclusive(
            self.apply_queue.expected_length(),
            env,
            move |should_yield| task.run(&calls, &commands, should_yield),
            move |replica, mut results, env| {
                // The store recovers from an I/O error, so that is no reason to stop.
                let has_failed = replica.state.guard.failed_reads() > failed_reads;
                if has_failed && results.stop.take().is_some() {
                    replica.apply_queue.retry_later(env.now);
                }
                replica.machine_task_done(results, env);
            },
        );
    }

    /// Starts a task if the next entry changes the voters of a single state.
    pub(crate) fn start_members_task(&mut self, env: &mut ReplicaContext<'_>) {
        let next = self.apply_queue.effects.front().filter(|_| !self.has_ended);
        let (Some(Effect::Apply { index, entry, .. }), Some(running)) = (next, &self.state.running)
        else {
            return;
        };
        let (Some(voters), Some(one)) = (self.voter_change(*index, entry), &running.one) else {
            return;
        };
        let (index, unix_ms, version) = (*index, entry.time_ms, running.version);
        let (name, state) = (running.name.clone(), one.state.clone());
        let work = move |_: ShouldYield<'_>| {
            let cx = Context {
                node: "",
                keyspace: split_name(&name).1,
                key: &[],
                exists: true,
                index,
                unix_ms,
                version,
            };
            // A panic has already been reported, and happens on all replicas alike.
            guarded(|| Ok(state.lock().apply_members(cx, &voters))).unwrap_or_default()
        };
        let length = self.apply_queue.expected_length();
        self.spawn_exclusive(length, env, work, |replica, side_effects, env| {
            if !replica.has_ended
                && let Some(Effect::Apply {
                    index,
                    entry,
                    request,
                }) = replica.apply_queue.effects.pop_front()
            {
                // A replica leads only after it has applied the entries of earlier leaders.
                if replica.leads() {
                    env.out.run(side_effects);
                }
                replica.apply(index, entry, request, env);
                replica.note_change();
            }
        });
    }

    fn machine_task_done(&mut self, results: Results, env: &mut ReplicaContext<'_>) {
        for result in results.calls {
            match (self.apply_queue.calls.pop_front(), result) {
                (Some(Call::Check(request, _, command)), CallResult::Checked(version)) => {
                    self.log_command(request, command, version, env);
                }
                (Some(Call::Check(request, _, mut command)), CallResult::Page(version, range)) => {
                    command.key = range;
                    self.log_command(request, command, Ok(version), env);
                }
                (Some(Call::Query(request, ..)), CallResult::Reply(reply, load)) => {
                    let of_policy = || self.listing(env)?.policy.missing_key_load;
                    self.add_load(load.or_else(of_policy).unwrap_or(1).into());
                    if let Some(query) = self.asked.remove(&request) {
                        query.answer(GroupReply::Done, reply, env);
                    }
                }
                _ => {}
            }
        }
        if self.has_ended {
            return;
        }
        for execution in results.commands {
            let Some(Effect::Apply {
                index,
                entry,
                request,
            }) = self.apply_queue.effects.pop_front()
            else {
                unreachable!("entries stay queued until their task has completed");
            };
            self.record_execution(index, &entry, request, execution, env);
        }
        if let Some(stop) = results.stop {
            self.record_and_stop(&stop);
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
        let mut batch = Batch::default();
        if let Some(id) = id {
            let changes = self.state.sessions.note(id, execution.reply.clone());
            self.state.write_sessions(changes, &mut batch);
            self.note_client_writes(&Vec::new(), &execution.reply, &mut batch);
        }
        if self.state.is_in_memory() {
            self.state.applied.keys = 1;
            self.note_change();
        } else {
            let mut outcome = Outcome::default();
            for (write, keys) in execution.writes {
                if let Some(leader) = &mut self.leader_state {
                    leader.stats.note(&[(slot_of(&write.0).0, keys)]);
                }
                outcome.keys += keys;
                outcome.writes.push(write);
            }
            self.make(index, outcome, &mut batch, env);
            self.write_queue.write(batch.ops, true);
        }
        self.add_load(execution.load);
        if request.is_some() {
            env.out.run(execution.side_effects);
        }
        self.complete_command(body.len(), request, Some(execution.reply), env);
    }

    /// Replies to the last applied command, which took `bytes` in the log.
    fn complete_command(
        &mut self,
        bytes: usize,
        request: Option<RequestId>,
        reply: Option<Bytes>,
        env: &mut ReplicaContext<'_>,
    ) {
        match (request.and_then(|it| self.asked.remove(&it)), reply) {
            (Some(request), Some(reply)) => request.done(reply, env),
            // The coordinator has already completed the request.
            (Some(request), None) => request.answer(GroupReply::Unsure, Bytes::new(), env),
            (None, _) => {}
        }
        self.update_machine_keys(self.state.applied.index);
        self.has_logged(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_excludes_commands_that_its_earlier_ones_duplicate_or_close() {
        let id = |node: &str, boot, number, lowest_open| CommandId {
            node: node.into(),
            boot,
            number,
            lowest_open,
        };
        let first = id("a", 2, 7, 5);
        for (second, is_open) in [
            (id("a", 2, 6, 5), true),
            (id("b", 2, 7, 5), true),
            (id("a", 3, 1, 1), true),
            (id("a", 2, 7, 5), false),
            (id("a", 2, 4, 4), false),
            (id("a", 1, 9, 9), false),
        ] {
            let mut sessions = TaskSessions::default();
            assert!(sessions.add(&first));
            assert_eq!(sessions.add(&second), is_open, "{second:?}");
        }
    }
}
