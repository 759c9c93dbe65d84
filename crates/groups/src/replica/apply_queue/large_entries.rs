//! Decodes and indexes a log entry of many megabytes in a task, before it is applied.
//!
//! In data format 2 it is [logged in chunks](crate::store::entry_chunks), and its writes are stored
//! in several batches too. A crash can therefore leave it partly applied. It is committed and in
//! the local log, so it is applied again; until then the replica serves no stale read and sends no
//! snapshot.

use bytes::Bytes;
use rkv_raft::{Content, Effect, Entry, GroupId, Proposal};
use rkv_storage::Op;

use super::ApplyQueue;
use crate::evaluate::outcome::Outcome;
use crate::replica::ExclusiveOutput;
use crate::replica::context::ReplicaContext;
use crate::replica::log_writer::{LogWriter, is_large};
use crate::request::client_writes;
use crate::state::State;
use crate::store::overlay::IndexedWrites;
use crate::store::write_queue::store_ops;
use crate::task::TaskLength;

/// The number of bytes that take as long to store as one operation.
const BYTES_PER_OP: usize = 256;

/// The large entry at the front of the apply queue, after its task.
pub(crate) enum Prepared {
    /// The outcome without its writes, and those for the overlay and, in batches, for the store.
    Writes(Box<Outcome>, IndexedWrites, Vec<Vec<Op>>),
    /// The entry is applied like a small one: it is corrupt, or flushes the state and thereby
    /// changes the keys of its operations.
    Nothing,
}

/// Returns the encoded outcome of an entry if it is large.
fn large_outcome(entry: &Entry, env: &ReplicaContext<'_>) -> Option<Bytes> {
    let Content::Proposal(Proposal::Command { body, .. }) = &entry.content else {
        return None;
    };
    let body = is_large(body, &env.settings.limits).then(|| body.clone())?;
    let (_, outcome) = client_writes::decode(body)?;
    Outcome::is_in(&outcome).then_some(outcome)
}

/// Divides operations into batches that each cost about as much as `max_bytes` of values.
fn in_batches(ops: impl Iterator<Item = Op>, max_bytes: usize) -> Vec<Vec<Op>> {
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0_usize);
    for op in ops {
        let cost = op.bytes() + BYTES_PER_OP;
        if !batch.is_empty() && bytes + cost > max_bytes {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += cost;
        batch.push(op);
    }
    batches.push(batch);
    batches
}

impl ApplyQueue {
    /// Returns whether the next entry to apply still needs its task.
    pub(in crate::replica) fn needs_preparing(
        &self,
        entry: &Entry,
        env: &ReplicaContext<'_>,
    ) -> bool {
        large_outcome(entry, env).is_some() && self.prepared.is_none()
    }

    /// Starts the task for a large entry at the front of the queue, if there is one.
    pub(in crate::replica) fn start_preparing(
        &mut self,
        group_id: GroupId,
        state: &State,
        stored_index: u64,
        log: &LogWriter,
        env: &mut ReplicaContext<'_>,
    ) {
        let next = self.effects.front().filter(|_| !self.is_busy());
        let Some(&Effect::Apply {
            index, ref entry, ..
        }) = next
        else {
            return;
        };
        let Some(body) = large_outcome(entry, env) else {
            return;
        };
        // Its batches overtake the queued operations, which must not include earlier writes.
        if stored_index < state.applied.index && !state.is_in_memory() {
            return;
        }
        let max_bytes = match log.is_chunked(index) {
            true => env.settings.limits.chunk_bytes,
            false => usize::MAX,
        };
        let prefix_map = state.prefix_map.clone();
        let prepare = move || {
            let Some(mut outcome) = Outcome::decode(body, None).filter(|it| !it.empties) else {
                return Prepared::Nothing;
            };
            let mut writes = std::mem::take(&mut outcome.writes);
            let ops = in_batches(store_ops(group_id, &prefix_map, &mut writes), max_bytes);
            Prepared::Writes(Box::new(outcome), IndexedWrites::of(index, writes), ops)
        };
        self.spawn(TaskLength::Long, env, |_| {
            ExclusiveOutput::Prepared(prepare())
        });
    }

    pub(in crate::replica) fn set_prepared(&mut self, prepared: Prepared) {
        self.prepared = Some(prepared);
    }

    pub(in crate::replica) fn take_prepared(&mut self) -> Option<Prepared> {
        self.prepared.take()
    }
}
