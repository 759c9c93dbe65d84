//! Reconfigures a group towards the placement that the ring assigns, one safe step at a time.

use std::collections::BTreeSet;

use super::Group;
use crate::entry::Content;
use crate::event::Effect;
use crate::fault::Fault;
use crate::id::{ReplicaId, StoreAddress};
use crate::members::Members;

/// Maximum number of entries by which a member may lag and still count as caught up.
const MAX_CAUGHT_UP_LAG: u64 = 256;

/// The next step of a reconfiguration.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    /// Make exactly these stores the learners.
    SetLearners(BTreeSet<StoreAddress>),
    /// Make exactly these replicas the voters.
    SetVoters(BTreeSet<ReplicaId>),
    /// Transfer leadership to a voter that remains in the group.
    TransferLeadership(ReplicaId),
}

/// Returns the next step from `members`, which must not be joint, towards `target`. `is_caught_up`
/// reports whether a member is responsive and up to date.
///
/// 1. New members join as learners, so that no replica votes without the log.
/// 2. Each learner that has caught up replaces a departing voter, unresponsive ones first.
/// 3. A departing leader transfers leadership rather than removing itself.
/// 4. The voters change only if a majority of the new set is caught up.
fn next_step(
    members: &Members,
    target: &[StoreAddress],
    leader: &ReplicaId,
    is_caught_up: impl Fn(&ReplicaId) -> bool,
) -> Option<Step> {
    let is_wanted = |id: &ReplicaId| target.contains(&id.site);
    let votes = |site: &&StoreAddress| members.voters.iter().any(|id| id.site == **site);
    let missing: BTreeSet<StoreAddress> =
        target.iter().filter(|site| !votes(site)).cloned().collect();
    let learning: BTreeSet<StoreAddress> =
        members.learners.iter().map(|id| id.site.clone()).collect();
    if missing != learning {
        return Some(Step::SetLearners(missing));
    }
    let stay = members.voters.iter().filter(|id| is_wanted(id));
    let ready = members.learners.iter().filter(|id| is_caught_up(id));
    let mut voters: BTreeSet<ReplicaId> = stay.chain(ready).cloned().collect();
    let mut leaving: Vec<&ReplicaId> = members.voters.iter().filter(|id| !is_wanted(id)).collect();
    leaving.sort_by_key(|id| (*id != leader, !is_caught_up(id)));
    let vacancies = target.len().saturating_sub(voters.len());
    voters.extend(leaving.into_iter().take(vacancies).cloned());
    if !voters.contains(leader) {
        let successor =
            |id: &&ReplicaId| members.voters.contains(id) && is_wanted(id) && is_caught_up(id);
        if let Some(successor) = voters.iter().find(successor) {
            return Some(Step::TransferLeadership(successor.clone()));
        }
        voters.insert(leader.clone());
    }
    let caught_up = voters.iter().filter(|id| is_caught_up(id)).count();
    let has_quorum = caught_up > voters.len() / 2;
    (has_quorum && voters != members.voters).then_some(Step::SetVoters(voters))
}

impl Group {
    /// Returns whether the latest configuration is committed and not joint.
    pub fn is_settled(&self) -> bool {
        self.log.members_index() <= self.applied.index && !self.log.members().is_joint()
    }

    pub(super) fn set_target(&mut self, target: Vec<StoreAddress>) {
        if self.target != target {
            let is_first = self.target.is_empty();
            self.target = target;
            self.wake();
            if is_first {
                self.campaign_if_preferred();
            }
            if let Some(leading) = &mut self.leading {
                leading.must_review = true;
            }
        }
    }

    /// Lets a sole voter promote its learners before the next heartbeat, because the requests to a
    /// new group wait for that. All must have caught up: two voters would survive no failure.
    pub(super) fn review_first_learners(&mut self) {
        let members = self.log.members();
        let is_due = members.voters.len() == 1
            && !members.learners.is_empty()
            && members.learners.iter().all(|id| self.has_caught_up(id));
        if let Some(leading) = &mut self.leading {
            leading.must_review |= is_due;
        }
    }

