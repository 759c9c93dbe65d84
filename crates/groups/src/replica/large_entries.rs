//! Log entries and replies of many megabytes.
//!
//! Such an entry is decoded and indexed in a task before it is applied. It is not appended if a
//! node could not receive it, and its reply leaves the session as soon as it has been delivered.
//!
//! In data format 2 it is [logged in chunks](crate::store::entry_chunks), and its writes are stored in
//! several batches too. A crash can therefore leave it partly applied. It is committed and in the
//! local log, so it is applied again; until then the replica serves no stale read and sends no
//! snapshot.

use bytes::Bytes;
use rkv_messages::MAX_BODY;
use rkv_messages::groups::{GroupReply, LARGE_BODY_BYTES};
use rkv_raft::{CommandId, Content, DedupResult, Effect, Entry, Event, Proposal, RequestId};
use rkv_storage::Op;
use rkv_types::Format;

use super::apply::store_ops;
use super::leader::{LeaderRequest, LeaderState};
use super::{Replica, ReplicaContext};
use crate::evaluate::outcome::Outcome;
use crate::outbox::too_large_for;
use crate::request::client_writes;
use crate::store::entry_chunks::EntryChunks;
use crate::store::layout;
use crate::store::overlay::{IndexedWrites, LargeRuns};
use crate::task::{ShouldYield, TaskLength};

/// Maximum size of an outcome whose entry fits into a frame of every release.
const MAX_PORTABLE_BYTES: usize = MAX_BODY - 4096;
/// The size from which an entry counts towards the [`DiskLoad`].
const MIN_SLOW_ENTRY_BYTES: usize = 2 << 20;
/// The number of bytes that take as long to store as one operation.
const BYTES_PER_OP: usize = 256;

/// The rate at which a slow disk logs and applies large entries: 5 MB/s.
const SLOW_DISK_BYTES_PER_MS: u64 = 5_000;
/// Maximum time by which large entries delay the detection of a stalled disk.
const MAX_DISK_ALLOWANCE_MS: u64 = 30_000;

/// Estimates how long a node's disk may be busy with large entries.
///
/// The writes of all groups queue behind them. A leader must not mistake that for a stalled disk
/// and step down, since the other replicas are writing the same entries.
#[derive(Debug, Default)]
pub(crate) struct DiskLoad {
    busy_until: u64,
}

impl DiskLoad {
    /// Records a log entry of any group that is about to be written.
    pub(super) fn add_entry(&mut self, now: u64, bytes: usize) {
        if bytes > MIN_SLOW_ENTRY_BYTES {
            let until = self.busy_until.max(now) + bytes as u64 / SLOW_DISK_BYTES_PER_MS;
            self.busy_until = until.min(now + MAX_DISK_ALLOWANCE_MS);
        }
    }

    /// Returns how much longer than usual a write may take.
    pub(super) fn allowance_ms(&self, now: u64) -> u64 {
        match now < self.busy_until {
            true => MAX_DISK_ALLOWANCE_MS,
            false => 0,
        }
    }
}

/// The large entry at the front of the apply queue, after its task.
pub(super) enum Prepared {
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
    let body = is_large(body, env).then(|| body.clone())?;
    let (_, outcome) = client_writes::decode(body)?;
    Outcome::is_in(&outcome).then_some(outcome)
}

