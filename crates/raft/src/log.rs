//! The in-memory log: the encoded entries after the base, and an index of their configurations.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::entry::Header;
use crate::id::Position;
use crate::members::Members;
use crate::record::SnapshotMeta;

/// Slices below this size are copied before they are retained.
const MIN_SHARED_BYTES: usize = 32 << 10;

/// Minimum number of terms that an election skips if it may fork the log.
pub(crate) const MIN_SKIPPED_TERMS: u64 = 1_000;
/// Maximum length of [`SnapshotMeta::forks`].
const MAX_FORKS: usize = 16;

/// Returns `bytes` for retention. A small slice is copied, because it would keep alive a much larger
/// receive buffer or log entry that no limit accounts for.
pub(crate) fn detach(bytes: &Bytes) -> Bytes {
    match bytes.len() < MIN_SHARED_BYTES {
        true => Bytes::copy_from_slice(bytes),
        false => bytes.clone(),
    }
}

/// The entries after the base.
#[derive(Debug)]
pub(crate) struct Log {
    base: SnapshotMeta,
    entries: VecDeque<Bytes>,
    bytes: usize,
    /// The configurations after the base, by log index.
    members: BTreeMap<u64, Members>,
}

impl Log {
    pub(crate) fn new(base: SnapshotMeta) -> Log {
        Log {
            base,
            entries: VecDeque::new(),
            bytes: 0,
            members: BTreeMap::new(),
        }
    }

    pub(crate) fn base(&self) -> &SnapshotMeta {
        &self.base
    }

    pub(crate) fn last(&self) -> u64 {
        self.base.at.index + self.entries.len() as u64
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn get(&self, index: u64) -> Option<&Bytes> {
        let offset = index.checked_sub(self.base.at.index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Returns the latest configuration, committed or not.
    pub(crate) fn members(&self) -> &Members {
        let latest = self.members.last_key_value();
        latest.map_or(&self.base.members, |(_, members)| members)
    }

    /// Returns the index of the latest configuration, or of the base if there is none after it.
    pub(crate) fn members_index(&self) -> u64 {
        let latest = self.members.last_key_value();
        latest.map_or(self.base.at.index, |(index, _)| *index)
    }

    /// Returns the configuration in effect at `index`.
    pub(crate) fn members_at(&self, index: u64) -> &Members {
        let latest = self.members.range(..=index).next_back();
        latest.map_or(&self.base.members, |(_, members)| members)
    }

    /// Returns the log time at `index`.
    pub(crate) fn time_at(&self, index: u64) -> u64 {
        let header = self.get(index).map(|bytes| Header::read(bytes));
        match header {
            Some(Ok(header)) => header.time_ms,
            _ => self.base.time_ms,
        }
    }

    pub(crate) fn push(&mut self, bytes: Bytes, members: Option<Members>) {
        self.bytes += bytes.len();
        self.entries.push_back(bytes);
        if let Some(members) = members {
            self.members.insert(self.last(), members);
        }
    }

    /// Deletes the entries after `last`.
    pub(crate) fn truncate(&mut self, last: u64) {
        while self.last() > last {
            let Some(entry) = self.entries.pop_back() else {
                return;
            };
            self.bytes -= entry.len();
        }
        self.members.split_off(&(last + 1));
    }

    /// Returns the base that results from compacting up to `at`.
    pub(crate) fn base_at(&self, at: Position) -> SnapshotMeta {
        SnapshotMeta {
            at,
            time_ms: self.time_at(at.index),
            members: self.members_at(at.index).clone(),
            forks: self.forks_through(at),
        }
    }

    fn forks_through(&self, at: Position) -> Vec<Position> {
        let mut forks = self.base.forks.clone();
        let mut previous = self.base.at.term;
        for (index, bytes) in (self.base.at.index + 1..=at.index).zip(&self.entries) {
            if at.term < previous + MIN_SKIPPED_TERMS {
                break;
            }
            let term = Header::read(bytes).map_or(previous, |header| header.term);
            if term >= previous + MIN_SKIPPED_TERMS {
                forks.push(Position { term, index });
            }
            previous = term;
        }
        forks.split_off(forks.len().saturating_sub(MAX_FORKS))
    }

    /// Deletes the entries up to and including `base`.
    pub(crate) fn compact(&mut self, base: SnapshotMeta) {
        for _ in self.base.at.index..base.at.index {
            self.bytes -= self.entries.pop_front().map_or(0, |entry| entry.len());
        }
        self.members = self.members.split_off(&(base.at.index + 1));
        self.base = base;
    }
}
