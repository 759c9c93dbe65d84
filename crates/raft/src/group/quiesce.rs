//! Quiescence: an idle group stops its heartbeats and timers. A request, a message or a node
//! failure wakes it.

use super::Group;
use super::leader::LeaderState;
use crate::event::Effect;
use crate::id::ReplicaId;
use crate::message::Message;

impl Group {
    /// Returns whether this follower's log ends at the leader's commit index, and is committed and
    /// on disk.
    pub(super) fn is_up_to_date(&self, commit: u64) -> bool {
        commit == self.log.last() && self.commit() == commit
    }

    /// Returns whether the leader may let its followers quiesce: the group has been idle long
    /// enough, and all followers are up and fully replicated.
    pub(super) fn may_sleep(&self, leading: &LeaderState) -> bool {
        let last = self.log.last();
        let has_everything = |id: &ReplicaId| {
            self.core.matched(id.number) == last && !self.down.contains(&id.site.node)
        };
        self.now >= leading.busy_at + self.options.sleep_after_ms
            && self.applied.index == last
            && leading.reads.is_idle()
            && leading.transfer.is_none()
            && !self.has_lost_state
            && leading.followers.values().all(|it| !it.has_lost_state)
            && leading.followers.keys().all(has_everything)
    }

    /// Quiesces the leader once all its followers have quiesced.
    pub(super) fn try_quiesce(&mut self, leading: &LeaderState) {
        let mut followers = leading.followers.values();
        self.is_asleep = self.may_sleep(leading) && followers.all(|progress| progress.is_asleep);
    }

    pub(super) fn wake(&mut self) {
        if let Some(leading) = &mut self.leading {
            leading.busy_at = self.now;
        }
        if std::mem::take(&mut self.is_asleep) {
            match &mut self.leading {
                Some(leading) => {
                    for progress in leading.followers.values_mut() {
                        progress.last_contact_at = self.now;
                        progress.is_asleep = false;
                        progress.is_due = true;
                    }
                    leading.heartbeat_at = self.now;
                }
                None => {
                    self.following.last_contact_at = Some(self.now);
                    self.following.inquired_at = self.now;
                    self.reset_election_timer();
                }
            }
        }
    }

    /// Wakes the replica for a request. A quiesced follower cannot serve it, but wakes the leader,
    /// and holds an election if that does not respond.
    pub(super) fn wake_for_request(&mut self) {
        let was_quiesced = self.is_asleep;
        self.wake();
        if was_quiesced
            && self.leading.is_none()
            && let Some(to) = self.following.leader.clone()
        {
            self.out.push(Effect::send(to, Message::Wake));
        }
    }
}
