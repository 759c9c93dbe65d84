//! Persists the phase, and runs the continuations of writes that have completed or failed.

use bytes::Bytes;
use rkv_messages::message::Answer;
use rkv_storage::{Batch, Error, Store};

use super::Actor;
use crate::cx::Cx;
use crate::effect::{Effect, filled, send_reply};
use crate::execution::Execution;
use crate::logs::KV;
use crate::phase::{Phase, Record, phase_key};
use crate::replica_store::Write;
use crate::reply::{failed, failed_here};
use crate::writer::{Continuation, Merge, ReplicaWriter, SyncMode};

impl Actor {
    pub(super) fn writer(&mut self) -> ReplicaWriter<'_> {
        self.split_writer().0
    }

    /// Writes entries of another node. See [`ReplicaWriter::merge`].
    pub(super) fn merge(&mut self, cx: &Cx<'_>, merge: Merge, effects: &mut Vec<Effect>) {
        let (mut writer, execution) = self.split_writer();
        writer.merge(cx, merge, execution, effects);
    }

    fn split_writer(&mut self) -> (ReplicaWriter<'_>, &mut Execution) {
        let writer = ReplicaWriter {
            phase: &self.phase,
            entries: &mut self.replica,
            vnode: &mut *self.vnode,
            source: &mut self.source,
            pending: &mut self.writes,
        };
        (writer, &mut self.execution)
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
        self.writer()
            .write(cx, [record], SyncMode::Forced, then, effects);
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
            Continuation::Read { to, answer, body } => {
                effects.push(Effect::Answer { to, answer, body });
            }
            Continuation::Batch(number, gate) => self.execution.batch_written(number, gate),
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
            Continuation::UnlessFailed { then, .. } => match *then {
                // Its own write has completed, so the reply must not be `Answer::Busy`.
                Continuation::Answer(pending, _) if self.writes.was_overloaded() => {
                    send_reply(pending.to, failed_here(&Error::Busy), effects);
                }
                then => {
                    let error = Error::Broken("an earlier write was not stored".to_owned());
                    self.write_failed(cx, then, &error, effects);
                }
            },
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
            Continuation::Read { to, .. } => send_reply(to, failed(error), effects),
            Continuation::Batch(number, _) => {
                self.execution.batch_failed(number, error.to_string())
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
