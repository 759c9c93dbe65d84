//! Runs custom state machines: the leader logs their commands, and each replica applies them once
//! they are committed.
//!
//! A logged command has the same result on all replicas. If the state machine's code fails or
//! panics, it does so everywhere, and the caller gets the error. Decoding is the exception, because
//! it depends on the program: a replica that cannot decode a command or its state stops (see
//! `stop`). A command's side effects run on the leader that accepted it, provided that it still
//! leads in the same term when the command commits. The machine's code runs in tasks (see
//! `machine_tasks`).

pub(crate) mod checkpoint;
pub(crate) mod export;
pub(crate) mod lifecycle;
pub(crate) mod tasks;

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{Content, Entry, Event, Members, Proposal, RequestId};
use rkv_ring::NodeName;

use super::leader::LeaderRequest;
use super::{Replica, ReplicaContext};
use crate::event::ListedGroup;
use crate::machine::calls::Call;
use crate::machine::command::Command;
use crate::machine::running::{Running, check_version};
use crate::machine::stop::Stop;
use crate::machine::{Role, qualified_name, request};
use crate::request::keyspace_commands::MachineOp;
use lifecycle::Observation;

/// Maximum time for which a leader defers commands before a split.
const HOLD_MS: u64 = 200;
/// Estimated size of a log entry, excluding its command.
const OTHER_BYTES: usize = 64;
/// Duration for which the balancer leaves a leader in place that a client has chosen.
const PIN_MS: u64 = 15 * 60 * 1_000;

/// The part of a replica's knowledge about its machine that is not replicated.
#[derive(Default)]
pub(super) struct Hosting {
    /// The highest version that all members support; `None` until all have reported theirs.
    common_version: Option<u32>,
    /// Until this time, the balancer does not move leadership away from this replica.
    pinned_until: u64,
    /// The leader's node, as of the last role change.
    pub(super) leader: Option<NodeName>,
    pub(super) observation: Observation,
}

