//! Sends each batch to the other owners, and tracks which of them have stored it.
//!
//! By default a batch is complete once every reachable owner, and at least a majority, has it. An
//! owner that is down or times out gets a hint for each key. For a sloppy call, a fallback also
//! stores the batch for each position of an owner that is down, and counts towards the quorum.
//!
//! An owner that takes much longer than the majority is *late*. No call waits for it by default,
//! until it stores a batch in time again. Acknowledged batches wait for it within a limit.

mod quorum;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role, VnodeId};
use rkv_messages::service::{CallScope, VnodeRequest};
use rkv_quorum::policy;
use rkv_quorum::tally::Tally;
use rkv_ring::{NodeName, RingId, Slot};
use rkv_storage::{StoreKey, stall_factor};

use super::output_gate::BatchProgress;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::handoff::source::Gate;
use crate::ids::Ids;
use crate::replica_store::MAX_QUEUED_WRITES;
use crate::service::call::Mode;
use crate::view::View;
use quorum::BatchQuorum;

/// The minimum time for a batch to reach a majority. Later commands depend on it, so an impatient
/// caller must not abort it.
const MAJORITY_TIMEOUT_MS: u64 = 5_000;
/// The time after which a request without a reply is sent again. It doubles each time.
const FIRST_RESEND_MS: u64 = 500;
/// The time after a majority has stored a batch at which the other owners are late.
const LATE_AFTER_MS: u64 = 250;
/// The estimated memory of a batch, without its entries.
const BATCH_BYTES: usize = 1 << 10;
/// The size of all batches above which the acknowledged ones no longer wait for a late owner.
const MAX_LINGERING_BYTES: usize = 256 << 10;

/// The owners that need a hint, by store key.
pub(super) type Missing = BTreeMap<Bytes, Vec<NodeName>>;

/// Where a batch is stored, and when it is complete.
#[derive(Debug, Clone, Copy)]
pub(super) struct BatchOptions {
    pub(super) scope: CallScope,
    pub(super) mode: Mode,
    pub(super) is_sloppy: bool,
    /// The caller's deadline.
    pub(super) until_ms: u64,
}

/// Another node's part in a replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    /// The entries have to be sent, or sent again after a rejection.
    Unsent,
    Sent(RequestId),
    Stored,
    /// It is down, and is not awaited.
    Skipped,
    Failed,
}

impl Target {
    fn is_awaited(self) -> bool {
        matches!(self, Target::Unsent | Target::Sent(_))
    }
}

/// A batch that is being replicated.
pub(super) struct Replication {
    /// The entries by store key.
    pub(super) entries: BTreeMap<Bytes, Bytes>,
    options: BatchOptions,
    /// The ring to which `owners` and the requests belong.
    ring: RingId,
    owners: BatchQuorum,
    targets: BTreeMap<NodeName, Target>,
    /// Whether the local write has completed, and any handoff target has it.
    is_stored_locally: bool,
    progress: Arc<BatchProgress>,
    since_ms: u64,
    /// The time from which the owners that lack the batch are late. `None` until a majority has it.
    late_from_ms: Option<u64>,
    resend_after_ms: u64,
}

impl Replication {
    /// Plans a replication. Returns `None` if too few nodes are up for its quorum.
    pub(super) fn plan(
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        entries: BTreeMap<Bytes, Bytes>,
        options: BatchOptions,
    ) -> Option<Replication> {
        let mut replication = Replication {
            entries,
            options,
            ring: cx.view.id(),
            owners: BatchQuorum::of(cx.view, vnode_id, options.scope.n),
            targets: BTreeMap::new(),
            is_stored_locally: false,
            progress: Arc::default(),
            since_ms: cx.now_ms,
            late_from_ms: None,
            resend_after_ms: FIRST_RESEND_MS,
        };
        replication.add_targets(cx.view, vnode_id);
        for (node, target) in &mut replication.targets {
            if cx.view.is_down(node) {
                *target = Target::Skipped;
            }
        }
        replication.can_reach_quorum(cx.view).then_some(replication)
    }

    pub(super) fn progress(&self) -> Arc<BatchProgress> {
        self.progress.clone()
    }

    fn bytes(&self) -> usize {
        let entries = self.entries.iter();
        BATCH_BYTES
            + entries
                .map(|(key, entry)| key.len() + entry.len())
                .sum::<usize>()
    }

    fn awaited(&self) -> impl Iterator<Item = &NodeName> {
        let targets = self.targets.iter();
        targets.filter_map(|(node, target)| target.is_awaited().then_some(node))
    }

