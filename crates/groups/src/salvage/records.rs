//! Reads and writes single records and log entries of a damaged store.

use bytes::Bytes;
use rkv_raft::{Content, Entry, GroupId, Proposal};
use rkv_storage::key_encoding::after;
use rkv_storage::salvage::{Recovered, Version};
use rkv_storage::{Backend as _, Batch, Error};
use rkv_types::Write;
use rkv_types::store::key_layout::{replot, slot_of};
use serde::de::DeserializeOwned;

use super::SalvagedShard;
use crate::evaluate::outcome::Outcome;
use crate::request::client_writes;
use crate::store::entry_chunks;
use crate::store::layout::{self, Row};

/// Returns the value under `key`, unless it is unreadable or unverified.
pub(super) fn value(recovered: &Recovered, key: &[u8]) -> Result<Option<Bytes>, Error> {
    let entry = recovered.entry(key)?.filter(|entry| entry.is_verified());
    Ok(entry.and_then(|entry| entry.value))
}

/// Reads a record. Also returns the version up to which a write to it may be lost.
pub(super) fn read<T: DeserializeOwned>(
    recovered: &Recovered,
    key: &[u8],
) -> Result<(Option<T>, Option<Version>), Error> {
    let gap = recovered.newest_gap(key, &after(key));
    let Some(entry) = recovered.entry(key)? else {
        return Ok((None, gap));
    };
    let value = entry.value.as_ref();
    let value = value.and_then(|value| rkv_ring::msgpack::from_slice(value).ok());
    let gap = match entry.is_verified() && value.is_some() {
        true => gap.filter(|_| entry.is_suspect),
        false => Some(recovered.version()),
    };
    Ok((value, gap))
}

/// Maximum number of entries that are read to recognise a group's keys.
const MAX_SAMPLED_ENTRIES: usize = 64;

/// A readable log entry.
pub(super) struct LogEntry {
    pub(super) entry: Entry,
    /// Whether a later leader may have replaced it.
    pub(super) is_suspect: bool,
}

impl LogEntry {
    pub(super) fn body(&self) -> Option<&Bytes> {
        match &self.entry.content {
            Content::Proposal(Proposal::Command { body, .. }) => Some(body),
            _ => None,
        }
    }
}

/// Returns the entry at `index`; `None` if it is missing or unreadable.
pub(super) fn entry_at(
    recovered: &Recovered,
    group: GroupId,
    index: u64,
) -> Result<Option<LogEntry>, Error> {
    let stored = recovered.entry(&layout::entry(group, index))?;
    let stored = stored.filter(|stored| stored.is_verified());
    let Some((record, is_suspect)) = stored.and_then(|it| Some((it.value?, it.is_suspect))) else {
        return Ok(None);
    };
    let chunk = |number| value(recovered, &layout::chunk(group, number));
    let bytes = match entry_chunks::assemble(record, chunk) {
        Err(Error::Corrupt(_)) => return Ok(None),
        bytes => bytes?,
    };
    let entry = Entry::decode(&bytes).ok();
    Ok(entry.map(|entry| LogEntry { entry, is_suspect }))
}

/// Returns the writes of the last entry that has any, among the last few.
pub(super) fn last_writes(recovered: &Recovered, group: GroupId) -> Result<Vec<Write>, Error> {
    let (from, to) = (
        layout::row(group, Row::Entry),
        layout::row(group, Row::Chunk),
    );
    let last = recovered.last(&from, &to)?;
    let last = last.and_then(|last| layout::read(&last.key));
    for index in (1..=last.map_or(0, |it| it.2))
        .rev()
        .take(MAX_SAMPLED_ENTRIES)
    {
        let entry = entry_at(recovered, group, index)?;
        let body = entry.and_then(|it| client_writes::decode(it.body()?.clone()));
        let outcome = body.and_then(|(_, body)| Outcome::decode(body, None));
        if let Some(outcome) = outcome.filter(|it| it.writes.iter().any(|it| it.1.is_some())) {
            return Ok(outcome.writes);
        }
    }
    Ok(Vec::new())
}

/// Stores writes whose keys are under prefix 0.
pub(super) fn write(
    recovered: &Recovered,
    state: &SalvagedShard,
    writes: impl IntoIterator<Item = Write>,
) -> Result<(), Error> {
    let mut batch = Batch::default();
    for (key, value) in writes {
        match (state.prefix_map.prefix_at(slot_of(&key).0), value) {
            (Some(prefix), Some(value)) => batch.put(replot(&key, prefix), value),
            (Some(prefix), None) => batch.delete(replot(&key, prefix)),
            (None, _) => {}
        }
    }
    recovered.apply(&batch)
}
