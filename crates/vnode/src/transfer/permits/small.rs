//! Limits the concurrent handoffs of small replicas.
//!
//! Such a handoff mostly waits for the other node and for both disks. Under the normal limit, the
//! thousands of handoffs in a new cluster's first join would take a quarter of an hour. Small
//! replicas therefore have their own pool, with a high total limit and the normal limit per target.

use std::collections::BTreeMap;

use rkv_messages::message::VnodeId;
use rkv_ring::NodeName;

use super::STALE_MS;

/// The maximum size of a small replica in bytes. All concurrent small handoffs together have at
/// most half as many bytes in flight as two large ones.
pub const MAX_SMALL_BYTES: u64 = 16 << 10;
/// The number of concurrent small handoffs allowed per unit of `transfers.limit`.
pub const SMALL_HANDOFFS_PER_PERMIT: usize = 64;

/// The running and waiting handoffs of small replicas.
#[derive(Debug, Default)]
pub(super) struct Small {
    all: usize,
    by_target: BTreeMap<NodeName, usize>,
    /// The per-target limit from the last call of `take`.
    limit: usize,
    /// The waiting replicas by target, with the time of their last request.
    requests: BTreeMap<NodeName, BTreeMap<VnodeId, u64>>,
    /// The target of the replica that was woken last.
    last_woken: Option<NodeName>,
}

impl Small {
    fn has_capacity(&self, to: &NodeName) -> bool {
        let running = self.by_target.get(to).copied().unwrap_or(0);
        self.all < self.limit * SMALL_HANDOFFS_PER_PERMIT && running < self.limit
    }

    /// Tries to acquire a permit for sending `vnode_id` to `to`, which accepts `limit` handoffs at
    /// a time. Queues the replica and returns `false` if there is none.
    pub(super) fn take(
        &mut self,
        vnode_id: VnodeId,
        to: &NodeName,
        limit: usize,
        now_ms: u64,
    ) -> bool {
        self.limit = limit;
        if !self.has_capacity(to) {
            let requests = self.requests.entry(to.clone()).or_default();
            requests.insert(vnode_id, now_ms);
            return false;
        }
        if let Some(requests) = self.requests.get_mut(to) {
            requests.remove(&vnode_id);
        }
        self.all += 1;
        *self.by_target.entry(to.clone()).or_default() += 1;
        true
    }

    pub(super) fn give_back(&mut self, to: &NodeName) {
        self.all -= 1;
        if let Some(running) = self.by_target.get_mut(to) {
            *running -= 1;
            if *running == 0 {
                self.by_target.remove(to);
            }
        }
    }

    /// Dequeues a waiting replica that can now get a permit, round-robin by target.
    pub(super) fn next(&mut self, now_ms: u64) -> Option<VnodeId> {
        let last_woken = self.last_woken.take();
        while self.all < self.limit * SMALL_HANDOFFS_PER_PERMIT {
            let is_behind = |to: &&NodeName| {
                last_woken
                    .as_ref()
                    .is_none_or(|last_woken| *to > last_woken)
            };
            let behind = self.requests.keys().filter(is_behind);
            let mut targets = behind.chain(self.requests.keys());
            let to = targets.find(|to| self.has_capacity(to))?.clone();
            match self.requests.get_mut(&to)?.pop_first() {
                Some((vnode_id, requested_ms))
                    if now_ms.saturating_sub(requested_ms) < STALE_MS =>
                {
                    self.last_woken = Some(to);
                    return Some(vnode_id);
                }
                Some(_) => {}
                None => drop(self.requests.remove(&to)),
            }
        }
        None
    }
}
