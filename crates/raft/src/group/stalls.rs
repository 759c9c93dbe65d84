//! Finds replicas that are in contact but make no progress, for health reports.

use super::Group;
use crate::id::ReplicaId;
use crate::message::transfer_allowance_ms;
use crate::progress::Progress;

/// A replica is stalled after this long without progress, plus the time for large entries.
const STALL_MS: u64 = 5_000;
/// A member is not relied on for a majority after this long without progress.
const DOUBT_MS: u64 = 1_000;

impl Group {
    /// Returns whether a member [has caught up](Group::has_caught_up), and stores new entries soon
    /// after they are committed.
    #[doc(hidden)]
    pub fn is_keeping_up(&self, id: &ReplicaId) -> bool {
        self.has_caught_up(id) && !self.has_stood_still(id, DOUBT_MS) && !self.is_trailing(id)
    }

    /// Returns whether a follower lacks entries that were committed some time ago.
    fn is_trailing(&self, id: &ReplicaId) -> bool {
        let progress = self.leading.as_ref().and_then(|it| it.followers.get(id));
        let matched = self.core.matched(id.number);
        let keeps_pace = |it: &Progress| it.rounds.keeps_pace(self.now, matched);
        matched < self.core.commit() && progress.is_some_and(|it| !keeps_pace(it))
    }

    /// Returns the longest round of a follower that keeps pace. Rounds end at heartbeats.
    pub(super) fn round_ms(&self) -> u64 {
        self.stall_limit_ms(DOUBT_MS, 0) + self.options.heartbeat_ms
    }

    /// Returns whether this replica leads, and a member that is up lacks entries and stores none.
    #[doc(hidden)]
    pub fn is_member_stalled(&self, id: &ReplicaId) -> bool {
        !self.down.contains(&id.site.node) && self.has_stood_still(id, STALL_MS)
    }

    /// Returns whether this leader commits none of its pending entries, or this follower stores
    /// none of the committed entries that it lacks.
    #[doc(hidden)]
    pub fn is_stalled(&self) -> bool {
        match (&self.leading, self.following.last_contact_at) {
            _ if self.has_ended => false,
            (Some(leading), _) => {
                let stalled_ms = leading.commits.stalled_ms(self.now, self.core.commit());
                stalled_ms >= self.stall_limit_ms(STALL_MS, leading.pending_bytes)
            }
            (None, Some(contact_at)) => {
                let written = self.written_index();
                let stalled_ms = self.following.catch_up.stalled_ms(contact_at, written);
                stalled_ms >= self.stall_limit_ms(STALL_MS, self.options.message_bytes)
            }
            (None, None) => false,
        }
    }

    fn has_stood_still(&self, id: &ReplicaId, limit_ms: u64) -> bool {
        let progress = self.leading.as_ref().and_then(|it| it.followers.get(id));
        progress.is_some_and(|it| {
            let stalled_ms = it
                .matches
                .stalled_ms(self.now, self.core.matched(id.number));
            stalled_ms >= self.stall_limit_ms(limit_ms, it.oldest_bytes_in_flight())
        })
    }

    fn stall_limit_ms(&self, base_ms: u64, bytes: usize) -> u64 {
        base_ms * u64::from(self.options.stall_factor)
            + transfer_allowance_ms(bytes)
            + self.disk_allowance_ms
    }
}
