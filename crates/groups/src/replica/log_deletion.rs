//! Deletes the log of a replica that has left its group, one page at a time.
//!
//! **Invariants:**
//!
//! - No entry is deleted before the replica's record is. A crash then leaves a log without a record,
//!   which the next start deletes.
//! - The replica stays until the end, so that no new replica of the group writes to the same keys.

use bytes::Bytes;
use rkv_raft::GroupId;
use rkv_storage::key_encoding::after;
use rkv_storage::{Error, Op};

use super::TaskOutput;
use super::context::ReplicaContext;
use crate::store::layout;
use crate::store::write_queue::WriteQueue;
use crate::task::TaskLength;

/// Limits on one page.
const PAGE_ENTRIES: usize = 1_024;
const PAGE_BYTES: usize = 4 << 20;

/// The keys of a page of the log.
pub(super) type LogPage = Result<Vec<Bytes>, Error>;

/// The progress of the deletion.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum LogDeletion {
    #[default]
    NotStarted,
    /// A task reads the next page.
    Reading,
    /// The deletes up to this key are queued.
    Deleting(Bytes),
    Complete,
    /// A page is unreadable, so the store must drop the rest as a range.
    Failed,
}

impl LogDeletion {
    /// Starts to read the next page, once all earlier writes of the replica are complete.
    pub(super) fn step(
        &mut self,
        group_id: GroupId,
        queue: &WriteQueue,
        env: &mut ReplicaContext<'_>,
    ) {
        let (start, end) = layout::entries(group_id);
        let from = match self {
            _ if !queue.is_empty() => return,
            LogDeletion::NotStarted => start,
            LogDeletion::Deleting(last) => after(last),
            LogDeletion::Reading | LogDeletion::Complete | LogDeletion::Failed => return,
        };
        *self = LogDeletion::Reading;
        let store = env.guard.unguarded();
        env.spawn(TaskLength::Long, move |_| {
            let page = store.page(&from, &end, PAGE_ENTRIES, PAGE_BYTES);
            // A key can share its buffer with the values.
            let copy = |(key, _): (Bytes, Bytes)| Bytes::copy_from_slice(&key);
            TaskOutput::LogPage(page.map(|page| page.into_iter().map(copy).collect()))
        });
    }

    /// Queues the deletes of the page that the task has read.
    pub(super) fn page_read(&mut self, page: LogPage, queue: &mut WriteQueue) {
        let Ok(keys) = page else {
            return *self = LogDeletion::Failed;
        };
        *self = (keys.last().cloned()).map_or(LogDeletion::Complete, LogDeletion::Deleting);
        queue.write(keys.into_iter().map(Op::Delete), false);
    }
}

#[cfg(test)]
mod tests {
    use rkv_storage::Batch;

    use super::*;
    use crate::replica::fixtures::{GROUP, TestNode};
    use crate::store::layout::Row;

    #[test]
    fn log_is_deleted_in_pages_after_the_earlier_writes() {
        let (mut node, mut queue) = (TestNode::new(), WriteQueue::default());
        let (mut deletion, mut batch) = (LogDeletion::default(), Batch::default());
        for index in 0..2 * PAGE_ENTRIES as u64 {
            batch.put(layout::entry(GROUP, index), Bytes::new());
        }
        batch.put(layout::chunk(GROUP, 0), Bytes::new());
        node.store.apply(&batch).unwrap();
        queue.write(
            [Op::Put(layout::row(GROUP, Row::Stone), Bytes::new())],
            false,
        );

        let (from, to) = layout::rows(GROUP);
        let mut records = Vec::new();
        while deletion != LogDeletion::Complete {
            deletion.step(GROUP, &queue, &mut node.env());
            assert!(node.effects().is_empty(), "a write is pending");
            node.write(&mut queue);
            records.push(
                node.store
                    .page(&from, &to, usize::MAX, usize::MAX)
                    .unwrap()
                    .len(),
            );
            deletion.step(GROUP, &queue, &mut node.env());
            let TaskOutput::LogPage(page) = node.run_task() else {
                panic!("no page was read");
            };
            deletion.page_read(page, &mut queue);
        }
        assert_eq!(records, [2 * PAGE_ENTRIES + 2, PAGE_ENTRIES + 2, 2, 1]);
    }
}
