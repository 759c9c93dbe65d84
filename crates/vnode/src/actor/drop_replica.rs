//! Deletes the local replica of a partition that this node no longer owns.
//!
//! The replica is kept until all of the following hold:
//!
//! 1. Anti-entropy has sent the current owners every entry that they were missing.
//! 2. Every reachable member has adopted the new ring, or the wait for that has timed out.
//! 3. `transfers.grace_s` has elapsed.
//!
//! An exchange with the new owner alone is enough, unless that node already held a position in the
//! replica set or has acknowledged writes as a fallback. Afterwards, every write must be on as many
//! nodes as acknowledged it.

use rkv_ring::NodeName;

use super::Actor;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::fault::Fault;
use crate::handoff::deletion::{Deletion, DeletionAction, WriteProgress};
use crate::phase::Phase;
use crate::repair::anti_entropy::{Exchange, ExchangeMode};
use crate::repair::schedule::RepairSchedule;
use crate::replica_store::Contents;
use crate::writer::Continuation;

/// How many anti-entropy intervals to wait for members that do not adopt the ring. A member with a
/// full disk cannot, and is then treated as unreachable: its requests under the old ring are
/// rejected whether or not this replica exists.
const MAX_WAIT_ROUNDS: u64 = 3;

/// The state of a replica that is being dropped.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    /// The exchanges with the owners that must have all of its entries.
    pub(crate) proofs: Vec<Exchange>,
    /// Whether all of those exchanges have completed.
    pub(crate) proven: bool,
    since_ms: u64,
    /// The deletion of its entries, once that has begun. A restart forgets it, and repeats the proof.
    pub(super) deletion: Option<Deletion>,
}

impl Leaving {
    /// Returns the state for a successor replica. Its grace period restarts, because the time that
    /// its predecessors waited is unknown.
    pub(super) fn since(now_ms: u64) -> Leaving {
        Leaving {
            since_ms: now_ms,
            ..Leaving::default()
        }
    }

    /// Discards the proof, because the owners may have changed.
    pub(super) fn begin_proof(&mut self) {
        self.proofs.clear();
        self.proven = false;
    }
}

impl Actor {
    /// Starts draining, because this node is no longer an owner. `to` is its replacement, if known.
    pub(super) fn start_draining(
        &mut self,
        cx: &Cx<'_>,
        to: Option<NodeName>,
        effects: &mut Vec<Effect>,
    ) {
        self.catch_up = None;
        self.catch_up_permit = None;
        self.repair = RepairSchedule::default();
        self.leaving.begin_proof();
        self.leaving.since_ms = cx.now_ms;
        self.enter(cx, Phase::Draining { to }, Continuation::Nothing, effects);
        self.handoff_gates.reject_reads(cx.view.id(), effects);
    }

    /// Verifies that the owners have all entries, then drops the replica.
    pub(super) fn advance_drop(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.is_deleting() {
            return self.advance_deletion(cx, effects);
        }
        let Phase::Draining { to } = &self.phase else {
            return;
        };
        if cx.settings.fault.active() == Fault::DeleteSourceEarly {
            return self.drop_replica(cx, effects);
        }
        if self.replica.in_flight() > 0 || !self.replica.is_counted() {
            return;
        }
        if self.leaving.proofs.is_empty() && !self.leaving.proven {
            self.leaving.proofs = self.proofs(cx, to.as_ref());
            // If no other owner runs the service, only an empty replica can be dropped.
            let is_empty = self.replica.totals().entries == 0 && self.replica.hints() == 0;
            self.leaving.proven = self.leaving.proofs.is_empty() && is_empty;
        }
        self.pump_exchanges(cx, effects);
        let proofs = &self.leaving.proofs;
        if !proofs.is_empty() && proofs.iter().all(Exchange::is_done) {
            self.leaving.proofs.clear();
            self.leaving.proven = true;
        }
        // A node that has left the cluster serves no requests and needs no grace period.
        let grace_ms = if cx.view.serves() {
            cx.settings.grace_ms
        } else {
            0
        };
        let waited_ms = cx.now_ms.saturating_sub(self.leaving.since_ms);
        let is_ring_adopted = cx.view.all_reachable_agree()
            || waited_ms >= grace_ms + MAX_WAIT_ROUNDS * cx.settings.anti_entropy_ms;
        if self.leaving.proven && waited_ms >= grace_ms && is_ring_adopted {
            self.drop_replica(cx, effects);
        }
    }

    /// Creates an exchange with the replacement node. If that is no longer an owner or already held
    /// a position, creates one with every owner.
    fn proofs(&self, cx: &Cx<'_>, to: Option<&NodeName>) -> Vec<Exchange> {
        let row = cx.view.ring().row(self.id.partition);
        let places = |owner: &NodeName| row.iter().filter(|node| *node == owner).count();
        let with = match to {
            Some(to) if places(to) == 1 => vec![to.clone()],
            _ => cx.view.owners_of(self.id),
        };
        with.into_iter()
            .filter(|node| node != cx.view.me())
            .map(|node| Exchange::new(self.id, node, ExchangeMode::Cover, &self.replica))
            .collect()
    }

    /// Starts to delete the entries. The replica becomes absent after the last one.
    pub(super) fn drop_replica(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.is_deleting() {
            return;
        }
        self.leaving.begin_proof();
        if cx.settings.fault.active() == Fault::MergeIntoLeftover {
            return self.enter(cx, Phase::Absent, Continuation::Nothing, effects);
        }
        if let Phase::Receiving {
            complete, since, ..
        } = &mut self.phase
        {
            // Neither an epoch nor a later session may build on the entries that remain.
            (*complete, *since) = (false, 0);
        }
        self.leaving.deletion = Some(Deletion::new(&self.replica, self.writes.failures()));
        self.advance_deletion(cx, effects);
    }

    /// Returns whether the replica's entries are being deleted.
    #[doc(hidden)]
    pub fn is_deleting(&self) -> bool {
        self.leaving.deletion.is_some()
    }

    /// Returns whether an absent replica may have entries. Only a fault can leave any, and the next
    /// handoff deletes them.
    pub(crate) fn is_left_over(&self) -> bool {
        self.phase == Phase::Absent && self.replica.may_have_entries()
    }

    pub(super) fn advance_deletion(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Some(deletion) = &mut self.leaving.deletion else {
            return;
        };
        let progress = WriteProgress {
            oldest_token: self.writes.oldest_token(),
            failures: self.writes.failures(),
        };
        match deletion.run(cx, Contents::new(&self.replica, &*self.vnode), progress) {
            Ok(DeletionAction::Wait) => return,
            Ok(DeletionAction::Write(writes)) => {
                self.writer().write_in_background(cx, writes, effects)
            }
            Ok(DeletionAction::SyncPhase) => {
                self.enter(cx, self.phase.clone(), Continuation::Nothing, effects);
            }
            Ok(DeletionAction::Finish) => {
                self.leaving.deletion = None;
                self.replica.entries_deleted();
                self.enter(cx, Phase::Absent, Continuation::Nothing, effects);
            }
            Err(error) => {
                let text = format!("failed to delete an old replica; will retry: {error}");
                return effects.push(Effect::Warn(text));
            }
        }
        if let Some(deletion) = &mut self.leaving.deletion {
            deletion.submitted(self.replica.last_token());
        }
    }
}
