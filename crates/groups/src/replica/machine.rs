//! Runs a program's own state machines: the leader logs their commands, and each replica applies them once a majority has them.
//!
//! A command that is in the log takes effect on all replicas or on none, whatever becomes of it: where the machine's own code fails
//! or panics, it does so everywhere, and the caller is told. Decoding is the exception, because it depends on the program: a replica
//! that cannot decode a command or its state stops (see `stop`). What a command wants done outside is done by the leader that took
//! it on, if that still leads in the same term when it applies it.

use bytes::Bytes;
use rkv_messages::groups::GroupAnswer;
use rkv_raft::{CommandId, Event, Members, Proposal, RequestId, Standing};
use rkv_ring::NodeName;
use rkv_types::place::slot_of;
use rkv_types::{Place, Table, Unreadable};

use super::leader::{Ahead, Asked};
use super::stop::{Stop, check_command};
use super::{Around, Replica};
use crate::layers::Layered;
use crate::machine::command::Command;
use crate::machine::running::{Running, check_version};
use crate::machine::{Applied, Context, Role, State, ask, guarded};
use crate::outcome::Outcome;
use crate::own::Deed;
use crate::state::detached;

/// A leader that is to split its shard takes no commands on for so long, unless it can do so before.
const HOLD_MS: u64 = 200;
/// An entry without a command is taken for so long.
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
    // ---- the leader --------------------------------------------------------------------------------------------------

    /// Puts a command into the log, if the machine has nothing against it.
    pub(super) fn take_command(
        &mut self,
        mut asked: Asked,
        wanted: ask::Asked,
        around: &mut Around<'_>,
    ) {
        // The machine looks at what is applied. A neighbour's keys may be in the log only.
        let is_behind = Replica::misses(&self.state.shard, asked.request.as_ref(), None).is_some();
        let holds = |ahead: &Ahead| around.now < ahead.holds_until;
        if is_behind || self.ahead.as_ref().is_some_and(holds) {
            return asked.answer(GroupAnswer::Busy, Bytes::new(), around);
        }
        let checked = self.with_state(&wanted, |state| state.check(&wanted.body));
        match checked {
            Some(Ok(())) => {}
            Some(Err(why)) => return asked.refuse(&why, around),
            None => return asked.ask_elsewhere(around),
        }
        let version = match self.version_for(&wanted) {
            Ok(Some(version)) => version,
            Ok(None) => return asked.answer(GroupAnswer::Busy, Bytes::new(), around),
            Err(why) => return asked.refuse(&why, around),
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
        self.take(around.now, Event::Propose { request, proposal });
        if let Some(ahead) = &mut self.ahead {
            ahead.above.keys = ahead.above.keys.max(1);
            ahead.has_machine = true;
        }
    }

    /// Returns the version to log a command with, or `None` while the versions of the other
    /// members are unknown. Fails if a member's program is too old to decode the command.
    fn version_for(&self, wanted: &ask::Asked) -> Result<Option<u32>, String> {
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

    /// What commands do to a machine's keys is known once they are carried out. So a leader that must know takes no more on until it
    /// has carried out all, which is a matter of milliseconds. True: it has.
    pub(super) fn has_carried_out_all(&mut self, around: &Around<'_>) -> bool {
        let is_done = self.group.last() == self.state.applied.index;
        let Some(ahead) = self.ahead.as_mut().filter(|ahead| ahead.has_machine) else {
            return true;
        };
        ahead.holds_until = match is_done {
            true => 0,
            false => around.now + HOLD_MS,
        };
        is_done
    }

    /// Answers what needs no entry of the log; this replica leads, and has applied all that was acknowledged before.
    pub(super) fn answer_about_machine(
        &mut self,
        asked: Asked,
        wanted: &ask::Asked,
        around: &mut Around<'_>,
    ) {
        let name = |node: &NodeName| Bytes::copy_from_slice(node.as_str().as_bytes());
        let answer = match wanted.deed {
            Deed::Leader => Ok(name(&self.id.site.node)),
            Deed::HandOver => self.hand_over_to(&wanted.body, around).map(|to| name(&to)),
            Deed::Write | Deed::Read | Deed::Stale => return self.query(asked, wanted, around),
        };
        match answer {
            Ok(answer) => asked.answer(GroupAnswer::Done, ask::answer(Ok(answer)), around),
            Err(why) => asked.refuse(&why, around),
        }
    }

    /// Answers from what is applied here.
    pub(super) fn query(&mut self, asked: Asked, wanted: &ask::Asked, around: &mut Around<'_>) {
        let answer = self.with_state(wanted, |state| state.query(&wanted.body));
        match answer {
            Some(answer) => asked.answer(GroupAnswer::Done, ask::answer(answer), around),
            None => asked.ask_elsewhere(around),
        }
    }

    /// Begins to hand leadership over, and says to whom. A request for the current leader pins
    /// leadership to it; clients send one when the transfer has completed.
    fn hand_over_to(&mut self, to: &[u8], around: &mut Around<'_>) -> Result<NodeName, String> {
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
            self.hosting.pinned_until = around.now + PIN_MS;
        } else {
            self.hosting.pinned_until = 0;
            self.take(around.now, Event::Transfer { to: found });
        }
        Ok(node)
    }

    /// Returns whether a client has recently chosen this replica as the leader.
    pub(crate) fn is_pinned(&self, now: u64) -> bool {
        now < self.hosting.pinned_until
    }

    /// Hands leadership to the replica on `node` if that has all.
    pub(crate) fn let_lead(&mut self, node: &NodeName, around: &mut Around<'_>) {
        let mut voters = self.group.members().voters.iter();
        let found = voters.find(|id| id.site.node == *node && self.group.has_caught_up(id));
        if let Some(to) = found.cloned() {
            self.take(around.now, Event::Transfer { to });
        }
    }

    /// Shows the state of a key, or the only one, as it is applied. None: this program does not run the machine.
    fn with_state<T>(
        &self,
        wanted: &ask::Asked,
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

    /// The state of a key, as it is applied.
    fn written(&self, key: &[u8]) -> Result<Option<Bytes>, Unreadable> {
        let layers = &[&self.state.fresh];
        let plot = self.state.table();
        Layered { layers, plot }.get(&Place::default().head(key))
    }

    // ---- every replica -----------------------------------------------------------------------------------------------

    /// Carries a command out.
    pub(super) fn carry_out_command(
        &mut self,
        (index, time_ms): (u64, u64),
        (id, body): (Option<CommandId>, Bytes),
        request: Option<RequestId>,
        around: &mut Around<'_>,
    ) {
        let bytes = body.len();
        let Some(command) = Command::decode(body) else {
            return self.cannot_go_on(&Stop::bad_entry(index, "it is corrupt"));
        };
        if let Err(why) = self.runs(&command.machine, command.version) {
            return self.cannot_go_on(&why);
        }
        let before = self.state.applied;
        (self.state.applied.index, self.state.applied.time_ms) = (index, time_ms);
        let standing = id.as_ref().map(|id| self.state.sessions.look(id));
        let reply = match standing {
            Some(Standing::Closed) => None,
            Some(Standing::Done(reply)) => Some(reply),
            Some(Standing::Open) | None => {
                match self.apply_command(&command, id.as_ref(), around) {
                    Ok((reply, later)) => {
                        if request.is_some() {
                            around.out.run(later);
                        }
                        Some(reply)
                    }
                    Err(stop) => {
                        self.state.applied = before;
                        return self.cannot_go_on(&stop);
                    }
                }
            }
        };
        let asked = request.and_then(|request| self.asked.remove(&request));
        match (asked, reply) {
            (Some(asked), Some(reply)) => asked.done(reply, around),
            // Its coordinator waits for nothing any more.
            (Some(asked), None) => asked.answer(GroupAnswer::Unsure, Bytes::new(), around),
            (None, _) => {}
        }
        self.has_carried_out(index);
        self.has_logged(bytes, around);
    }

    /// How many keys a machine has is known up to this entry.
    pub(super) fn has_carried_out(&mut self, index: u64) {
        let (last, keys) = (self.group.last(), self.state.applied.keys);
        if let Some(ahead) = self.ahead.as_mut().filter(|ahead| ahead.has_machine) {
            // Others may be on their way.
            let least = i64::from(last > index);
            ahead.above.keys = keys.max(least);
        }
    }

    /// Whether this program can carry out commands of this version; the first one says whose the group is.
    pub(super) fn runs(&mut self, machine: &str, version: u32) -> Result<(), Stop> {
        if self.state.running.is_none() {
            let running = Running::begin(machine, &self.state.machines)?;
            if running.one.is_some() {
                // What comes before a state in memory is noted like that of any other group.
                self.note_applied();
            } else {
                let head = running.head(self.state.ground.notes, None);
                self.journal.write([head], true);
            }
            self.state.running = Some(running);
            self.tell_role();
            self.tell_members(&self.members().clone());
        }
        let running = self.state.running.as_mut().expect("it was just begun");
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
                let head = running.head(self.state.ground.notes, None);
                self.journal.write([head], true);
            }
        }
        Ok(())
    }

    /// Changes the state, and notes the reply in the session. Fails, without having changed anything, if
    /// the command or the state of its key cannot be read or decoded.
    fn apply_command(
        &mut self,
        command: &Command,
        id: Option<&CommandId>,
        around: &mut Around<'_>,
    ) -> Result<(Bytes, Vec<crate::machine::Later>), Stop> {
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
                let running = self.state.running.as_ref().expect("it runs");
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
                        let head = Place::default().head(&command.key);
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
            if let (Some(ahead), Some((head, _))) = (&mut self.ahead, outcome.writes.first()) {
                ahead.census.note(&[(slot_of(head).0, outcome.keys)]);
            }
            self.make(index, outcome, &mut batch, around);
            self.journal.write(batch.ops, true);
        }
        Ok((reply, later))
    }

    /// The log has become longer by so much.
    pub(super) fn has_logged(&mut self, bytes: usize, around: &mut Around<'_>) {
        let running = self.state.running.as_mut();
        if let Some(one) = running.and_then(|it| it.one.as_mut()) {
            one.logged_bytes += bytes + OTHER_BYTES;
            self.save_if_outgrown(around);
        }
    }

    /// The machine of the group, and the version of its commands that are in the log; none: no command was carried out yet.
    pub(crate) fn machine(&self) -> Option<(&str, u32)> {
        let running = self.state.running.as_ref()?;
        Some((&running.name, running.version))
    }

    /// All members understand commands up to this version.
    pub(crate) fn all_understand(&mut self, version: u32) {
        self.hosting.common_version = Some(version);
    }

    // ---- hooks -------------------------------------------------------------------------------------------------------

    /// Tells the machine what this replica is.
    pub(super) fn tell_role(&self) {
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

    /// Tells it who has a replica.
    pub(super) fn tell_members(&self, members: &Members) {
        let nodes: std::collections::BTreeSet<&NodeName> =
            members.all().map(|id| &id.site.node).collect();
        let nodes: Vec<NodeName> = nodes.into_iter().cloned().collect();
        self.tell(|state| state.on_members(&nodes));
    }

    fn tell(&self, tell: impl FnOnce(&dyn State)) {
        let Some(running) = &self.state.running else {
            return;
        };
        // It has said why, if it panicked.
        let _ = guarded(|| {
            match &running.one {
                Some(one) => tell(&*one.state),
                None => tell(&*running.machine.state(None)?),
            }
            Ok(())
        });
    }
}
