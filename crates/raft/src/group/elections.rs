//! Leader election: timers, pre-votes, votes, and fast failover when the leader is known to be
//! down.

use std::collections::BTreeSet;

use rkv_ring::NodeName;

use super::{Group, StepDown};
use crate::event::{Effect, Role};
use crate::id::{Position, ReplicaId};
use crate::message::Message;

/// A pre-vote round, which collects support before the term is incremented.
#[derive(Debug)]
pub(super) struct PreVoteRound {
    term: u64,
    granted: BTreeSet<ReplicaId>,
    /// The highest term that a supporter may have used and forgotten.
    used_term: u64,
}

impl Group {
    pub(super) fn reset_election_timer(&mut self) {
        let election_ms = self.options.election_ms;
        let spread_ms = self
            .options
            .longest_election_ms()
            .saturating_sub(election_ms);
        // A replica without its state would only pass leadership on, so the others go first.
        let delay_ms = if self.has_lost_state { spread_ms } else { 0 };
        self.election_at = self.now + election_ms + delay_ms + self.rng.below(spread_ms);
    }

    /// Handles the core's pending actions: persists the term and vote, changes role, resets the
    /// timer and requests votes. Returns the reply to a vote request, if there is one.
    pub(super) fn handle_core_actions(&mut self) -> Option<bool> {
        let actions = self.core.take_actions();
        if actions.save_vote {
            self.disk.vote(self.core.vote());
            self.following.read_round = 0;
        }
        match (self.core.is_leader(), self.leading.is_some()) {
            (true, false) => self.become_leader(),
            (false, true) => self.step_down(),
            _ => {}
        }
        if actions.reset_timer && self.leading.is_none() {
            self.reset_election_timer();
        }
        if actions.request_votes {
            let (term, last) = (self.core.term(), self.core.last());
            for to in self.other_voters() {
                self.send_when_durable(to, Message::Vote { term, last });
            }
        }
        actions.voted
    }

    /// Starts a pre-vote round, or an election if this replica is a majority by itself.
    pub(super) fn campaign(&mut self) {
        self.reset_election_timer();
        self.inquire_if_due();
        if self.lost_through().is_some() {
            // A quiesced leader would never send the lost entries.
            for to in self.other_voters() {
                self.out.push(Effect::send(to, Message::Wake));
            }
            return;
        }
        if self.rollback.awaits_evidence(self.now) {
            self.election_at = self.now + self.options.heartbeat_ms;
        }
        let (me, members) = (&self.me, self.log.members());
        if !members.is_voter(me) || self.now < self.following.abstains_until {
            return;
        }
        if members.has_majority(|replica| replica == me) {
            return self.start_election_above(0);
        }
        let (term, last) = (self.core.term() + 1, self.core.last());
        let granted = BTreeSet::from([me.clone()]);
        self.pre_vote = Some(PreVoteRound {
            term,
            granted,
            used_term: 0,
        });
        for to in self.other_voters() {
            self.out
                .push(Effect::send(to, Message::PreVote { term, last }));
        }
    }

    /// Gives up leadership at once, without choosing a successor. Does nothing on a follower.
    pub fn resign(&mut self, now: u64) {
        self.now = self.now.max(now);
        if self.leading.is_some() {
            self.abdicate(StepDown::Resigned);
            self.handle_core_actions();
        }
    }

    /// Returns whether this replica is a voter that has its state and its whole log.
    fn can_lead(&self) -> bool {
        self.log.members().is_voter(&self.me)
            && !self.has_lost_state
            && self.lost_through().is_none()
    }

    /// Starts an election without a pre-vote.
    pub(super) fn force_election(&mut self) {
        if self.leading.is_none() && self.can_lead() {
            self.wake();
            self.following.lose_leader();
            self.pre_vote = None;
            self.start_election_above(0);
        }
    }

    /// Shortens the election timer, because a candidate's log is behind this replica's.
    fn campaign_soon(&mut self) {
        let soon = self.now + self.rng.below(self.options.heartbeat_ms);
        self.election_at = self.election_at.min(soon);
    }

    /// Returns whether the replica is collecting pre-votes or votes, or has won the election.
    pub fn seeks_or_has_leadership(&self) -> bool {
        self.pre_vote.is_some() || self.core.is_candidate() || self.leading.is_some()
    }

    fn other_voters(&self) -> Vec<ReplicaId> {
        let members = self.log.members();
        let voters = members.voters.union(&members.incoming);
        voters.filter(|voter| **voter != self.me).cloned().collect()
    }

    pub(super) fn handle_pre_vote_request(&mut self, from: ReplicaId, term: u64, last: Position) {
        self.wake();
        if term <= self.core.term() {
            return self.reply_to_candidate(from, false);
        }
        if self.following.leader.as_ref() == Some(&from) {
            // The leader is campaigning, so it must have restarted.
            self.following.lose_leader();
        }
        if self.leading.is_some() || self.following.has_recent_leader(self.now, &self.options) {
            // There is a live leader. The sender was partitioned or will hear from it soon.
        } else if last < self.core.last() || self.rollback.awaits_evidence(self.now) {
            self.campaign_soon();
        } else if self.rollback.may_elect(self.now, last) {
            let used_term = self.used_term();
            self.out
                .push(Effect::send(from, Message::PreVoted { term, used_term }));
        }
    }

