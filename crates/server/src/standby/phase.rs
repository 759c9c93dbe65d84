//! The stored state of a site, and the decisions that advance it.
//!
//! ```text
//! standby   Following -> Requesting -------------> Ready -----------> Promoting -> Primary
//!                             \                   /     \            /
//! primary   Primary ------> Fencing -> Fenced ---'       Reversing -+-> Following
//!                              '----------'--> Reopening -> Primary
//! ```
//!
//! The primary alone decides a switchover, by leaving `Fenced` for `Reversing` or `Reopening`. The
//! other site's state may be arbitrarily stale, so every decision checks the attempt or the stamp.

use std::collections::BTreeMap;

use rkv_changes::Position;
use rkv_ring::ClusterId;
use serde::{Deserialize, Serialize};

/// How long a primary rejects writes for a switchover before it gives up.
const FENCE_TIMEOUT_MS: u64 = 20_000;
/// How long a standby waits for the fences and their last records.
const REQUEST_TIMEOUT_MS: u64 = 30_000;

/// A value for each keyspace, by name, with the keyspace's number on the site that computed it.
pub(super) type ByKeyspace<T> = BTreeMap<String, (u32, T)>;

/// The other site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Partner {
    pub(super) cluster: ClusterId,
    /// The address that the operator gave, which is tried first.
    pub(super) seed: Option<String>,
    /// The advertised peer addresses of its members.
    pub(super) members: Vec<String>,
}

/// The phase of a site. `F` is the fence of a keyspace. An attempt is the stamp of the standby's
/// request for a switchover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase<F> {
    /// Accepts writes, with or without a standby.
    Primary,
    /// Stops the writes of all shards.
    Fencing { attempt: u64 },
    /// Waits for the standby to reach the fences.
    Fenced { attempt: u64, fences: ByKeyspace<F> },
    /// Removes the fences.
    Reopening,
    /// Has given up its role, and turns its keyspaces into mirrors at the new primary's positions.
    Reversing { positions: ByKeyspace<Position> },
    /// Keeps its data but rejects writes, because its standby was promoted.
    Deposed,
    /// Stops writes, to verify that following overwrites no data.
    Joining,
    /// Mirrors the primary.
    Following,
    /// Mirrors the primary, and requests a switchover.
    Requesting { attempt: u64 },
    /// Has all writes of the primary, and awaits its decision.
    Ready {
        attempt: u64,
        positions: ByKeyspace<Position>,
    },
    /// Makes its mirrors writable.
    Promoting,
}

impl<F> Phase<F> {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Phase::Primary => "primary",
            Phase::Fencing { .. } => "fencing",
            Phase::Fenced { .. } => "fenced",
            Phase::Reopening => "reopening",
            Phase::Reversing { .. } => "reversing",
            Phase::Deposed => "deposed",
            Phase::Joining => "joining",
            Phase::Following => "following",
            Phase::Requesting { .. } => "requesting",
            Phase::Ready { .. } => "ready",
            Phase::Promoting => "promoting",
        }
    }

    /// Returns the attempt at a switchover that is still undecided.
    pub(super) fn attempt(&self) -> Option<u64> {
        match self {
            Phase::Fencing { attempt }
            | Phase::Fenced { attempt, .. }
            | Phase::Requesting { attempt }
            | Phase::Ready { attempt, .. } => Some(*attempt),
            _ => None,
        }
    }

    /// Returns whether the site accepts writes. `Reopening` does, so that an unavailable keyspace
    /// does not keep the others read-only.
    pub(super) fn is_writable(&self) -> bool {
        matches!(self, Phase::Primary | Phase::Reopening)
    }

    /// Returns whether the site's keyspaces are the ones to mirror.
    pub(super) fn is_source(&self) -> bool {
        self.is_writable() || matches!(self, Phase::Fencing { .. } | Phase::Fenced { .. })
    }

    /// Returns whether the site applies the changes of its partner.
    pub(super) fn follows(&self) -> bool {
        matches!(self, Phase::Following | Phase::Requesting { .. })
    }

    /// Returns whether the phase lasts until an operator acts.
    pub(super) fn is_steady(&self) -> bool {
        matches!(self, Phase::Primary | Phase::Following | Phase::Deposed)
    }
}