    fn is_late(&self, now_ms: u64) -> bool {
        self.late_from_ms
            .is_some_and(|late_from_ms| now_ms >= late_from_ms)
    }

    /// Returns the owners that are down.
    pub(super) fn absent_owners(&self, view: &View) -> Vec<NodeName> {
        let owners = self.owners.nodes().iter();
        owners.filter(|node| view.is_down(node)).cloned().collect()
    }

    /// Adds the owners, and the fallbacks of a sloppy call, unless they are targets already.
    fn add_targets(&mut self, view: &View, vnode_id: VnodeId) {
        if self.options.scope.each.is_some() {
            return;
        }
        let owners = self.owners.nodes().iter();
        let replaced = owners
            .clone()
            .filter(|node| self.options.is_sloppy && view.is_down(node));
        let vacant_positions = replaced.map(|node| self.owners.positions_of(node)).sum();
        let fallbacks = view.preflist(vnode_id.partition).fallbacks.iter();
        let fallbacks = fallbacks.filter(|node| view.offers(node, vnode_id.service));
        for node in owners.chain(fallbacks.take(vacant_positions)) {
            if node != view.me() {
                self.targets.entry(node.clone()).or_insert(Target::Unsent);
            }
        }
    }

    /// Returns the counts in a quorum of `w`, or in a majority.
    fn quorum(&self, view: &View, w: Option<u8>) -> Tally {
        let scope = self.options.scope;
        let majority = policy::majority(scope.n.unwrap_or(view.ring().replicas));
        self.owners.quorum(match scope.each {
            Some(_) => 1,
            None => w.unwrap_or(majority).into(),
        })
    }

    /// Counts this node, as if its write had completed, and the targets that satisfy `is_counted`.
    fn tally(&self, view: &View, is_counted: impl Fn(&NodeName, Target) -> bool) -> Tally {
        let counts_locally = self.options.mode == Mode::Fallback || self.owners.contains(view.me());
        let targets = self.targets.iter();
        let others = targets.filter_map(|(node, target)| is_counted(node, *target).then_some(node));
        self.owners
            .tally(others.chain(counts_locally.then_some(view.me())))
    }

    fn can_reach_quorum(&self, view: &View) -> bool {
        let reachable = self.tally(view, |node, target| {
            target == Target::Stored || (target.is_awaited() && !view.is_down(node))
        });
        reachable.meets(&self.quorum(view, self.options.scope.w))
    }

    fn majority_deadline_ms(&self) -> u64 {
        self.since_ms + stall_factor::scale_ms(MAJORITY_TIMEOUT_MS)
    }

    fn deadline_ms(&self) -> u64 {
        match self.awaits_majority() {
            true => self.options.until_ms.max(self.majority_deadline_ms()),
            false => self.options.until_ms,
        }
    }

    fn awaits_majority(&self) -> bool {
        self.options.mode.is_gated() && self.progress.awaits_majority()
    }

    /// Returns the command that stores the entries on a node in `role`. A single entry is sent as a
    /// plain repair, which owners of every version accept.
    fn command(&self, role: Role) -> (Command, Bytes) {
        match self.entries.first_key_value() {
            _ if role == Role::Fallback => VnodeRequest::Hint(self.entries.clone()).to_command(),
            Some((key, entry)) if self.entries.len() == 1 => {
                (Command::Repair { key: key.clone() }, entry.clone())
            }
            _ => VnodeRequest::Merge(self.entries.clone()).to_command(),
        }
    }

    /// Sends the requests that are due.
    fn send(&mut self, cx: &Cx<'_>, vnode_id: VnodeId, ids: &mut Ids, effects: &mut Vec<Effect>) {
        let age_ms = cx.now_ms.saturating_sub(self.since_ms);
        let is_resend_due = age_ms >= self.resend_after_ms && self.awaits_majority();
        if is_resend_due {
            self.resend_after_ms = 2 * age_ms;
        }
        let within_ms = self.deadline_ms().saturating_sub(cx.now_ms);
        let slot = self
            .entries
            .keys()
            .next()
            .and_then(|key| StoreKey::slot_of(key));
        let mut owner_command = None;
        let mut targets = std::mem::take(&mut self.targets);
        for (node, target) in &mut targets {
            let id = match *target {
                Target::Unsent => ids.fresh(),
                Target::Sent(id) if is_resend_due => id,
                _ => continue,
            };
            *target = Target::Sent(id);
            let role = match self.owners.contains(node) {
                true => Role::Owner,
                false => Role::Fallback,
            };
            let (command, body) = match role {
                Role::Owner => owner_command
                    .get_or_insert_with(|| self.command(role))
                    .clone(),
                _ => self.command(role),
            };
            let message = Message::Command {
                id,
                service: vnode_id.service,
                slot: Slot(slot.unwrap_or_default()),
                ring: self.ring,
                role,
                within_ms: u32::try_from(within_ms).unwrap_or(u32::MAX),
                command,
                body,
            };
            effects.push(Effect::send(node.clone(), message));
        }
        self.targets = targets;
    }

