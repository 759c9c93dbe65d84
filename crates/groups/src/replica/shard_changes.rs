//! A replica's part in the splits and merges that its log has decided. The leader proposes them in
//! `leader/shard_entries`.
//!
//! - `split`: creates the replica of a new group.
//! - `merge`: sends the state of a sealed group to its left neighbour.

pub(super) mod merge;
pub(super) mod split;

use split::SplitChild;

/// The state of a replica's splits and merges that is not replicated.
pub(crate) struct ShardChanges {
    /// Groups created by splits that have not been written yet.
    children: Vec<SplitChild>,
    /// When the replica learned that its group is sealed.
    sealed_at: u64,
    /// The merge for which it last sent its state, and when it may send it again.
    state_sent: Option<(u32, u64)>,
}

impl ShardChanges {
    pub(super) fn new(now: u64) -> ShardChanges {
        ShardChanges {
            children: Vec::new(),
            sealed_at: now,
            state_sent: None,
        }
    }

    pub(super) fn has_children(&self) -> bool {
        !self.children.is_empty()
    }

    /// Returns the groups that splits have created since the last call.
    pub(crate) fn take_children(&mut self) -> Vec<SplitChild> {
        std::mem::take(&mut self.children)
    }

    pub(super) fn record_seal(&mut self, now: u64) {
        self.sealed_at = now;
    }

    /// Returns how long this replica has known its group to be sealed.
    pub(crate) fn sealed_for(&self, now: u64) -> u64 {
        now.saturating_sub(self.sealed_at)
    }
}