/// The state that a site stores in its ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SiteState<F> {
    pub(super) phase: Phase<F>,
    /// Increases with every change of phase. It is at least the Unix time in milliseconds, so that
    /// it also exceeds the stamps of rings that a forced recovery has lost.
    pub(super) stamp: u64,
    /// The fencing token for the local shards, with which they reject the work of earlier phases.
    pub(super) epoch: u64,
    pub(super) partner: Option<Partner>,
    /// The stamp of the partner's last state that this site has acted on.
    pub(super) partner_stamp: u64,
    /// The attempt in which this site gave up the primary's role.
    pub(super) handed_over: Option<u64>,
    /// The primary that this site has replaced by force.
    pub(super) deposed: Option<ClusterId>,
    /// The primary's number of each mirrored keyspace.
    pub(super) sources: BTreeMap<String, u32>,
    /// The lineage and epoch of the partner's ring from which this site last copied anything.
    pub(super) partner_ring: (u64, u64),
}

/// The next action of a site's coordinator. Work on the keyspaces is idempotent.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a, F> {
    Wait,
    /// Enter a phase in response to the partner's state or a timeout.
    Enter(Phase<F>),
    /// Fence all keyspaces, and enter `Fenced`.
    Fence {
        attempt: u64,
    },
    /// Enter `Ready` if all mirrors have reached their fences.
    Drain {
        attempt: u64,
        fences: &'a ByKeyspace<F>,
    },
    /// Turn the keyspaces into mirrors, and enter `Following`.
    Reverse(&'a ByKeyspace<Position>),
    /// Remove the fences, and enter `Primary`.
    Unfence,
    /// Make the mirrors writable, and enter `Primary`.
    Promote,
    /// Fence all keyspaces, and enter `Following` if they are empty.
    VerifyEmpty,
}

impl<F: Clone> SiteState<F> {
    /// Returns the state of a cluster that has never had a partner.
    pub(super) fn initial() -> Self {
        SiteState {
            phase: Phase::Primary,
            stamp: 0,
            epoch: 0,
            partner: None,
            partner_stamp: 0,
            handed_over: None,
            deposed: None,
            sources: BTreeMap::new(),
            partner_ring: (0, 0),
        }
    }

    pub(super) fn is_paired_with(&self, cluster: ClusterId) -> bool {
        self.partner
            .as_ref()
            .is_some_and(|it| it.cluster == cluster)
    }

    /// Returns the cluster for which this site retains its changes.
    pub(super) fn consumer(&self) -> Option<ClusterId> {
        match self.phase {
            Phase::Following | Phase::Reversing { .. } => None,
            _ => self.partner.as_ref().map(|it| it.cluster),
        }
    }

    /// Returns the fencing token that stops the followers of a drained mirror.
    pub(super) fn takeover_epoch(&self) -> u64 {
        self.epoch + 1
    }

    /// Returns the stamp of the next phase. It exceeds [`SiteState::takeover_epoch`].
    pub(super) fn next_stamp(&self, wall_ms: u64) -> u64 {
        wall_ms.max(self.stamp + 2)
    }

    /// Returns the state in `phase`. `observed` is the partner's state that led to it.
    pub(super) fn enter(&self, phase: Phase<F>, observed: Option<&Self>, wall_ms: u64) -> Self {
        let mut next = self.clone();
        next.stamp = self.next_stamp(wall_ms);
        match &phase {
            Phase::Reversing { positions } => {
                next.handed_over = self.phase.attempt();
                let numbers = positions.iter().map(|(name, it)| (name.clone(), it.0));
                next.sources = numbers.collect();
            }
            Phase::Primary => next.sources.clear(),
            Phase::Fenced { .. } | Phase::Requesting { .. } | Phase::Ready { .. } => {}
            _ => next.epoch = next.stamp,
        }
        if let (Phase::Fencing { .. } | Phase::Ready { .. }, Some(observed)) = (&phase, observed) {
            next.partner_stamp = observed.stamp;
        }
        SiteState { phase, ..next }
    }

