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
use rkv_storage::Space;

use super::Actor;
use super::writes::Continuation;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::fault::Fault;
use crate::phase::Phase;
use crate::repair::anti_entropy::{Exchange, ExchangeMode};
use crate::repair::schedule::RepairSchedule;

/// How many anti-entropy intervals to wait for members that do not adopt the ring. A member with a
/// full disk cannot, and is then treated as unreachable: its requests under the old ring are
/// rejected whether or not this replica exists.
const MAX_WAIT_ROUNDS: u64 = 3;

/// The delay before a failed deletion is retried.
const RETRY_DELAY_MS: u64 = 1_000;

/// The state of a replica that is being dropped.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    /// The exchanges with the owners that must have all of its entries.
    pub(crate) proofs: Vec<Exchange>,
    /// Whether all of those exchanges have completed.
    pub(crate) proven: bool,
    since_ms: u64,
    /// Whether the deletion of its entries is in flight.
    pub(super) dropping: bool,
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
        self.gates.reject_reads(cx.view.id(), effects);
    }

    /// Verifies that the owners have all entries, then drops the replica.
    pub(super) fn run_drain(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Phase::Draining { to } = &self.phase else {
            return self.drop_leftovers(cx, effects);
        };
        if cx.settings.fault.active() == Fault::DeleteSourceEarly {
            return self.drop_replica(cx, effects);
        }
        if self.replica.in_flight() > 0 || self.leaving.dropping || !self.replica.is_counted() {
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

    pub(super) fn drop_replica(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Ok(writes) = self.contents().hints_with_entries(cx) else {
            return;
        };
        if !writes.is_empty() {
            self.write(cx, writes, true, Continuation::Nothing, effects);
        }
        self.leaving.dropping = true;
        self.leaving.begin_proof();
        if cx.settings.fault.active() != Fault::MergeIntoLeftover {
            self.drop_entries(effects);
        }
        self.enter(cx, Phase::Absent, Continuation::Nothing, effects);
    }

    /// Returns whether entries remain because the deletion of a dropped replica failed.
    pub(crate) fn is_left_over(&self) -> bool {
        self.phase == Phase::Absent && self.replica.may_have_entries()
    }

    /// Retries a failed deletion. The entries waste space, and a restart would send them to the
    /// owners, which may have deleted them since.
    fn drop_leftovers(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let is_busy = self.replica.in_flight() > 0 || self.leaving.dropping;
        let is_due = cx.now_ms >= self.leaving.since_ms + RETRY_DELAY_MS;
        let is_kept = cx.settings.fault.active() == Fault::MergeIntoLeftover;
        if self.is_left_over() && is_due && !is_busy && !is_kept {
            self.leaving.since_ms = cx.now_ms;
            self.drop_entries(effects);
        }
    }

    fn drop_entries(&mut self, effects: &mut Vec<Effect>) {
        self.leaving.dropping = true;
        let token = self.replica.drop_all(Space::Data, effects);
        self.writes.push(token, Continuation::Nothing);
    }
}
