//! Replicates a command's write to the other owners, for services that have no coordinator.
//!
//! The command is acknowledged once every reachable owner, and at least a majority, has the entry.
//! The next command therefore sees the write, whichever owner handles it. An owner that is down or
//! times out gets a hint.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role};
use rkv_ring::{NodeName, RingId, Slot};
use rkv_storage::StoreKey;

use super::commands::{answer, bad_key, failed};
use super::writes::{Continuation, PendingReply, is_writing};
use super::{Actor, Cx, Effect};
use crate::replica_store::Write;
use crate::vnode::Merged;

/// An entry being replicated to the other owners.
struct Replication {
    key: Bytes,
    value: Bytes,
    /// The ring under which the requests were sent.
    ring: RingId,
    /// The owners that have yet to store it, with the pending request. `None` means resend.
    waits_for: BTreeMap<NodeName, Option<RequestId>>,
    /// The other owners that have stored it.
    stored_by: Vec<NodeName>,
    /// The required number of replicas, including the local one.
    needed: usize,
    /// The reply to send. Set once the entry is stored locally.
    due: Option<PendingReply>,
    until_ms: u64,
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

    /// Takes over the replications of `other` whose keys satisfy `mine` and that are stored
    /// locally. Their requests are resent.
    pub(super) fn take_over(&mut self, other: &mut Replications, mine: impl Fn(&Bytes) -> bool) {
        let (taken, left): (BTreeMap<_, _>, BTreeMap<_, _>) = std::mem::take(&mut other.open)
            .into_iter()
            .partition(|(_, replication)| mine(&replication.key));
        other.open = left;
        for replication in taken
            .into_values()
            .filter(|replication| replication.due.is_some())
        {
            self.last += 1;
            self.open.insert(self.last, replication);
        }
    }
}

impl Actor {
    /// Writes an entry locally and to the other owners, and replies once they have it.
    pub(super) fn write_everywhere(
        &mut self,
        cx: &Cx<'_>,
        write: Write,
        mut due: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        if !self.holding.is_place_of(&write.key) {
            return answer(due.to, bad_key(), effects);
        }
        if let Some(refusal) = self.refusal(cx.store, &write) {
            return answer(due.to, failed(&refusal), effects);
        }
        let Some((number, down)) = self.replication(cx, &write, due.until_ms, effects) else {
            return answer(due.to, Answer::Busy, effects);
        };
        due.replication = Some(number);
        self.write_and_answer(cx, write, &down, due, effects);
    }

