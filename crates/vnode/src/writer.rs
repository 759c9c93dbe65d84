//! Submits all writes of a replica, and keeps the continuation of each until it completes.
//!
//! Reads see in-flight writes, which can still fail. A replica confirms only entries that its store
//! has, so a reply that relies on such a read must go through [`ReplicaWriter::write_and_confirm`].
//!
//! **Invariant:** entries from other nodes are written only by [`ReplicaWriter::merge`] and
//! [`ReplicaWriter::merge_batch`]. They thus reach a handoff target, which would otherwise differ
//! at the barrier, and the executor, whose cache would otherwise be stale.

mod pending_writes;

use bytes::Bytes;
use rkv_messages::message::{Answer, Message, RequestId, SessionId};
use rkv_ring::NodeName;
use rkv_storage::{Error, Store};

use crate::cx::Cx;
use crate::effect::Effect;
use crate::handoff::source::{Gate, HandoffSource};
use crate::handoff::target::PendingAck;
use crate::phase::Phase;
use crate::replica_store::{Contents, ReplicaStore, Write};
use crate::reply::{PendingReply, ReplyTo};
use crate::service::Vnode;

pub(crate) use pending_writes::PendingWrites;

/// The action to take when a write completes.
pub(crate) enum Continuation {
    Nothing,
    /// Count a loss of entries as recorded.
    LossRecorded,
    /// End the recovery of lost marks.
    MarksRecovered,
    /// Complete the requested proof that began at this time.
    ProofSynced(u64),
    /// Send a reply. With a gate, wait until the handoff target has confirmed the forwarded write.
    Answer(PendingReply, Option<Gate>),
    /// Send the reply to a read that has seen writes in flight.
    Read {
        to: ReplyTo,
        answer: Answer,
        body: Bytes,
    },
    /// Count the write towards the replication with this number, once the gate is open.
    Batch(u64, Option<Gate>),
    /// Confirm the write to the source of a handoff.
    Target(PendingAck),
    /// Tell the claimant that the handoff target is ready.
    Forwarding {
        session: SessionId,
    },
    /// Tell a peer that its entries are stored and synced.
    Filled {
        to: NodeName,
        id: RequestId,
        changed: u32,
    },
    /// Send a comparison result to a peer.
    Compared {
        to: NodeName,
        message: Box<Message>,
    },
    /// Run `then` if the number of failed writes is still `failures`, and fail it otherwise.
    UnlessFailed {
        then: Box<Continuation>,
        failures: u64,
    },
}

/// When a write completes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncMode {
    /// At the configured durability.
    Configured,
    /// Once it is synced to disk.
    Forced,
}

/// Is told of the entries of other nodes before they are written.
pub(crate) trait MergeListener {
    /// `exchange_peer` is set if an exchange has read the entries from that owner.
    fn merged(&mut self, writes: &[Write], exchange_peer: Option<&NodeName>);
}

/// The result of merging another node's entries, for which no client waits.
pub(crate) struct Merge {
    /// The changed entries, and any hints that must be in the same batch.
    pub(crate) writes: Vec<Write>,
    /// See [`MergeListener::merged`].
    pub(crate) exchange_peer: Option<NodeName>,
    pub(crate) sync: SyncMode,
    pub(crate) then: Continuation,
}

impl Merge {
    /// Returns a merge that nothing waits for.
    pub(crate) fn in_background(writes: Vec<Write>) -> Merge {
        Merge {
            writes,
            exchange_peer: None,
            sync: SyncMode::Configured,
            then: Continuation::Nothing,
        }
    }
}

/// The parts of a replica that a write involves, borrowed for one step.
pub(crate) struct ReplicaWriter<'a> {
    pub(crate) phase: &'a Phase,
    pub(crate) entries: &'a mut ReplicaStore,
    pub(crate) vnode: &'a mut dyn Vnode,
    pub(crate) source: &'a mut HandoffSource,
    pub(crate) pending: &'a mut PendingWrites<Continuation>,
}

