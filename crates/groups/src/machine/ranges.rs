//! Lists a range of a state machine's keys, or applies a command to it, one page at a time.
//!
//! A page ends at the end of its shard at the latest. For a command, the leader chooses the page
//! and logs its boundaries. The replicas could not choose it themselves, because different programs
//! may encode the same states in different sizes.

use bytes::Bytes;
use rkv_messages::machine_keys::{KeyPage, KeyRange, Position, WrittenPage};
use rkv_storage::key_encoding::after;
use rkv_types::store::key_layout::key_of;
use rkv_types::{KeyPrefix, ReadError, Table as _};

use super::calls::{Committed, Execution, MachineTask};
use super::command::check_command;
use super::request::MachineRequest;
use super::stop::Stop;
use super::{Machine, guarded};
use crate::store::overlay::{Layered, StoredTable};
use crate::store::{detached, to_msgpack};

/// Maximum number of keys in a page.
const MAX_PAGE_KEYS: usize = 1_000;
/// The size of keys and states at which a page ends.
const MAX_PAGE_BYTES: usize = 4 << 20;
/// Maximum number of states that are read from the store at a time.
const STATES_PER_READ: usize = 16;

/// Keys with their serialized states, and the position that follows them.
type Page = (Vec<(Bytes, Bytes)>, Position);

impl MachineTask {
    /// Returns the encoded [`KeyPage`] at the start of the request's range.
    pub(super) fn list(
        &self,
        machine: &dyn Machine,
        request: &MachineRequest,
    ) -> Result<Bytes, String> {
        let (_, (states, next)) = self.first_page(machine, request)?;
        let keys = states.into_iter().map(|(key, _)| key).collect();
        Ok(to_msgpack(&KeyPage { keys, next }))
    }

    /// Checks a command against each state of the first page of its range. Returns the lowest
    /// version that can decode the command, and the page's boundaries.
    pub(super) fn check_range(
        &self,
        machine: &dyn Machine,
        request: &MachineRequest,
    ) -> Result<(u32, KeyRange), String> {
        let (from, (states, to)) = self.first_page(machine, request)?;
        let version = guarded(|| machine.decode_command(&request.body))?;
        for (key, state) in states {
            guarded(|| machine.state(Some(&state))?.check(&request.body))
                .map_err(|error| format!("key '{}': {error}", key.escape_ascii()))?;
        }
        Ok((version, KeyRange { from, to }))
    }

    /// Applies a command to all keys of its range that the shard still has. Returns the encoded
    /// [`WrittenPage`].
    pub(super) fn apply_range(
        &mut self,
        machine: &dyn Machine,
        committed: &Committed,
        execution: &mut Execution,
    ) -> Result<Bytes, Stop> {
        let (index, command) = (committed.index, &committed.command);
        check_command(machine, command, index)?;
        let range = KeyRange::decode(&command.key);
        let range = range.ok_or_else(|| Stop::bad_entry(index, "its key range is corrupt"))?;
        // The leader has bounded the page. Only commands that were in flight then can add keys.
        let page = self.page(&range, (usize::MAX, usize::MAX));
        let (states, next) = page.map_err(|error| Stop::bad_entry(index, error))?;
        let mut page = WrittenPage {
            applied: 0,
            failed: 0,
            next,
        };
        for (key, state) in states {
            match self.apply_to_key(machine, committed, (&key, Some(state)), execution)? {
                Ok(_) => page.applied += 1,
                Err(_) => page.failed += 1,
            }
        }
        Ok(to_msgpack(&page))
    }

    /// Returns the start of a request's range, and the page that begins there.
    fn first_page(
        &self,
        machine: &dyn Machine,
        request: &MachineRequest,
    ) -> Result<(Position, Page), String> {
        if machine.is_one() {
            let name = &request.machine;
            return Err(format!("machine {name} has a single state, and no keys"));
        }
        let range = KeyRange::decode(&request.key).ok_or("the key range is malformed")?;
        // A command may add its content to every state.
        let max_keys = (MAX_PAGE_BYTES / request.body.len().max(1)).clamp(1, MAX_PAGE_KEYS);
        let page = self.page(&range, (max_keys, MAX_PAGE_BYTES));
        Ok((range.from, page.map_err(|error| error.to_string())?))
    }

    /// Reads the start of `range` from the applied state, without this task's changes.
    fn page(
        &self,
        range: &KeyRange,
        (max_keys, max_bytes): (usize, usize),
    ) -> Result<Page, ReadError> {
        let stored = StoredTable::new(&*self.store, &self.prefix_map);
        let layers = &[&self.fresh];
        let (table, prefix) = (Layered { layers, stored }, KeyPrefix::default());
        let end = match range.to.slot() < self.shard_end {
            true => range.to.clone(),
            false => Position::Slot(self.shard_end),
        };
        // The store key of a position, if that lies within the slot.
        let head_in = |position: &Position, slot| match position {
            Position::Key(key) if position.slot() == slot => Some(prefix.head(key)),
            _ => None,
        };
        let end_slot = end.slot() + u16::from(matches!(end, Position::Key(_)));
        let (mut states, mut bytes, mut next_slot) = (Vec::new(), 0, range.from.slot());
        while next_slot < end_slot
            && let Some(slot) = table.next_slot(prefix, next_slot)?
            && slot < end_slot
        {
            let (first, last) = prefix.heads(slot, 0);
            let mut from = head_in(&range.from, slot).unwrap_or(first);
            let to = head_in(&end, slot).unwrap_or(last);
            while from < to {
                let read = table.range(&from, &to, STATES_PER_READ)?;
                let last = read.get(STATES_PER_READ - 1);
                from = last.map_or(to.clone(), |(head, _)| after(head));
                for (head, state) in read {
                    let key = detached(&key_of(&head).0);
                    if states.len() >= max_keys || bytes >= max_bytes {
                        return Ok((states, Position::Key(key)));
                    }
                    bytes += key.len() + state.len();
                    states.push((key, state));
                }
            }
            next_slot = slot + 1;
        }
        Ok((states, end))
    }
}
