//! Queues one replica's writes to the store. One batch is in flight at a time, and writes that
//! arrive meanwhile form the next.
//!
//! A failed batch is retried before any later one, so the disk always holds a prefix of the writes,
//! even if the store rejects some for a while. All records are idempotent.
//!
//! All replicas of a node share the store's writer, so no single batch may occupy it for long. The
//! bulk of a large write goes ahead of its batch in parts, each synced separately. While the store
//! is congested, large batches wait here, which leaves its remaining capacity to small ones.
//!
//! A few applied writes wait briefly for the next log entry, and are written with it. Otherwise
//! each command of a single client would take two trips to the store's thread.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use rkv_raft::GroupId;
use rkv_storage::wal::MIN_SHARED_VALUE_BYTES;
use rkv_storage::{Batch, Error, Op};
use rkv_types::Write;
use rkv_types::store::key_layout::{put_replotted, slot_of};

use super::prefix_map::{PrefixMap, PrefixRange};
use super::prefixes::Prefixes;
use crate::log_names::log_shard;

/// Delay before a failed batch is retried.
const RETRY_MS: u64 = 200;
/// Maximum size of a batch that is submitted to a congested store.
const MAX_URGENT_BYTES: usize = 16 << 10;
/// Interval at which a larger batch checks whether the congestion has ended.
const CONGESTION_POLL_MS: u64 = 5;
/// Maximum time for which applied writes wait for a batch that needs a sync.
const MAX_DEFERRAL_MS: u64 = 5;
/// Maximum size of the writes that wait. Larger ones would delay that batch.
const MAX_DEFERRED_BYTES: usize = 2 << 10;

/// Returns whether these writes should be decoded from their log entry even if a copy is at hand.
/// The WAL does not write a large value again if it is a slice of the entry.
pub(crate) fn has_shareable_value(writes: &[Write]) -> bool {
    let mut values = writes.iter().filter_map(|(_, value)| value.as_ref());
    values.any(|value| value.len() >= MIN_SHARED_VALUE_BYTES)
}

/// An action to take when a batch has been written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum After {
    /// The Raft write with this number is complete.
    Write(u64),
    /// The store reflects the state up to this entry.
    Applied {
        /// The entry's index.
        index: u64,
        /// The location of the state.
        prefix_map: Arc<PrefixMap>,
    },
    /// A snapshot page is stored.
    Page {
        /// The prefix that receives the snapshot.
        prefix: u32,
        /// The page number.
        number: u64,
    },
    /// A checkpoint page is stored under this prefix.
    Saved(u32),
    /// This range of a prefix is no longer referenced.
    Abandoned(PrefixRange),
    /// The state whose metadata is under this prefix is durably marked as lost.
    MarkedLost(u32),
    /// The records that the loss with this ID has removed are stored again.
    Restored(u64),
    /// A group created by a split can be opened.
    ChildWritten(GroupId),
}

/// A batch under construction, with its follow-up actions.
#[derive(Debug, Clone, Default)]
struct QueuedBatch {
    /// Written before `ops`, one at a time.
    parts: Vec<Vec<Op>>,
    ops: Vec<Op>,
    after: Vec<After>,
    sync: bool,
    has_values: bool,
}

impl QueuedBatch {
    fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.ops.is_empty() && self.after.is_empty() && !self.sync
    }

    /// Returns whether the batch is small and only stores applied entries, which no client awaits.
    fn may_wait(&self) -> bool {
        let is_applied = |after: &After| matches!(after, After::Applied { .. });
        !self.sync
            && self.parts.is_empty()
            && !self.after.is_empty()
            && self.after.iter().all(is_applied)
            && self.ops.iter().map(Op::bytes).sum::<usize>() <= MAX_DEFERRED_BYTES
    }
}

/// A submitted batch.
#[derive(Debug)]
struct InFlight {
    /// The parts that have not been written yet.
    parts: VecDeque<Arc<Batch>>,
    /// Retained for retries.
    batch: Arc<Batch>,
    after: Vec<After>,
    sync: bool,
}

