//! Submits writes and runs their continuations when they complete or fail.
//!
//! Reads see in-flight writes, which can still fail. A replica confirms only entries that its store
//! has, so a reply that relies on such a read must go through [`Actor::write_and_confirm`].

use bytes::Bytes;
use rkv_messages::message::{Answer, Message, RequestId, SessionId};
use rkv_ring::NodeName;
use rkv_storage::{Batch, Error, Store};

use super::Actor;
use super::reply::{PendingReply, failed, failed_here, filled, send_reply};
use crate::cx::Cx;
use crate::effect::Effect;
use crate::handoff::source::Gate;
use crate::handoff::target::PendingAck;
use crate::logs::KV;
use crate::phase::{Phase, Record, phase_key};
use crate::replica_store::Write;

/// The action to take when a write completes.
pub(super) enum Continuation {
    Nothing,
    /// Count a loss of entries as recorded.
    LossRecorded,
    /// End the recovery of lost marks.
    MarksRecovered,
    /// Complete the requested proof that began at this time.
    ProofSynced(u64),
    /// Send a reply. With a gate, wait until the handoff target has confirmed the forwarded write.
    Answer(PendingReply, Option<Gate>),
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

impl Actor {
    pub(super) fn write(
        &mut self,
        cx: &Cx<'_>,
        writes: impl IntoIterator<Item = Write>,
        sync: bool,
        then: Continuation,
        effects: &mut Vec<Effect>,
    ) {
        self.replica.marks.is_filling = matches!(
            self.phase,
            Phase::Receiving { .. } | Phase::CatchingUp { lost: true, .. }
        );
        let token = self
            .replica
            .write(cx.store, &*self.vnode, writes, sync, effects);
        self.replica.marks.is_filling = false;
        self.writes.push(token, then);
    }

    /// Like [`Actor::write`], for a continuation that also confirms entries which the replica
    /// seemed to have already. It fails if any write that is now in flight does.
    pub(super) fn write_and_confirm(
        &mut self,
        cx: &Cx<'_>,
        writes: impl IntoIterator<Item = Write>,
        sync: bool,
        then: Continuation,
        effects: &mut Vec<Effect>,
    ) {
        let (then, failures) = (Box::new(then), self.writes.failures());
        let then = Continuation::UnlessFailed { then, failures };
        self.write(cx, writes, sync, then, effects);
    }

    /// Submits writes that nothing waits for, if there are any.
    pub(super) fn write_in_background(
        &mut self,
        cx: &Cx<'_>,
        writes: Vec<Write>,
        effects: &mut Vec<Effect>,
    ) {
        if !writes.is_empty() {
            self.write(cx, writes, false, Continuation::Nothing, effects);
        }
    }

    /// Submits writes, and sends `pending` once they have completed and `gate` is open.
    pub(super) fn write_then_reply(
        &mut self,
        cx: &Cx<'_>,
        writes: impl IntoIterator<Item = Write>,
        pending: PendingReply,
        gate: Option<Gate>,
        effects: &mut Vec<Effect>,
    ) {
        self.write(
            cx,
            writes,
            false,
            Continuation::Answer(pending, gate),
            effects,
        );
    }

    /// Returns the write that persists `phase`.
    pub(super) fn record(&self, phase: &Phase) -> Write {
        let record = self.record_in(phase);
        Write::new(phase_key(self.id), record.map(|record| record.encode()))
    }

    /// Returns the replica's record in `phase`. `None` for an absent replica.
    pub(super) fn record_in(&self, phase: &Phase) -> Option<Record> {
        (*phase != Phase::Absent).then(|| Record {
            cluster: self.cluster,
            phase: phase.clone(),
            places: self.assignment.places,
            reaped: self.gc.reaping.watermark(),
        })
    }

    /// Returns the key and the value of the replica's record with a summary, if it can have one.
    /// That of a user-defined service cannot, because the next program may read its entries
    /// differently.
    pub(crate) fn summarised_record(&self) -> Option<(Bytes, Bytes)> {
        let may_summarise = self.id.service == KV
            && self.is_whole()
            && !self.is_closed
            && self.totals().entries >= self.replica.sizes.replica_entries;
        let record = self.record_in(&self.phase).filter(|_| may_summarise)?;
        Some((
            phase_key(self.id),
            self.replica.summary()?.encode_in(&record)?,
        ))
    }

