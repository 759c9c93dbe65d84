//! Applies log entries to a shard's change log. All replicas compute the same rows.

use std::borrow::Cow;

use bytes::Bytes;
use rkv_changes::protocol::ShardView;
use rkv_changes::{Position, RecordHeader};
use rkv_raft::GroupId;
use rkv_storage::{Batch, Op};
use rkv_types::store::key_layout::replot;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::branches::ShardBranches;
use super::retention::{Retain, Retention, SealedLog, Track};
use super::rows::{ROW_HEADER_BYTES, Row, Rows};
use crate::state::State;
use crate::store::layout::{self, CHANGE_ROW_KEY_BYTES, CHANGES_SLOT};
use crate::store::prefix_map::PrefixRange;
use crate::store::write_queue::WriteQueue;

/// Each change takes at least this much of its record. Reserving positions by size saves counting.
const MIN_CHANGE_BYTES: usize = 4;
/// Maximum size of the writes in one row. All replicas must use the same value.
const MAX_PART_BYTES: usize = 256 << 10;
/// The rows of a larger record go to the store in batches of this many.
const ROWS_PER_BATCH: usize = 4;

impl State {
    /// Returns the log's metadata if it is recording.
    pub(crate) fn recording(&self, group_id: GroupId) -> Option<&Retention> {
        let retention = self.shard.retention.as_deref();
        retention.filter(|it| it.is_recording(group_id.generation))
    }

    fn tracks(&self, group_id: GroupId) -> impl Iterator<Item = Track> {
        let retention = self.shard.retention.iter();
        retention.flat_map(move |it| it.tracks(group_id.number, self.applied.changes))
    }

    /// Returns the size of the change log.
    pub(crate) fn change_bytes(&self, group_id: GroupId) -> u64 {
        self.tracks(group_id).map(|track| track.bytes()).sum()
    }

