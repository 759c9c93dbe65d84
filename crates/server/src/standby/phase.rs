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
//!
//! A forced recovery or a disk snapshot can return a site to any earlier phase. Of two sites that
//! then claim the primary's role, one enters `Deposed`. If neither does, an operator chooses.

use std::collections::{BTreeMap, BTreeSet};

use rkv_changes::Position;
use rkv_ring::ClusterId;
use serde::{Deserialize, Serialize};

use super::comparisons::Comparisons;
use super::users::UsersCopy;

/// How long a primary stays in `Fencing`, and then in `Fenced`, before it gives up.
const FENCE_TIMEOUT_MS: u64 = 20_000;
/// How long a standby waits for the fences and their last records.
const REQUEST_TIMEOUT_MS: u64 = 2 * FENCE_TIMEOUT_MS + 10_000;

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
    /// Keeps its data but rejects writes, because its partner has taken over.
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

    /// Returns whether the site accepts writes, or will without another word from its partner.
    pub(super) fn claims_primary(&self) -> bool {
        self.is_source() || matches!(self, Phase::Promoting)
    }

    /// Returns whether the site's data is a copy of its partner's.
    pub(super) fn is_standby(&self) -> bool {
        !self.is_source() && !matches!(self, Phase::Deposed | Phase::Joining)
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
    /// The number of switchovers that this site knows of. Older releases reset this field and the
    /// following ones.
    #[serde(default)]
    pub(super) term: u64,
    /// The primary that this site last succeeded in a switchover.
    #[serde(default)]
    pub(super) predecessor: Option<ClusterId>,
    /// The local numbers of the mirrors that a new copy replaces whatever their history: the primary
    /// has replaced their source, or an operator has agreed.
    #[serde(default)]
    pub(super) outdated: BTreeSet<u32>,
    /// The local numbers of the mirrors that await an operator, because their new copy did not fit.
    #[serde(default)]
    pub(super) lacks_room: BTreeSet<u32>,
    /// Whether the primary has lost writes that this standby has. It then adopts no definitions.
    #[serde(default)]
    pub(super) has_diverged: bool,
    /// In `Fenced`, the last position of each quorum keyspace.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) quorum_fences: ByKeyspace<Position>,
    /// The results of a standby's comparisons with its primary.
    #[serde(default, skip_serializing_if = "Comparisons::is_empty")]
    pub(super) comparisons: Comparisons,
    /// The local numbers of the mirrors whose contents differ from those of their sources. A new copy
    /// replaces them, unless the primary is rolled back first.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) needs_copy: BTreeSet<u32>,
    /// A standby's first copy of the stored users, if the primary had any when it began to follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) users_copy: Option<UsersCopy>,
    /// The Unix time at which a member last reported the alarm `data_loss`, or 0.
    #[serde(default)]
    pub(super) last_loss_ms: u64,
    /// A primary's keyspaces that have `sites=both`, or had it and may lack writes of the standby.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) undrained: BTreeSet<String>,
    /// Whether `has_diverged` is only a suspicion: the primary has restarted, and then dropped or
    /// replaced a keyspace before this standby could verify its history.
    #[serde(default)]
    pub(super) has_unverified_drop: bool,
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
            term: 0,
            predecessor: None,
            outdated: BTreeSet::new(),
            lacks_room: BTreeSet::new(),
            has_diverged: false,
            quorum_fences: BTreeMap::new(),
            comparisons: Comparisons::default(),
            needs_copy: BTreeSet::new(),
            users_copy: None,
            last_loss_ms: 0,
            undrained: BTreeSet::new(),
            has_unverified_drop: false,
        }
    }

    /// Returns whether this standby copies only the stored users, and admits no user meanwhile.
    pub(super) fn awaits_users(&self) -> bool {
        self.phase.is_standby() && self.users_copy.is_some_and(|copy| !copy.is_complete)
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
        next.quorum_fences.clear();
        // The partner may have seen a later stamp than this site has kept.
        next.stamp = self
            .next_stamp(wall_ms)
            .max(observed.map_or(0, |it| it.partner_stamp + 1));
        match &phase {
            Phase::Reversing { positions } => {
                next.handed_over = self.phase.attempt();
                next.term = self.term.max(observed.map_or(0, |it| it.term)) + 1;
                let numbers = positions.iter().map(|(name, it)| (name.clone(), it.0));
                next.sources = numbers.collect();
                // A comparison follows every switchover.
                next.last_loss_ms = 0;
                next.undrained.clear();
            }
            Phase::Promoting => {
                next.epoch = next.stamp;
                next.last_loss_ms = 0;
                next.term = observed.map_or(0, |it| it.term).max(self.term + 1);
                next.predecessor = self.partner.as_ref().map(|it| it.cluster);
            }
            Phase::Primary => {
                next.sources.clear();
                next.users_copy = None;
            }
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
        // A repeated `follow` must not make the primary forget what the standby still needs to know.
        let (last_loss_ms, undrained) = match &self.partner {
            Some(old) if is_partner(old.cluster) => (self.last_loss_ms, self.undrained.clone()),
            _ => (0, BTreeSet::new()),
        };
        let (partner, partner_stamp) = partner.unzip();
        let stamp = self.next_stamp(wall_ms);
        SiteState {
            phase,
            stamp,
            epoch: stamp,
            partner,
            partner_stamp: partner_stamp.unwrap_or(0),
            deposed,
            term: self.term,
            predecessor: self.predecessor,
            last_loss_ms,
            undrained,
            ..Self::initial()
        }
    }

    /// Returns whether this site claims the primary's role, or `other` has handed it over.
    pub(super) fn may_become_primary(&self, other: &Self) -> bool {
        match self.phase {
            Phase::Ready { attempt, .. } => {
                other.handed_over == Some(attempt) && other.stamp > self.partner_stamp
            }
            _ => self.phase.claims_primary(),
        }
    }

    /// Returns whether the cluster `me` must give up its claim to the primary's role, given a past
    /// state of its partner.
    ///
    /// **Invariant:** of two partners that both claim the role, this holds for exactly one.
    pub(super) fn must_yield(&self, me: ClusterId, other: &Self) -> bool {
        let Some(partner) = self
            .partner
            .as_ref()
            .filter(|_| self.phase.claims_primary())
        else {
            return false;
        };
        let is_news = other.stamp > self.partner_stamp;
        if !other.is_paired_with(me) {
            let has_succeeded = other.predecessor == Some(me) && other.term > self.term;
            return is_news && (other.deposed == Some(me) || has_succeeded);
        }
        // A site that has acted on the other's present state, or on a later one, claimed the role
        // after it. The stamps decide between the states of older releases, which have no term.
        let rank = |it: &Self, rival: &Self, cluster| {
            (
                it.partner_stamp >= rival.stamp,
                it.term,
                it.partner_stamp,
                cluster,
            )
        };
        other.phase.claims_primary() && rank(other, self, partner.cluster) > rank(self, other, me)
    }

    /// Returns the next step of the cluster `me`. `observed` is a past state of the partner, and
    /// `attempt_ms` the time that an attempt has spent in the current phase.
    pub(super) fn decide<'a>(
        &'a self,
        me: ClusterId,
        observed: Option<&'a Self>,
        attempt_ms: u64,
    ) -> Step<'a, F> {
        if observed.is_some_and(|it| self.must_yield(me, it)) {
            return Step::Enter(Phase::Deposed);
        }
        let is_news = |it: &&Self| self.partner.is_some() && it.stamp > self.partner_stamp;
        match (&self.phase, observed.filter(is_news)) {
            (Phase::Joining, _) => Step::VerifyEmpty,
            (Phase::Reversing { positions }, _) => Step::Reverse(positions),
            (Phase::Promoting, _) => Step::Promote,
            (Phase::Reopening, _) => Step::Unfence,
            (Phase::Primary, Some(standby)) if standby.is_paired_with(me) => match standby.phase {
                Phase::Requesting { attempt } => Step::Enter(Phase::Fencing { attempt }),
                // The standby awaits a decision on fences that this site has lost.
                Phase::Ready { .. } if standby.partner_stamp >= self.stamp => {
                    Step::Enter(Phase::Reopening)
                }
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
                let is_vacant = primary.is_paired_with(me) && !primary.phase.claims_primary();
                match is_vacant && primary.handed_over == Some(attempt) {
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
