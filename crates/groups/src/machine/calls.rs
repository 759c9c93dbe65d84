//! Calls a state machine's code, in a task that has the applied state to itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_raft::RequestId;
use rkv_ring::NodeName;
use rkv_storage::Store;
use rkv_types::{KeyPrefix, ReadError, Table as _, Write};

use super::command::{Command, check_command};
use super::request::{self, MachineRequest};
use super::running::SingleState;
use super::stop::Stop;
use super::{
    Applied, Context, Machine, QueryContext, Role, SideEffect, State, guarded, split_name,
};
use crate::request::keyspace_commands::MachineOp;
use crate::store::detached;
use crate::store::overlay::{Layer, Layered, StoredTable};
use crate::store::prefix_map::PrefixMap;
use crate::task::ShouldYield;

/// A call that does not change the state.
#[derive(Clone)]
pub(crate) enum Call {
    /// Validates a command before it is logged.
    Check(RequestId, Arc<dyn Machine>, MachineRequest),
    /// Evaluates a query.
    Query(RequestId, Arc<dyn Machine>, MachineRequest),
    /// See [`State::on_role`].
    Role(Role),
    /// See [`State::on_members`].
    Members(Vec<NodeName>),
}

/// The result of a [`Call`].
pub(crate) enum CallResult {
    /// The lowest version that can decode the command, or the reason to reject it.
    Checked(Result<u32, String>),
    /// The lowest version that can decode a command on a range, and the encoded part of the range
    /// to log it with.
    Page(u32, Bytes),
    /// The encoded reply to a query, and its load. That is `None` if the key does not exist.
    Reply(Bytes, Option<u32>),
    Notified,
}

/// A committed command.
pub(crate) struct Committed {
    pub(crate) index: u64,
    pub(crate) time_ms: u64,
    pub(crate) command: Command,
}

impl Committed {
    /// Returns the context in which the command is applied to `key`.
    pub(crate) fn context<'a>(&'a self, key: &'a [u8], exists: bool) -> Context<'a> {
        Context {
            node: &self.command.node,
            keyspace: split_name(&self.command.machine).1,
            key,
            exists,
            index: self.index,
            unix_ms: self.time_ms,
            version: self.command.version,
        }
    }
}

/// The result of a committed command.
#[derive(Default)]
pub(crate) struct Execution {
    /// The encoded reply.
    pub(crate) reply: Bytes,
    pub(crate) side_effects: Vec<SideEffect>,
    /// The states that have changed, each with its effect on the number of keys.
    pub(crate) writes: Vec<(Write, i64)>,
    pub(crate) load: u64,
}

impl Execution {
    /// Adds the side effects and the load of a call of `apply`, and returns its reply.
    fn add(&mut self, applied: Result<Applied, String>) -> Result<Bytes, String> {
        let load = applied.as_ref().ok().and_then(|applied| applied.load);
        self.load += u64::from(load.unwrap_or(1));
        let applied = applied?;
        self.side_effects.extend(applied.later);
        Ok(applied.reply)
    }
}

/// The results of the leading calls and commands of a [`MachineTask`].
#[derive(Default)]
pub(crate) struct Results {
    pub(crate) calls: Vec<CallResult>,
    pub(crate) commands: Vec<Execution>,
    /// Why the next command cannot be applied. The state is unchanged by it.
    pub(crate) stop: Option<Stop>,
}

/// The applied state of a replica, as a task sees it.
pub(crate) struct MachineTask {
    /// `None` before the group's first command.
    pub(crate) machine: Option<Arc<dyn Machine>>,
    /// The highest command version so far.
    pub(crate) version: u32,
    pub(crate) single: Option<SingleState>,
    /// Whether a command has been applied to the single state.
    pub(crate) has_single_state: bool,
    /// The voters that the single state learns of before its first command.
    pub(crate) first_voters: Option<Vec<NodeName>>,
    /// The exclusive end of the shard's slots.
    pub(crate) shard_end: u16,
    pub(crate) fresh: Layer,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) prefix_map: Arc<PrefixMap>,
    /// The per-key states that this task has changed.
    pub(crate) changed: BTreeMap<Bytes, Option<Bytes>>,
}