impl Replica {
    /// Returns the ring's entry for this replica's group.
    pub(super) fn listing<'a>(&self, env: &ReplicaContext<'a>) -> Option<&'a ListedGroup> {
        env.listed.iter().find(|listed| listed.group == self.of)
    }

    /// Returns the qualified name of the group's state machine: from its log, or before the first
    /// command from the ring. `None` if neither names one.
    pub(super) fn machine_name(&self, env: &ReplicaContext<'_>) -> Option<String> {
        if let Some(running) = &self.state.running {
            return Some(running.name.clone());
        }
        let listed = self.listing(env)?;
        Some(qualified_name(listed.machine.as_ref()?, &listed.keyspace))
    }

    // ---- leader ---------------------------------------------------------------------------------

    /// Queues a command for the state machine's check.
    pub(super) fn take_command(
        &mut self,
        asked: LeaderRequest,
        mut wanted: request::MachineRequest,
        env: &mut ReplicaContext<'_>,
    ) {
        // The check reads applied state, but an absorbed shard's keys may be only in the log.
        if Replica::misses(&self.state.shard, asked.request.as_ref(), None).is_some() {
            return asked.answer(GroupReply::Busy, Bytes::new(), env);
        }
        wanted.machine = self.machine_name(env).unwrap_or(wanted.machine);
        let Some(machine) = self.state.machines.get(&wanted.machine).cloned() else {
            return asked.redirect(env);
        };
        let call = Call::Check(self.note(asked), machine, wanted);
        self.apply_queue.calls.push_back(call);
    }

    /// Logs a command that has passed the check, which returned the version that it needs.
    pub(super) fn log_command(
        &mut self,
        request: RequestId,
        wanted: request::MachineRequest,
        checked: Result<u32, String>,
        env: &mut ReplicaContext<'_>,
    ) {
        let Some(mut asked) = self.asked.remove(&request) else {
            return;
        };
        // The role and the shard may have changed during the check.
        let Some(leader_state) = &self.leader_state else {
            return asked.redirect(env);
        };
        if let Some(answer) = Replica::misses(&leader_state.shard, asked.request.as_ref(), None) {
            return asked.answer(answer, Bytes::new(), env);
        } else if env.now < leader_state.holds_until || leader_state.is_held {
            return asked.answer(GroupReply::Busy, Bytes::new(), env);
        }
        // Another leader may have executed the command during the check.
        if let Some((reply, body)) = self.session_reply(&asked, env) {
            return asked.answer(reply, body, env);
        }
        let version = match checked.and_then(|needed| self.version_for(&wanted, needed)) {
            Ok(Some(version)) => version,
            Ok(None) => return asked.answer(GroupReply::Busy, Bytes::new(), env),
            Err(why) => {
                self.add_load(1);
                return asked.refuse(&why, env);
            }
        };
        let command = Command {
            machine: wanted.machine,
            node: match wanted.op {
                MachineOp::Restore => String::new(),
                _ => self.id.site.node.to_string(),
            },
            version,
            key: wanted.key,
            is_range: wanted.op.has_range(),
            body: wanted.body,
        };
        asked.request = None;
        let (id, body) = asked.entry(command.encode());
        let request = self.note(asked);
        let proposal = Proposal::Command { id, body };
        self.take(env.now, Event::Propose { request, proposal });
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.above.keys = leader_state.above.keys.max(1);
            leader_state.has_machine = true;
        }
    }

    /// Returns the version to log a command with, or `None` while the versions of the other
    /// members are unknown. Fails if a member's program is too old to decode the command.
    fn version_for(
        &self,
        wanted: &request::MachineRequest,
        needed: u32,
    ) -> Result<Option<u32>, String> {
        let common = self.hosting.common_version;
        let running = self.state.running.as_ref();
        let current = running.map_or(1, |it| it.version).max(common.unwrap_or(1));
        match common {
            _ if needed <= current => Ok(Some(current)),
            Some(common) if common < needed => Err(format!(
                "the command needs version {needed} of machine {}, and a replica runs version \
                 {common}; upgrade all nodes first",
                wanted.machine
            )),
            known => Ok(known.map(|_| needed)),
        }
    }

    /// Returns whether all state machine commands have been applied. If not, defers new ones until
    /// they are, which takes milliseconds. A command's effect on the key count is known only after
    /// it is applied.
    pub(super) fn drain_machine_commands(&mut self, env: &ReplicaContext<'_>) -> bool {
        let is_done = self.group.last() == self.state.applied.index;
        let Some(leader_state) = self
            .leader_state
            .as_mut()
            .filter(|leader_state| leader_state.has_machine)
        else {
            return true;
        };
        leader_state.holds_until = match is_done {
            true => 0,
            false => env.now + HOLD_MS,
        };
        is_done
    }

    /// Serves a state machine request that needs no log entry and has passed the read barrier.
    pub(super) fn answer_about_machine(
        &mut self,
        asked: LeaderRequest,
        wanted: request::MachineRequest,
        env: &mut ReplicaContext<'_>,
    ) {
        let name = |node: &NodeName| Bytes::copy_from_slice(node.as_str().as_bytes());
        let answer = match wanted.op {
            MachineOp::Export => return self.export_states(asked, wanted.body, env),
            MachineOp::Restore => Err("a restore must be logged".to_owned()),
            MachineOp::Leader => Ok(name(&self.id.site.node)),
            MachineOp::HandOver => self.hand_over_to(&wanted.body, env).map(|to| name(&to)),
            _ => return self.query(asked, wanted, env),
        };
        match answer {
            Ok(answer) => asked.answer(GroupReply::Done, request::answer(Ok(answer)), env),
            Err(why) => asked.refuse(&why, env),
        }
    }

    /// Queues a query of the locally applied state.
    pub(super) fn query(
        &mut self,
        asked: LeaderRequest,
        mut wanted: request::MachineRequest,
        env: &mut ReplicaContext<'_>,
    ) {
        wanted.machine = self.machine_name(env).unwrap_or(wanted.machine);
        let Some(machine) = self.state.machines.get(&wanted.machine).cloned() else {
            return asked.redirect(env);
        };
        let call = Call::Query(self.note(asked), machine, wanted);
        self.apply_queue.calls.push_back(call);
    }

    /// Starts a leadership transfer and returns its target. A request for the current leader pins
    /// leadership to it; clients send one when the transfer has completed.
    fn hand_over_to(
        &mut self,
        to: &[u8],
        env: &mut ReplicaContext<'_>,
    ) -> Result<NodeName, String> {
        let (me, to) = (&self.id, String::from_utf8_lossy(to));
        let members = self.group.members();
        let mut voters = members.voters.iter();
        let found = match to.is_empty() {
            true => voters.find(|id| *id != me && self.group.has_caught_up(id)),
            false => voters.find(|id| id.site.node.as_str() == to),
        };
        let Some(found) = found.cloned() else {
            return Err(match to.is_empty() {
                true => "no other replica is up to date".to_owned(),
                false => format!("{to} has no replica that could lead"),
            });
        };
        let node = found.site.node.clone();
        if found == self.id {
            self.pin(env.now);
        } else {
            self.hosting.pinned_until = 0;
            self.take(env.now, Event::Transfer { to: found });
        }
        Ok(node)
    }

    /// Keeps the balancer from moving leadership away from this replica for a while.
    pub(super) fn pin(&mut self, now: u64) {
        self.hosting.pinned_until = now + PIN_MS;
    }

    /// Returns whether a client has recently chosen this replica as the leader.
    pub(crate) fn is_pinned(&self, now: u64) -> bool {
        now < self.hosting.pinned_until
    }

    /// Transfers leadership to the replica on `node` if it is up to date.
    pub(crate) fn transfer_leadership(&mut self, node: &NodeName, env: &mut ReplicaContext<'_>) {
        let mut voters = self.group.members().voters.iter();
        let found = voters.find(|id| id.site.node == *node && self.group.has_caught_up(id));
        if let Some(to) = found.cloned() {
            self.take(env.now, Event::Transfer { to });
        }
    }

    // ---- all replicas ---------------------------------------------------------------------------

    /// Adds the cost of a request to the shard's load, which only its leader measures.
    pub(super) fn add_load(&mut self, load: u64) {
        if self.leads() {
            self.commands = self.commands.saturating_add(load);
        }
    }

    /// Returns the nodes of the voters at an emitted log index, in order.
    pub(super) fn voters_at(&self, index: u64) -> Option<Vec<NodeName>> {
        let voters = self.group.head(index)?.members.voters.into_iter();
        let nodes: std::collections::BTreeSet<NodeName> = voters.map(|id| id.site.node).collect();
        Some(nodes.into_iter().collect())
    }

    /// Returns the new voters if `entry` changes them and a single state must apply that change.
    ///
    /// This depends on the log and the applied state only, so it is the same on all replicas.
    pub(super) fn voter_change(&self, index: u64, entry: &Entry) -> Option<Vec<NodeName>> {
        let has_state = self.state.is_in_memory() && self.state.applied.keys > 0;
        if !has_state || !matches!(entry.content, Content::Members(_)) {
            return None;
        }
        // The log lacks these indexes only if a snapshot is about to replace the state.
        let (before, after) = (self.voters_at(index - 1)?, self.voters_at(index)?);
        (before != after).then_some(after)
    }

    /// Updates the leader's key count after the entry at `index` was applied.
    pub(super) fn update_machine_keys(&mut self, index: u64) {
        let (last, keys) = (self.group.last(), self.state.applied.keys);
        if let Some(leader_state) = self
            .leader_state
            .as_mut()
            .filter(|leader_state| leader_state.has_machine)
        {
            // Unapplied entries may add keys.
            let min = i64::from(last > index);
            leader_state.above.keys = keys.max(min);
        }
    }

    /// Fails if this program cannot apply commands of this machine and version. The first command
    /// determines the group's state machine.
    pub(super) fn runs(&mut self, machine: &str, version: u32) -> Result<(), Stop> {
        if self.state.running.is_none() {
            let running = Running::begin(machine, &self.state.machines)?;
            if running.one.is_some() {
                // Entries before the in-memory state exists are recorded as in any other group.
                self.note_applied();
            } else {
                let head = running.head(self.state.prefix_map.notes, None);
                self.write_queue.write([head], true);
            }
            self.state.running = Some(running);
            self.notify_role();
            self.notify_members(&self.members().clone());
        }
        let running = self
            .state
            .running
            .as_mut()
            .expect("the state machine was just started");
        if running.name != machine {
            return Err(Stop::new(format!(
                "it has the machine {}, not {machine}",
                running.name
            )));
        }
        check_version(machine, &*running.machine, version)?;
        if running.version < version {
            running.version = version;
            if running.one.is_none() {
                let head = running.head(self.state.prefix_map.notes, None);
                self.write_queue.write([head], true);
            }
        }
        Ok(())
    }

    /// Records log growth, and schedules a checkpoint if the log has outgrown the state.
    pub(super) fn has_logged(&mut self, bytes: usize) {
        let running = self.state.running.as_mut();
        if let Some(one) = running.and_then(|it| it.one.as_mut()) {
            one.logged_bytes += bytes + OTHER_BYTES;
            let is_outgrown = one.logged_bytes > one.saved_bytes.max(self.min_checkpoint_bytes);
            self.apply_queue.is_checkpoint_due |= is_outgrown && self.checkpoint.is_none();
        }
    }

    /// Returns the group's state machine and its logged command version; `None` before the first
    /// command is applied.
    pub(crate) fn machine(&self) -> Option<(&str, u32)> {
        let running = self.state.running.as_ref()?;
        Some((&running.name, running.version))
    }

    /// Records the highest version that all members support.
    pub(crate) fn all_understand(&mut self, version: u32) {
        self.hosting.common_version = Some(version);
    }

    // ---- hooks ----------------------------------------------------------------------------------

    /// Notifies the state machine of this replica's role.
    pub(super) fn notify_role(&mut self) {
        let status = self.group.status();
        let role = match self.leads() {
            true => Role::Leader,
            false => Role::Follower {
                leader: status
                    .leader
                    .filter(|it| *it != self.id)
                    .map(|it| it.site.node),
            },
        };
        self.queue_notification(Call::Role(role));
    }

    /// Notifies the state machine of the nodes that have a replica.
    pub(super) fn notify_members(&mut self, members: &Members) {
        let nodes: std::collections::BTreeSet<&NodeName> =
            members.all().map(|id| &id.site.node).collect();
        let nodes: Vec<NodeName> = nodes.into_iter().cloned().collect();
        self.queue_notification(Call::Members(nodes));
    }
}
