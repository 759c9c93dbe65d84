//! Runs custom state machines: the leader logs their commands, and each replica applies them once
//! they are committed.
//!
//! A logged command has the same result on all replicas. If the state machine's code fails or
//! panics, it does so everywhere, and the caller gets the error. Decoding is the exception, because
//! it depends on the program: a replica that cannot decode a command or its state stops (see
//! `stop`). A command's side effects run on the leader that accepted it, provided that it still
//! leads in the same term when it applies the command.

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{CommandId, DedupResult, Event, Members, Proposal, RequestId};
use rkv_ring::NodeName;
use rkv_types::key_layout::slot_of;
use rkv_types::{KeyPrefix, ReadError, Table};

use super::leader::{LeaderRequest, LeaderState};
use super::stop::{Stop, check_command};
use super::{Replica, ReplicaContext};
use crate::keyspace_commands::MachineOp;
use crate::machine::command::Command;
use crate::machine::running::{Running, check_version};
use crate::machine::{Applied, Context, Role, State, ask, guarded};
use crate::outcome::Outcome;
use crate::overlay::Layered;
use crate::state::detached;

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
}

impl Replica {
    // ---- leader ---------------------------------------------------------------------------------

    /// Logs a command if the state machine's check accepts it.
    pub(super) fn take_command(
        &mut self,
        mut asked: LeaderRequest,
        wanted: ask::MachineRequest,
        env: &mut ReplicaContext<'_>,
    ) {
        // The check reads applied state, but an absorbed shard's keys may be only in the log.
        let is_behind = Replica::misses(&self.state.shard, asked.request.as_ref(), None).is_some();
        let holds = |leader_state: &LeaderState| env.now < leader_state.holds_until;
        if is_behind || self.leader_state.as_ref().is_some_and(holds) {
            return asked.answer(GroupReply::Busy, Bytes::new(), env);
        }
        let checked = self.with_state(&wanted, |state| state.check(&wanted.body));
        match checked {
            Some(Ok(())) => {}
            Some(Err(why)) => return asked.refuse(&why, env),
            None => return asked.redirect(env),
        }
        let version = match self.version_for(&wanted) {
            Ok(Some(version)) => version,
            Ok(None) => return asked.answer(GroupReply::Busy, Bytes::new(), env),
            Err(why) => return asked.refuse(&why, env),
        };
        let command = Command {
            machine: wanted.machine,
            node: self.id.site.node.to_string(),
            version,
            key: wanted.key,
            body: wanted.body,
        };
        asked.request = None;
        let (id, body) = (Some(asked.id().clone()), command.encode());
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
    fn version_for(&self, wanted: &ask::MachineRequest) -> Result<Option<u32>, String> {
        let common = self.hosting.common_version;
        let running = self.state.running.as_ref();
        let current = running.map_or(1, |it| it.version.max(common.unwrap_or(1)));
        let machine = self.state.machines.get(&wanted.machine);
        let Some(machine) = machine.filter(|machine| machine.version() > current) else {
            return Ok(Some(current));
        };
        let needed = guarded(|| machine.decode_command(&wanted.body))?;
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
        wanted: &ask::MachineRequest,
        env: &mut ReplicaContext<'_>,
    ) {
        let name = |node: &NodeName| Bytes::copy_from_slice(node.as_str().as_bytes());
        let answer = match wanted.op {
            MachineOp::Leader => Ok(name(&self.id.site.node)),
            MachineOp::HandOver => self.hand_over_to(&wanted.body, env).map(|to| name(&to)),
            MachineOp::Write | MachineOp::Read | MachineOp::Stale => {
                return self.query(asked, wanted, env);
            }
        };
        match answer {
            Ok(answer) => asked.answer(GroupReply::Done, ask::answer(Ok(answer)), env),
            Err(why) => asked.refuse(&why, env),
        }
    }

    /// Evaluates a query against the locally applied state.
    pub(super) fn query(
        &mut self,
        asked: LeaderRequest,
        wanted: &ask::MachineRequest,
        env: &mut ReplicaContext<'_>,
    ) {
        let answer = self.with_state(wanted, |state| state.query(&wanted.body));
        match answer {
            Some(answer) => asked.answer(GroupReply::Done, ask::answer(answer), env),
            None => asked.redirect(env),
        }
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
            self.hosting.pinned_until = env.now + PIN_MS;
        } else {
            self.hosting.pinned_until = 0;
            self.take(env.now, Event::Transfer { to: found });
        }
        Ok(node)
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

    /// Calls `see` with the applied state of a key, or the single state. `None` if this program
    /// lacks the state machine.
    fn with_state<T>(
        &self,
        wanted: &ask::MachineRequest,
        see: impl FnOnce(&dyn State) -> Result<T, String>,
    ) -> Option<Result<T, String>> {
        let machine = self.state.machines.get(&wanted.machine)?;
        if machine.is_one() != wanted.key.is_empty() {
            let has = match machine.is_one() {
                true => "one state for all, and takes no key",
                false => "a state for each key: name one",
            };
            return Some(Err(format!("machine {} has {has}", wanted.machine)));
        }
        let running = self.state.running.as_ref();
        if let Some(one) = running.and_then(|it| it.one.as_ref()) {
            return Some(guarded(|| see(&*one.state)));
        }
        let written = match self.written(&wanted.key) {
            Ok(written) => written.filter(|_| !machine.is_one()),
            Err(error) => return Some(Err(error.to_string())),
        };
        Some(guarded(|| see(&*machine.state(written.as_deref())?)))
    }

    /// Returns the applied, serialized state of a key.
    fn written(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let layers = &[&self.state.fresh];
        let stored = self.state.table();
        Layered { layers, stored }.get(&KeyPrefix::default().head(key))
    }

    // ---- all replicas ---------------------------------------------------------------------------

    /// Applies a committed state machine command, unless it is a duplicate.
    pub(super) fn apply_machine_entry(
        &mut self,
        (index, time_ms): (u64, u64),
        (id, body): (Option<CommandId>, Bytes),
        request: Option<RequestId>,
        env: &mut ReplicaContext<'_>,
    ) {
        let bytes = body.len();
        let Some(command) = Command::decode(body) else {
            return self.record_and_stop(&Stop::bad_entry(index, "it is corrupt"));
        };
        if let Err(why) = self.runs(&command.machine, command.version) {
            return self.record_and_stop(&why);
        }
        let before = self.state.applied;
        (self.state.applied.index, self.state.applied.time_ms) = (index, time_ms);
        let standing = id.as_ref().map(|id| self.state.sessions.look(id));
        let reply = match standing {
            Some(DedupResult::Closed) => None,
            Some(DedupResult::Done(reply)) => Some(reply),
            Some(DedupResult::Open) | None => {
                match self.apply_command(&command, id.as_ref(), env) {
                    Ok((reply, later)) => {
                        if request.is_some() {
                            env.out.run(later);
                        }
                        Some(reply)
                    }
                    Err(stop) => {
                        self.state.applied = before;
                        return self.record_and_stop(&stop);
                    }
                }
            }
        };
        let asked = request.and_then(|request| self.asked.remove(&request));
        match (asked, reply) {
            (Some(asked), Some(reply)) => asked.done(reply, env),
            // The coordinator has already completed the request.
            (Some(asked), None) => asked.answer(GroupReply::Unsure, Bytes::new(), env),
            (None, _) => {}
        }
        self.update_machine_keys(index);
        self.has_logged(bytes, env);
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

    /// Applies a command and records its reply in the session. Fails without any change if the
    /// command or the state of its key cannot be read or decoded.
    fn apply_command(
        &mut self,
        command: &Command,
        id: Option<&CommandId>,
        env: &mut ReplicaContext<'_>,
    ) -> Result<(Bytes, Vec<crate::machine::SideEffect>), Stop> {
        let index = self.state.applied.index;
        let cx = Context {
            node: &command.node,
            key: &command.key,
            index,
            unix_ms: self.state.applied.time_ms,
            version: command.version,
        };
        let (mut outcome, mut later) = (Outcome::default(), Vec::new());
        let one = self.state.running.as_mut().and_then(|it| it.one.as_mut());
        let result = match one {
            Some(one) => {
                self.state.applied.keys = 1;
                guarded(|| one.state.apply(cx, &command.body))
            }
            None => {
                let written = self.written(&command.key);
                let written = written.map_err(|error| Stop::bad_entry(index, error))?;
                let running = self
                    .state
                    .running
                    .as_ref()
                    .expect("the state machine is running");
                let state = guarded(|| running.machine.state(written.as_deref()));
                let mut state = state.map_err(|error| {
                    Stop::bad_entry(index, Stop::bad_state(&running.name, &error).reason)
                })?;
                let applied = guarded(move || {
                    let applied = state.apply(cx, &command.body)?;
                    let left = (!state.is_gone()).then(|| state.written()).transpose()?;
                    Ok((applied, left))
                });
                applied.map(|(applied, left)| {
                    if left != written {
                        outcome.keys = i64::from(left.is_some()) - i64::from(written.is_some());
                        let head = KeyPrefix::default().head(&command.key);
                        outcome.writes.push((head, left));
                    }
                    applied
                })
            }
        };
        if let (Err(_), Some(running)) = (&result, &self.state.running) {
            check_command(&*running.machine, command, index)?;
        }
        let reply = result.map(
            |Applied {
                 reply,
                 later: wished,
             }| {
                later = wished;
                reply
            },
        );
        let reply = detached(&ask::answer(reply));
        let mut batch = rkv_storage::Batch::default();
        if let Some(id) = id {
            let changes = self.state.sessions.note(id, reply.clone());
            self.state.write_sessions(changes, &mut batch);
        }
        if !self.state.is_in_memory() {
            if let (Some(leader_state), Some((head, _))) =
                (&mut self.leader_state, outcome.writes.first())
            {
                leader_state.stats.note(&[(slot_of(head).0, outcome.keys)]);
            }
            self.make(index, outcome, &mut batch, env);
            self.write_queue.write(batch.ops, true);
        }
        Ok((reply, later))
    }

    /// Records log growth and starts a checkpoint if one is due.
    pub(super) fn has_logged(&mut self, bytes: usize, env: &mut ReplicaContext<'_>) {
        let running = self.state.running.as_mut();
        if let Some(one) = running.and_then(|it| it.one.as_mut()) {
            one.logged_bytes += bytes + OTHER_BYTES;
            self.save_if_outgrown(env);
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
    pub(super) fn notify_role(&self) {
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
        self.tell(|state| state.on_role(&role));
    }

    /// Notifies the state machine of the nodes that have a replica.
    pub(super) fn notify_members(&self, members: &Members) {
        let nodes: std::collections::BTreeSet<&NodeName> =
            members.all().map(|id| &id.site.node).collect();
        let nodes: Vec<NodeName> = nodes.into_iter().cloned().collect();
        self.tell(|state| state.on_members(&nodes));
    }

    fn tell(&self, tell: impl FnOnce(&dyn State)) {
        let Some(running) = &self.state.running else {
            return;
        };
        // A panic has already been reported.
        let _ = guarded(|| {
            match &running.one {
                Some(one) => tell(&*one.state),
                None => tell(&*running.machine.state(None)?),
            }
            Ok(())
        });
    }
}