impl ReplicaWriter<'_> {
    pub(crate) fn contents(&self) -> Contents<'_> {
        Contents::new(self.entries, self.vnode)
    }

    /// Submits `writes` as one batch. `then` runs once it has completed.
    pub(crate) fn write(
        &mut self,
        cx: &Cx<'_>,
        writes: impl IntoIterator<Item = Write>,
        sync: SyncMode,
        then: Continuation,
        effects: &mut Vec<Effect>,
    ) {
        self.entries.marks.is_filling = matches!(
            self.phase,
            Phase::Receiving { .. } | Phase::CatchingUp { lost: true, .. }
        );
        let must_sync = sync == SyncMode::Forced;
        let token = (self.entries).write(cx.store, self.vnode, writes, must_sync, effects);
        self.entries.marks.is_filling = false;
        self.pending.push(token, then);
    }

    /// Like [`ReplicaWriter::write`], for a continuation that also confirms entries which the
    /// replica seemed to have already.
    pub(crate) fn write_and_confirm(
        &mut self,
        cx: &Cx<'_>,
        writes: impl IntoIterator<Item = Write>,
        sync: SyncMode,
        then: Continuation,
        effects: &mut Vec<Effect>,
    ) {
        self.write(cx, writes, sync, self.unless_failed(then), effects);
    }

    /// Returns a continuation that fails if any write that is now in flight does.
    pub(crate) fn unless_failed(&self, then: Continuation) -> Continuation {
        Continuation::UnlessFailed {
            then: Box::new(then),
            failures: self.pending.failures(),
        }
    }

    /// Submits writes that nothing waits for, if there are any.
    pub(crate) fn write_in_background(
        &mut self,
        cx: &Cx<'_>,
        writes: Vec<Write>,
        effects: &mut Vec<Effect>,
    ) {
        if !writes.is_empty() {
            self.write(
                cx,
                writes,
                SyncMode::Configured,
                Continuation::Nothing,
                effects,
            );
        }
    }

    /// Submits writes that no handoff target needs, and sends `pending` once they have completed.
    pub(crate) fn write_then_reply(
        &mut self,
        cx: &Cx<'_>,
        writes: impl IntoIterator<Item = Write>,
        pending: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        let then = Continuation::Answer(pending, None);
        self.write(cx, writes, SyncMode::Configured, then, effects);
    }

    /// Writes the entries of an exchange, a hint or a handoff. Does nothing if there is neither a
    /// write nor a continuation.
    pub(crate) fn merge(
        &mut self,
        cx: &Cx<'_>,
        merge: Merge,
        listener: &mut impl MergeListener,
        effects: &mut Vec<Effect>,
    ) {
        if merge.writes.is_empty() && matches!(merge.then, Continuation::Nothing) {
            return;
        }
        let is_entry = |write: &&Write| self.entries.owns_key(&write.key);
        let mut entries = merge.writes.iter().filter(is_entry).peekable();
        if entries.peek().is_some() {
            listener.merged(&merge.writes, merge.exchange_peer.as_ref());
            self.source.forward_merged(entries, effects);
        }
        self.write(cx, merge.writes, merge.sync, merge.then, effects);
    }

    /// Writes the entries of a command that another owner has executed. Sends `pending` once the
    /// store and any handoff target have all of them.
    pub(crate) fn merge_batch(
        &mut self,
        cx: &Cx<'_>,
        writes: Vec<Write>,
        pending: PendingReply,
        listener: &mut impl MergeListener,
        effects: &mut Vec<Effect>,
    ) {
        if !writes.is_empty() {
            listener.merged(&writes, None);
        }
        let gate = self.source.forward_batch(self.phase, &writes, effects);
        // Even without a change, the reply waits for the writes that are still in flight.
        let then = Continuation::Answer(pending, gate);
        self.write_and_confirm(cx, writes, SyncMode::Configured, then, effects);
    }
}

/// Returns the error if the store has no capacity for one of `writes`. Rejecting them early is
/// cheap, whereas a failed write forces a recount of the replica.
pub(crate) fn capacity_error(
    store: &dyn Store,
    vnode: &dyn Vnode,
    writes: &[Write],
) -> Option<Error> {
    let error = store.refusal()?;
    let needs_capacity = |write: &Write| write.needs_capacity(vnode);
    writes.iter().any(needs_capacity).then_some(error)
}