impl From<QueuedBatch> for InFlight {
    fn from(load: QueuedBatch) -> InFlight {
        let batch = Batch {
            ops: load.ops.into(),
            without_values: !load.has_values,
        };
        let part = |ops: Vec<Op>| Batch {
            ops: ops.into(),
            without_values: false,
        };
        InFlight {
            parts: load.parts.into_iter().map(part).map(Arc::new).collect(),
            batch: Arc::new(batch),
            after: load.after,
            sync: load.sync,
        }
    }
}

/// A completed batch.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) after: Vec<After>,
    /// Whether it is durable.
    pub(crate) is_synced: bool,
}

/// The write queue of one replica.
#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    next: QueuedBatch,
    in_flight: Option<InFlight>,
    /// When to submit the in-flight batch, if it has failed or had to wait.
    again_at: Option<u64>,
    /// When to submit `next` at the latest, if it waits for a log entry.
    deferred_until: Option<u64>,
}

impl WriteQueue {
    /// Queues operations. With `has_values`, they wait while the store has no space for values.
    pub(crate) fn write(&mut self, ops: impl IntoIterator<Item = Op>, has_values: bool) {
        self.next.ops.extend(ops);
        self.next.has_values |= has_values;
    }

    /// Like [`Self::write`], but moves the operations in bulk.
    pub(crate) fn write_all(&mut self, mut ops: Vec<Op>, has_values: bool) {
        match self.next.ops.is_empty() {
            true => self.next.ops = ops,
            false => self.next.ops.append(&mut ops),
        }
        self.next.has_values |= has_values;
    }

    /// Queues batches of values that precede all operations which have not been submitted yet. They
    /// are not atomic with each other or with those.
    pub(crate) fn write_ahead(&mut self, parts: impl IntoIterator<Item = Vec<Op>>) {
        self.next.parts.extend(parts);
    }

    /// Allocates a prefix for a new state. It is marked as unused until that state is complete.
    pub(crate) fn reserve_prefix(&mut self, prefixes: &mut Prefixes) -> u32 {
        let prefix = prefixes.allocate();
        self.write([Prefixes::unused(PrefixRange::full(prefix))], false);
        prefix
    }

    /// Marks ranges as unreferenced and schedules their deletion.
    pub(crate) fn abandon(&mut self, ranges: impl IntoIterator<Item = PrefixRange>) {
        for range in ranges {
            self.write([Prefixes::unused(range)], false);
            self.then(After::Abandoned(range));
        }
    }

    /// Schedules an action for when all queued operations have been written.
    pub(crate) fn then(&mut self, after: After) {
        self.next.after.push(after);
    }

    /// Returns whether an action is scheduled for the writes that have not been submitted yet.
    pub(crate) fn has(&self, after: &After) -> bool {
        self.next.after.contains(after)
    }

    /// Requires all queued operations to be durable before their follow-up actions run.
    pub(crate) fn sync(&mut self) {
        self.next.sync = true;
    }

    /// Drops pending writes to a row that another replica now owns. A submitted batch either
    /// completes before all later ones, or fails and is retried without the row.
    pub(crate) fn give_up(&mut self, row: &[u8]) {
        if let Some(in_flight) = &mut self.in_flight {
            let batch = Arc::make_mut(&mut in_flight.batch);
            batch.ops.retain(|op| op.key() != row);
        }
        self.next.ops.retain(|op| op.key() != row);
    }

    /// Returns whether no batch is in flight, so the store holds exactly the submitted writes.
    pub(crate) fn is_still(&self) -> bool {
        self.in_flight.is_none()
    }

    /// Returns whether all queued operations have been written.
    pub(crate) fn is_empty(&self) -> bool {
        self.in_flight.is_none() && self.next.is_empty()
    }

