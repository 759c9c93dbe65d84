//! Replicates a command's writes to the other owners, for services that have no coordinator.
//!
//! The entries of a command travel in one message, and each owner stores them in one batch. By
//! default the command is acknowledged once every reachable owner, and at least a majority, has
//! them. An owner that is down or times out gets a hint for each key, and finds out that it is
//! behind before it handles a command (`confirmation`).

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role};
use rkv_messages::service::{CallScope, VnodeRequest};
use rkv_ring::{NodeName, RingId, Slot};
use rkv_storage::StoreKey;

use super::Actor;
use super::confirmation::sender;
use super::reply::{PendingReply, failed, rejected, send_reply};
use super::writes::Continuation;
use crate::cx::Cx;
use crate::effect::{Effect, is_writing};
use crate::replica_store::{MAX_QUEUED_WRITES, Write};
use crate::service::Merged;

const FOREIGN_WRITE: &str = "the service wrote a key that does not belong to this partition";

/// The entries of a command that are being replicated to the other owners.
struct Replication {
    /// The entries by store key.
    entries: BTreeMap<Bytes, Bytes>,
    scope: CallScope,
    /// The ring under which the requests were sent.
    ring: RingId,
    /// The owners that have yet to store them, with the pending request. `None` means resend.
    waits_for: BTreeMap<NodeName, Option<RequestId>>,
    /// The other owners that have stored them.
    stored_by: Vec<NodeName>,
    /// Whether the local write has completed.
    is_stored_locally: bool,
    /// Whether this node is still an owner, so that its replica counts.
    is_owner: bool,
    /// The required number of replicas.
    needed: usize,
    /// The reply to send. Set from the completion of the local write until it is sent.
    pending: Option<PendingReply>,
    until_ms: u64,
}

impl Replication {
    /// Returns the command that merges the entries. A single entry is sent as a plain repair,
    /// which owners of every version accept.
    fn command(&self) -> (Command, Bytes) {
        match self.entries.first_key_value() {
            Some((key, entry)) if self.entries.len() == 1 => {
                (Command::Repair { key: key.clone() }, entry.clone())
            }
            _ => VnodeRequest::Merge(self.entries.clone()).to_command(),
        }
    }

    /// Returns the number of owners that have the entries, once the local write has completed.
    fn stored(&self) -> usize {
        self.stored_by.len() + usize::from(self.is_owner)
    }

    /// Adds `node` to the owners that miss each of the entries.
    fn note_missing(&self, node: &NodeName, missing: &mut BTreeMap<Bytes, Vec<NodeName>>) {
        for key in self.entries.keys() {
            missing.entry(key.clone()).or_default().push(node.clone());
        }
    }
}

/// All replications in progress, by number.
#[derive(Default)]
pub(super) struct Replications {
    open: BTreeMap<u64, Replication>,
    last: u64,
}

impl Replications {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Takes over the replications of `other` whose keys all satisfy `mine` and that are
    /// stored locally. Their requests are resent.
    pub(super) fn take_over(&mut self, other: &mut Replications, mine: impl Fn(&Bytes) -> bool) {
        let (taken, left): (BTreeMap<_, _>, BTreeMap<_, _>) = std::mem::take(&mut other.open)
            .into_iter()
            .partition(|(_, replication)| replication.entries.keys().all(&mine));
        other.open = left;
        for replication in taken
            .into_values()
            .filter(|replication| replication.is_stored_locally)
        {
            self.last += 1;
            self.open.insert(self.last, replication);
        }
    }
}

