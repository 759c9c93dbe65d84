//! Turns the records of a Raft log into writes to the store.
//!
//! In data format 2, an entry of many megabytes is [stored in chunks](crate::store::entry_chunks).

use std::ops::Range;

use bytes::Bytes;
use rkv_raft::{Fault, GroupId, PersistentState, Record, ReplicaTombstone};
use rkv_storage::Op;
use rkv_types::{Format, Limits};
use serde::Serialize;

use super::context::ReplicaContext;
use crate::store::entry_chunks::EntryChunks;
use crate::store::layout::{self, Row};
use crate::store::to_msgpack;
use crate::store::write_queue::WriteQueue;

/// Returns whether an entry is large enough to be stored in chunks and prepared in a task.
pub(super) fn is_large(entry: &[u8], limits: &Limits) -> bool {
    entry.len() > 2 * limits.chunk_bytes
}

/// The stored log of one replica.
pub(super) struct LogWriter {
    group_id: GroupId,
    chunks: EntryChunks,
}

impl LogWriter {
    pub(super) fn new(group_id: GroupId, chunks: EntryChunks) -> LogWriter {
        LogWriter { group_id, chunks }
    }

    /// Returns whether the entry at `index` is stored in chunks.
    pub(super) fn is_chunked(&self, index: u64) -> bool {
        self.chunks.has(index)
    }

    /// Returns the records of `saved` of which `is_lost` selects any key.
    pub(super) fn lost_records(
        &self,
        saved: PersistentState,
        is_lost: impl Fn(&[u8]) -> bool,
    ) -> Vec<Record> {
        let (group_id, base_index) = (self.group_id, saved.base.at.index);
        let mut records = Vec::new();
        if is_lost(&layout::row(group_id, Row::Vote)) {
            records.push(Record::Vote(saved.vote));
        }
        if base_index > 0 && is_lost(&layout::row(group_id, Row::Base)) {
            records.push(Record::Base(saved.base));
        }
        for (index, bytes) in (base_index + 1..).zip(saved.entries) {
            let mut chunks = self
                .chunks
                .numbers(index)
                .map(|it| layout::chunk(group_id, it));
            if is_lost(&layout::entry(group_id, index)) || chunks.any(|key| is_lost(&key)) {
                records.push(Record::Entry { index, bytes });
            }
        }
        records
    }

    /// Queues a record. [`Record::Install`] concerns the state and is ignored.
    pub(super) fn write(
        &mut self,
        record: Record,
        format: Format,
        queue: &mut WriteQueue,
        env: &mut ReplicaContext<'_>,
    ) {
        let group_id = self.group_id;
        match record {
            Record::Vote(vote) => queue.write([put(group_id, Row::Vote, &vote)], false),
            Record::Base(base) => queue.write([put(group_id, Row::Base, &base)], false),
            Record::Entry { index, bytes } => {
                env.storage.lock().disk_load.add_entry(env.now, bytes.len());
                let is_chunked = is_large(&bytes, &env.settings.limits) && format >= Format::V2;
                let chunk_bytes = is_chunked.then_some(env.settings.limits.chunk_bytes);
                self.write_entry(index, bytes, chunk_bytes, queue);
            }
            Record::Drop { first, last } => {
                let keys = (first..=last).map(|index| layout::entry(group_id, index));
                let chunks = self.chunks.remove(group_id, first..=last);
                queue.write(keys.map(Op::Delete).chain(chunks), false);
            }
            Record::Install { .. } => {}
        }
    }

    /// Queues a log entry, which replaces any other at its index.
    fn write_entry(
        &mut self,
        index: u64,
        mut entry: Bytes,
        chunk_bytes: Option<usize>,
        queue: &mut WriteQueue,
    ) {
        let group_id = self.group_id;
        queue.write(self.chunks.remove(group_id, index..=index), false);
        if let Some(chunk_bytes) = chunk_bytes {
            let chunks;
            (chunks, entry) = self.chunks.split((group_id, index), &entry, chunk_bytes);
            queue.write_ahead(chunks.into_iter().map(|put| vec![put]));
        }
        queue.write([Op::Put(layout::entry(group_id, index), entry)], true);
    }

    /// Replaces the previous generation's records with `saved` and this replica's `record`, in one
    /// batch.
    pub(super) fn take_over(
        &mut self,
        saved: &PersistentState,
        record: Op,
        mut old: Predecessor<'_>,
        queue: &mut WriteQueue,
    ) {
        let first = saved.base.at.index + 1;
        for (index, entry) in (first..).zip(&saved.entries) {
            let chunk_bytes = old.chunks.has(index).then(|| Limits::default().chunk_bytes);
            self.write_entry(index, entry.clone(), chunk_bytes, queue);
        }
        let rows = [
            record,
            put(self.group_id, Row::Vote, &saved.vote),
            put(self.group_id, Row::Base, &saved.base),
            put(old.group_id, Row::Stone, old.tombstone),
        ];
        queue.write(rows, true);
        queue.write(delete_replica(old.group_id), false);
        let entries = old.entries.map(|index| layout::entry(old.group_id, index));
        queue.write(entries.map(Op::Delete), false);
        queue.write(old.chunks.remove(old.group_id, ..), false);
        queue.sync();
    }

    /// Replaces the records of the replica with this number by a tombstone. Its entries remain.
    pub(super) fn remove(
        &self,
        number: Option<u64>,
        queue: &mut WriteQueue,
        env: &mut ReplicaContext<'_>,
    ) {
        let tombstones = &mut env.storage.lock().tombstones;
        let tombstone = tombstones.entry(self.group_id).or_default();
        tombstone.left.extend(number);
        match env.fault.active() {
            Fault::NoStones => drop(tombstones.remove(&self.group_id)),
            _ => queue.write([put(self.group_id, Row::Stone, tombstone)], false),
        }
        queue.write(delete_replica(self.group_id), false);
    }
}

/// The stored log of a group's previous generation.
pub(crate) struct Predecessor<'a> {
    pub(crate) group_id: GroupId,
    pub(crate) tombstone: &'a ReplicaTombstone,
    pub(crate) entries: Range<u64>,
    pub(crate) chunks: EntryChunks,
}

fn put(group_id: GroupId, row: Row, value: &impl Serialize) -> Op {
    Op::Put(layout::row(group_id, row), to_msgpack(value))
}

fn delete_replica(group_id: GroupId) -> [Op; 3] {
    [Row::Replica, Row::Vote, Row::Base].map(|row| Op::Delete(layout::row(group_id, row)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{GROUP, TestNode};

    #[test]
    fn large_entry_is_chunked_only_in_format_2_and_replaced_whole() {
        let (mut node, mut queue) = (TestNode::new(), WriteQueue::default());
        node.settings.limits.chunk_bytes = 100;
        let mut log = LogWriter::new(GROUP, EntryChunks::default());
        let (from, to) = layout::entries(GROUP);
        for (format, bytes, is_chunked) in [
            (Format::V1, 500, false),
            (Format::V2, 500, true),
            (Format::V2, 200, false),
        ] {
            let bytes = vec![1; bytes].into();
            log.write(
                Record::Entry { index: 1, bytes },
                format,
                &mut queue,
                &mut node.env(),
            );
            node.write(&mut queue);
            let records = node.store.page(&from, &to, 100, usize::MAX).unwrap();
            assert_eq!(
                (log.is_chunked(1), records.len() > 1),
                (is_chunked, is_chunked)
            );
        }
    }
}