    /// Returns whether the next batch should wait for a log entry instead of being submitted now.
    pub(crate) fn defer(&mut self, now: u64, is_allowed: bool) -> bool {
        let until = self.deferred_until.unwrap_or(now + MAX_DEFERRAL_MS);
        let waits = is_allowed && self.in_flight.is_none() && now < until && self.next.may_wait();
        self.deferred_until = waits.then_some(until);
        waits
    }

    /// Returns the next batch to submit, and whether it must be synced. With `may_use_reserve`, a
    /// full store accepts the batch.
    pub(crate) fn submit(
        &mut self,
        now: u64,
        may_use_reserve: bool,
        is_congested: impl FnOnce() -> bool,
    ) -> Option<(Arc<Batch>, bool)> {
        if self.in_flight.is_some() {
            self.again_at.take_if(|at| *at <= now)?;
        } else if !self.next.is_empty() {
            self.in_flight = Some(std::mem::take(&mut self.next).into());
        }
        let in_flight = self.in_flight.as_mut()?;
        let (batch, sync) = match in_flight.parts.front_mut() {
            Some(part) => (part, true),
            None => (&mut in_flight.batch, in_flight.sync),
        };
        if batch.bytes() > MAX_URGENT_BYTES && is_congested() {
            self.again_at = Some(now + CONGESTION_POLL_MS);
            return None;
        }
        if may_use_reserve {
            Arc::make_mut(batch).without_values = true;
        }
        Some((batch.clone(), sync))
    }

    /// Returns whether the batch in flight will be reported as synced. Its parts are not reported.
    pub(crate) fn reports_sync(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|it| it.sync)
    }

    /// Returns when a failed or waiting batch is to be submitted.
    pub(crate) fn due(&self) -> Option<u64> {
        self.again_at.or(self.deferred_until)
    }

    /// Handles the result of the in-flight batch. `None` if it failed or was only a part.
    pub(crate) fn batch_written(
        &mut self,
        now: u64,
        result: &Result<(), Error>,
    ) -> Option<Written> {
        if result.is_err() {
            self.again_at = Some(now + RETRY_MS);
            return None;
        }
        if self.in_flight.as_mut()?.parts.pop_front().is_some() {
            self.again_at = Some(now);
            return None;
        }
        let InFlight { after, sync, .. } = self.in_flight.take()?;
        let is_synced = sync;
        Some(Written { after, is_synced })
    }
}

