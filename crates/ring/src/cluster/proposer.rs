//! Decides when a member proposes the next ring.
//!
//! The claimant proposes whenever there is work. If the claimant has failed, or an accepted ring
//! remains undecided, another member waits for its turn and takes over with a higher round. A
//! member that sees a higher ballot backs off for one detection time, so that eventually a single
//! proposer runs undisturbed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::proposal::{Pending, Proposal};
use super::{Cluster, Effect, RESEND_MS};
use crate::claimant::{self, Accepted, Ballot};
use crate::member::{Incarnation, NodeName};
use crate::ring::{Ring, RingDigest};

/// The minimum pause between epochs is the normal interval divided by this.
const SHORT_INTERVAL_DIVISOR: u64 = 10;

/// The proposer state of a member.
#[derive(Debug)]
pub(super) struct Proposer {
    /// The ballot in progress.
    pub(super) attempt: Option<Attempt>,
    /// The highest round seen in this decree.
    pub(super) highest_round: u64,
    /// The end of the backoff after seeing a higher ballot.
    backoff_until: u64,
    /// The time since which a takeover has been needed, and the jitter in thousandths of a
    /// detection time.
    overdue: Option<(u64, u64)>,
    /// When this node adopted the current ring.
    adopted_at: Option<u64>,
    /// Whether this node may run on an older copy of its ring file, which lacks proposals that it
    /// has made. That holds from a restart until it gets a ring chosen.
    pub(super) may_have_forgotten: bool,
    /// Number of jitter values generated so far.
    draws: u64,
}

/// A ballot started by this member.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) ballot: Ballot,
    pub(super) phase: Phase,
    /// The time of the latest send or reply, from which the retry interval is measured.
    pub(super) sent_at: u64,
    /// Whether the message has been resent.
    pub(super) is_repeated: bool,
}

/// The phase of a ballot.
#[derive(Debug)]
pub(super) enum Phase {
    /// Collecting promises.
    Prepare {
        promises: BTreeSet<NodeName>,
        best: Option<Accepted>,
        /// Until this time, every unsuspected voter must promise, and not just a majority.
        awaits_all_until: u64,
    },
    /// Waiting for the joiners to store the proposal before the vote.
    Store {
        proposal: Proposal,
        digest: RingDigest,
        missing: BTreeMap<NodeName, Incarnation>,
        until: u64,
    },
    /// Collecting votes.
    Accept {
        ring: Arc<Ring>,
        digest: RingDigest,
        votes: BTreeSet<NodeName>,
    },
}

impl Proposer {
    pub(super) fn new(now: u64, may_have_forgotten: bool) -> Proposer {
        Proposer {
            attempt: None,
            highest_round: 0,
            backoff_until: now,
            overdue: None,
            adopted_at: None,
            may_have_forgotten,
            draws: 0,
        }
    }
}

impl Cluster {
    /// Backs off for one detection time after seeing a higher ballot. Requests that were not yet
    /// put to the vote return to the backlog.
    pub(super) fn back_off(&mut self, now: u64, round: u64) {
        let proposer = &mut self.proposer;
        proposer.highest_round = proposer.highest_round.max(round);
        proposer.backoff_until = now + self.config.detection_ms;
        proposer.overdue = None;
        let drafted = Self::abandon(&mut proposer.attempt);
        self.backlog.requeue(drafted);
    }

    fn abandon(attempt: &mut Option<Attempt>) -> Vec<Pending> {
        match attempt.take() {
            Some(Attempt {
                phase: Phase::Store { proposal, .. },
                ..
            }) => proposal.granted,
            _ => Vec::new(),
        }
    }

    /// Resets the proposer after the decree was decided. Returns the requests of a proposal that
    /// was not put to the vote.
    pub(super) fn stop_proposing(&mut self, now: u64) -> Vec<Pending> {
        self.claimant_liveness.claimant_responded();
        let proposer = &mut self.proposer;
        let drafted = Self::abandon(&mut proposer.attempt);
        *proposer = Proposer {
            attempt: None,
            adopted_at: Some(now),
            draws: proposer.draws,
            ..Proposer::new(now, proposer.may_have_forgotten)
        };
        proposer.backoff_until = 0;
        drafted
    }

