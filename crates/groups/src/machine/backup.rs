//! The requests that export and restore the states of a state machine. They need data format 2.
//!
//! An export is a linearizable read of one page of one shard. A restore replaces one state. It is
//! logged as a command that names no node, so that it is ordered with the machine's own commands.

use bytes::Bytes;
use rkv_messages::items::{ItemsWriter, read_items};
use rkv_records::MAX_STATE_BYTES;
use rkv_types::store::key_layout::slot_of;

use super::answered;
use crate::request::Request;
use crate::request::keyspace_commands::MachineOp;
use crate::store::layout::slot_cursor;

pub use super::command::decode;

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

    /// Encodes the page. Fails if a state is too large for a backup.
    pub(crate) fn encode_checked(&self) -> Result<Bytes, String> {
        match self.states.iter().find(|it| it.1.len() > MAX_STATE_BYTES) {
            Some((_, state)) => Err(format!(
                "a state has {} bytes; the maximum is {MAX_STATE_BYTES}",
                state.len()
            )),
            None => Ok(self.encode()),
        }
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
    Request::single(vec![op.name().into(), machine, key, body])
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