    /// Takes the next reconfiguration step, once the previous one is committed.
    pub(super) fn review_members(&mut self) {
        let (is_settled, is_withholding) = (self.is_settled(), self.is_withholding());
        let Some(leading) = &mut self.leading else {
            return;
        };
        let is_ready = is_settled && leading.is_ready;
        if self.target.is_empty() || !(is_ready || is_withholding) || !leading.must_review {
            return;
        }
        leading.must_review = false;
        let is_caught_up = |id: &ReplicaId| self.has_caught_up(id);
        match next_step(self.log.members(), &self.target, &self.me, is_caught_up) {
            None => {}
            Some(Step::SetLearners(sites)) => self.set_learners(sites),
            // Only new learners can release the withheld entries.
            Some(_) if !is_ready => {}
            Some(Step::TransferLeadership(to)) => self.transfer(to),
            Some(Step::SetVoters(voters)) => {
                let mut members = self.log.members().clone();
                members.learners.retain(|id| !voters.contains(id));
                members.incoming = voters;
                self.propose_configuration(members);
            }
        }
    }

    /// Returns whether a member is responsive, has its state and is nearly up to date. Always
    /// `false` if this replica is not the leader.
    pub fn has_caught_up(&self, id: &ReplicaId) -> bool {
        let Some(leading) = &self.leading else {
            return false;
        };
        // A member that has the latest configuration entry is known to exist under its number. It
        // would not be created on a store that still holds an earlier replica which has not learned
        // of its removal.
        let min_index = self.log.last().saturating_sub(MAX_CAUGHT_UP_LAG);
        let min_index = min_index.max(self.log.members_index());
        let timeout = self.options.election_ms;
        let is_responsive =
            |last_contact_at| self.is_asleep || self.now < last_contact_at + timeout;
        // With a long election timeout, the failure detector is the first to notice a crash.
        let is_up = !self.down.contains(&id.site.node);
        let progress = leading
            .followers
            .get(id)
            .filter(|it| is_up && !it.has_lost_state);
        *id == self.me
            || progress.is_some_and(|it| is_responsive(it.last_contact_at))
                && self.core.matched(id.number) >= min_index
    }

    /// Returns whether this replica is the leader and the group matches the ring's placement.
    pub fn is_placed(&self) -> bool {
        let members = self.log.members();
        let is_settled = self.is_settled() && members.learners.is_empty();
        let sites: BTreeSet<&StoreAddress> = members.voters.iter().map(|id| &id.site).collect();
        self.leading.is_some() && is_settled && sites == self.target.iter().collect()
    }

    /// Proposes `sites` as the learners. Each new learner gets a fresh replica number, even if its
    /// store was a member before.
    fn set_learners(&mut self, sites: BTreeSet<StoreAddress>) {
        let mut members = self.log.members().clone();
        members.learners.retain(|id| sites.contains(&id.site));
        for site in sites {
            if !members.learners.iter().any(|id| id.site == site) {
                let number = match self.options.fault.active() {
                    Fault::NumberReused => site.store.0,
                    _ => self.rng.draw().max(1),
                };
                members.learners.insert(ReplicaId { site, number });
            }
        }
        self.propose_configuration(members);
    }

    /// Makes a leader log its configuration if only the bootstrap has set it.
    ///
    /// A node that returns to an older copy of its disk can bootstrap again, with other voters. Its
    /// log then matches the leader's at index 1, so only an entry can correct them.
    #[doc(hidden)]
    pub fn log_first_members(&mut self) {
        let members = self.log.members();
        if self.leading.is_some() && self.log.members_index() <= 1 && members.voters.len() > 1 {
            self.propose_configuration(members.clone());
        }
    }

    fn propose_configuration(&mut self, members: Members) {
        if self.core.propose_members(&members) {
            self.append_from_core(vec![Content::Members(members)]);
            self.handle_core_actions();
            self.wake();
        }
    }

    /// Handles the notice that this replica was removed from the group.
    pub(super) fn leave(&mut self) {
        if self.leading.is_none() {
            self.has_ended = true;
            self.out.push(Effect::Leave);
        }
    }

    /// Asks whether this replica is still a member, after three election timeouts without a leader.
    pub(super) fn inquire_if_due(&mut self) {
        if self.now >= self.following.inquired_at + 3 * self.options.election_ms {
            self.following.inquired_at = self.now;
            self.out.push(Effect::Inquire);
        }
    }
}
