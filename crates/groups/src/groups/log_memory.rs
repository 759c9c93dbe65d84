//! Shares a node's memory for Raft logs among its replicas.
//!
//! A replica may use all the memory that the others leave, and at least an equal share. A replica
//! that has borrowed memory returns it when it is next settled, by compacting its log. The disk
//! space for the archives of compacted entries is shared in the same way.

use std::collections::BTreeMap;
use std::sync::Arc;

use rkv_raft::GroupId;
use rkv_storage::Store;

use super::Groups;
use crate::replica::TransferBudget;

/// The sizes of the replicas' logs and the limit on their sum, in bytes.
pub(super) struct LogMemory {
    limit: usize,
    used: usize,
    sizes: BTreeMap<GroupId, usize>,
}

impl LogMemory {
    pub(super) fn new(limit: usize) -> LogMemory {
        LogMemory {
            limit,
            used: 0,
            sizes: BTreeMap::new(),
        }
    }

    pub(super) fn used(&self) -> usize {
        self.used
    }

    /// Returns the limit for a replica whose log has `bytes`.
    fn limit_for(&self, bytes: usize) -> usize {
        let others = self.used.saturating_sub(bytes);
        self.limit.saturating_sub(others).max(self.equal_share())
    }

    /// Like [`LogMemory::limit_for`], for one of several replicas that grow at the same time. They
    /// divide the free memory.
    pub(super) fn limit_among(&self, replicas: usize, bytes: usize) -> usize {
        let free = self.limit.saturating_sub(self.used);
        let reserved = free - free / replicas;
        (self.limit_for(bytes) - reserved).max(self.equal_share())
    }

    fn equal_share(&self) -> usize {
        self.limit / self.sizes.len().max(1)
    }

    /// Records the size of a replica's log.
    pub(super) fn record(&mut self, group: GroupId, bytes: usize) {
        let before = self.sizes.insert(group, bytes).unwrap_or(0);
        self.used = self.used - before + bytes;
    }

    /// Forgets a replica that was removed.
    pub(super) fn remove(&mut self, group: GroupId) {
        self.used -= self.sizes.remove(&group).unwrap_or(0);
    }

    /// Returns the replicas that must return borrowed memory.
    pub(super) fn over_limit(&self) -> impl Iterator<Item = GroupId> {
        let sizes = self.sizes.iter();
        let over = sizes.filter(|(_, bytes)| **bytes > self.limit_for(**bytes));
        over.map(|(group, _)| *group)
    }
}

/// The limits on a node's logs, in memory and archived.
pub(super) struct LogLimits {
    pub(super) memory: LogMemory,
    pub(super) archives: LogMemory,
    /// See [`Groups::archive_logs`].
    min_archive_bytes: Option<usize>,
}

impl LogLimits {
    pub(super) fn new() -> LogLimits {
        LogLimits {
            memory: LogMemory::new(usize::MAX),
            archives: LogMemory::new(0),
            min_archive_bytes: None,
        }
    }

    /// Adapts the limit on archives to the size of the store. Returns the replicas over a limit.
    pub(super) fn review(&mut self, store: &dyn Store) -> impl Iterator<Item = GroupId> {
        let is_in_use = self.memory.used + self.archives.used > 0;
        if let Some(min_bytes) = self.min_archive_bytes.filter(|_| is_in_use) {
            let half = usize::try_from(store.stats().bytes / 2).unwrap_or(usize::MAX);
            self.archives.limit = half.max(min_bytes);
        }
        self.memory.over_limit().chain(self.archives.over_limit())
    }
}

impl Groups {
    /// Limits the total size of the replicas' logs in memory. Initially there is no limit.
    pub fn limit_logs(&mut self, bytes: usize) {
        self.logs.memory.limit = bytes;
    }

    /// Limits the memory for old values that [snapshots](crate::export::frozen) still need.
    /// Initially there is no limit.
    pub fn limit_snapshots(&mut self, bytes: usize) {
        self.storage.lock().frozen.max_bytes = bytes;
    }

    /// Limits the rate of the snapshots for new replicas. Initially there is no limit.
    #[doc(hidden)]
    pub fn limit_transfers(&mut self, budget: Arc<dyn TransferBudget>) {
        self.settings.transfer_budget = Some(budget);
    }

    /// Returns the number of open snapshots, and the memory of their old values.
    pub fn snapshots(&self) -> (usize, usize) {
        self.storage.lock().frozen.usage()
    }

    /// Lets leaders archive compacted entries in the store for lagging followers. The archives may
    /// take `min_bytes`, or half of the store if that is more: beyond that, a snapshot is smaller.
    /// Initially there are none.
    pub fn archive_logs(&mut self, min_bytes: usize) {
        self.logs.min_archive_bytes = Some(min_bytes);
        self.logs.archives.limit = min_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_replicas_do_not_borrow_the_same_memory() {
        let mut memory = LogMemory::new(1_000);
        for number in 0..10 {
            memory.record(
                GroupId {
                    number,
                    ..crate::replica::fixtures::GROUP
                },
                20,
            );
        }
        let limits = [1, 2, 10].map(|replicas| memory.limit_among(replicas, 20));
        assert_eq!(limits, [820, 420, 100]);
    }

    fn group(number: u64) -> GroupId {
        GroupId {
            cluster: rkv_ring::ClusterId(1),
            number,
            generation: 1,
        }
    }

    #[test]
    fn replica_borrows_unused_memory_until_others_need_their_share() {
        let mut memory = LogMemory::new(1_000);
        (1..=4).for_each(|number| memory.record(group(number), 10));
        assert_eq!(memory.limit_for(10), 970);
        memory.record(group(1), 970);
        assert_eq!(memory.over_limit().count(), 0);
        assert_eq!(memory.limit_for(10), 250);
        memory.record(group(2), 250);
        assert_eq!(memory.over_limit().collect::<Vec<_>>(), [group(1)]);
        memory.remove(group(1));
        assert_eq!((memory.used(), memory.limit_for(250)), (270, 980));
    }
}
