//! The result of a count, which a clean shutdown stores so that the next boot need not repeat it.
//!
//! A summary is a field of the replica's [`Record`]. Every release ignores unknown fields there, and
//! rewrites the record without them before it writes an entry.
//!
//! **Invariant:** a stored summary describes the stored entries, unless the store has recorded a
//! loss. It is the last write of its replica, and its removal the first.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_ring::msgpack;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::ReplicaStore;
use super::count::EntryCounts;
use super::due::DueTimes;
use crate::phase::Record;

/// Must change with the encoding, and with the meaning of an entry's metadata.
const FORMAT: u64 = 2;
/// A replica with more collections to purge gets no summary.
const MAX_PURGES: usize = 256;

/// All that a count learns from a replica's entries.
#[derive(Serialize, Deserialize)]
pub(crate) struct Summary {
    tally: EntryCounts,
    due: DueTimes,
    newest: BTreeMap<u32, u64>,
    /// The flush watermark of each keyspace in `newest`.
    watermarks: Vec<u64>,
    has_unstamped: bool,
    purges: Vec<Bytes>,
}

/// The stored form of a record with a summary.
#[derive(Serialize)]
struct ExtendedRecord<'a> {
    #[serde(flatten)]
    record: &'a Record,
    #[serde(flatten)]
    extension: Extension,
}

#[derive(Serialize, Deserialize)]
struct Extension {
    summary: Bytes,
    summary_checksum: u64,
}

impl Summary {
    /// Returns the stored form of `record` with this summary.
    pub(crate) fn encode_in(&self, record: &Record) -> Option<Bytes> {
        let summary = Bytes::from(rmp_serde::to_vec(self).ok()?);
        let extension = Extension {
            summary_checksum: xxh3_64_with_seed(&summary, FORMAT),
            summary,
        };
        Some(
            rmp_serde::to_vec_named(&ExtendedRecord { record, extension })
                .ok()?
                .into(),
        )
    }

    /// Returns the summary in a stored record; `None` if it is absent, corrupt or of another format.
    pub(crate) fn decode_from(record: &[u8]) -> Option<Summary> {
        let Extension {
            summary,
            summary_checksum,
        } = msgpack::from_slice(record).ok()?;
        let is_intact = xxh3_64_with_seed(&summary, FORMAT) == summary_checksum;
        is_intact.then(|| msgpack::from_slice(&summary).ok())?
    }
}

impl ReplicaStore {
    fn watermarks_of(&self, newest: &BTreeMap<u32, u64>) -> Vec<u64> {
        newest
            .keys()
            .map(|keyspace| self.floors().of(*keyspace))
            .collect()
    }

    /// Returns the summary, or `None` if the stored entries are not exactly known.
    pub(crate) fn summary(&self) -> Option<Summary> {
        let is_known = self.is_exact()
            && !self.is_estimate
            && !self.is_masked()
            && self.in_flight == 0
            && self.purge_queue.len() <= MAX_PURGES;
        is_known.then(|| Summary {
            tally: self.tally.clone(),
            due: self.due.times(),
            newest: self.newest.clone(),
            watermarks: self.watermarks_of(&self.newest),
            has_unstamped: self.has_unstamped,
            purges: self.purge_queue.all().cloned().collect(),
        })
    }

    /// Lets a count that has just begun skip the entries, unless `summary` is of other slots or a
    /// keyspace has been flushed since.
    pub(crate) fn adopt_summary(&mut self, summary: Summary) {
        if summary.tally.tree.slots() != self.tally.tree.slots()
            || summary.watermarks != self.watermarks_of(&summary.newest)
        {
            return;
        }
        self.tally = summary.tally;
        self.tally.audit.require();
        self.due.add_times(&summary.due);
        for keyspace in summary.newest.keys() {
            self.keyspace_slots.note_everywhere(*keyspace);
        }
        self.newest = summary.newest;
        self.has_unstamped = summary.has_unstamped;
        self.purge_queue.extend(summary.purges);
        self.skip_count();
    }
}

#[cfg(test)]
mod tests;
