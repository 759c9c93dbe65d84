//! Batches a state machine's calls and committed commands into tasks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{CommandId, Content, DedupResult, Effect, Entry, Members, Proposal};
use rkv_ring::NodeName;

use super::ApplyQueue;
use crate::machine::calls::{Call, Committed, MachineTask};
use crate::machine::command::Command;
use crate::machine::{Context, Role, guarded, split_name};
use crate::replica::ExclusiveOutput;
use crate::replica::context::ReplicaContext;
use crate::replica::pending::PendingRequests;
use crate::replica::raft_node::RaftNode;
use crate::state::State;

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

/// Returns the new voters if `entry` changes them and a single state must apply that change.
///
/// This depends on the log and the applied state only, so it is the same on all replicas.
pub(crate) fn voter_change(
    index: u64,
    entry: &Entry,
    state: &State,
    raft: &RaftNode,
) -> Option<Vec<NodeName>> {
    if !state.has_single_state() || !matches!(entry.content, Content::Members(_)) {
        return None;
    }
    // The log lacks these indexes only if a snapshot is about to replace the state.
    let (before, after) = (raft.voters_at(index - 1)?, raft.voters_at(index)?);
    (before != after).then_some(after)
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

impl ApplyQueue {
    pub(crate) fn push_call(&mut self, call: Call) {
        self.calls.push_back(call);
    }

    /// Takes the first call, whose task has completed.
    pub(crate) fn pop_call(&mut self) -> Option<Call> {
        self.calls.pop_front()
    }

    /// Notifies the state machine of this replica's role.
    pub(crate) fn notify_role(&mut self, leads: bool, state: &State, raft: &RaftNode) {
        let leader = raft.status().leader.filter(|it| it != raft.id());
        let leader = leader.map(|it| it.site.node);
        let role = if leads {
            Role::Leader
        } else {
            Role::Follower { leader }
        };
        self.notify(Call::Role(role), state);
    }

    /// Notifies the state machine of the nodes that have a replica.
    pub(crate) fn notify_members(&mut self, members: &Members, state: &State) {
        let nodes: BTreeSet<&NodeName> = members.all().map(|id| &id.site.node).collect();
        self.notify(Call::Members(nodes.into_iter().cloned().collect()), state);
    }

    /// Queues a call of a hook. While a task hangs, only the latest one of each kind is added.
    fn notify(&mut self, call: Call, state: &State) {
        if state.running.is_none() {
            return;
        }
        let kind = std::mem::discriminant(&call);
        let is_outdated = |at: &usize| std::mem::discriminant(&self.calls[*at]) == kind;
        if let Some(at) = (MAX_TASK_STEPS..self.calls.len()).find(is_outdated) {
            self.calls.remove(at);
        }
        self.calls.push_back(call);
    }

    /// Tells the coordinators of all queued checks and queries to retry, because the shard may no
    /// longer own their keys. No task may be running.
    pub(crate) fn reject_calls(
        &mut self,
        pending: &mut PendingRequests,
        env: &mut ReplicaContext<'_>,
    ) {
        self.calls.retain(|call| {
            let (Call::Check(id, ..) | Call::Query(id, ..)) = call else {
                return true;
            };
            pending.reject(*id, GroupReply::Busy, env);
            false
        });
    }

    /// Returns the commands at the front of the queue that one task can apply.
    fn next_commands(&self, state: &State) -> Vec<Committed> {
        let Some(running) = &state.running else {
            return Vec::new();
        };
        let mut sessions = TaskSessions::default();
        let effects = self.effects.iter().take(MAX_TASK_STEPS);
        let commands = effects.enumerate().map_while(|(position, effect)| {
            let Effect::Apply { index, entry, .. } = effect else {
                return None;
            };
            let (id, body) = machine_command(entry)?;
            let command = Command::decode(body.clone())?;
            let is_open = |id| state.sessions.look(id) == DedupResult::Open && sessions.add(id);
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

    /// Starts a task for the queued calls and commands, if there are any and none is running.
    pub(crate) fn start_machine_task(
        &mut self,
        state: &State,
        raft: &RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        if self.is_busy() {
            return;
        }
        let commands = match self.retry_at.is_some() || raft.has_ended() {
            true => Vec::new(),
            false => self.next_commands(state),
        };
        if commands.is_empty() && self.calls.is_empty() {
            return;
        }
        let calls = Vec::from_iter(self.calls.iter().take(MAX_TASK_STEPS).cloned());
        let (running, has_single_state) = (state.running.as_ref(), state.has_single_state());
        let starts_state = |it: &&Committed| !has_single_state || it.command.is_restore();
        let first = commands
            .first()
            .filter(|it| state.is_in_memory() && starts_state(it));
        let task = MachineTask {
            has_single_state,
            first_voters: first.and_then(|first| raft.voters_at(first.index)),
            shard_end: state.shard.end,
            machine: running.map(|it| it.machine.clone()),
            version: running.map_or(1, |it| it.version),
            single: state.single_state(),
            fresh: state.fresh.clone(),
            store: state.store.clone(),
            prefix_map: state.prefix_map.clone(),
            changed: BTreeMap::new(),
        };
        let failed_reads = state.guard.failed_reads();
        self.spawn(self.expected_length(), env, move |should_yield| {
            ExclusiveOutput::Machine(task.run(&calls, &commands, should_yield), failed_reads)
        });
    }

    /// Starts a task if the next entry changes the voters of a single state, and none is running.
    pub(crate) fn start_members_task(
        &mut self,
        state: &State,
        raft: &RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        let next = self
            .effects
            .front()
            .filter(|_| !self.is_busy() && !raft.has_ended());
        let (Some(Effect::Apply { index, entry, .. }), Some(running)) = (next, &state.running)
        else {
            return;
        };
        let (Some(voters), Some(one)) = (voter_change(*index, entry, state, raft), &running.one)
        else {
            return;
        };
        let (index, unix_ms, version) = (*index, entry.time_ms, running.version);
        let (name, single) = (running.name.clone(), one.state.clone());
        self.spawn(self.expected_length(), env, move |_| {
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
            let side_effects = guarded(|| Ok(single.lock().apply_members(cx, &voters)));
            ExclusiveOutput::Members(side_effects.unwrap_or_default())
        });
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