    /// Enters `phase` and persists it with a sync. `then` runs once it is on disk.
    pub(super) fn enter(
        &mut self,
        cx: &Cx<'_>,
        phase: Phase,
        then: Continuation,
        effects: &mut Vec<Effect>,
    ) {
        let record = self.record(&phase);
        if self.phase != phase {
            self.execution.invalidate();
        }
        self.phase = phase;
        self.write(cx, [record], true, then, effects);
    }

    /// Persists the phase chosen at startup before the first event, so that the next restart sees
    /// it.
    pub(crate) fn write_phase(&self, store: &dyn Store) -> Result<(), Error> {
        let mut batch = Batch {
            without_values: true,
            ..Batch::default()
        };
        let Write { key, value, .. } = self.record(&self.phase);
        match value {
            Some(value) => batch.put(key, value),
            None => batch.delete(key),
        }
        store.apply(&batch)
    }

    pub(super) fn landed(
        &mut self,
        cx: &Cx<'_>,
        token: u64,
        result: Result<(), Error>,
        effects: &mut Vec<Effect>,
    ) {
        self.replica.write_completed(token, &result);
        let then = self.writes.complete(token, &result);
        let then = then.unwrap_or(Continuation::Nothing);
        match &result {
            Ok(()) => self.run_continuation(cx, then, effects),
            Err(error) => {
                self.gc.requested_proof = Default::default();
                self.repeat_rebuild(cx);
                self.execution.store_failed(cx.now_ms);
                self.write_failed(cx, then, error, effects);
            }
        }
    }

    fn run_continuation(&mut self, cx: &Cx<'_>, then: Continuation, effects: &mut Vec<Effect>) {
        match then {
            Continuation::Nothing => {}
            Continuation::LossRecorded => self.counters.recorded_losses += 1,
            Continuation::MarksRecovered => self.replica.end_mark_recovery(),
            Continuation::ProofSynced(began_ms) => self.gc.requested_proof.synced(began_ms),
            Continuation::Answer(pending, Some(gate)) => {
                self.pass_gate(cx, (gate, pending), effects)
            }
            Continuation::Answer(pending, None) => send_reply(pending.to, pending.reply, effects),
            Continuation::Batch(number, gate) => self.execution.replications.written(number, gate),
            Continuation::Target(ack) => self.target.written(ack, &mut self.phase, effects),
            Continuation::Forwarding { session } => {
                self.source.forwarding_written(cx, session, effects)
            }
            Continuation::Filled { to, id, changed } => {
                effects.push(filled(to, id, changed, Answer::Stored));
            }
            Continuation::Compared { to, message } => effects.push(Effect::Send { to, message }),
            Continuation::UnlessFailed { then, failures } if failures == self.writes.failures() => {
                self.run_continuation(cx, *then, effects);
            }
            Continuation::UnlessFailed { then, .. } => {
                let error = Error::Broken("an earlier write was not stored".to_owned());
                self.write_failed(cx, *then, &error, effects);
            }
        }
    }

    fn write_failed(
        &mut self,
        cx: &Cx<'_>,
        then: Continuation,
        error: &Error,
        effects: &mut Vec<Effect>,
    ) {
        match then {
            Continuation::Answer(pending, None) => send_reply(pending.to, failed(error), effects),
            Continuation::Batch(number, _) => {
                self.execution
                    .replications
                    .write_failed(number, error.to_string());
            }
            // The handoff target received the write and may have stored it.
            Continuation::Answer(pending, _) => send_reply(pending.to, failed_here(error), effects),
            Continuation::Filled { to, id, .. } => {
                effects.push(filled(to, id, 0, failed(error)));
            }
            Continuation::Target(ack) => self.target.write_failed(ack, error.to_string(), effects),
            // The phase may be on disk despite the error, and a restart would use it. As with any
            // session that was ready, only an epoch can end the handoff.
            Continuation::Forwarding { .. } => self.abort_handoff(cx, error.to_string(), effects),
            Continuation::UnlessFailed { then, .. } => self.write_failed(cx, *then, error, effects),
            Continuation::Nothing
            | Continuation::LossRecorded
            | Continuation::MarksRecovered
            | Continuation::ProofSynced(_)
            | Continuation::Compared { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests;
