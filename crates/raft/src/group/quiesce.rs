//! A group without work falls asleep: no messages, no timers. It wakes with a request, a message, or the news that a node is down.

use super::Group;
use super::leader::Leading;
use crate::event::Effect;
use crate::id::ReplicaId;
use crate::message::Message;

impl Group {
    /// Whether a follower has everything up to the leader's commit, and nothing else.
    pub(super) fn has_all(&self, commit: u64) -> bool {
        commit == self.log.last() && self.commit() == commit
    }

    /// Whether a leader lets its followers sleep: there was no work for a while, and all of them are up and have everything.
    pub(super) fn may_sleep(&self, leading: &Leading) -> bool {
        let last = self.log.last();
        let has_everything = |id: &ReplicaId| {
            self.core.matched(id.number) == last && !self.down.contains(&id.site.node)
        };
        self.now >= leading.busy_at + self.options.sleep_after_ms
            && self.given == last
            && leading.reads.is_idle()
            && leading.transfer.is_none()
            && leading.followers.keys().all(has_everything)
    }

    /// A leader sleeps once all its followers do.
    pub(super) fn fall_asleep(&mut self, leading: &Leading) {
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
                        progress.heard_at = self.now;
                        progress.is_asleep = false;
                        progress.is_due = true;
                    }
                    leading.beats_at = self.now;
                }
                None => {
                    self.heard_at = Some(self.now);
                    self.inquired_at = self.now;
                    self.draw_timer();
                }
            }
        }
    }

    /// A request came. A sleeping follower cannot serve it, but makes sure that there is a leader who can.
    pub(super) fn wake_for_request(&mut self) {
        let slept = self.is_asleep;
        self.wake();
        if slept
            && self.leading.is_none()
            && let Some(to) = self.leader.clone()
        {
            let message = Message::Wake;
            self.out.push(Effect::Send { to, message });
        }
    }
}