impl MachineTask {
    /// Runs the calls and then the commands. Completes at least one of each, so that neither kind
    /// starves.
    pub(crate) fn run(
        mut self,
        calls: &[Call],
        commands: &[Committed],
        should_yield: ShouldYield<'_>,
    ) -> Results {
        let mut results = Results::default();
        for call in calls {
            results.calls.push(self.call(call));
            if should_yield() {
                break;
            }
        }
        let Some(machine) = self.machine.clone() else {
            return results;
        };
        for committed in commands {
            match self.apply(&*machine, committed) {
                Ok(execution) => results.commands.push(execution),
                Err(stop) => results.stop = Some(stop),
            }
            if results.stop.is_some() || should_yield() {
                break;
            }
        }
        results
    }

    fn call(&self, call: &Call) -> CallResult {
        match call {
            Call::Check(_, machine, request) if request.op.has_range() => {
                match self.check_range(&**machine, request) {
                    Ok((version, range)) => CallResult::Page(version, range.encode()),
                    Err(error) => CallResult::Checked(Err(error)),
                }
            }
            Call::Check(_, machine, request) => {
                CallResult::Checked(self.check(&**machine, request))
            }
            Call::Query(_, machine, request) if request.op.has_range() => CallResult::Reply(
                request::encode_reply(self.list(&**machine, request)),
                Some(1),
            ),
            Call::Query(_, machine, request) => match self.query(&**machine, request) {
                Ok((reply, load)) => CallResult::Reply(request::encode_reply(Ok(reply)), load),
                Err(error) => CallResult::Reply(request::encode_reply(Err(error)), Some(1)),
            },
            Call::Role(role) => self.notify(|state| state.on_role(role)),
            Call::Members(nodes) => self.notify(|state| state.on_members(nodes)),
        }
    }

    fn check(&self, machine: &dyn Machine, request: &MachineRequest) -> Result<u32, String> {
        if request.op == MachineOp::Restore {
            // An older program would drop the fields that it does not know.
            let state = super::command::decode(machine, &request.key, &request.body);
            return state.map(|_| machine.version());
        }
        self.read(machine, request, |state, _| state.check(&request.body))?;
        match machine.version() > self.version {
            true => guarded(|| machine.decode_command(&request.body)),
            false => Ok(1),
        }
    }

    /// Returns the reply to a query, and its load if the key exists.
    fn query(
        &self,
        machine: &dyn Machine,
        request: &MachineRequest,
    ) -> Result<(Bytes, Option<u32>), String> {
        let needs_state = matches!(
            request.op,
            MachineOp::ReadExisting | MachineOp::StaleExisting
        );
        self.read(machine, request, |state, exists| {
            if needs_state && !exists {
                return Ok((Bytes::new(), None));
            }
            let cx = QueryContext {
                keyspace: split_name(&request.machine).1,
                key: &request.key,
                exists,
                is_stale: request.op.is_stale(),
            };
            let (reply, load) = state.query_in(cx, &request.body)?;
            Ok((reply, exists.then_some(load)))
        })
    }

    fn notify(&self, hook: impl FnOnce(&dyn State)) -> CallResult {
        // A panic has already been reported.
        let _ = guarded(|| {
            match (&self.single, &self.machine) {
                (Some(single), _) => hook(&**single.lock()),
                (None, Some(machine)) => hook(&*machine.state(None)?),
                (None, None) => {}
            }
            Ok(())
        });
        CallResult::Notified
    }

    /// Calls `read` with the state of the request's key, or with the single state, and with
    /// whether a command has left that state.
    fn read<T>(
        &self,
        machine: &dyn Machine,
        request: &MachineRequest,
        read: impl FnOnce(&dyn State, bool) -> Result<T, String>,
    ) -> Result<T, String> {
        if machine.is_one() != request.key.is_empty() {
            let has = match machine.is_one() {
                true => "one state for all, and takes no key",
                false => "a state for each key: name one",
            };
            return Err(format!("machine {} has {has}", request.machine));
        }
        if let Some(single) = &self.single {
            return guarded(|| read(&**single.lock(), self.has_single_state));
        }
        let stored = self.stored(&request.key).map_err(|it| it.to_string())?;
        let stored = stored.filter(|_| !machine.is_one());
        guarded(|| read(&*machine.state(stored.as_deref())?, stored.is_some()))
    }

