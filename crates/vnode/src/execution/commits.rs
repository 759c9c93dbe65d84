//! Stores and replicates the writes of a user-defined service, and releases its outputs.
//!
//! The entries of a command travel in one message, and each owner stores them in one batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, RequestId};
use rkv_storage::Error;

use super::output_gate::{BatchProgress, OutputGate};
use super::replications::{BatchOptions, Missing, Replication, Replications};
use super::{Turn, scheduled};
use crate::effect::Effect;
use crate::fault::Fault;
use crate::handoff::source::Gate;
use crate::replica_store::{MAX_QUEUED_WRITES, Write};
use crate::reply::{failed, rejected};
use crate::service::Merged;
use crate::service::call::{Caller, CommandReply, Mode, Outcome, Output, PendingCall};
use crate::service::failure::describe_rejection;
use crate::service::scheduled::Delivery;
use crate::service::work::Work;
use crate::writer::{Continuation, SyncMode};

const FOREIGN_WRITE: &str = "the service wrote a key that does not belong to this partition";

/// The error of a write on a standby, which the primary would never receive.
const READ_ONLY: &str = "this cluster is a read-only standby; write to its primary";

/// A batch has not reached a majority, so the replica may have entries that no other owner has.
pub(super) struct BatchFailed;

/// The batches in flight, and the outputs that wait for them.
#[derive(Default)]
pub(super) struct Commits {
    replications: Replications,
    output_gate: OutputGate<Output>,
}

impl Commits {
    /// Starts to store a command's writes, and holds its output until that may leave. After an
    /// error, which is the reply, no node has the writes.
    pub(super) fn commit(
        &mut self,
        turn: &mut Turn<'_>,
        call: &PendingCall,
        outcome: Outcome,
    ) -> Result<(), Answer> {
        let mut batch = None;
        if !outcome.entries.is_empty() {
            if turn.cx.view.ring().is_read_only() {
                return Err(rejected(READ_ONLY));
            }
            let options = BatchOptions {
                scope: call.scope,
                mode: call.mode,
                is_sloppy: call.extras.is_sloppy,
                until_ms: call.until_ms,
            };
            batch = Some(self.write_batch(turn, outcome.entries, options)?);
        }
        if let Some(error) = outcome.final_rejection {
            turn.effects
                .push(Effect::Warn(describe_rejection(&call.key, &error)));
        }
        let output = Output::Command {
            to: match &call.caller {
                Caller::Request(to) => Some(to.clone()),
                Caller::Timer(_) | Caller::Shard => None,
            },
            reply: outcome.reply,
            futures: outcome.futures,
            until_ms: call.until_ms,
        };
        let is_gated =
            call.mode.is_gated() && turn.cx.settings.fault.active() != Fault::ReplyBeforeMajority;
        match batch {
            batch if is_gated => self.output_gate.hold(output, batch),
            Some(batch) => self.output_gate.bypass(output, batch),
            None => emit(output, turn.effects),
        }
        Ok(())
    }

    /// Sends a message once a majority has all batches so far, which include the one that stored it.
    pub(super) fn send_behind_batches(&mut self, delivery: Delivery) {
        self.output_gate.hold(Output::Message(delivery), None);
    }

    /// Writes entries locally, and sends them to the other nodes. After an error, none has them.
    pub(super) fn write_batch(
        &mut self,
        turn: &mut Turn<'_>,
        entries: BTreeMap<Bytes, Bytes>,
        options: BatchOptions,
    ) -> Result<Arc<BatchProgress>, Answer> {
        let (cx, replica) = (turn.cx, &*turn.writer.entries);
        if !entries.keys().all(|key| replica.owns_key(key)) {
            return Err(rejected(FOREIGN_WRITE));
        }
        if replica.is_full() || self.replications.is_full() {
            return Err(Answer::Busy);
        }
        let replication = Replication::plan(cx, turn.id, entries, options).ok_or(Answer::Busy)?;
        let (writes, gate) = match options.mode {
            Mode::Fallback => (fallback_writes(turn, &replication.entries)?, None),
            _ => forward_as_owner(turn, &replication)?,
        };
        let progress = replication.progress();
        let number = (self.replications).start(cx, turn.id, replication, turn.ids, turn.effects);
        let then = Continuation::Batch(number, gate);
        (turn.writer).write(cx, writes, SyncMode::Configured, then, turn.effects);
        Ok(progress)
    }