    /// Returns the state in `phase` with another partner, whose current stamp is given, or none.
    pub(super) fn pair(
        &self,
        phase: Phase<F>,
        partner: Option<(Partner, u64)>,
        wall_ms: u64,
    ) -> Self {
        // A deposed primary may return after this site has found another standby.
        let is_partner = |cluster| partner.as_ref().is_some_and(|it| it.0.cluster == cluster);
        let deposed = self.deposed.filter(|cluster| !is_partner(*cluster));
        let (partner, partner_stamp) = partner.unzip();
        let stamp = self.next_stamp(wall_ms);
        SiteState {
            phase,
            stamp,
            epoch: stamp,
            partner,
            partner_stamp: partner_stamp.unwrap_or(0),
            deposed,
            ..Self::initial()
        }
    }

    /// Returns the next step of the cluster `me`. `observed` is a past state of the partner, and
    /// `attempt_ms` the age of the current attempt.
    pub(super) fn decide<'a>(
        &'a self,
        me: ClusterId,
        observed: Option<&'a Self>,
        attempt_ms: u64,
    ) -> Step<'a, F> {
        let is_news = |it: &&Self| self.partner.is_some() && it.stamp > self.partner_stamp;
        match (&self.phase, observed.filter(is_news)) {
            (Phase::Joining, _) => Step::VerifyEmpty,
            (Phase::Reversing { positions }, _) => Step::Reverse(positions),
            (Phase::Promoting, _) => Step::Promote,
            (phase, Some(standby)) if phase.is_source() && standby.deposed == Some(me) => {
                Step::Enter(Phase::Deposed)
            }
            (Phase::Reopening, _) => Step::Unfence,
            (Phase::Primary, Some(standby)) if standby.is_paired_with(me) => match standby.phase {
                Phase::Requesting { attempt } => Step::Enter(Phase::Fencing { attempt }),
                _ => Step::Wait,
            },
            (Phase::Fencing { attempt } | Phase::Fenced { attempt, .. }, Some(standby)) => {
                match &standby.phase {
                    Phase::Ready {
                        attempt: ready,
                        positions,
                    } if ready == attempt => Step::Enter(Phase::Reversing {
                        positions: positions.clone(),
                    }),
                    _ => Step::Enter(Phase::Reopening),
                }
            }
            (Phase::Fencing { .. } | Phase::Fenced { .. }, None)
                if attempt_ms >= FENCE_TIMEOUT_MS =>
            {
                Step::Enter(Phase::Reopening)
            }
            (&Phase::Fencing { attempt }, None) => Step::Fence { attempt },
            (Phase::Requesting { .. }, _) if attempt_ms >= REQUEST_TIMEOUT_MS => {
                Step::Enter(Phase::Following)
            }
            (&Phase::Requesting { attempt }, Some(primary))
                if primary.is_paired_with(me) && primary.partner_stamp == attempt =>
            {
                match &primary.phase {
                    Phase::Fencing { .. } => Step::Wait,
                    Phase::Fenced { fences, .. } => Step::Drain { attempt, fences },
                    _ => Step::Enter(Phase::Following),
                }
            }
            (&Phase::Ready { attempt, .. }, Some(primary)) => {
                match primary.is_paired_with(me) && primary.handed_over == Some(attempt) {
                    true => Step::Enter(Phase::Promoting),
                    false => Step::Enter(Phase::Following),
                }
            }
            _ => Step::Wait,
        }
    }
}

#[cfg(test)]
mod tests;
