//! Executes the commands of services that have no coordinator, and replicates their writes.
//!
//! The entries of a command travel in one message, and each owner stores them in one batch. By
//! default the command is acknowledged once every reachable owner, and at least a majority, has
//! them. An owner that is down or times out gets a hint for each key, and finds out that it is
//! behind before it handles a command (`confirmation`).

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::{Answer, RequestId};
use rkv_messages::service::CallScope;
use rkv_ring::NodeName;

use super::Actor;
use super::commands::CommandEnv;
use super::confirmation::sender;
use super::replications::{Missing, Replication};
use super::reply::{PendingReply, failed, rejected, send_reply};
use super::writes::Continuation;
use crate::cx::Cx;
use crate::effect::{Effect, is_writing};
use crate::phase::Phase;
use crate::replica_store::Write;
use crate::service::partition_reader::PartitionReader;
use crate::service::{Call, CallDecision, Decision, Merged};

const FOREIGN_WRITE: &str = "the service wrote a key that does not belong to this partition";

impl Actor {
    /// Executes a service's command for a key, and replicates its writes.
    pub(super) fn execute_and_replicate(
        &mut self,
        cx: &Cx<'_>,
        (key, command): (Bytes, Bytes),
        scope: CallScope,
        mut pending: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        if matches!(self.phase, Phase::CatchingUp { .. }) {
            // The replica may be missing writes that other owners acknowledged.
            return send_reply(pending.to, Answer::Busy, effects);
        }
        match self.call_with_reader(cx, (key, command), scope) {
            CallDecision::Batch { entries, reply } if entries.is_empty() => {
                send_reply(pending.to, Answer::Custom(reply), effects);
            }
            CallDecision::Batch { entries, reply } => {
                pending.reply = Answer::Custom(reply);
                self.write_everywhere(cx, entries, scope, pending, effects);
            }
            CallDecision::Single(Decision::Write {
                key, value, answer, ..
            }) => {
                pending.reply = answer;
                self.write_everywhere(cx, [(key, value)].into(), scope, pending, effects);
            }
            CallDecision::Single(decision) => {
                self.apply_decision(cx, decision, &[], pending, effects);
            }
        }
    }

    fn call_with_reader(
        &mut self,
        cx: &Cx<'_>,
        (key, command): (Bytes, Bytes),
        scope: CallScope,
    ) -> CallDecision {
        self.counters.commands_handled += 1;
        let service = self.id.service;
        self.with_context(CommandEnv::of(cx), |vnode, context, replica| {
            let reader = PartitionReader {
                service,
                replica,
                store: cx.store,
                is_sorted: vnode.has_sorted_keys(),
            };
            let call = Call {
                key,
                command,
                reader,
                timestamp: scope.each,
            };
            vnode.handle_call(context, call)
        })
    }

    /// Writes entries locally and to the other owners in `scope`, and replies once they have them.
    fn write_everywhere(
        &mut self,
        cx: &Cx<'_>,
        entries: BTreeMap<Bytes, Bytes>,
        scope: CallScope,
        mut pending: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        if !entries.keys().all(|key| self.replica.is_place_of(key)) {
            return send_reply(pending.to, rejected(FOREIGN_WRITE), effects);
        }
        let put = |(key, entry): (&Bytes, &Bytes)| Write::put(key.clone(), entry.clone());
        let mut writes: Vec<Write> = entries.iter().map(put).collect();
        if let Some(error) = writes
            .iter()
            .find_map(|it| self.capacity_error(cx.store, it))
        {
            return send_reply(pending.to, failed(&error), effects);
        }
        let mut others = cx.view.first_owners_of(self.id, scope.n);
        others.retain(|node| node != cx.view.me());
        let replicas = scope.n.unwrap_or(cx.view.ring().replicas);
        let needed = usize::from(scope.w.unwrap_or(replicas / 2 + 1)).min(others.len() + 1);
        let is_down = |node: &NodeName| cx.view.is_down(node);
        let (down, up): (Vec<_>, Vec<_>) = others.into_iter().partition(is_down);
        let mut hints = Vec::new();
        for (key, entry) in entries.iter().filter(|_| !down.is_empty()) {
            match self.contents().hint_of_key(cx, key, &down, Some(entry)) {
                Ok(hint) => hints.push(hint),
                Err(error) => return send_reply(pending.to, failed(&error), effects),
            }
        }
        if scope.each.is_none() {
            if up.len() + 1 < needed || self.replications.is_full() {
                return send_reply(pending.to, Answer::Busy, effects);
            }
            self.confirmation.record_write(cx.view.me());
            let (ring, until_ms) = (cx.view.id(), pending.until_ms);
            let replication = Replication::new(entries, scope, ring, up, needed, until_ms);
            let number = self.replications.insert(replication);
            self.replications
                .send(cx, self.id, number, &mut self.ids, effects);
            pending.replication = Some(number);
        }
        let gate = self.source.forward_batch(&self.phase, &writes, effects);
        writes.append(&mut hints);
        self.write_then_reply(cx, writes, pending, gate, effects);
    }

    /// Handles an owner's reply. Returns `false` if `id` belongs to no replication.
    pub(super) fn handle_replication_reply(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        reply: &Answer,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some((number, missing)) = self.replications.handle_reply(id, reply) else {
            return false;
        };
        self.store_hints(cx, missing, effects);
        self.replications.finish(number, effects);
        true
    }

    /// Adapts the replications to the current ring and liveness, then retries or expires them.
    pub(super) fn run_replications(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if !self.replications.is_empty() && !is_writing(effects) {
            let missing = self.replications.give_up_on_silent(cx, self.id);
            self.store_hints(cx, missing, effects);
            self.replications.retry(cx, self.id, &mut self.ids, effects);
        }
    }

    /// Stores hints for the owners that failed to store these keys.
    fn store_hints(&mut self, cx: &Cx<'_>, missing: Missing, effects: &mut Vec<Effect>) {
        if !cx.view.owns(self.id.partition) || missing.is_empty() {
            return;
        }
        let hints = missing.iter();
        let hints =
            hints.filter_map(|(key, nodes)| self.contents().hint_of_key(cx, key, nodes, None).ok());
        let hints: Vec<Write> = hints.collect();
        self.write(cx, hints, false, Continuation::Nothing, effects);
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
            // Even without a change, the reply waits for the writes that are still in flight.
            Ok(writes) => {
                self.confirmation.record_write(sender(cx, &pending.to));
                let gate = self.source.forward_batch(&self.phase, &writes, effects);
                let then = Continuation::Answer(pending, gate);
                self.write_and_confirm(cx, writes, false, then, effects);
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
            let merged = self.vnode.try_merge(stored.as_ref(), &entry);
            if let Merged::Changed(merged) = merged.map_err(rejected)? {
                writes.push(Write::put(key, merged));
            }
        }
        match writes
            .iter()
            .find_map(|it| self.capacity_error(cx.store, it))
        {
            Some(error) => Err(failed(&error)),
            None => Ok(writes),
        }
    }
}