    /// Sends the outputs whose batches are complete, and the errors of those that have failed. On a
    /// tick, first retries or expires the batches.
    pub(super) fn advance(
        &mut self,
        turn: &mut Turn<'_>,
        is_tick: bool,
    ) -> Result<(), BatchFailed> {
        let cx = turn.cx;
        let had_ended = self.have_batches_ended();
        if is_tick {
            let missing = self.replications.tick(cx, turn.id, turn.ids, turn.effects);
            store_hints(turn, &missing);
        }
        let is_closed = |gate| turn.writer.source.is_closed(turn.writer.phase, gate);
        self.replications.count_local_writes(cx, is_closed);
        let released = self.output_gate.advance();
        for (output, result) in released.outputs {
            match (output, result) {
                (output, Ok(())) => emit(output, turn.effects),
                (Output::Command { to: Some(to), .. }, Err(reply)) => turn.reply(to, reply),
                (Output::Command { to: None, .. }, Err(_)) => {}
                (Output::Message(delivery), Err(_)) => {
                    scheduled::retry(turn, &delivery.store_key, "no majority has stored it");
                }
            }
        }
        if !had_ended && self.have_batches_ended() {
            // The host has withheld the handoff's readiness until now.
            turn.writer.source.report_ready(cx.now_ms, turn.effects);
        }
        match released.has_failure {
            true => Err(BatchFailed),
            false => Ok(()),
        }
    }

    /// Records another node's reply. Returns `false` if `id` belongs to no batch.
    pub(super) fn handle_reply(
        &mut self,
        turn: &mut Turn<'_>,
        id: RequestId,
        reply: &Answer,
    ) -> bool {
        let missing = self.replications.handle_reply(turn.cx, id, reply);
        missing.map(|missing| store_hints(turn, &missing)).is_some()
    }

    pub(super) fn written(&mut self, number: u64, gate: Option<Gate>) {
        self.replications.written(number, gate);
    }

    pub(super) fn write_failed(&mut self, number: u64, error: String) {
        self.replications.write_failed(number, error);
    }

    /// Takes over the batches of `other` whose keys satisfy `is_mine`, and all of its outputs. An
    /// output may depend on the batches of any successor, so the first successor takes them all.
    pub(super) fn take_over(&mut self, other: &mut Commits, is_mine: impl Fn(&Bytes) -> bool) {
        self.replications
            .take_over(&mut other.replications, is_mine);
        self.output_gate.append(&mut other.output_gate);
    }

    /// Returns whether every batch has reached a majority or has failed.
    pub(super) fn have_batches_ended(&self) -> bool {
        self.output_gate.is_open() && !self.replications.awaits_majority()
    }

    pub(super) fn holds_outputs(&self) -> bool {
        !self.output_gate.is_empty()
    }

    pub(super) fn is_gate_full(&self) -> bool {
        self.output_gate.is_full()
    }

    /// Returns whether more messages may wait in the gate. Half of it is kept for commands.
    pub(super) fn has_room_for_messages(&self) -> bool {
        self.output_gate.len() < MAX_QUEUED_WRITES / 2
    }

    /// Returns the estimated memory of the batches in flight.
    pub(super) fn bytes(&self) -> usize {
        self.replications.bytes()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.replications.is_empty() && self.output_gate.is_empty()
    }
}

