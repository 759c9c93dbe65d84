//! Exposes the current steps of a replica's transfers to the simulator.

use rkv_messages::message::RequestId;

use super::Actor;
use crate::handoff::source::Stage;
use crate::phase::Phase;
use crate::repair::catch_up::CatchUp;

/// A step of a transfer or other background task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The open request was sent to the handoff target.
    Opening,
    /// Pages are being sent.
    Filling,
    /// A barrier was sent.
    Marking,
    /// The replicas were equal at the barrier, and the `Forwarding` phase is being persisted.
    Equal,
    /// The handoff was reported as ready, and its session is alive.
    Forwarding,
    /// The handoff was reported as ready, but its session has ended.
    ForwardingAlone,
    /// Pages are being received.
    TakingIn,
    /// All entries are received and synced, so an epoch may make this node an owner.
    TakenIn,
    /// No longer an owner: sending the owners the entries that they are missing.
    Covering,
    /// The entries are being deleted.
    Dropping,
    /// Hints are being delivered.
    DrainingHints,
    /// Catching up with peers before counting towards read quorums.
    CatchingUp,
    /// An anti-entropy exchange is in progress.
    Mending,
    /// The proof for reaping tombstones is in progress.
    Reaping,
}

impl Step {
    /// All steps.
    pub const ALL: [Step; 14] = [
        Step::Opening,
        Step::Filling,
        Step::Marking,
        Step::Equal,
        Step::Forwarding,
        Step::ForwardingAlone,
        Step::TakingIn,
        Step::TakenIn,
        Step::Covering,
        Step::Dropping,
        Step::DrainingHints,
        Step::CatchingUp,
        Step::Mending,
        Step::Reaping,
    ];
}

impl Actor {
    /// Returns the steps that the replica is currently in.
    pub fn steps(&self) -> Vec<Step> {
        let out = self.source.stage().map(|stage| match stage {
            Stage::Opening => Step::Opening,
            Stage::Filling => Step::Filling,
            Stage::Marking => Step::Marking,
            Stage::Equal => Step::Equal,
            Stage::Ready => Step::Forwarding,
        });
        let phase = match &self.phase {
            Phase::Forwarding { .. } if !self.source.has_session() => Some(Step::ForwardingAlone),
            Phase::Receiving { complete, .. } => Some(match complete {
                true => Step::TakenIn,
                false => Step::TakingIn,
            }),
            Phase::CatchingUp { .. } => Some(Step::CatchingUp),
            Phase::Draining { .. } => Some(Step::Covering),
            _ => None,
        };
        let others = [
            (self.is_deleting(), Step::Dropping),
            (self.hint_delivery.drain().is_some(), Step::DrainingHints),
            (self.repair.exchange().is_some(), Step::Mending),
            (self.gc.reaping.is_proving(), Step::Reaping),
        ];
        let others = others.into_iter().filter(|(is_in, _)| *is_in);
        let others = others.map(|(_, step)| step);
        out.into_iter().chain(phase).chain(others).collect()
    }

    /// Returns the step that sent the request `id`, or `None` if no reply to it is awaited.
    pub fn step_of(&self, id: RequestId) -> Option<Step> {
        let drain = self.hint_delivery.drain();
        let catch_up = self.catch_up.as_ref().and_then(CatchUp::comparison);
        let mut proofs = self.leaving.proofs.iter();
        if drain.is_some_and(|drain| drain.is_about(id)) {
            Some(Step::DrainingHints)
        } else if proofs.any(|proof| proof.is_about(id)) {
            Some(Step::Covering)
        } else if catch_up.is_some_and(|exchange| exchange.is_about(id)) {
            Some(Step::CatchingUp)
        } else {
            let exchange = self.repair.exchange();
            exchange
                .is_some_and(|exchange| exchange.is_about(id))
                .then_some(Step::Mending)
        }
    }
}
