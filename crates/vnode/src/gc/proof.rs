//! The progress of the proof that [`reaping`](super::reaping) describes.

use std::collections::BTreeSet;

use rkv_messages::message::VnodeId;
use rkv_ring::{NodeName, RingId};

use crate::cx::{BarrierTime, Cx};
use crate::fault::Fault;

/// A proof that all owners have the writes from before a time C.
#[derive(Debug)]
pub(super) struct Proof {
    ring: RingId,
    /// The time C at which no node held a hint or stray replica.
    quiet: BarrierTime,
    /// The owners with which an exchange has completed since.
    compared: BTreeSet<NodeName>,
    /// The time at which the last of those exchanges had completed.
    complete_ms: Option<u64>,
}

impl Proof {
    /// Starts a proof, if there is a time C that is later than `after_ms`.
    pub(super) fn begin(cx: &Cx<'_>, after_ms: Option<u64>) -> Option<Proof> {
        Some(Proof {
            ring: cx.view.id(),
            quiet: cx.quiet_at.filter(|it| Some(it.now_ms) > after_ms)?,
            compared: BTreeSet::new(),
            complete_ms: None,
        })
    }

    /// Returns whether the ring is the same, and the clock has not jumped.
    pub(super) fn holds(&self, cx: &Cx<'_>) -> bool {
        self.ring == cx.view.id()
            && self
                .quiet
                .is_credible(cx.now_ms, cx.wall_ms, cx.settings.max_drift_ms)
    }

    /// Records a complete exchange with `with` that started at `began_ms`.
    pub(super) fn compared(&mut self, with: &NodeName, began_ms: u64) {
        if began_ms > self.quiet.now_ms {
            self.compared.insert(with.clone());
        }
    }

    fn uncompared(&self, cx: &Cx<'_>, vnode_id: VnodeId) -> Vec<NodeName> {
        let mut others = cx.view.others_of(vnode_id);
        let ignores_down = cx.settings.fault.active() == Fault::ReapDespiteHints;
        others.retain(|it| !self.compared.contains(it) && (!ignores_down || cx.view.is_up(it)));
        others
    }

    /// Returns the time C once the proof is complete.
    pub(super) fn completed(&mut self, cx: &Cx<'_>, vnode_id: VnodeId) -> Option<BarrierTime> {
        if !self.uncompared(cx, vnode_id).is_empty() {
            return None;
        }
        let complete_ms = *self.complete_ms.get_or_insert(cx.now_ms);
        let requests_expired = cx.now_ms.saturating_sub(complete_ms) >= cx.settings.void_after_ms;
        requests_expired.then_some(self.quiet)
    }
}

/// The proofs that a replica runs for the other site, whether or not it has tombstones.
#[derive(Debug, Default)]
pub(crate) struct RequestedProof {
    running: Option<Proof>,
    /// The last one that was completed and synced.
    proven: Option<Proof>,
}

impl RequestedProof {
    pub(crate) fn is_proven(&self, ring: RingId, since_ms: u64) -> bool {
        (self.proven.as_ref()).is_some_and(|it| it.ring == ring && it.quiet.now_ms > since_ms)
    }

    /// Starts a proof if possible, and returns whether one runs. An earlier one finishes first, so
    /// that requests cannot starve each other.
    pub(crate) fn begin(&mut self, cx: &Cx<'_>, since_ms: u64) -> bool {
        let running = self.running.take().filter(|it| it.holds(cx));
        self.running = running.or_else(|| Proof::begin(cx, Some(since_ms)));
        self.running.is_some()
    }

    pub(crate) fn compared(&mut self, with: &NodeName, began_ms: u64) {
        if let Some(proof) = &mut self.running {
            proof.compared(with, began_ms);
        }
    }

    /// Returns the owners with which an exchange has yet to complete.
    pub(crate) fn uncompared(&self, cx: &Cx<'_>, vnode_id: VnodeId) -> Vec<NodeName> {
        (self.running.as_ref()).map_or_else(Vec::new, |it| it.uncompared(cx, vnode_id))
    }

    /// Returns the monotonic time C once only the sync is missing.
    pub(crate) fn completed(&mut self, cx: &Cx<'_>, vnode_id: VnodeId) -> Option<u64> {
        Some(self.running.as_mut()?.completed(cx, vnode_id)?.now_ms)
    }

    /// Records that the entries of the proof with the time C `began_ms` are synced.
    pub(crate) fn synced(&mut self, began_ms: u64) {
        if let Some(proof) = self.running.take_if(|it| it.quiet.now_ms == began_ms) {
            self.proven = Some(proof);
        }
    }
}