/// Returns the store operations for an entry's writes. Removes any writes to other groups' slots.
pub(crate) fn store_ops<'a>(
    group: GroupId,
    prefix_map: &PrefixMap,
    writes: &'a mut Vec<Write>,
) -> impl Iterator<Item = Op> + use<'a> {
    let bytes = writes.iter().map(|(key, _)| key.len()).sum();
    let mut keys = Vec::with_capacity(bytes);
    writes.retain(|(key, _)| {
        let Some(prefix) = prefix_map.prefix_at(slot_of(key).0) else {
            log_shard!(
                error, target: "rkv_groups::replica::apply",
                group,
                "ignored a write to another group's slots"
            );
            return false;
        };
        put_replotted(&mut keys, key, prefix);
        true
    });
    let mut keys = Bytes::from(keys);
    writes.iter().map(move |(key, value)| {
        let key = keys.split_to(key.len());
        match value {
            Some(value) => Op::Put(key, value.clone()),
            None => Op::Delete(key),
        }
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn released_row_is_dropped_from_a_retried_batch() {
        let mut write_queue = WriteQueue::default();
        write_queue.write([put(1), put(2)], true);
        write_queue.submit(0, false, || false).unwrap();
        write_queue.write([put(1)], true);
        write_queue.give_up(&[1]);
        assert_eq!(write_queue.batch_written(0, &Err(Error::Full)), None);
        assert_eq!(
            write_queue.submit(RETRY_MS, false, || false).unwrap().0.ops[..],
            [put(2)]
        );
    }

    fn put(number: u8) -> Op {
        let bytes = Bytes::copy_from_slice(&[number]);
        Op::Put(bytes.clone(), bytes)
    }

    #[test]
    fn parts_go_first_and_the_batch_completes_after_them() {
        let mut queue = WriteQueue::default();
        queue.write([put(3)], true);
        queue.then(After::Write(1));
        queue.write_ahead([vec![put(1)], vec![put(2)]]);
        for (number, result) in [(1, Ok(())), (2, Err(Error::Busy)), (2, Ok(()))] {
            let now = queue.due().unwrap_or(0);
            let (batch, sync) = queue.submit(now, false, || false).unwrap();
            assert_eq!((&batch.ops[..], sync), (&[put(number)][..], true));
            assert!(!queue.reports_sync());
            queue.write_ahead([vec![put(4)]]);
            assert_eq!(queue.batch_written(now, &result), None);
            assert!(!queue.is_still());
        }
        let (batch, sync) = queue.submit(RETRY_MS, false, || false).unwrap();
        assert_eq!((&batch.ops[..], sync), (&[put(3)][..], false));
        assert_eq!(
            queue.batch_written(0, &Ok(())).unwrap().after,
            [After::Write(1)]
        );
    }

    #[test]
    fn only_a_large_batch_waits_for_a_congested_store() {
        let mut queue = WriteQueue::default();
        queue.write([put(1)], true);
        assert!(queue.submit(0, false, || true).is_some());
        queue.batch_written(0, &Ok(()));
        let value = Bytes::from(vec![0; MAX_URGENT_BYTES + 1]);
        queue.write([Op::Put(Bytes::new(), value)], true);
        assert_eq!(queue.submit(0, false, || true), None);
        assert_eq!(queue.due(), Some(CONGESTION_POLL_MS));
        assert!(queue.submit(CONGESTION_POLL_MS, false, || false).is_some());
    }

    #[test]
    fn applied_writes_wait_briefly_for_the_next_log_entry() {
        let mut queue = WriteQueue::default();
        let apply = |queue: &mut WriteQueue, index| {
            queue.write([put(1)], true);
            let prefix_map = Arc::new(PrefixMap::new(0..1, 1));
            queue.then(After::Applied { index, prefix_map });
        };
        apply(&mut queue, 1);
        assert!(queue.defer(0, true));
        queue.write([put(2)], true);
        queue.sync();
        assert!(!queue.defer(1, true));
        let (batch, sync) = queue.submit(1, false, || false).unwrap();
        assert_eq!((&batch.ops[..], sync), (&[put(1), put(2)][..], true));
        queue.batch_written(2, &Ok(()));

        apply(&mut queue, 2);
        assert!(queue.defer(10, true));
        apply(&mut queue, 3);
        assert!(queue.defer(11, true));
        assert_eq!(queue.due(), Some(10 + MAX_DEFERRAL_MS));
        assert!(!queue.defer(10 + MAX_DEFERRAL_MS, true));
        assert_eq!(queue.due(), None);
    }

    #[test]
    fn failed_batch_is_retried_before_later_ones() {
        let mut write_queue = WriteQueue::default();
        write_queue.write([put(1)], true);
        write_queue.then(After::Write(1));
        write_queue.sync();
        let first = write_queue.submit(0, false, || false).unwrap();
        write_queue.write([put(2)], true);
        assert_eq!(write_queue.submit(0, false, || false), None);
        assert_eq!(write_queue.batch_written(0, &Err(Error::Full)), None);
        assert_eq!(write_queue.submit(RETRY_MS - 1, false, || false), None);
        assert_eq!(write_queue.submit(RETRY_MS, false, || false), Some(first));
        assert_eq!(write_queue.submit(2 * RETRY_MS, false, || false), None);
        let landed = write_queue.batch_written(RETRY_MS, &Ok(())).unwrap();
        assert_eq!(
            (landed.after, landed.is_synced),
            (vec![After::Write(1)], true)
        );
        assert_eq!(
            write_queue.submit(RETRY_MS, false, || false).unwrap().0.ops[..],
            [put(2)]
        );
    }
}
