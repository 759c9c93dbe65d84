//! The requests that export and restore the states of a state machine. They need data format 2.
//!
//! An export is a linearizable read of one page of one shard. A restore replaces one state. It is
//! logged as a command that names no node, so that it is ordered with the machine's own commands.

use bytes::Bytes;
use rkv_messages::items::{ItemsWriter, read_items};
use rkv_resp::Protocol;
use rkv_types::KeyPrefix;
use rkv_types::key_layout::slot_of;

use crate::machine::calls::{Committed, Execution, MachineTask};
use crate::machine::command::Command;
use crate::machine::{Machine, State, answered, guarded, request};
use crate::replica::Stop;
use crate::request::Request;
use crate::request::keyspace_commands::MachineOp;
use crate::state::scan::slot_cursor;

/// A position in the states of a machine, which are ordered by slot, key hash and key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor(pub(crate) Bytes);

impl Cursor {
    /// Returns the position at the start of a slot.
    pub fn at_slot(slot: u16) -> Cursor {
        Cursor(slot_cursor(slot))
    }

    /// Returns the slot of the position.
    pub fn slot(&self) -> u16 {
        slot_of(&self.0).0
    }
}

/// The reply to [`export`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// The keys with their serialized states. A single state has the empty key.
    pub states: Vec<(Bytes, Bytes)>,
    /// Where the export continues; `None` at the end.
    pub next: Option<Cursor>,
}

impl Page {
    pub(crate) fn encode(&self) -> Bytes {
        let mut items = ItemsWriter::new();
        for (key, state) in &self.states {
            items.push(key, state);
        }
        items.push(b"", self.next.as_ref().map_or(&[], |next| &next.0));
        items.finish()
    }

    /// Decodes a reply; `None` if it is corrupt.
    pub fn decode(reply: Bytes) -> Option<Page> {
        let mut states = read_items(reply).ok()?;
        let (_, next) = states.pop()?;
        let next = (!next.is_empty()).then_some(Cursor(next));
        Some(Page { states, next })
    }
}

fn request(op: MachineOp, machine: &str, key: Bytes, body: Bytes) -> Request {
    let machine = Bytes::copy_from_slice(machine.as_bytes());
    Request {
        protocol: Protocol::Resp2,
        commands: vec![vec![op.name().into(), machine, key, body]],
        waits_ms: None,
    }
}

/// Returns the request for the page of states that starts at `from`.
pub fn export(machine: &str, from: Cursor) -> Request {
    request(MachineOp::Export, machine, Bytes::new(), from.0)
}

/// Returns the request that replaces the state of `key`. [`restored`] decodes its reply.
pub fn restore(machine: &str, key: Bytes, state: Bytes) -> Request {
    request(MachineOp::Restore, machine, key, state)
}

/// Decodes the reply to [`restore`].
pub fn restored(reply: &Bytes) -> Result<(), String> {
    answered(reply).map(drop)
}

/// Decodes an exported state. Fails unless `machine` can have it as the state of `key`.
pub fn decode(machine: &dyn Machine, key: &[u8], state: &[u8]) -> Result<Box<dyn State>, String> {
    match (machine.is_one(), key.is_empty()) {
        (true, false) => Err("has a single state, but this is the state of a key".to_owned()),
        (false, true) => Err("has a state for each key, but this is a single state".to_owned()),
        _ => guarded(|| machine.state(Some(state))),
    }
}

impl Command {
    /// Returns whether the body is a state that replaces the current one.
    pub(crate) fn is_restore(&self) -> bool {
        self.node.is_empty()
    }

    /// Decodes the state of a restore, which is logged at `index`.
    pub(crate) fn state(&self, machine: &dyn Machine, index: u64) -> Result<Box<dyn State>, Stop> {
        let failed = |error| Stop::bad_entry(index, format!("machine {} {error}", self.machine));
        decode(machine, &self.key, &self.body).map_err(failed)
    }
}

impl MachineTask {
    /// Applies a restore. Fails without any change if its state cannot be decoded.
    pub(crate) fn restore(
        &mut self,
        machine: &dyn Machine,
        committed: &Committed,
    ) -> Result<Execution, Stop> {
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
        execution.reply = request::answer(Ok(Bytes::new()));
        Ok(execution)
    }
}
