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

use crate::replica::{Replica, ReplicaContext};
use crate::store::prefix_map::{PrefixMap, PrefixRange};
use crate::store::prefixes::Prefixes;
use crate::store::write_queue::After;
use crate::task::{ShouldYield, TaskLength};

/// A checkpoint in progress.
pub(crate) struct Checkpoint {
    prefix: u32,
    index: u64,
    rows: VecDeque<Op>,
}

impl Replica {
    /// Starts a checkpoint by serializing the state in a task.
    pub(crate) fn start_checkpoint(&mut self, env: &mut ReplicaContext<'_>) {
        let running = self.state.running.as_mut().filter(|_| !self.has_ended);
        let Some(one) = running.and_then(|it| it.one.as_mut()) else {
            return;
        };
        one.logged_bytes = 0;
        let state = one.state.clone();
        let serialize = move |_: ShouldYield<'_>| state.serialize();
        self.spawn_exclusive(TaskLength::Long, env, serialize, Replica::write_checkpoint);
    }

    /// Starts writing the serialized state.
    fn write_checkpoint(&mut self, written: Result<Bytes, String>, env: &mut ReplicaContext<'_>) {
        let running = self.state.running.as_mut().filter(|_| !self.has_ended);
        let Some(one) = running.and_then(|it| it.one.as_mut()) else {
            return;
        };
        let index = self.state.applied.index;
        let written = match written {
            Ok(written) => written,
            Err(why) => {
                // The log is kept and will be replayed after a restart.
                tracing::error!(
                    group = self.of.number, %why,
                    "failed to serialize a state machine for a checkpoint; keeping its log"
                );
                return;
            }
        };
        one.saved_bytes = written.len();
        let prefix = env.prefixes.allocate();
        self.write_queue
            .write([Prefixes::unused(PrefixRange::whole(prefix))], false);
        let mut notes = Batch::default();
        self.state.write_notes(prefix, &mut notes);
        let running = self
            .state
            .running
            .as_ref()
            .expect("the state machine is running");
        let rows = running.rows(prefix, &written).into_iter().chain(notes.ops);
        let rows = rows.collect();
        self.checkpoint = Some(Checkpoint {
            prefix,
            index,
            rows,
        });
        self.save_next();
    }

    /// Writes the next page. The last one switches to the new prefix.
    fn save_next(&mut self) {
        let Some(checkpoint) = &mut self.checkpoint else {
            return;
        };
        let (mut page, mut bytes) = (Vec::new(), 0);
        while bytes < self.min_checkpoint_bytes
            && let Some(row) = checkpoint.rows.pop_front()
        {
            bytes += match &row {
                Op::Put(key, value) => key.len() + value.len(),
                Op::Delete(key) => key.len(),
            };
            page.push(row);
        }
        let (prefix, index, is_last) = (
            checkpoint.prefix,
            checkpoint.index,
            checkpoint.rows.is_empty(),
        );
        self.write_queue.write(page, true);
        if !is_last {
            return self.write_queue.then(After::Saved(prefix));
        }
        self.checkpoint = None;
        self.write_queue.write(
            [
                self.record(prefix),
                Prefixes::used(PrefixRange::whole(prefix)),
            ],
            false,
        );
        let prefix_map = Arc::new(PrefixMap::new(self.state.shard.slots(), prefix));
        let old = std::mem::replace(&mut self.state.prefix_map, prefix_map.clone());
        self.abandon(old.all());
        self.write_queue.then(After::Applied { index, prefix_map });
        self.write_queue.sync();
    }

    /// Continues the checkpoint after a page has been written.
    pub(crate) fn page_is_saved(&mut self, prefix: u32) {
        if self
            .checkpoint
            .as_ref()
            .is_some_and(|checkpoint| checkpoint.prefix == prefix)
        {
            self.save_next();
        }
    }

    /// Abandons a checkpoint in progress.
    pub(crate) fn discard_checkpoint(&mut self) {
        if let Some(checkpoint) = self.checkpoint.take() {
            self.abandon([PrefixRange::whole(checkpoint.prefix)]);
        }
    }
}