    /// Stops waiting for `node`, and adds it to the owners that miss each of the entries.
    fn give_up_on(&mut self, node: NodeName, state: Target, missing: &mut Missing) {
        if self.owners.contains(&node) {
            for key in self.entries.keys() {
                missing.entry(key.clone()).or_default().push(node.clone());
            }
        }
        self.targets.insert(node, state);
    }

    /// Adapts the targets to the current ring and liveness, and to the deadline.
    fn retarget(&mut self, cx: &Cx<'_>, vnode_id: VnodeId, missing: &mut Missing) {
        let view = cx.view;
        if self.ring != view.id() {
            // The owners may have changed, and they accept only requests under their own ring. A
            // former owner and its successor must not count as two replicas.
            self.ring = view.id();
            self.owners = BatchQuorum::of(view, vnode_id, self.options.scope.n);
            self.targets
                .retain(|node, target| *target == Target::Stored && self.owners.contains(node));
        }
        if !self.can_reach_quorum(view) {
            self.targets
                .retain(|node, target| *target != Target::Skipped || view.is_down(node));
        }
        self.add_targets(view, vnode_id);
        // A suspected owner may merely be slow, so it is awaited if the quorum needs it.
        let has_quorum = self.can_reach_quorum(view);
        let is_over = self.deadline_ms() < cx.now_ms;
        let silent = self.targets.iter().filter(|(node, target)| {
            target.is_awaited() && (is_over || (has_quorum && view.is_down(node)))
        });
        for node in Vec::from_iter(silent.map(|(node, _)| node.clone())) {
            self.give_up_on(node, Target::Skipped, missing);
        }
    }

    /// Publishes the progress. Returns whether nothing is left to wait for.
    fn evaluate(&mut self, cx: &Cx<'_>, late: &BTreeSet<NodeName>) -> bool {
        let view = cx.view;
        if !self.is_stored_locally || self.ring != view.id() {
            return false;
        }
        let stored = self.tally(view, |_, target| target == Target::Stored);
        if stored.meets(&self.quorum(view, None)) {
            self.progress.reached_majority();
            (self.late_from_ms).get_or_insert(cx.now_ms + stall_factor::scale_ms(LATE_AFTER_MS));
        }
        let w = self.options.scope.w;
        let needed = self.quorum(view, w);
        let is_over = self.awaited().next().is_none();
        if stored.meets(&needed) && (w.is_some() || self.awaited().all(|node| late.contains(node)))
        {
            self.progress.finish(Ok(()));
        } else if is_over {
            let (stored, needed) = stored.of(&needed);
            self.fail(format!(
                "only {stored} of {needed} required owners stored the write"
            ));
        }
        is_over
    }

    fn fail(&self, text: impl Into<String>) {
        self.progress.finish(Err(Answer::Failed {
            text: text.into(),
            maybe_applied: true,
        }));
    }
}

/// All replications in progress, by number.
#[derive(Default)]
pub(super) struct Replications {
    open: BTreeMap<u64, Replication>,
    /// The batches whose local write has completed, and which a handoff target has yet to confirm.
    written: VecDeque<(u64, Option<Gate>)>,
    last: u64,
    /// The estimated memory of `open`.
    bytes: usize,
    late: BTreeSet<NodeName>,
}

impl Replications {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.open.len() >= MAX_QUEUED_WRITES
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether a batch of the executor may still reach a majority.
    pub(super) fn awaits_majority(&self) -> bool {
        self.open.values().rev().any(Replication::awaits_majority)
    }

