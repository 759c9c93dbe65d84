//! Tracks how far the store lags behind a replica's applied state.
//!
//! ```text
//! synced <= stored <= queued <= applied
//! ```
//!
//! The state of a single-state machine is stored only by its checkpoints.

use std::sync::Arc;

use rkv_storage::Batch;

use super::log_writer::LogWriter;
use crate::state::State;
use crate::store::prefix_map::PrefixMap;
use crate::store::write_queue::{After, WriteQueue};

/// The applied indexes that are queued, stored and durable.
pub(super) struct StoreProgress {
    queued: u64,
    stored: u64,
    /// The location of the stored state.
    prefix_map: Arc<PrefixMap>,
    synced: u64,
    /// The index of an entry that a crash may have left partly applied, or 0.
    partly_applied: u64,
}

impl StoreProgress {
    /// Starts from a state that was just read from the store.
    pub(super) fn of(state: &State) -> StoreProgress {
        StoreProgress {
            queued: state.applied.index,
            stored: state.applied.index,
            prefix_map: state.prefix_map.clone(),
            synced: 0,
            partly_applied: 0,
        }
    }

    /// Returns the applied index that the store reflects.
    pub(super) fn stored_index(&self) -> u64 {
        self.stored
    }

    /// Returns the location of the state at [`StoreProgress::stored_index`].
    pub(super) fn stored_location(&self) -> &Arc<PrefixMap> {
        &self.prefix_map
    }

    pub(super) fn is_synced(&self, index: u64) -> bool {
        self.synced >= index
    }

    /// Checks whether a crash may have interrupted the application of the next entry.
    pub(super) fn find_partly_applied(&mut self, state: &State, log: &LogWriter) {
        let next = state.applied.index + 1;
        self.partly_applied = if log.is_chunked(next) { next } else { 0 };
    }

    /// Assumes that it has, because the next entry is lost.
    pub(super) fn assume_partly_applied(&mut self, state: &State) {
        self.partly_applied = state.applied.index + 1;
    }

    /// Returns whether the state at `index` has no writes of a later, partly applied entry.
    pub(super) fn is_consistent_at(&self, index: u64) -> bool {
        index >= self.partly_applied
    }

    /// Queues the applied index, in the same batch as the applied writes.
    pub(super) fn queue_applied(&mut self, state: &State, queue: &mut WriteQueue) {
        let index = state.applied.index;
        if index == self.queued || state.is_in_memory() {
            return;
        }
        self.queued = index;
        let mut batch = Batch::default();
        state.write_applied(&mut batch);
        queue.write(batch.ops, true);
        let prefix_map = state.prefix_map.clone();
        queue.then(After::Applied { index, prefix_map });
    }

    /// Has the applied index queued again, because a snapshot has replaced the state.
    pub(super) fn forget_queued(&mut self) {
        self.queued = 0;
    }

    /// Queues a sync of the applied state if the store is idle, so that the log can be compacted.
    pub(super) fn queue_sync(&self, state: &State, queue: &mut WriteQueue) {
        let (index, prefix_map) = match state.is_in_memory() {
            true => (self.stored, self.prefix_map.clone()),
            false => (state.applied.index, state.prefix_map.clone()),
        };
        if self.synced < index && queue.is_empty() {
            queue.then(After::Applied { index, prefix_map });
            queue.sync();
        }
    }

    /// Handles [`After::Applied`].
    pub(super) fn record_stored(&mut self, index: u64, prefix_map: Arc<PrefixMap>) {
        (self.stored, self.prefix_map) = (index, prefix_map);
    }

    /// Handles a synced batch, and returns the durable applied index if it has changed.
    ///
    /// A sync covers all earlier batches. The applied writes of a sequential client never share a
    /// batch with a log entry, so only the next entry's sync lets the log be compacted.
    pub(super) fn record_sync(&mut self) -> Option<u64> {
        let before = std::mem::replace(&mut self.synced, self.stored);
        (before != self.synced).then_some(self.synced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::TestNode;

    #[test]
    fn applied_index_is_queued_once_and_synced_when_idle() {
        let (mut node, mut queue) = (TestNode::new(), WriteQueue::default());
        let mut state = node.empty_state();
        let mut progress = StoreProgress::of(&state);
        state.applied.index = 5;
        progress.queue_applied(&state, &mut queue);
        progress.queue_applied(&state, &mut queue);
        progress.queue_sync(&state, &mut queue);
        assert!(matches!(
            node.write(&mut queue)[..],
            [After::Applied { index: 5, .. }]
        ));
        progress.record_stored(5, state.prefix_map.clone());
        assert!(progress.stored_index() == 5 && !progress.is_synced(5));

        progress.queue_sync(&state, &mut queue);
        assert_eq!(node.write(&mut queue).len(), 1);
        assert_eq!(progress.record_sync(), Some(5));
        progress.queue_sync(&state, &mut queue);
        assert!(queue.is_empty());
    }
}
