//! Writes a replica's log and metadata again after the store has lost some of them.
//!
//! A running replica has all of these in memory, so it needs no peer and keeps serving.
//!
//! **Invariant:** a restore is complete only after a sync, even if it has written nothing. A lost
//! record that is obsolete in memory is needed on disk until its replacement is durable.

use std::collections::BTreeMap;

use rkv_storage::key_encoding::after;
use rkv_storage::{Batch, Loss};

use super::Replica;
use super::context::ReplicaContext;
use crate::shard::Shard;
use crate::store::layout::{self, METADATA_SLOT, Note};
use crate::store::write_queue::After;

/// The progress of a restore, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Restore {
    /// The replica's memory does not match what the store had.
    Impossible,
    /// It has not started.
    Waiting,
    /// A new checkpoint is to replace the one under this prefix.
    Checkpointing(u32),
    Syncing,
    Complete,
}

/// The restores of one replica, by the ID of their loss.
#[derive(Default)]
pub(super) struct Restores(BTreeMap<u64, Restore>);

impl Restores {
    /// Handles [`After::Restored`].
    pub(super) fn finish(&mut self, loss_id: u64) {
        self.0.insert(loss_id, Restore::Complete);
    }
}

impl Replica {
    /// Advances the restore of the records that `loss` may have removed.
    pub(crate) fn restore(&mut self, loss: &Loss, env: &mut ReplicaContext<'_>) -> Restore {
        let next = match self.restores.0.get(&loss.id).copied() {
            // Its tombstone is restored once it is gone.
            _ if self.raft.has_left() => Restore::Waiting,
            None | Some(Restore::Waiting) => self.start_restore(loss, env),
            Some(Restore::Checkpointing(prefix)) if prefix != self.state.prefix_map.notes => {
                self.sync_restore(loss)
            }
            Some(Restore::Checkpointing(_)) if self.has_lost_state() || self.raft.has_ended() => {
                Restore::Impossible
            }
            Some(unchanged) => unchanged,
        };
        self.restores.0.insert(loss.id, next);
        next
    }

    /// Queues writes that restore, from memory, this replica's records in the key range of `loss`:
    /// the Raft vote, log base and entries, the replica's identity, and its state's metadata.
    ///
    /// Returns:
    ///
    /// - `Waiting` if the replica has left its group. Its tombstone is restored instead, once the
    ///   replica is gone.
    /// - `Impossible` if the replica has stopped and has lost Raft records or metadata. It no
    ///   longer executes Raft's effects, so its memory may differ from what the store had.
    /// - `Checkpointing` if the state is kept in memory and its checkpoint is affected. The restore
    ///   continues once a new checkpoint has replaced that one.
    /// - `Syncing` otherwise. The restore is complete once the queued writes are durable.
    ///
    /// **Invariant:** a restored record has the value that the store would have after all queued
    /// writes, so it cannot contradict the records that were not lost.
    fn start_restore(&mut self, loss: &Loss, env: &mut ReplicaContext<'_>) -> Restore {
        // Queue the writes of all pending effects first, so that memory is not ahead of the queue.
        // This can also apply the replica's removal from its group.
        self.settle(env);
        if self.raft.has_left() {
            return Restore::Waiting;
        }
        let is_lost = |key: &[u8]| loss.overlaps(key, &after(key));
        let prefix = self.state.prefix_map.notes;
        let [(start, end), _] = layout::slot_ranges(METADATA_SLOT, prefix);
        let has_lost_metadata = loss.overlaps(&start, &end) && self.raft.has_data();
        let records = self.log.lost_records(self.raft.persistent_state(), is_lost);
        if self.raft.stopped().is_some() && (has_lost_metadata || !records.is_empty()) {
            return Restore::Impossible;
        }
        for record in records {
            self.log.write(
                record,
                self.state.shard.format(),
                &mut self.write_queue,
                env,
            );
        }
        let mut batch = Batch::default();
        batch.ops.push(self.raft.record(prefix));
        // The stored metadata of an in-memory state belongs to its last checkpoint. The current
        // metadata would not match that, so such a state gets a new checkpoint below.
        if has_lost_metadata && !self.state.is_in_memory() {
            self.state.write_all_metadata(&mut batch);
            if self.state.shard == Shard::default() {
                // The other replicas store no record for a default shard, so this one must not
                // either.
                let shard = layout::meta(prefix, Note::Shard, &[]);
                batch.ops.retain(|op| op.key()[..] != shard[..]);
            }
        }
        batch.ops.retain(|op| is_lost(op.key()));
        self.write_queue.write(batch.ops, false);
        // A checkpoint in progress may have lost pages too, so it starts again. The restore waits
        // for the new one only if the last complete checkpoint is affected.
        if self.state.is_in_memory() && (has_lost_metadata || self.checkpointer.is_writing()) {
            self.checkpointer.discard(&mut self.write_queue);
            self.apply_queue.request_checkpoint();
            if has_lost_metadata {
                return Restore::Checkpointing(prefix);
            }
        }
        self.sync_restore(loss)
    }

    fn sync_restore(&mut self, loss: &Loss) -> Restore {
        self.write_queue.then(After::Restored(loss.id));
        self.write_queue.sync();
        Restore::Syncing
    }
}