    /// Sends an entry to the other owners ahead of the local write. Returns the replication's
    /// number and the owners that are down and need a hint. Returns `None`, without sending
    /// anything, if too few owners are up.
    fn replication(
        &mut self,
        cx: &Cx<'_>,
        write: &Write,
        until_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Option<(u64, Vec<NodeName>)> {
        let others = cx.view.others_of(self.id);
        let majority = usize::from(cx.view.ring().replicas) / 2 + 1;
        let needed = majority.min(others.len() + 1);
        let is_down = |node: &NodeName| cx.view.known(node) == Some(false);
        let (down, up): (Vec<_>, Vec<_>) = others.into_iter().partition(is_down);
        if up.len() + 1 < needed {
            return None;
        }
        self.replications.last += 1;
        let number = self.replications.last;
        let replication = Replication {
            key: write.key.clone(),
            value: write.value.clone().unwrap_or_default(),
            ring: cx.view.id(),
            waits_for: up.into_iter().map(|node| (node, None)).collect(),
            stored_by: Vec::new(),
            needed,
            due: None,
            until_ms,
        };
        self.replications.open.insert(number, replication);
        self.send_replication(cx, number, effects);
        Some((number, down))
    }

    /// Sends the entry to each remaining owner that has no pending request.
    fn send_replication(&mut self, cx: &Cx<'_>, number: u64, effects: &mut Vec<Effect>) {
        let Some(replication) = self.replications.open.get_mut(&number) else {
            return;
        };
        let within_ms = replication.until_ms.saturating_sub(cx.now_ms);
        for (node, request) in &mut replication.waits_for {
            if request.is_some() {
                continue;
            }
            let id = self.ids.fresh();
            *request = Some(id);
            let message = Message::Command {
                id,
                service: self.id.service,
                slot: Slot(StoreKey::slot_of(&replication.key).unwrap_or_default()),
                ring: replication.ring,
                role: Role::Owner,
                within_ms: u32::try_from(within_ms).unwrap_or(u32::MAX),
                command: Command::Repair {
                    key: replication.key.clone(),
                },
                body: replication.value.clone(),
            };
            effects.push(Effect::send(node.clone(), message));
        }
    }

    /// Handles an owner's reply. Returns `false` if `id` belongs to no replication.
    pub(super) fn handle_replication_reply(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        answer: &Answer,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let found = self
            .replications
            .open
            .iter_mut()
            .find_map(|(number, replication)| {
                let mut waits_for = replication.waits_for.iter();
                let (node, _) = waits_for.find(|(_, request)| **request == Some(id))?;
                Some((*number, node.clone(), replication))
            });
        let Some((number, node, replication)) = found else {
            return false;
        };
        match answer {
            Answer::Stored => {
                replication.waits_for.remove(&node);
                replication.stored_by.push(node);
            }
            Answer::Failed { .. } => {
                replication.waits_for.remove(&node);
                let missing = BTreeMap::from([(replication.key.clone(), vec![node])]);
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
        let owners = cx.view.others_of(self.id);
        // Collect the hints first: a second write of one hint in a step would not see the first.
        let mut silent: BTreeMap<Bytes, Vec<NodeName>> = BTreeMap::new();
        for replication in self.replications.open.values_mut() {
            if replication.ring != cx.view.id() {
                // The owners may have changed, and they accept only requests under their own ring.
                replication.ring = cx.view.id();
                let waits_for = owners
                    .iter()
                    .filter(|node| !replication.stored_by.contains(node));
                replication.waits_for = waits_for.map(|node| (node.clone(), None)).collect();
            }
            let is_over = replication.until_ms < cx.now_ms;
            let key = &replication.key;
            replication.waits_for.retain(|node, _| {
                let is_silent = is_over || cx.view.known(node) == Some(false);
                if is_silent {
                    let nodes = silent.entry(key.clone()).or_default();
                    nodes.push(node.clone());
                }
                !is_silent
            });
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
    pub(super) fn acknowledge(&mut self, due: PendingReply, effects: &mut Vec<Effect>) {
        let Some(number) = due.replication else {
            return answer(due.to, due.answer, effects);
        };
        // A replication that no longer exists has timed out.
        if let Some(replication) = self.replications.open.get_mut(&number) {
            replication.due = Some(due);
            self.finish_replication(number, effects);
        }
    }

    fn finish_replication(&mut self, number: u64, effects: &mut Vec<Effect>) {
        let is_done = |replication: &Replication| {
            replication.due.is_some() && replication.waits_for.is_empty()
        };
        if !self.replications.open.get(&number).is_some_and(is_done) {
            return;
        }
        let replication = self.replications.open.remove(&number);
        let Some((replication, due)) =
            replication.and_then(|mut it| it.due.take().map(|due| (it, due)))
        else {
            return;
        };
        let (stored, needed) = (replication.stored_by.len() + 1, replication.needed);
        let reply = match stored >= needed {
            true => due.answer,
            false => Answer::Failed {
                text: format!("only {stored} of {needed} required owners stored the write"),
                maybe_applied: true,
            },
        };
        answer(due.to, reply, effects);
    }

    /// Merges an entry replicated by another owner.
    pub(super) fn take_in(
        &mut self,
        cx: &Cx<'_>,
        key: Bytes,
        entry: &Bytes,
        due: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        // Copy the entry, because it shares its buffer with other messages.
        let entry = Bytes::copy_from_slice(entry);
        let held = match self.holding.get(cx.store, &key) {
            Ok(held) => held,
            Err(error) => return answer(due.to, failed(&error), effects),
        };
        match self.vnode.try_merge(held.as_ref(), &entry) {
            Ok(Merged::Changed(merged)) => {
                let write = Write::put(key, merged);
                self.write_and_answer(cx, write, &[], due, effects);
            }
            Ok(Merged::Unchanged) => self.answer_when_held(cx, &key, &[], due, effects),
            Err(text) => {
                let refusal = Answer::Failed {
                    text,
                    maybe_applied: false,
                };
                answer(due.to, refusal, effects);
            }
        }
    }
}