    pub(super) fn handle_pre_vote_reply(&mut self, from: ReplicaId, term: u64, used_term: u64) {
        let next = self.core.term() + 1;
        let Some(pre_vote) = &mut self.pre_vote else {
            return;
        };
        if term != next || pre_vote.term != next || self.leading.is_some() {
            return;
        }
        pre_vote.granted.insert(from);
        pre_vote.used_term = pre_vote.used_term.max(used_term);
        let (granted, used_term) = (&pre_vote.granted, pre_vote.used_term);
        if self.log.members().has_majority(|id| granted.contains(id)) {
            self.pre_vote = None;
            self.start_election_above(used_term);
        }
    }

    pub(super) fn handle_vote_request(&mut self, from: ReplicaId, term: u64, last: Position) {
        self.wake();
        if !self.rollback.may_elect(self.now, last) || self.rollback.may_have_voted_in(term) {
            return;
        }
        let was_leader = self.leading.is_some();
        self.core.handle_vote_request(from.number, term, last);
        if let Some(is_granted) = self.handle_core_actions() {
            self.reply_to_candidate(from, is_granted);
        }
        if was_leader && self.leading.is_none() && last < self.core.last() {
            // A forced candidate has deposed this leader and may be unable to win.
            self.campaign_soon();
        }
    }

    fn reply_to_candidate(&mut self, to: ReplicaId, is_granted: bool) {
        let message = Message::Voted {
            term: self.core.term(),
            is_granted,
            promise_ms: self.promises.remaining_ms(self.now),
        };
        self.send_when_durable(to, message);
    }

    /// Makes the preferred voter campaign without waiting for its timer if no leader is known, as
    /// after bootstrap or a restart.
    pub(super) fn campaign_if_preferred(&mut self) {
        let is_leaderless = self.following.leader.is_none() && self.leading.is_none();
        if is_leaderless && self.is_preferred_candidate() {
            self.election_at = self.election_at.min(self.now + 1);
        }
    }

    /// Handles TimeoutNow: the leader is transferring leadership to this replica.
    pub(super) fn handle_timeout_now(&mut self, term: u64) {
        if term == self.core.term() && self.can_lead() {
            self.start_election_above(0);
        }
    }

    /// Handles a node going down or coming up. If the leader's node is down, the preferred live
    /// voter campaigns immediately. Otherwise the survivors would wait for their timers and might
    /// split the vote.
    pub(super) fn handle_liveness(&mut self, node: NodeName, is_up: bool) {
        if is_up {
            self.down.remove(&node);
            return;
        }
        let leader = self.following.leader.as_ref();
        let had_leader = leader.is_some_and(|id| id.site.node == node);
        self.down.insert(node);
        if self.leading.is_some() {
            self.wake();
        } else if had_leader {
            self.wake();
            self.following.lose_leader();
            if self.is_preferred_candidate() {
                self.campaign();
                // Retry soon, because the other voters may learn of the failure slightly later.
                self.election_at = self.now + self.options.heartbeat_ms;
            }
        }
    }

    fn is_preferred_candidate(&self) -> bool {
        let rank = |id: &&ReplicaId| {
            let preference = self.target.iter().position(|site| *site == id.site);
            (preference.unwrap_or(usize::MAX), id.number)
        };
        let voters = self.log.members().voters.iter();
        let alive = voters.filter(|id| !self.down.contains(&id.site.node));
        !self.has_lost_state && alive.min_by_key(rank) == Some(&self.me)
    }

    /// Discards an uncommitted configuration that removes this replica, so that it can still
    /// campaign.
    ///
    /// A leader that appended its own removal and then crashed may have the longest log. It would
    /// vote for no other replica and could not campaign itself. Its own copy of the entries from
    /// that configuration onwards never counted towards a majority, so discarding them is safe.
    pub(super) fn discard_own_removal(&mut self) {
        let index = self.log.members_index();
        let is_settled = index <= self.applied.index.max(self.core.commit());
        if is_settled || self.log.members().is_voter(&self.me) {
            return;
        }
        if self.log.members_at(index - 1).is_voter(&self.me) {
            self.core.truncate_from(index);
            self.log.truncate(index - 1);
        }
    }

    pub(super) fn emit_role(&mut self) {
        let role = match &self.leading {
            Some(leading) if leading.is_ready => Role::Leader,
            Some(_) => Role::Follower { leader: None },
            None => Role::Follower {
                leader: self.following.leader.clone(),
            },
        };
        if role != self.role {
            self.role = role.clone();
            self.out.push(Effect::Role(role));
        }
    }
}
