//! Checkpoints an in-memory state machine whenever the log since the last checkpoint is larger than
//! the state.
//!
//! The state is written page by page under a new prefix, like a received snapshot. The last batch
//! switches the replica to that prefix and releases the old one. After a crash between any two
//! batches, the store therefore has either the complete old state or the complete new one. The log
//! has all later entries, because it is compacted only up to a synced state.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use rkv_storage::{Batch, Op};

use crate::log_names::log_shard;
use crate::replica::ExclusiveOutput;
use crate::replica::apply_queue::ApplyQueue;
use crate::replica::context::ReplicaContext;
use crate::replica::raft_node::RaftNode;
use crate::state::State;
use crate::store::prefix_map::{PrefixMap, PrefixRange};
use crate::store::prefixes::Prefixes;
use crate::store::write_queue::{After, WriteQueue};
use crate::task::TaskLength;

/// The minimum log growth between checkpoints is the retained log size divided by this.
const LOG_DIVISOR: usize = 16;
/// Estimated size of a log entry, excluding its command.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Decides when a single state is saved, and writes it.
pub(crate) struct Checkpointer {
    /// Minimum log growth between checkpoints, and the size of a page.
    min_bytes: usize,
    current: Option<Checkpoint>,
}

/// A checkpoint in progress.
struct Checkpoint {
    prefix: u32,
    index: u64,
    rows: VecDeque<Op>,
}

impl Checkpointer {
    /// `keep_bytes` is the size of the log that Raft retains.
    pub(crate) fn new(keep_bytes: usize) -> Checkpointer {
        Checkpointer {
            min_bytes: keep_bytes / LOG_DIVISOR,
            current: None,
        }
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.current.is_some()
    }

    /// Records an applied entry with a command of `bytes`. Returns whether a checkpoint is due.
    pub(crate) fn record_entry(&self, bytes: usize, state: &mut State) -> bool {
        let Some(one) = state.running.as_mut().and_then(|it| it.one.as_mut()) else {
            return false;
        };
        one.logged_bytes += bytes + ENTRY_OVERHEAD_BYTES;
        one.logged_bytes > one.saved_bytes.max(self.min_bytes) && !self.is_writing()
    }

    /// Starts a checkpoint by serializing the state in a task.
    pub(in crate::replica) fn start(
        state: &mut State,
        apply_queue: &mut ApplyQueue,
        env: &mut ReplicaContext<'_>,
    ) {
        if let Some(one) = state.running.as_mut().and_then(|it| it.one.as_mut()) {
            one.logged_bytes = 0;
            let single = one.state.clone();
            apply_queue.spawn(TaskLength::Long, env, move |_| {
                ExclusiveOutput::Checkpoint(single.serialize())
            });
        }
    }

    /// Starts writing the serialized state.
    pub(crate) fn write(
        &mut self,
        serialized: Result<Bytes, String>,
        state: &mut State,
        raft: &RaftNode,
        queue: &mut WriteQueue,
        prefixes: &mut Prefixes,
    ) {
        let running = state.running.as_mut().filter(|_| !raft.has_ended());
        let Some(one) = running.and_then(|it| it.one.as_mut()) else {
            return;
        };
        let serialized = match serialized {
            Ok(serialized) => serialized,
            // The log is kept and will be replayed after a restart.
            Err(reason) => {
                return log_shard!(
                    error, target: "rkv_groups::replica::checkpoint",
                    raft.group_id(), why = %reason,
                    "failed to serialize a state machine for a checkpoint; keeping its log"
                );
            }
        };
        one.saved_bytes = serialized.len();
        let prefix = queue.reserve_prefix(prefixes);
        let mut metadata = Batch::default();
        state.write_metadata(prefix, &mut metadata);
        let rows = state
            .running
            .iter()
            .flat_map(|it| it.rows(prefix, &serialized));
        self.current = Some(Checkpoint {
            prefix,
            index: state.applied.index,
            rows: rows.chain(metadata.ops).collect(),
        });
        self.write_page(prefix, state, raft, queue);
    }

    /// Writes the next page of the checkpoint under `prefix`. The last one switches to that prefix.
    pub(crate) fn write_page(
        &mut self,
        prefix: u32,
        state: &mut State,
        raft: &RaftNode,
        queue: &mut WriteQueue,
    ) {
        let Some(checkpoint) = self.current.as_mut().filter(|it| it.prefix == prefix) else {
            return;
        };
        let (mut page, mut bytes) = (Vec::new(), 0);
        while bytes < self.min_bytes
            && let Some(row) = checkpoint.rows.pop_front()
        {
            bytes += match &row {
                Op::Put(key, value) => key.len() + value.len(),
                Op::Delete(key) => key.len(),
            };
            page.push(row);
        }
        queue.write(page, true);
        if !checkpoint.rows.is_empty() {
            return queue.then(After::Saved(prefix));
        }
        let index = checkpoint.index;
        self.current = None;
        queue.write(
            [
                raft.record(prefix),
                Prefixes::used(PrefixRange::full(prefix)),
            ],
            false,
        );
        let prefix_map = Arc::new(PrefixMap::new(state.shard.slots(), prefix));
        let old = std::mem::replace(&mut state.prefix_map, prefix_map.clone());
        queue.abandon(old.all());
        queue.then(After::Applied { index, prefix_map });
        queue.sync();
    }

    /// Abandons a checkpoint in progress.
    pub(crate) fn discard(&mut self, queue: &mut WriteQueue) {
        if let Some(checkpoint) = self.current.take() {
            queue.abandon([PrefixRange::full(checkpoint.prefix)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::Serving;

    #[test]
    fn only_the_last_page_switches_to_the_new_prefix() {
        let Serving {
            node,
            raft,
            mut state,
            ..
        } = Serving::new();
        let (mut queue, old) = (WriteQueue::default(), state.prefix_map.notes);
        let prefix = node.storage.lock().prefixes.allocate();
        let rows = ["a", "b"].map(|key| Op::Put(key.into(), "value".into()));
        let mut checkpointer = Checkpointer::new(LOG_DIVISOR);
        checkpointer.current = Some(Checkpoint {
            prefix,
            index: 9,
            rows: rows.into(),
        });
        checkpointer.write_page(prefix, &mut state, &raft, &mut queue);
        assert_eq!(node.write(&mut queue), [After::Saved(prefix)]);
        assert_eq!(state.prefix_map.notes, old);

        checkpointer.write_page(prefix, &mut state, &raft, &mut queue);
        assert!(matches!(
            node.write(&mut queue)[..],
            [After::Abandoned(_), After::Applied { index: 9, .. }]
        ));
        assert!(state.prefix_map.notes == prefix && !checkpointer.is_writing());
    }
}