    /// Takes over the replications of `other` whose keys satisfy `is_mine`. Their local writes must
    /// have completed. A batch that the resize has divided fails.
    pub(super) fn take_over(&mut self, other: &mut Replications, is_mine: impl Fn(&Bytes) -> bool) {
        other.bytes = 0;
        for (number, mut replication) in std::mem::take(&mut other.open) {
            if replication.entries.keys().all(&is_mine) {
                replication.is_stored_locally = true;
                self.insert(replication);
            } else if replication.entries.keys().any(&is_mine) {
                replication.fail("the partition count changed during the request");
            } else {
                other.bytes += replication.bytes();
                other.open.insert(number, replication);
            }
        }
    }

    fn insert(&mut self, replication: Replication) -> u64 {
        self.last += 1;
        self.bytes += replication.bytes();
        self.open.insert(self.last, replication);
        self.last
    }

    fn remove(&mut self, number: u64) -> Option<Replication> {
        let replication = self.open.remove(&number);
        replication.inspect(|replication| self.bytes -= replication.bytes())
    }

    /// Sends a batch to its targets, and returns its number.
    pub(super) fn start(
        &mut self,
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        mut replication: Replication,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> u64 {
        replication.send(cx, vnode_id, ids, effects);
        self.insert(replication)
    }

    /// Records the completion of a local write, which counts once `gate` is open.
    pub(super) fn written(&mut self, number: u64, gate: Option<Gate>) {
        self.written.push_back((number, gate));
    }

    /// Ends a replication whose local write has failed. Other nodes may have stored the batch.
    pub(super) fn write_failed(&mut self, number: u64, error: String) {
        if let Some(replication) = self.remove(number) {
            replication.fail(error);
        }
    }

    /// Counts the completed local writes whose handoff gates are open.
    pub(super) fn count_local_writes(&mut self, cx: &Cx<'_>, is_closed: impl Fn(Gate) -> bool) {
        while let Some((number, gate)) = self.written.front().copied()
            && !gate.is_some_and(&is_closed)
        {
            self.written.pop_front();
            if let Some(replication) = self.open.get_mut(&number) {
                replication.is_stored_locally = true;
                if replication.evaluate(cx, &self.late) {
                    self.remove(number);
                }
            }
        }
    }

    /// Records a node's reply. Returns the hints to store, or `None` if `id` belongs to no
    /// replication.
    pub(super) fn handle_reply(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        reply: &Answer,
    ) -> Option<Missing> {
        let matching = self.open.iter_mut().find_map(|(number, replication)| {
            let mut targets = replication.targets.iter();
            let (node, _) = targets.find(|(_, target)| **target == Target::Sent(id))?;
            Some((*number, node.clone(), replication))
        });
        let (number, node, replication) = matching?;
        let mut missing = Missing::new();
        match reply {
            Answer::Stored => {
                if !replication.is_late(cx.now_ms) {
                    self.late.remove(&node);
                }
                replication.targets.insert(node, Target::Stored);
            }
            Answer::Failed { .. } => replication.give_up_on(node, Target::Failed, &mut missing),
            // The rings differ or the node is busy. Retry on the next tick.
            _ => drop(replication.targets.insert(node, Target::Unsent)),
        }
        if replication.evaluate(cx, &self.late) {
            self.remove(number);
        }
        Some(missing)
    }

    /// Adapts the replications to the current view, then retries or expires them. Returns all hints
    /// to store together, because a second write of one hint in a step would not see the first.
    pub(super) fn tick(
        &mut self,
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Missing {
        let mut missing = Missing::new();
        self.open.retain(|_, replication| {
            if cx.is_stopping {
                // It must not be acknowledged after the next executor has stopped waiting for it.
                replication.options.until_ms = replication
                    .options
                    .until_ms
                    .min(replication.majority_deadline_ms());
            }
            let is_overdue = replication.deadline_ms() < cx.now_ms;
            replication.retarget(cx, vnode_id, &mut missing);
            if replication.is_late(cx.now_ms) {
                self.late.extend(replication.awaited().cloned());
            }
            if self.bytes > MAX_LINGERING_BYTES && replication.progress.has_result() {
                let late = replication
                    .awaited()
                    .filter(|node| self.late.contains(*node));
                for node in Vec::from_iter(late.cloned()) {
                    replication.give_up_on(node, Target::Skipped, &mut missing);
                }
            }
            replication.send(cx, vnode_id, ids, effects);
            let is_over = replication.evaluate(cx, &self.late);
            if is_overdue && !is_over {
                replication.fail("timed out waiting for the executing node to store the write");
            }
            if is_over || is_overdue {
                self.bytes -= replication.bytes();
            }
            !is_over && !is_overdue
        });
        missing
    }
}

#[cfg(test)]
mod tests;
