//! Keeps compacted entries on the leader's disk for followers that still need them.
//!
//! ```text
//! on disk:   | obsolete | archive | log |
//! in memory:                      | log |
//! ```
//!
//! Without an archive, a follower that lags by more than the log in memory needs a snapshot. While
//! a large snapshot is sent the log is compacted again, so under load the follower would never
//! catch up.
//!
//! The stored base always marks the start of the log. An archive therefore ends with its leader's
//! term, and a restarted replica only has to delete it. Obsolete entries are deleted in batches.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{Disk, Group};
use crate::core::Core;
use crate::id::ReplicaId;
use crate::record::{Record, SnapshotMeta};

/// How long entries are archived for a follower that does not reply. It covers a restart.
const RETENTION_MS: u64 = 60_000;
/// Maximum number of obsolete entries that one write deletes.
const MAX_DELETES: u64 = 4_096;

/// The stored entries before the log's base.
#[derive(Debug, Default)]
pub(super) struct Archive {
    /// See [`Group::set_archive_limit`].
    limit: usize,
    bytes: usize,
    /// The entries of each compaction and their size, oldest first.
    segments: VecDeque<(RangeInclusive<u64>, usize)>,
    obsolete: VecDeque<RangeInclusive<u64>>,
    reads: Vec<ArchiveRead>,
}

/// A request to read archived entries for a follower. See [`Group::take_archive_reads`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveRead {
    /// The follower.
    pub to: ReplicaId,
    /// The entries to read, starting with the first.
    pub indexes: RangeInclusive<u64>,
    /// The size at which to stop reading.
    pub max_bytes: usize,
}

impl Archive {
    /// Makes the archived segments up to index `last` obsolete.
    pub(super) fn release(&mut self, core: &mut Core, last: u64) {
        let segments = &mut self.segments;
        let count = segments.partition_point(|(indexes, _)| *indexes.end() <= last);
        for (indexes, bytes) in segments.drain(..count) {
            core.compact(*indexes.end());
            self.bytes -= bytes;
            self.obsolete.push_back(indexes);
        }
    }

    /// Adds the deletion of some obsolete entries to the next write. An otherwise idle replica
    /// starts a write for them when the previous one has completed.
    pub(super) fn delete_obsolete_entries(&mut self, disk: &mut Disk) {
        if !disk.has_records() && !disk.is_idle() {
            return;
        }
        let Some(indexes) = self.obsolete.pop_front() else {
            return;
        };
        let (first, end) = indexes.into_inner();
        let last = end.min(first + MAX_DELETES - 1);
        disk.push(Record::Drop { first, last });
        if last < end {
            self.obsolete.push_front(last + 1..=end);
        }
    }
}

impl Group {
    /// Lets a leader keep up to `bytes` of compacted entries on disk for lagging followers. The
    /// driver must then serve [`Group::take_archive_reads`], and skip entries up to the base when it
    /// opens the replica. Initially the limit is 0.
    pub fn set_archive_limit(&mut self, bytes: usize) {
        self.archive.limit = bytes;
    }

    /// Returns the size of the archived entries.
    pub fn archive_bytes(&self) -> usize {
        self.archive.bytes
    }

    /// Schedules the deletion of entries that were found before the base, from index `first` on.
    pub fn delete_archive_from(&mut self, first: u64) {
        let obsolete = first..=self.log.base().at.index;
        self.archive.obsolete.push_back(obsolete);
    }

    /// Returns the pending reads. Each must be completed with [`Group::archive_was_read`].
    pub fn take_archive_reads(&mut self) -> Vec<ArchiveRead> {
        std::mem::take(&mut self.archive.reads)
    }

    /// Completes a read with consecutive entries, or with none if it failed.
    pub fn archive_was_read(&mut self, read: &ArchiveRead, entries: Vec<Bytes>) {
        let first = *read.indexes.start();
        if entries.is_empty() && first >= self.first_retained() {
            // The follower gets a snapshot instead.
            self.archive.release(&mut self.core, u64::MAX);
        }
        let leading = self.leading.as_mut();
        if let Some(progress) = leading.and_then(|it| it.followers.get_mut(&read.to)) {
            progress.is_reading = false;
            progress.archived = (!entries.is_empty()).then_some((first, entries));
        }
    }

    /// Requests the next archived entries for a follower.
    pub(super) fn read_archive(&mut self, to: &ReplicaId, first: u64) {
        let max_entries = self.options.message_entries.max(1) as u64;
        let last = first.saturating_add(max_entries - 1);
        self.archive.reads.push(ArchiveRead {
            to: to.clone(),
            indexes: first..=last.min(self.log.base().at.index),
            max_bytes: self.options.message_bytes,
        });
    }

    /// Returns the lowest index that can be sent to a follower.
    #[doc(hidden)]
    pub fn first_retained(&self) -> u64 {
        let oldest = self.archive.segments.front();
        oldest.map_or(self.log.base().at.index + 1, |(it, _)| *it.start())
    }

    /// Returns the lowest retained index that a follower needs, or `u64::MAX` if nothing is to be
    /// archived.
    fn first_needed(&self) -> u64 {
        if self.archive.limit == 0 || self.is_store_full || self.is_asleep {
            return u64::MAX;
        }
        let followers = self.leading.iter().flat_map(|it| it.followers.values());
        let recent = followers.filter(|it| self.now < it.last_contact_at + RETENTION_MS);
        let needed = recent.map(|it| it.first_needed());
        let retained = needed.filter(|index| *index >= self.first_retained());
        retained.min().unwrap_or(u64::MAX)
    }

    /// Compacts the log up to `base`, and archives the entries if a follower needs them.
    pub(super) fn archive_or_compact(&mut self, base: SnapshotMeta) {
        let indexes = self.log.base().at.index + 1..=base.at.index;
        if self.first_needed() > base.at.index {
            self.archive.release(&mut self.core, u64::MAX);
            self.core.compact(base.at.index);
            return self.compact_to(base);
        }
        let before = self.log.bytes();
        self.disk.push(Record::Base(base.clone()));
        self.log.compact(base);
        let bytes = before - self.log.bytes();
        self.archive.bytes += bytes;
        self.archive.segments.push_back((indexes, bytes));
    }

    /// Releases the archived entries that no follower needs, and the oldest beyond the limit.
    pub(super) fn trim_archive(&mut self) {
        while let Some((oldest, _)) = self.archive.segments.front() {
            let end = *oldest.end();
            if self.archive.bytes <= self.archive.limit && self.first_needed() <= end {
                break;
            }
            self.archive.release(&mut self.core, end);
        }
    }
}
