//! Withholds committed proposals until [`Options::min_majority`] replicas have stored them.
//!
//! Raft's own quorums are unchanged, so its safety argument is too. The leader only reports a lower
//! commit index, to its driver and to its followers. Entries without a proposal are exempt and
//! learners count, so that a new group can grow to the required size.
//!
//! [`Options::min_majority`]: crate::Options::min_majority

use super::Group;
use crate::entry::Header;

impl Group {
    /// Returns the highest index that may count as committed.
    pub(super) fn commit_limit(&self) -> u64 {
        match self.options.min_majority > 1 {
            true => self.released.max(self.applied.index),
            false => u64::MAX,
        }
    }

    /// On a leader, releases the committed entries that enough replicas have stored.
    pub(super) fn release_replicated(&mut self) {
        let required = self.options.min_majority;
        if required <= 1 || self.leading.is_none() {
            return;
        }
        let members = self.log.members().all();
        let mut stored: Vec<u64> = members.filter_map(|id| self.match_index(id)).collect();
        stored.sort_unstable();
        let replicated = stored.iter().rev().nth(required - 1).copied().unwrap_or(0);
        let commit = self.core.commit();
        let mut released = self.commit_limit().max(replicated.min(commit));
        while released < commit && self.is_exempt(released + 1) {
            released += 1;
        }
        self.released = released;
    }

    /// Returns whether a majority has the whole log, but too few replicas have some of it.
    pub(super) fn is_withholding(&self) -> bool {
        let last = self.log.last();
        self.commit_limit() < last && self.core.commit() == last && !self.members().is_joint()
    }

    fn is_exempt(&self, index: u64) -> bool {
        let header = self.log.get(index).and_then(|it| Header::read(it).ok());
        header.is_some_and(|header| header.is_begin() || header.is_members())
    }
}