    /// Starts, retries or abandons a ballot when that is due.
    pub(super) fn drive_proposer(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let is_due = self.is_takeover_due(now);
        if self.proposer.attempt.is_some() {
            return self.drive_attempt(now, effects);
        }
        let proposer = &self.proposer;
        if !self.can_vote() || now < proposer.backoff_until || !self.may_begin_epoch(now) {
            return;
        }
        if !self.is_claimant() || !claimant::has_claimant(&self.stored.ring) {
            if is_due {
                self.prepare(now, effects);
            }
            return;
        }
        let zero = Ballot {
            round: 0,
            proposer: self.me.name.clone(),
        };
        let acceptor = &self.stored.acceptor;
        let is_free = acceptor
            .promised
            .as_ref()
            .is_none_or(|promised| *promised == zero)
            && proposer.highest_round == 0;
        match acceptor.accepted {
            None if is_free && self.may_have_work(now) => self.propose_draft(now, zero, effects),
            Some(_) => self.prepare(now, effects),
            None if !is_free && self.backlog.has_work() => self.prepare(now, effects),
            None => {}
        }
    }

    /// Returns whether the pause since the previous epoch has elapsed. The pause lets changes be
    /// batched, and is shortened if there is nothing left to wait for.
    fn may_begin_epoch(&self, now: u64) -> bool {
        let Some(adopted_at) = self.proposer.adopted_at else {
            return true;
        };
        let interval = self.config.epoch_interval_ms;
        let is_over = |pause: u64| now >= adopted_at + pause;
        is_over(interval) || (is_over(interval / SHORT_INTERVAL_DIVISOR) && self.is_all_ready())
    }

    /// Returns whether it is this member's turn to take over because the claimant has failed or an
    /// accepted ring remains undecided. The delay grows with the member's takeover rank.
    fn is_takeover_due(&mut self, now: u64) -> bool {
        let ring = &self.stored.ring;
        let is_lost = !claimant::has_claimant(ring)
            || self.is_suspected(&ring.claimant)
            || self.is_claimant_unresponsive(now);
        let is_hanging = self.stored.acceptor.accepted.is_some();
        // Compute the rank only if needed: it scans all members, and this runs on every event.
        let rank = (is_lost || is_hanging)
            .then(|| claimant::takeover_rank(ring, &self.me.name, &self.learner.suspected));
        let Some(rank) = rank.flatten() else {
            self.proposer.overdue = None;
            return false;
        };
        // Give a live claimant time to finish the undecided ring first.
        let rank = if is_lost { rank } else { rank + 2 };
        let (since, jitter) = match self.proposer.overdue {
            Some(overdue) => overdue,
            None => {
                self.proposer.draws += 1;
                let draw = format!("{}/{}", self.me.name, self.proposer.draws);
                (
                    now,
                    xxh3_64_with_seed(draw.as_bytes(), self.config.seed) % 1000,
                )
            }
        };
        self.proposer.overdue = Some((since, jitter));
        let wait = self.config.detection_ms * (1000 * rank as u64 + jitter) / 1000;
        now >= since + wait
    }

    /// Resends unanswered messages. Gives up on joiners that do not store the proposal, and on a
    /// takeover that is no longer needed.
    fn drive_attempt(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let is_needless = self.proposer.overdue.is_none() && !self.is_claimant();
        let Some(attempt) = &mut self.proposer.attempt else {
            return;
        };
        match &attempt.phase {
            Phase::Prepare { .. } if is_needless => {
                self.proposer.attempt = None;
                return;
            }
            Phase::Store { until, .. } if now >= *until => return self.drop_joiners(now, effects),
            _ => {}
        }
        let pause = match attempt.phase {
            Phase::Store { .. } => RESEND_MS,
            _ => RESEND_MS.max(self.config.detection_ms / 2),
        };
        if now >= attempt.sent_at + pause {
            (attempt.sent_at, attempt.is_repeated) = (now, true);
            self.send_phase(effects);
        }
        self.count_promises(now, effects);
    }
}
