//! A replica whose applied state is lost or corrupt, while its log and vote are intact.
//!
//! It remains a full voter, so the group keeps its majority however many replicas are in this
//! condition, and is available as long as one has the state. It applies nothing, and reports the
//! loss in its acknowledgements until the leader has sent it a snapshot.
//!
//! It may have the longest log, so it must be able to win an election. As leader it only replicates
//! its log and transfers leadership to a voter that has the state. If it has compacted entries that
//! such a voter lacks, it resigns, because another replica may still retain them.

use super::Group;
use crate::event::Effect;
use crate::id::ReplicaId;
use crate::progress::ProgressState;

/// For this many election timeouts, a leader that has resigned without its state does not campaign.
const ABSTAINED_ELECTIONS: u64 = 4;

impl Group {
    /// Declares the applied state unusable, until a snapshot is installed. Call it again after
    /// opening the replica. Pending requests get no further effects, and the driver must ignore any
    /// [`Effect::Apply`] and [`Effect::ReadAt`] that it has not executed.
    pub fn lose_state(&mut self, now: u64) {
        self.now = self.now.max(now);
        self.has_lost_state = true;
        self.wake_for_request();
        match &mut self.leading {
            Some(leading) => {
                leading.is_ready = false;
                leading.requests.clear();
                leading.reads.cancel();
            }
            None => self.reset_election_timer(),
        }
    }

    /// Returns whether the replica waits for a snapshot after [`Group::lose_state`].
    pub fn has_lost_state(&self) -> bool {
        self.has_lost_state
    }

    /// Returns whether this replica leads, and `follower` has reported the loss of its state.
    pub fn reports_lost_state(&self, follower: &ReplicaId) -> bool {
        let progress = (self.leading.as_ref()).and_then(|it| it.followers.get(follower));
        progress.is_some_and(|it| it.has_lost_state)
    }

    /// Returns whether this replica leads, and a majority without `member` has the current state.
    pub fn has_majority_without(&self, member: &ReplicaId) -> bool {
        let has_state = |id: &ReplicaId| id != member && self.has_caught_up(id);
        !self.has_lost_state && self.log.members().has_majority(has_state)
    }

    /// Handles a follower's report of its state, and starts a snapshot if it has none.
    pub(super) fn supply_state(&mut self, follower: &ReplicaId, has_lost_state: bool) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        let Some(progress) = leading.followers.get_mut(follower) else {
            return;
        };
        progress.has_lost_state = has_lost_state;
        let is_sending = matches!(progress.state, ProgressState::Snapshot { .. });
        if has_lost_state && leading.is_ready && !is_sending && self.now >= progress.supply_state_at
        {
            // Entries continue to flow, because the group may need this follower for its majority.
            progress.supply_state_at = u64::MAX;
            let to = follower.clone();
            self.out.push(Effect::SendSnapshot { to });
        }
    }

    /// If this leader has lost its state, starts a leadership transfer to a voter that can take over,
    /// or resigns if a voter that has the state does not catch up.
    pub(super) fn hand_over_without_state(&mut self) {
        let is_idle = (self.leading.as_ref()).is_some_and(|it| it.transfer.is_none());
        if !self.has_lost_state || !is_idle {
            return;
        }
        let members = self.log.members();
        let voters = members.voters.union(&members.incoming);
        let intact = voters.filter(|id| **id != self.me && !self.reports_lost_state(id));
        let (stalled, others): (Vec<_>, Vec<_>) = intact.partition(|id| self.is_member_stalled(id));
        let ready = others.into_iter().filter(|id| self.has_caught_up(id));
        let ready: Vec<ReplicaId> = ready.cloned().collect();
        if !ready.is_empty() {
            // A random choice gets past a voter that declines.
            let chosen = self.rng.below(ready.len() as u64) as usize;
            self.transfer(ready[chosen].clone());
        } else if !stalled.is_empty() {
            self.resign(self.now);
            // Its term is now the highest, so it would nearly always be elected again.
            let abstention_ms = ABSTAINED_ELECTIONS * self.options.longest_election_ms();
            self.following.abstains_until = self.now + abstention_ms;
        }
    }
}