impl Actor {
    /// Writes entries locally and to the other owners in `scope`, and replies once they have them.
    pub(super) fn write_everywhere(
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
            match self.hint_of_key(cx, key, &down, Some(entry)) {
                Ok(hint) => hints.push(hint),
                Err(error) => return send_reply(pending.to, failed(&error), effects),
            }
        }
        if scope.each.is_none() {
            if up.len() + 1 < needed || self.replications.open.len() >= MAX_QUEUED_WRITES {
                return send_reply(pending.to, Answer::Busy, effects);
            }
            self.confirmation.writes.record(cx.view.me());
            self.replications.last += 1;
            let number = self.replications.last;
            let replication = Replication {
                entries,
                scope,
                ring: cx.view.id(),
                waits_for: up.into_iter().map(|node| (node, None)).collect(),
                stored_by: Vec::new(),
                is_stored_locally: false,
                is_owner: true,
                needed,
                pending: None,
                until_ms: pending.until_ms,
            };
            self.replications.open.insert(number, replication);
            self.send_replication(cx, number, effects);
            pending.replication = Some(number);
        }
        let gate = self.forward_batch(&writes, effects);
        writes.append(&mut hints);
        self.write(
            cx,
            writes,
            false,
            Continuation::Answer(pending, gate),
            effects,
        );
    }

    /// Sends the entries to each remaining owner that has no pending request.
    fn send_replication(&mut self, cx: &Cx<'_>, number: u64, effects: &mut Vec<Effect>) {
        let Some(replication) = self.replications.open.get_mut(&number) else {
            return;
        };
        if replication.waits_for.values().all(Option::is_some) {
            return;
        }
        let within_ms = replication.until_ms.saturating_sub(cx.now_ms);
        let (command, body) = replication.command();
        let first_key = replication.entries.keys().next();
        let slot = first_key.and_then(|key| StoreKey::slot_of(key));
        for (node, request) in &mut replication.waits_for {
            if request.is_some() {
                continue;
            }
            let id = self.ids.fresh();
            *request = Some(id);
            let message = Message::Command {
                id,
                service: self.id.service,
                slot: Slot(slot.unwrap_or_default()),
                ring: replication.ring,
                role: Role::Owner,
                within_ms: u32::try_from(within_ms).unwrap_or(u32::MAX),
                command: command.clone(),
                body: body.clone(),
            };
            effects.push(Effect::send(node.clone(), message));
        }
    }

    /// Handles an owner's reply. Returns `false` if `id` belongs to no replication.
    pub(super) fn handle_replication_reply(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        reply: &Answer,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let matching = self
            .replications
            .open
            .iter_mut()
            .find_map(|(number, replication)| {
                let mut waits_for = replication.waits_for.iter();
                let (node, _) = waits_for.find(|(_, request)| **request == Some(id))?;
                Some((*number, node.clone(), replication))
            });
        let Some((number, node, replication)) = matching else {
            return false;
        };
        match reply {
            Answer::Stored => {
                replication.waits_for.remove(&node);
                replication.stored_by.push(node);
            }
            Answer::Failed { .. } => {
                replication.waits_for.remove(&node);
                let mut missing = BTreeMap::new();
                replication.note_missing(&node, &mut missing);
                self.store_hints(cx, missing, effects);
            }
            // The rings differ or the owner is busy. Retry on the next tick.
            _ => drop(replication.waits_for.insert(node, None)),
        }
        self.finish_replication(number, effects);
        true
    }

    /// Adapts the replications to the current ring and liveness, then retries or expires them.
    pub(super) fn run_replications(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.replications.is_empty() || is_writing(effects) {
            return;
        }
        // Collect the hints first: a second write of one hint in a step would not see the first.
        let mut silent: BTreeMap<Bytes, Vec<NodeName>> = BTreeMap::new();
        for replication in self.replications.open.values_mut() {
            if replication.ring != cx.view.id() {
                // The owners may have changed, and they accept only requests under their own ring.
                replication.ring = cx.view.id();
                let mut owners = cx.view.first_owners_of(self.id, replication.scope.n);
                // A former owner and its successor must not count as two replicas.
                replication.stored_by.retain(|node| owners.contains(node));
                replication.is_owner = owners.contains(cx.view.me());
                replication.needed = replication.needed.min(owners.len().max(1));
                owners.retain(|it| it != cx.view.me() && !replication.stored_by.contains(it));
                replication.waits_for = owners.into_iter().map(|node| (node, None)).collect();
            }
            let is_over = replication.until_ms < cx.now_ms;
            let is_down = |node: &NodeName| cx.view.is_down(node);
            let up = replication.waits_for.keys().filter(|node| !is_down(node));
            // A suspected owner may merely be slow, so it is awaited if the quorum needs it.
            let has_quorum = replication.stored() + up.count() >= replication.needed;
            let is_silent = |node: &NodeName| is_over || (has_quorum && is_down(node));
            for node in replication.waits_for.keys().filter(|node| is_silent(node)) {
                replication.note_missing(node, &mut silent);
            }
            replication.waits_for.retain(|node, _| !is_silent(node));
        }
        self.store_hints(cx, silent, effects);
        for number in self.replications.open.keys().copied().collect::<Vec<_>>() {
            self.send_replication(cx, number, effects);
            self.finish_replication(number, effects);
        }
        let now_ms = cx.now_ms;
        self.replications.open.retain(|_, it| it.until_ms >= now_ms);
    }

    /// Stores hints for the owners that failed to store these keys.
    fn store_hints(
        &mut self,
        cx: &Cx<'_>,
        missing: BTreeMap<Bytes, Vec<NodeName>>,
        effects: &mut Vec<Effect>,
    ) {
        if !cx.view.owns(self.id.partition) || missing.is_empty() {
            return;
        }
        let hints = missing.iter();
        let hints = hints.filter_map(|(key, nodes)| self.hint_of_key(cx, key, nodes, None).ok());
        let hints: Vec<Write> = hints.collect();
        self.write(cx, hints, false, Continuation::Nothing, effects);
    }

    /// Sends the reply to a locally completed write, or defers it until the other owners have it
    /// too.
    pub(super) fn acknowledge(&mut self, pending: PendingReply, effects: &mut Vec<Effect>) {
        let Some(number) = pending.replication else {
            return send_reply(pending.to, pending.reply, effects);
        };
        // A replication that no longer exists has timed out.
        if let Some(replication) = self.replications.open.get_mut(&number) {
            replication.is_stored_locally = true;
            replication.pending = Some(pending);
            self.finish_replication(number, effects);
        }
    }

    /// Sends the reply if it is due, and forgets the replication once no owner is left to wait for.
    fn finish_replication(&mut self, number: u64, effects: &mut Vec<Effect>) {
        let replication = self.replications.open.get_mut(&number);
        let Some(replication) = replication.filter(|it| it.is_stored_locally) else {
            return;
        };
        let stored = replication.stored();
        let (needed, is_over) = (replication.needed, replication.waits_for.is_empty());
        let has_quorum = replication.scope.w.is_some() && stored >= needed;
        if let Some(pending) = replication.pending.take_if(|_| is_over || has_quorum) {
            let reply = match stored >= needed {
                true => pending.reply,
                false => Answer::Failed {
                    text: format!("only {stored} of {needed} required owners stored the write"),
                    maybe_applied: true,
                },
            };
            send_reply(pending.to, reply, effects);
        }
        if is_over {
            self.replications.open.remove(&number);
        }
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
                self.confirmation.writes.record(sender(cx, &pending.to));
                let gate = self.forward_batch(&writes, effects);
                self.write(
                    cx,
                    writes,
                    false,
                    Continuation::Answer(pending, gate),
                    effects,
                );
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
            let Some(entry) = self.above(cx, &key, entry) else {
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
