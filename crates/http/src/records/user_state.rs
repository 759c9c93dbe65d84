//! Exports and imports the state of user-defined machines and services.
//!
//! Each record is one serialized state or entry, as a string. An export reports positions only at
//! the start of a slot, because a service's keys have no known order within one.

mod machine;
mod service;

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use rkv_kv::NodeCore;
use rkv_records::service::NAME_PREFIX;
use rkv_records::{Content, Record};
use rkv_ring::keyspace::{DEFAULT_NAME, Rule, STRONG_NAME};
use rkv_ring::slot::SLOTS;
use rkv_server::{Strong as Groups, custom_names};
use tokio::sync::mpsc;

use super::error::RecordError;
use machine::RaftMachine;
use service::RingService;

/// The number of bits of a position that follow its slot. See [`rkv_records::position`].
const HASH_BITS: u32 = 38;
/// Maximum number of concurrent writes of one import.
const MAX_CONCURRENT_WRITES: usize = 64;

/// A Raft-backed machine, or a service or merging machine.
pub(crate) enum UserState {
    Machine(RaftMachine),
    Service(RingService),
}

/// Consecutive states, and the cursor and the slot at which the next page starts.
struct Page {
    states: Vec<(Bytes, Bytes)>,
    next: Option<(Cursor, u16)>,
}

enum Cursor {
    Slot(u16),
    Machine(rkv_groups::machine::backup::Cursor),
    Service(Bytes),
}

/// Returns the names that this node can export: machines, and services with [`NAME_PREFIX`].
pub(crate) fn exportable(node_core: &NodeCore) -> Vec<String> {
    let view = node_core.view();
    let (mut names, services) = custom_names(&view);
    let keyspaces = view.ring().keyspaces.all();
    let keyspaces = keyspaces.filter(|(_, it)| it.rule == Rule::Machine);
    names.extend(keyspaces.map(|(_, it)| it.name.clone()));
    names.retain(|_| view.ring().format_2);
    let local = services.iter();
    let local = local.filter(|name| node_core.host().local_service(name).is_some());
    names.extend(local.map(|name| format!("{NAME_PREFIX}{name}")));
    names.sort_unstable();
    names.dedup();
    names
}

impl UserState {
    /// Looks up a machine or a service; `None` if `name` is neither. A keyspace takes precedence
    /// over a service of the same name, unless that has its prefix. With `machine`, `name` is a
    /// keyspace of that machine, which may not exist yet.
    pub(crate) fn named(
        node_core: &Arc<NodeCore>,
        groups: Option<&Arc<Groups>>,
        name: &str,
        machine: Option<&str>,
    ) -> Result<Option<UserState>, RecordError> {
        node_core.join_gate().check_joined()?;
        let view = node_core.view();
        let (machines, services) = custom_names(&view);
        let is_machine = match view.ring().keyspaces.named(name) {
            _ if machine.is_some() => true,
            Some((_, keyspace)) if keyspace.rule == Rule::Machine => true,
            None if ![DEFAULT_NAME, STRONG_NAME].contains(&name) => {
                machines.iter().any(|it| it == name)
            }
            _ => return Ok(None),
        };
        let service = name.strip_prefix(NAME_PREFIX);
        Ok(if is_machine {
            let groups = groups.cloned().ok_or(RecordError::Stopping)?;
            Some(UserState::Machine(RaftMachine::new(
                node_core, groups, name, machine,
            )?))
        } else if service.is_some() || services.iter().any(|it| it == name) {
            let name = service.unwrap_or(name);
            let is_custom = services.iter().any(|it| it == name);
            let custom = RingService::new(node_core, name).filter(|_| is_custom);
            Some(UserState::Service(custom.ok_or_else(|| missing(name))?))
        } else {
            None
        })
    }

