//! Keeps the keyspace events of earlier writes from a node's first subscribers.
//!
//! A leader that knows of no remote subscribers acknowledges a write while its events are still in
//! flight. A node therefore sends each peer a barrier with its first subscription, and discards
//! the events that precede the reply. The leader cannot omit the events instead, because its
//! subscriber counts may be stale.

use std::sync::{Arc, Weak};

use rkv_ring::NodeName;

/// The peers whose keyspace events this node discards.
#[derive(Default)]
pub(super) struct EventFence {
    /// Each peer with the position at which it was added.
    peers: Vec<(u64, Weak<NodeName>)>,
    position: u64,
}

impl EventFence {
    /// Fences `peer` until the returned guard is dropped.
    #[must_use]
    pub(super) fn add(&mut self, peer: NodeName) -> Arc<NodeName> {
        let guard = Arc::new(peer);
        self.peers.retain(|(_, it)| it.strong_count() > 0);
        self.peers.push((self.position, Arc::downgrade(&guard)));
        self.position += 1;
        guard
    }

    /// Returns the number of additions so far.
    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Like [`EventFence::clear`], but only for the additions before `position`.
    pub(super) fn release_before(&mut self, position: u64) {
        self.peers.retain(|(added_at, _)| *added_at >= position);
    }

    /// Releases all peers, even those whose guards still exist.
    pub(super) fn clear(&mut self) {
        self.peers.clear();
    }

    pub(super) fn contains(&self, peer: &NodeName) -> bool {
        let mut fenced = self.peers.iter().filter_map(|(_, it)| it.upgrade());
        fenced.any(|it| *it == *peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_fenced_until_its_last_barrier_completes() {
        let [slow, fast] = ["slow", "fast"].map(NodeName::from);
        let mut fence = EventFence::default();
        let earlier = [fence.add(slow.clone()), fence.add(fast.clone())];
        let _later = fence.add(slow.clone());
        drop(earlier);
        assert!(fence.contains(&slow) && !fence.contains(&fast));
        fence.clear();
        assert!(!fence.contains(&slow));
    }
}
