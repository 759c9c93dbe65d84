//! Stores and replicates the writes of a user-defined service, and releases its outputs.
//!
//! The entries of a command travel in one message, and each owner stores them in one batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::Answer;
use rkv_storage::Error;

use super::Actor;
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::execution::Work;
use crate::execution::call::{Caller, CommandReply, Mode, Outcome, Output, PendingCall};
use crate::execution::output_gate::BatchProgress;
use crate::execution::replications::{BatchOptions, Missing, Replication};
use crate::fault::Fault;
use crate::replica_store::Write;
use crate::reply::{PendingReply, failed, rejected};
use crate::service::Merged;
use crate::writer::{Continuation, SyncMode};

const FOREIGN_WRITE: &str = "the service wrote a key that does not belong to this partition";

/// The error of a write on a standby, which the primary would never receive.
const READ_ONLY: &str = "this cluster is a read-only standby; write to its primary";

impl Actor {
    /// Starts to store a command's writes, and holds its output until that may leave.
    pub(super) fn commit(
        &mut self,
        cx: &Cx<'_>,
        call: PendingCall,
        outcome: Outcome,
        effects: &mut Vec<Effect>,
    ) {
        self.counters.commands_handled += 1;
        if let (Caller::Timer(key), Some(error)) = (&call.caller, outcome.error()) {
            return self.retry_scheduled(cx, key, error);
        }
        let mut batch = None;
        if !outcome.entries.is_empty() {
            if cx.view.ring().is_read_only() {
                return self.reject_executed(cx, call.caller, rejected(READ_ONLY), effects);
            }
            let options = BatchOptions {
                scope: call.scope,
                mode: call.mode,
                is_sloppy: call.extras.is_sloppy,
                until_ms: call.until_ms,
            };
            match self.write_batch(cx, outcome.entries, options, effects) {
                Ok(progress) => batch = Some(progress),
                Err(reply) => return self.reject_executed(cx, call.caller, reply, effects),
            }
        }
        if let Some(error) = outcome.final_rejection {
            effects.push(Effect::Warn(format!(
                "rejected a timer or message for the key '{}'; dropping it: {error}",
                call.key.escape_ascii()
            )));
        }
        let output = Output::Command {
            to: match call.caller {
                Caller::Request(to) => Some(to),
                Caller::Timer(_) => None,
            },
            reply: outcome.reply,
            futures: outcome.futures,
            until_ms: call.until_ms,
        };
        let is_gated =
            call.mode.is_gated() && cx.settings.fault.active() != Fault::ReplyBeforeMajority;
        match batch {
            batch if is_gated => self.execution.gate.hold(output, batch),
            Some(batch) => self.execution.gate.bypass(output, batch),
            None => emit(output, effects),
        }
    }

    /// Writes entries locally, and sends them to the other nodes. After an error, none has them.
    pub(super) fn write_batch(
        &mut self,
        cx: &Cx<'_>,
        entries: BTreeMap<Bytes, Bytes>,
        options: BatchOptions,
        effects: &mut Vec<Effect>,
    ) -> Result<Arc<BatchProgress>, Answer> {
        if !entries.keys().all(|key| self.replica.is_place_of(key)) {
            return Err(rejected(FOREIGN_WRITE));
        }
        let is_full = self.replica.is_full() || self.execution.replications.is_full();
        if is_full || options.mode == Mode::ReadOnly {
            return Err(Answer::Busy);
        }
        let replication = Replication::plan(cx, self.id, entries, options).ok_or(Answer::Busy)?;
        let (writes, gate) = if options.mode == Mode::Fallback {
            (self.fallback_writes(cx, &replication.entries)?, None)
        } else {
            let entries = replication.entries.iter();
            let put = |(key, entry): (&Bytes, &Bytes)| Write::put(key.clone(), entry.clone());
            let mut writes = self.check_capacity(cx, entries.clone().map(put).collect())?;
            let absent = replication.absent_owners(cx.view);
            let hints = entries.filter(|_| !absent.is_empty());
            let hints = hints
                .map(|(key, entry)| self.contents().hint_of_key(cx, key, &absent, Some(entry)));
            let hints: Result<Vec<Write>, Error> = hints.collect();
            let mut hints = hints.map_err(|error| failed(&error))?;
            let gate = self.source.forward_batch(&self.phase, &writes, effects);
            writes.append(&mut hints);
            (writes, gate)
        };
        if options.scope.each.is_none() {
            self.execution.confirmation.record_write(cx.view.me());
        }
        let progress = replication.progress();
        let replications = &mut self.execution.replications;
        let number = replications.start(cx, self.id, replication, &mut self.ids, effects);
        self.writer().write(
            cx,
            writes,
            SyncMode::Configured,
            Continuation::Batch(number, gate),
            effects,
        );
        Ok(progress)
    }