    /// Returns the serialized state of a key.
    pub(crate) fn stored(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        if let Some(state) = self.changed.get(key) {
            return Ok(state.clone());
        }
        let stored = StoredTable::new(&*self.store, &self.prefix_map);
        let layers = &[&self.fresh];
        Layered { layers, stored }.get(&KeyPrefix::default().head(key))
    }

    /// Applies a command. Fails without any change if the command or the state of its key cannot be
    /// read or decoded.
    fn apply(&mut self, machine: &dyn Machine, committed: &Committed) -> Result<Execution, Stop> {
        if committed.command.is_restore() {
            return self.restore(machine, committed);
        }
        let (index, command) = (committed.index, &committed.command);
        let mut execution = Execution::default();
        let reply = if command.is_range {
            Ok(self.apply_range(machine, committed, &mut execution)?)
        } else if let Some(single) = &self.single {
            let cx = committed.context(&command.key, self.has_single_state);
            if let Some(voters) = self.first_voters.take() {
                // A panic has already been reported, and happens on all replicas alike.
                let applied = guarded(|| {
                    Ok(single
                        .lock()
                        .apply_members(Context { node: "", ..cx }, &voters))
                });
                execution.side_effects = applied.unwrap_or_default();
            }
            self.has_single_state = true;
            execution.add(guarded(|| single.lock().apply(cx, &command.body)))
        } else {
            let before = self.stored(&command.key);
            let before = before.map_err(|error| Stop::bad_entry(index, error))?;
            self.apply_to_key(machine, committed, (&command.key, before), &mut execution)?
        };
        if reply.is_err() {
            check_command(machine, command, index)?;
        }
        execution.reply = detached(&request::encode_reply(reply));
        Ok(execution)
    }

    /// Applies a command to a key with its serialized state, and adds the result to `execution`.
    /// Returns the reply, or the error of the state machine's code, which leaves the key unchanged.
    pub(super) fn apply_to_key(
        &mut self,
        machine: &dyn Machine,
        committed: &Committed,
        (key, before): (&Bytes, Option<Bytes>),
        execution: &mut Execution,
    ) -> Result<Result<Bytes, String>, Stop> {
        let (index, command) = (committed.index, &committed.command);
        let mut state = guarded(|| machine.state(before.as_deref())).map_err(|error| {
            Stop::bad_entry(index, Stop::bad_state(&command.machine, &error).reason)
        })?;
        let cx = committed.context(key, before.is_some());
        let applied = guarded(move || {
            let applied = state.apply(cx, &command.body)?;
            let is_kept = !applied.deletes_key && !state.is_gone();
            let after = is_kept.then(|| state.written()).transpose()?;
            Ok((applied, after))
        });
        let applied = applied.map(|(applied, after)| {
            if after != before {
                let keys = i64::from(after.is_some()) - i64::from(before.is_some());
                self.changed.insert(key.clone(), after.clone());
                let write = (KeyPrefix::default().head(key), after);
                execution.writes.push((write, keys));
            }
            applied
        });
        Ok(execution.add(applied))
    }

    /// Applies a restore. Fails without any change if its state cannot be decoded.
    fn restore(&mut self, machine: &dyn Machine, committed: &Committed) -> Result<Execution, Stop> {
        let Committed { index, command, .. } = committed;
        let state = command.state(machine, *index)?;
        let mut execution = Execution::default();
        if let Some(single) = &self.single {
            *single.lock() = state;
            self.has_single_state = true;
            // The state may come from another cluster, so it learns its voters.
            if let Some(voters) = self.first_voters.take() {
                let cx = committed.context(&[], true);
                let applied = guarded(|| Ok(single.lock().apply_members(cx, &voters)));
                execution.side_effects = applied.unwrap_or_default();
            }
        } else {
            let before = self.stored(&command.key);
            let before = before.map_err(|error| Stop::bad_entry(*index, error))?;
            let is_gone = guarded(|| Ok(state.is_gone())) == Ok(true);
            let after = (!is_gone).then(|| Bytes::copy_from_slice(&command.body));
            let keys = i64::from(after.is_some()) - i64::from(before.is_some());
            self.changed.insert(command.key.clone(), after.clone());
            let write = (KeyPrefix::default().head(&command.key), after);
            execution.writes.push((write, keys));
        }
        execution.reply = request::encode_reply(Ok(Bytes::new()));
        Ok(execution)
    }
}