fn is_large(bytes: &[u8], env: &ReplicaContext<'_>) -> bool {
    bytes.len() > 2 * env.limits.chunk_bytes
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

/// Returns the error for a write whose entry some node could not receive.
pub(super) fn rejection(
    request: &LeaderRequest,
    outcome: &Outcome,
    env: &ReplicaContext<'_>,
) -> Option<GroupReply> {
    let (node, _) = env.hellos.iter().find(|(_, it)| !it.large_messages)?;
    let is_logged = request.traits.is_write || outcome.changes();
    let bytes = outcome.bytes();
    (is_logged && bytes > MAX_PORTABLE_BYTES).then(|| too_large_for(node, "log entry", bytes))
}

impl Replica {
    /// Returns the size of the chunks in which to store an entry; `None` to store it whole.
    pub(super) fn chunk_bytes(&self, entry: &[u8], env: &ReplicaContext<'_>) -> Option<usize> {
        let is_chunked = is_large(entry, env) && self.state.shard.format() >= Format::V2;
        is_chunked.then_some(env.limits.chunk_bytes)
    }

    /// Queues the write of a log entry, which replaces any other at its index.
    pub(super) fn write_entry(&mut self, index: u64, mut entry: Bytes, chunk_bytes: Option<usize>) {
        let replaced = self.chunks.remove(self.of, index..=index);
        self.write_queue.write(replaced, false);
        if let Some(chunk_bytes) = chunk_bytes {
            let chunks;
            (chunks, entry) = self.chunks.split((self.of, index), &entry, chunk_bytes);
            let batches = chunks.into_iter().map(|put| vec![put]);
            self.write_queue.write_ahead(batches);
        }
        let put = Op::Put(layout::entry(self.of, index), entry);
        self.write_queue.write([put], true);
    }

    /// Sets the chunks that were found in the store.
    pub(crate) fn set_chunks(&mut self, chunks: EntryChunks) {
        self.chunks = chunks;
        self.find_partly_applied();
    }

    /// Checks whether a crash may have interrupted the application of the next entry.
    pub(super) fn find_partly_applied(&mut self) {
        let next = self.state.applied.index + 1;
        self.partly_applied = if self.chunks.has(next) { next } else { 0 };
    }

    /// Frees the writes of large entries in a task.
    pub(super) fn free(&self, runs: LargeRuns, env: &mut ReplicaContext<'_>) {
        if !runs.is_empty() {
            self.spawn(TaskLength::Long, env, |_| drop(runs), |_, (), _| {});
        }
    }

    /// Returns whether the next entry to apply still needs its task.
    pub(super) fn needs_preparing(&self, entry: &Entry, env: &ReplicaContext<'_>) -> bool {
        large_outcome(entry, env).is_some() && self.apply_queue.prepared.is_none()
    }

    /// Starts the task for a large entry at the front of the apply queue, if there is one.
    pub(super) fn start_preparing(&mut self, env: &mut ReplicaContext<'_>) {
        let Some(Effect::Apply { index, entry, .. }) = self.apply_queue.effects.front() else {
            return;
        };
        let Some(body) = large_outcome(entry, env) else {
            return;
        };
        // Its batches overtake the queued operations, which must not include earlier writes.
        if self.shown.0 < self.state.applied.index && !self.state.is_in_memory() {
            return;
        }
        let max_bytes = match self.chunks.has(*index) {
            true => env.limits.chunk_bytes,
            false => usize::MAX,
        };
        let (group, index, prefix_map) = (self.of, *index, self.state.prefix_map.clone());
        let prepare = move |_: ShouldYield<'_>| {
            let Some(mut outcome) = Outcome::decode(body, None).filter(|it| !it.empties) else {
                return Prepared::Nothing;
            };
            let mut writes = std::mem::take(&mut outcome.writes);
            let ops = in_batches(store_ops(group, &prefix_map, &mut writes), max_bytes);
            Prepared::Writes(Box::new(outcome), IndexedWrites::of(index, writes), ops)
        };
        self.spawn_exclusive(TaskLength::Long, env, prepare, |replica, prepared, _| {
            replica.apply_queue.prepared = Some(prepared);
        });
    }

    /// Applies the writes of a prepared entry, and returns the rest of its outcome.
    pub(super) fn apply_prepared_writes(&mut self, env: &ReplicaContext<'_>) -> Option<Outcome> {
        let Prepared::Writes(outcome, writes, mut batches) = self.apply_queue.prepared.take()?
        else {
            return None;
        };
        self.before_writing(writes.writes(), env);
        self.state.fresh.write_indexed(writes);
        let last = batches.pop().unwrap_or_default();
        self.write_queue.write_ahead(batches);
        self.write_queue.write_all(last, true);
        Some(*outcome)
    }

    /// Returns whether a request with this ID awaits its reply.
    pub(crate) fn is_pending(&self, id: &CommandId) -> bool {
        self.asked.values().any(|request| request.is(id))
    }

    /// Replaces a large reply in the session by an empty one, once the coordinator has received it.
    /// The request stays recorded, so a delayed duplicate is not executed.
    pub(crate) fn release_reply(&mut self, id: CommandId, env: &mut ReplicaContext<'_>) {
        let is_large = matches!(
            self.state.sessions.look(&id),
            DedupResult::Done(reply) if reply.len() > LARGE_BODY_BYTES
        );
        let may_write = self
            .leader_state
            .as_ref()
            .is_some_and(LeaderState::may_write);
        if is_large && may_write {
            let (id, body) = (Some(id), Outcome::default().encode());
            let proposal = Proposal::Command { id, body };
            // No client waits for this proposal.
            let request = RequestId(0);
            self.take(env.now, Event::Propose { request, proposal });
        }
    }
}