    /// Returns the rows of the change log; `None` until those of a merge are stored.
    pub(crate) fn change_rows(&self, group_id: GroupId) -> Option<Rows<'_>> {
        self.recent_changes.are_complete().then(|| Rows {
            store: self.store.clone(),
            prefix: self.prefix_map.notes,
            tracks: self.tracks(group_id).collect(),
            recent: Cow::Borrowed(&self.recent_changes),
        })
    }

    /// Converts a log time to a [change time](super::retention).
    pub(crate) fn change_ms(&self, log_ms: u64) -> u64 {
        log_ms + self.shard.retention.as_ref().map_or(0, |it| it.lead_ms)
    }

    /// Returns the change time minus Unix time.
    fn change_offset_ms(&self) -> i64 {
        self.shard
            .clock
            .offset_ms
            .saturating_add_unsigned(self.change_ms(0))
    }

    /// Returns a position that all future records of the shard's slots exceed. A split child sorts
    /// after its parent within a millisecond, and a merge moves to a later millisecond.
    fn frontier(&self) -> Position {
        Position::of_shard(self.change_ms(self.applied.time_ms), self.shard.first)
            .max(self.applied.changes.last)
    }

    /// Returns the branches of the history, if the shard records them.
    pub(crate) fn branches(&self) -> Option<&ShardBranches> {
        self.shard.retention.as_ref()?.branches.as_ref()
    }

    /// Returns whether a branch has no ID yet, so that the timeline at the frontier is unknown.
    pub(crate) fn awaits_branch_id(&self) -> bool {
        self.branches().is_some_and(|it| it.complete().is_none())
    }

    /// Starts a branch at the frontier. Returns whether the shard records branches.
    pub(crate) fn open_branch(&mut self) -> bool {
        let frontier = self.frontier();
        let branches = (self.shard.retention.as_mut()).and_then(|it| it.branches.as_mut());
        branches.map(|it| it.open(frontier)).is_some()
    }

    /// Describes the log to a reader; `None` unless it is recording.
    pub(crate) fn change_view(&self, group_id: GroupId) -> Option<ShardView> {
        let retention = self.recording(group_id)?;
        let keyspace_hash = match self.shard.first {
            0 => xxh3_64_with_seed(&group_id.cluster.0.to_be_bytes(), group_id.number >> 32) as u32,
            _ => 0,
        };
        let ends = self.tracks(group_id).map(|track| track.tail.last);
        Some(ShardView {
            slots: self.shard.bounds(),
            changed_ms: retention.resharded_ms,
            timeline_share: keyspace_hash.wrapping_add(recoveries(retention, group_id)),
            floor: retention.floor,
            last: ends.fold(retention.floor, Position::max),
            frontier: self.frontier(),
            clock_offset_ms: self.change_offset_ms(),
            last_id: self.applied.last_id,
        })
    }

    /// Stores the record of the entry that has just been applied. `items` are its encoded writes.
    pub(crate) fn record_changes(
        &mut self,
        group_id: GroupId,
        flushes: bool,
        items: &[u8],
        batch: &mut Batch,
        queue: &mut WriteQueue,
    ) {
        if self.recording(group_id).is_none() || items.is_empty() && !flushes {
            return;
        }
        let header = RecordHeader {
            flushes,
            slots: self.shard.bounds(),
            clock_offset_ms: self.change_offset_ms(),
            last_id: self.applied.last_id,
        };
        let mut position = self.frontier();
        position.seq += (1 + items.len() / MIN_CHANGE_BYTES) as u64;
        self.applied.changes.last = position;

        let (first, rest) = items.split_at(items.len().min(MAX_PART_BYTES));
        batch.ops.push(self.next_row(group_id, Some(header), first));
        // Rows past the stored end are never read, so they need not be atomic with the entry.
        for parts in rest.chunks(ROWS_PER_BATCH * MAX_PART_BYTES) {
            let rows = parts
                .chunks(MAX_PART_BYTES)
                .map(|part| self.next_row(group_id, None, part));
            match rest.len() > parts.len() {
                true => queue.write_ahead([rows.collect()]),
                false => batch.ops.extend(rows),
            }
        }
    }

    fn next_row(&mut self, group_id: GroupId, header: Option<RecordHeader>, part: &[u8]) -> Op {
        let tail = &mut self.applied.changes;
        let mut value = Vec::with_capacity(ROW_HEADER_BYTES + RecordHeader::BYTES + part.len());
        Row::put_header(&mut value, tail.last, tail.end);
        header.inspect(|header| header.encode(&mut value));
        value.extend_from_slice(part);
        let key = layout::change_row(self.prefix_map.notes, group_id.number, tail.end.row);
        tail.end.row += 1;
        tail.end.bytes += (CHANGE_ROW_KEY_BYTES + value.len()) as u64;
        let value = Bytes::from(value);
        self.recent_changes.push(self.applied.index, value.clone());
        Op::Put(key, value)
    }

    /// Returns a floor above every position that a reader may have from this shard.
    fn restart_floor(&mut self) -> Position {
        self.applied.changes.last = self.frontier();
        self.applied.changes.last.seq += 1;
        self.applied.changes.last
    }

    /// Ends the history in place of recording an entry. A consumer must not take the partial states
    /// of an incomplete mirror for those of the keyspace.
    pub(crate) fn skip_changes(&mut self) {
        let floor = self.restart_floor();
        if let Some(retention) = &mut self.shard.retention {
            retention.floor = retention.floor.max(floor);
        }
    }

    /// Applies a [`Retain`] entry.
    pub(crate) fn retain_changes(&mut self, group_id: GroupId, retain: Retain, batch: &mut Batch) {
        if retain.generation != group_id.generation {
            return;
        }
        let frontier = self.frontier();
        let floor = match self.recording(group_id) {
            Some(_) => retain.floor,
            None => self.restart_floor(),
        };
        let retention = self.shard.retention.get_or_insert_default();
        retention.demand = retain.demand;
        retention.generation = group_id.generation;
        retention.floor = retention.floor.max(floor);
        retention.lead_ms = retention.lead_ms.max(retain.lead_ms);
        if let Some(seed) = retain.branch_seed {
            let is_first = retention.branches.is_none();
            let branches = retention.branches.get_or_insert_default();
            if is_first {
                branches.open(frontier);
            }
            branches.assign_ids(seed);
        }
        retention.trim_branches();
        if retain.is_dropping {
            retention.dropped_ms = Some(self.applied.time_ms + retention.lead_ms);
        }
        for (group, mark) in retain.starts {
            let absorbed = retention.absorbed.iter_mut().find(|it| it.group == group);
            let own_start = (group == group_id.number).then_some(&mut retention.start);
            if let Some(start) = own_start
                .or(absorbed.map(|it| &mut it.start))
                .filter(|it| it.row < mark.row)
            {
                for row in std::mem::replace(start, mark).row..mark.row {
                    batch.delete(layout::change_row(self.prefix_map.notes, group, row));
                }
            }
        }
        retention.absorbed.retain(|track| track.bytes() > 0);
    }

    /// Deletes the log of a lost state.
    pub(crate) fn abandon_changes(&mut self, queue: &mut WriteQueue) {
        if self.shard.retention.take().is_some() {
            queue.abandon([PrefixRange {
                prefix: self.prefix_map.notes,
                first: CHANGES_SLOT,
                last: CHANGES_SLOT,
            }]);
        }
    }

    /// Describes the log of this sealed shard to its left neighbour.
    pub(crate) fn sealed_log(&self, group_id: GroupId) -> Option<SealedLog> {
        Some(SealedLog {
            floor: self.recording(group_id).map(|it| it.floor),
            time_ms: self.frontier().ms,
            recoveries: recoveries(self.shard.retention.as_ref()?, group_id),
            tracks: self.tracks(group_id).filter(|it| it.bytes() > 0).collect(),
        })
    }

    /// Takes over the log of an absorbed shard, whose `rows` are under prefix 0.
    pub(crate) fn absorb_changes(
        &mut self,
        log: Option<SealedLog>,
        right: Option<&Retention>,
        rows: Vec<(Bytes, Bytes)>,
        batch: &mut Batch,
    ) {
        if log.is_none() && self.shard.retention.is_none() {
            return;
        }
        let log = log.unwrap_or_default();
        let (retention, log_ms) = (
            self.shard.retention.get_or_insert_default(),
            self.applied.time_ms,
        );
        retention.resharded_ms = (log_ms + retention.lead_ms).max(log.time_ms + 1);
        retention.lead_ms = retention.resharded_ms - log_ms;
        let floor = log.floor.unwrap_or_else(|| self.restart_floor());
        let retention = self.shard.retention.get_or_insert_default();
        retention.floor = retention.floor.max(floor);
        retention.absorbed_recoveries += log.recoveries;
        retention.absorbed.extend(log.tracks);
        if let Some(right) = right.and_then(|it| it.branches.as_ref()) {
            retention.branches.get_or_insert_default().absorb(right);
        }
        // The pages of a base name the shard's own last branch, so that must not be trimmed first.
        self.open_branch();
        for (key, value) in rows {
            batch.put(replot(&key, self.prefix_map.notes), value);
        }
        self.recent_changes.unstored_merge = Some(self.applied.index);
    }
}

fn recoveries(retention: &Retention, group_id: GroupId) -> u32 {
    retention.absorbed_recoveries + group_id.generation.saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use rkv_ring::ClusterId;
    use rkv_storage::Faults;
    use rkv_storage::engines::memory::Memory;
    use rkv_storage::store::direct::Direct;

    use super::*;
    use crate::changes::retention::Mark;

    #[test]
    fn next_generation_ignores_the_trims_of_its_predecessor() {
        let store = std::sync::Arc::new(Direct::new(
            std::sync::Arc::new(Memory::new()),
            Faults::default(),
        ));
        let mut state = State::open(store, 1, crate::Machines::default()).unwrap();
        let group_id = GroupId {
            cluster: ClusterId(1),
            number: 7,
            generation: 2,
        };
        let mut retain = Retain {
            generation: 1,
            starts: vec![(7, Mark { row: 9, bytes: 900 })],
            ..Retain::default()
        };
        retain.demand.retention_s = 60;
        state.retain_changes(group_id, retain, &mut Batch::default());
        assert_eq!(
            (state.change_bytes(group_id), state.change_view(group_id)),
            (0, None)
        );
    }
}