    /// Returns the writes with which a fallback stores a batch. The hints go to all owners, because
    /// one that is up may fail to store the batch.
    pub(super) fn fallback_writes(
        &self,
        cx: &Cx<'_>,
        entries: &BTreeMap<Bytes, Bytes>,
    ) -> Result<Vec<Write>, Answer> {
        let owners = cx.view.owners_of(self.id);
        let reader = self.reader(cx.store, true);
        let mut writes = Vec::new();
        for (key, entry) in entries {
            if !self.replica.is_place_of(key) {
                return Err(rejected(FOREIGN_WRITE));
            }
            let hinted = reader.get(key).map_err(|error| failed(&error))?;
            self.contents()
                .try_merge(cx, hinted.as_ref(), entry)
                .map_err(rejected)?;
            let hint = self
                .contents()
                .hint_of_entry(cx, key, (&owners, true), entry);
            writes.push(hint.map_err(|error| failed(&error))?);
        }
        if cx.settings.fault.active() == Fault::FallbackStoresNothing {
            writes.clear();
        }
        self.check_capacity(cx, writes)
    }

    fn check_capacity(&self, cx: &Cx<'_>, writes: Vec<Write>) -> Result<Vec<Write>, Answer> {
        match self.capacity_error(cx.store, &writes) {
            Some(error) => Err(failed(&error)),
            None => Ok(writes),
        }
    }

    /// Sends the outputs whose batches are complete, and the errors of those that have failed.
    pub(super) fn release_outputs(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let is_closed = |gate| self.source.is_closed(&self.phase, gate);
        self.execution
            .replications
            .count_local_writes(cx.view, is_closed);
        let released = self.execution.gate.advance();
        if released.has_failure {
            self.execution.invalidate();
        }
        for (output, result) in released.outputs {
            match (output, result) {
                (output, Ok(())) => emit(output, effects),
                (Output::Command { to: Some(to), .. }, Err(reply)) => {
                    send_reply(to, reply, effects)
                }
                (Output::Command { to: None, .. }, Err(_)) => {}
                (Output::Message(delivery), Err(_)) => {
                    self.retry_scheduled(cx, &delivery.store_key, "no majority has stored it");
                }
            }
        }
    }

    /// Stores hints for the owners that failed to store these keys.
    pub(super) fn store_hints(&mut self, cx: &Cx<'_>, missing: Missing, effects: &mut Vec<Effect>) {
        if !cx.view.owns(self.id.partition) || missing.is_empty() {
            return;
        }
        let hints = missing.iter();
        let hints =
            hints.filter_map(|(key, nodes)| self.contents().hint_of_key(cx, key, nodes, None).ok());
        let hints: Vec<Write> = hints.collect();
        self.writer().write(
            cx,
            hints,
            SyncMode::Configured,
            Continuation::Nothing,
            effects,
        );
    }

    /// Merges the only entry of a command that another owner has executed.
    pub(super) fn merge_replicated_entry(
        &mut self,
        cx: &Cx<'_>,
        (key, entry): (Bytes, Bytes),
        pending: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        let Some(unflushed) = self.contents().above(cx, &key, entry) else {
            return send_reply(pending.to, Answer::Stored, effects);
        };
        // Copy the entry, because it shares its buffer with other messages.
        let entries = [(key, Bytes::copy_from_slice(&unflushed))].into();
        self.merge_replicated(cx, entries, pending, effects);
    }

    /// Merges the entries that another owner replicates: all of them, or none.
    pub(super) fn merge_replicated(
        &mut self,
        cx: &Cx<'_>,
        entries: BTreeMap<Bytes, Bytes>,
        pending: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        match self.merged_writes(cx, entries) {
            Ok(writes) => {
                self.execution
                    .confirmation
                    .record_write(pending.to.node(cx.view));
                let (mut writer, execution) = self.split_writer();
                writer.merge_batch(cx, writes, pending, execution, effects);
            }
            Err(rejection) => send_reply(pending.to, rejection, effects),
        }
    }

    fn merged_writes(
        &self,
        cx: &Cx<'_>,
        entries: BTreeMap<Bytes, Bytes>,
    ) -> Result<Vec<Write>, Answer> {
        let mut writes = Vec::new();
        for (key, entry) in entries {
            if !self.replica.is_place_of(&key) {
                return Err(rejected(FOREIGN_WRITE));
            }
            let Some(entry) = self.contents().above(cx, &key, entry) else {
                continue;
            };
            let stored = self.replica.get(cx.store, &key);
            let stored = stored.map_err(|error| failed(&error))?;
            let merged = self.contents().try_merge(cx, stored.as_ref(), &entry);
            if let Merged::Changed(merged) = merged.map_err(rejected)? {
                writes.push(Write::put(key, merged));
            }
        }
        self.check_capacity(cx, writes)
    }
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