    /// Like [`super::keyspace::Keyspace::export`].
    pub(crate) async fn export(
        &self,
        position: u64,
        to: &mpsc::Sender<Bytes>,
    ) -> Result<(), RecordError> {
        let slot = u16::try_from(position >> HASH_BITS).ok();
        let slot = slot.filter(|slot| *slot < SLOTS && position.trailing_zeros() >= HASH_BITS);
        let not_ours = || format!("{position} is not a position that this export has reported");
        let mut marked = slot.ok_or_else(|| RecordError::Refused(not_ours()))?;
        let mut cursor = Cursor::Slot(marked);
        loop {
            let Page { states, next } = match self {
                UserState::Machine(machine) => machine.page(cursor).await?,
                UserState::Service(service) => service.page(cursor).await?,
            };
            let mut lines = Vec::new();
            let mut mark = |slot: u16, lines: &mut Vec<u8>| {
                if slot > std::mem::replace(&mut marked, slot) {
                    let position = u64::from(slot) << HASH_BITS;
                    lines.extend_from_slice(format!("{{\"next\":{position}}}\n").as_bytes());
                }
            };
            let next_slot = next.as_ref().map(|(_, slot)| *slot);
            for (key, state) in states {
                // One mark per page is enough: at the start of the slot in which it ends.
                if let Some(slot) = next_slot.filter(|slot| *slot == self.slot_of(&key)) {
                    mark(slot, &mut lines);
                }
                let record = Record::new(key, Content::String(state), None);
                record.write_line(&mut lines);
            }
            match next_slot {
                Some(slot) => mark(slot, &mut lines),
                None => lines.extend_from_slice(b"{\"next\":null}\n"),
            }
            let is_wanted = lines.is_empty() || to.send(lines.into()).await.is_ok();
            match next.filter(|_| is_wanted) {
                Some((next, _)) => cursor = next,
                None => return Ok(()),
            }
        }
    }

    fn slot_of(&self, key: &[u8]) -> u16 {
        match self {
            UserState::Machine(_) => rkv_ring::Slot::of(key).0,
            UserState::Service(_) => service::slot_of(&rkv_records::service::sort_key(key)).0,
        }
    }

    /// Returns the keys and states of the records, if this node's program accepts all of them. An
    /// error has the index of its record. This runs user code, and may block.
    pub(crate) fn check(
        &self,
        records: Vec<Record>,
    ) -> Result<Vec<(Bytes, Bytes)>, (usize, RecordError)> {
        let check = |record: Record| {
            let is_plain = record.ends_ms.is_none() && !record.continues;
            let (Content::String(state), true) = (record.content, is_plain) else {
                let text = "a state must be one `value` without an expiry time";
                return Err(RecordError::Refused(text.to_owned()));
            };
            match self {
                UserState::Machine(machine) => machine.check(&record.key, &state)?,
                UserState::Service(service) => service.check(&record.key, &state)?,
            }
            Ok((record.key, state))
        };
        let records = records.into_iter().enumerate();
        let checked = records.map(|(at, record)| check(record).map_err(|error| (at, error)));
        checked.collect()
    }

    /// Writes checked states: replaces those of a Raft-backed machine, and merges those of a
    /// service. An error has the index of its state; others may have been written.
    pub(crate) async fn write(
        &self,
        states: Vec<(Bytes, Bytes)>,
    ) -> Result<(), (usize, RecordError)> {
        let mut states = Vec::from_iter(states.into_iter().enumerate());
        if matches!(self, UserState::Machine(_)) {
            // The writes are concurrent, so only the last state of a key may be among them.
            let mut seen = std::collections::BTreeSet::new();
            states.reverse();
            states.retain(|(_, (key, _))| seen.insert(key.clone()));
        }
        let write = |(at, (key, state))| async move {
            let written = match self {
                UserState::Machine(machine) => machine.write(key, state).await,
                UserState::Service(service) => service.write(key, state).await,
            };
            written.map_err(|error| (at, error))
        };
        let writes = stream::iter(Vec::from_iter(states.into_iter().map(write)));
        writes.buffered(MAX_CONCURRENT_WRITES).try_collect().await
    }
}

fn missing(name: &str) -> RecordError {
    RecordError::Refused(format!(
        "this node's program has no machine or service {name}"
    ))
}