/// Forwards an owner's own batch to any handoff target. Returns the local writes, with hints for the
/// owners that are down, and the gate that the target opens.
fn forward_as_owner(
    turn: &mut Turn<'_>,
    replication: &Replication,
) -> Result<(Vec<Write>, Option<Gate>), Answer> {
    let entries = replication.entries.iter();
    let put = |(key, entry): (&Bytes, &Bytes)| Write::put(key.clone(), entry.clone());
    let mut writes = turn.check_capacity(entries.clone().map(put).collect())?;
    let absent = replication.absent_owners(turn.cx.view);
    let contents = turn.writer.contents();
    let hints = entries.filter(|_| !absent.is_empty());
    let hints = hints.map(|(key, entry)| contents.hint_of_key(turn.cx, key, &absent, Some(entry)));
    let hints: Result<Vec<Write>, Error> = hints.collect();
    let mut hints = hints.map_err(|error| failed(&error))?;
    let gate = (turn.writer.source).forward_batch(turn.writer.phase, &writes, turn.effects);
    writes.append(&mut hints);
    Ok((writes, gate))
}

/// Returns the writes with which a fallback stores a batch. The hints go to all owners, because one
/// that is up may fail to store the batch.
pub(super) fn fallback_writes(
    turn: &Turn<'_>,
    entries: &BTreeMap<Bytes, Bytes>,
) -> Result<Vec<Write>, Answer> {
    let (cx, contents, reader) = (turn.cx, turn.writer.contents(), turn.reader(true));
    let owners = cx.view.owners_of(turn.id);
    let mut writes = Vec::new();
    for (key, entry) in entries {
        if !turn.writer.entries.owns_key(key) {
            return Err(rejected(FOREIGN_WRITE));
        }
        let hinted = reader.get(key).map_err(|error| failed(&error))?;
        contents
            .try_merge(cx, hinted.as_ref(), entry)
            .map_err(rejected)?;
        let hint = contents.hint_of_entry(cx, key, (&owners, true), entry);
        writes.push(hint.map_err(|error| failed(&error))?);
    }
    if cx.settings.fault.active() == Fault::FallbackStoresNothing {
        writes.clear();
    }
    turn.check_capacity(writes)
}

/// Returns the writes with which an owner stores another owner's batch.
pub(super) fn merged_writes(
    turn: &Turn<'_>,
    entries: BTreeMap<Bytes, Bytes>,
) -> Result<Vec<Write>, Answer> {
    let (cx, contents, replica) = (turn.cx, turn.writer.contents(), &*turn.writer.entries);
    let mut writes = Vec::new();
    for (key, entry) in entries {
        if !replica.owns_key(&key) {
            return Err(rejected(FOREIGN_WRITE));
        }
        let Some(entry) = contents.above(cx, &key, entry) else {
            continue;
        };
        let stored = replica
            .get(cx.store, &key)
            .map_err(|error| failed(&error))?;
        let merged = contents.try_merge(cx, stored.as_ref(), &entry);
        if let Merged::Changed(merged) = merged.map_err(rejected)? {
            writes.push(Write::put(key, merged));
        }
    }
    turn.check_capacity(writes)
}

/// Stores hints for the owners that failed to store these keys.
fn store_hints(turn: &mut Turn<'_>, missing: &Missing) {
    let cx = turn.cx;
    if missing.is_empty() || !cx.view.owns(turn.id.partition) {
        return;
    }
    let contents = turn.writer.contents();
    let hints = missing.iter();
    let hints = hints.filter_map(|(key, nodes)| contents.hint_of_key(cx, key, nodes, None).ok());
    let hints = hints.collect();
    turn.writer.write_in_background(cx, hints, turn.effects);
}

fn emit(output: Output, effects: &mut Vec<Effect>) {
    match output {
        Output::Message(delivery) => effects.push(Effect::start(Work::Delivery(delivery))),
        Output::Command {
            to,
            reply,
            futures,
            until_ms,
        } => {
            effects.extend(futures.into_iter().map(Work::Future).map(Effect::start));
            effects.extend(to.map(|to| match reply {
                CommandReply::Ready(answer, body) => Effect::Answer { to, answer, body },
                CommandReply::Deferred(future) => Effect::start(Work::DeferredReply {
                    to,
                    future,
                    until_ms,
                }),
            }));
        }
    }
}
