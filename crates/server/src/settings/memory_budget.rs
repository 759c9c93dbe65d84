//! Divides `limits.memory_budget_bytes` among a node's caches, buffers and queues.
//!
//! Each part enforces its own limit, so no allocation takes a node-wide lock. A full cache evicts,
//! a full memtable is flushed, a full Raft log is compacted, and a full queue rejects requests.

use rkv_storage::{MemoryLimits, Sizes};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// The smallest budget.
pub const MIN_BUDGET_BYTES: u64 = 256 * MIB;
/// The largest default budget. Beyond it, the system's page cache makes equally good use of memory.
const MAX_DEFAULT_BYTES: u64 = 4 * GIB;
/// The default budget if the size of the machine is unknown.
const FALLBACK_BYTES: u64 = GIB;
/// The evaluation of a request may hold this multiple of `limits.request_bytes`: its output, twice
/// as much data that it has read, and its Lua values.
const EVALUATION_FACTOR: u64 = 4;
/// The budget that each core requires. Its threads keep 1 to 2 MiB in their stacks and heaps.
const BUDGET_PER_CORE_BYTES: u64 = 16 * MIB;
/// The same with transparent huge pages, which make the unused parts of those heaps resident. A
/// core then takes 5 to 20 MiB.
const HUGE_PAGES_BUDGET_PER_CORE_BYTES: u64 = 64 * MIB;

/// The limits of the parts of a node's memory, in bytes.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct MemoryBudget {
    /// `limits.memory_budget_bytes`
    pub total_bytes: u64,
    /// The store's caches, memtables and commit queue.
    pub storage: MemoryLimits,
    /// The logs of all Raft replicas together.
    pub raft_log_bytes: usize,
    /// The buffers of all Redis connections together.
    pub client_buffer_bytes: usize,
    /// The keys and values of the quorum requests that this node coordinates.
    pub quorum_request_bytes: usize,
    /// The send queue of one connection to a peer. It grows only while that peer is slow.
    pub peer_queue_bytes: usize,
    /// The number of threads that evaluate long requests to Raft keyspaces.
    pub workers: usize,
    /// The number of concurrent import requests, and separately of exports.
    pub bulk_requests: usize,
    /// The number of large pages that the reads of collections in quorum keyspaces may have in
    /// memory. Each takes a few megabytes.
    pub collection_pages: usize,
}

impl MemoryBudget {
    /// Divides `total_bytes` for a node whose `limits.request_bytes` is `request_bytes`.
    pub fn new(total_bytes: u64, request_bytes: u64) -> MemoryBudget {
        let share = |divisor: u64, max: u64| (total_bytes / divisor).min(max);
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        // Most other parts have stopped growing at this size.
        let surplus = total_bytes.saturating_sub(2 * GIB);
        let storage = MemoryLimits {
            sizes: Sizes {
                log_bytes: share(16, Sizes::default().log_bytes),
                memtable_bytes: share(32, Sizes::default().memtable_bytes),
            },
            // 1/16 for single entries, and 1/32 for key intervals.
            entry_cache_bytes: total_bytes / 32 * 3,
            block_cache_bytes: total_bytes / 16 + surplus / 4,
            commit_queue_bytes: size(share(16, 256 * MIB)),
        };
        let evaluations = total_bytes / 2 / (EVALUATION_FACTOR * request_bytes).max(1);
        MemoryBudget {
            total_bytes,
            storage,
            raft_log_bytes: size(total_bytes / 8),
            // The largest request must fit beside others.
            client_buffer_bytes: size(share(8, GIB).max(request_bytes / 2 * 3)),
            quorum_request_bytes: size(share(16, 512 * MIB)),
            peer_queue_bytes: size(share(16, 128 * MIB)),
            // One thread is kept for keyspaces that have no running request.
            workers: size((1 + evaluations).clamp(2, 4)),
            collection_pages: size((total_bytes / (64 * MIB)).clamp(4, 64)),
            bulk_requests: size((total_bytes / (256 * MIB)).clamp(2, 16)),
        }
    }

    /// Returns the limit for the old values that running backups still need.
    pub fn snapshot_bytes(&self) -> usize {
        usize::try_from(self.total_bytes / 8).unwrap_or(usize::MAX)
    }

    /// Returns the limit for the waiting commands and the messages of user-defined services.
    pub fn service_queue_bytes(&self) -> usize {
        usize::try_from(self.total_bytes / 16).unwrap_or(usize::MAX)
    }

    /// Returns the limit for the indexes of their timers and messages.
    pub fn service_schedule_bytes(&self) -> usize {
        usize::try_from(self.total_bytes / 8).unwrap_or(usize::MAX)
    }

    /// Returns for how many of `cores` the thread pools may be sized.
    #[doc(hidden)]
    pub fn usable_cores(&self, cores: usize) -> usize {
        let max_cores = (self.total_bytes / BUDGET_PER_CORE_BYTES).max(1);
        cores.min(usize::try_from(max_cores).unwrap_or(usize::MAX))
    }

    /// Returns whether the threads for `cores` cores may use transparent huge pages.
    #[doc(hidden)]
    pub fn allows_huge_pages(&self, cores: usize) -> bool {
        cores as u64 <= self.total_bytes / HUGE_PAGES_BUDGET_PER_CORE_BYTES
    }
}

impl Default for MemoryBudget {
    /// Returns the largest default budget.
    fn default() -> MemoryBudget {
        MemoryBudget::new(MAX_DEFAULT_BYTES, default_request_bytes(MAX_DEFAULT_BYTES))
    }
}

/// Returns the default budget on a machine or in a cgroup of `machine_bytes`. The remainder is for
/// the page cache or, if `is_volatile`, for the data of the memory backend.
pub fn default_budget_bytes(machine_bytes: Option<u64>, is_volatile: bool) -> u64 {
    let divisor = if is_volatile { 4 } else { 2 };
    machine_bytes.map_or(FALLBACK_BYTES, |machine| {
        (machine / divisor).clamp(MIN_BUDGET_BYTES, MAX_DEFAULT_BYTES)
    })
}

/// Returns the default capacity of the memory backend: the memory that the budget leaves, between
/// one quarter and three quarters of the machine.
pub fn default_data_bytes(machine_bytes: u64, budget_bytes: u64) -> u64 {
    let quarter = machine_bytes / 4;
    let rest = machine_bytes.saturating_sub(budget_bytes);
    rest.clamp(quarter, 3 * quarter)
}

/// Returns the default of `limits.request_bytes` for a budget.
pub fn default_request_bytes(budget_bytes: u64) -> u64 {
    (budget_bytes / 64).clamp(64 * MIB, 256 * MIB)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(total_bytes: u64) -> MemoryBudget {
        MemoryBudget::new(total_bytes, default_request_bytes(total_bytes))
    }

    fn sum_of_parts(budget: &MemoryBudget) -> u64 {
        let storage = budget.storage;
        let queues = storage.commit_queue_bytes
            + budget.raft_log_bytes
            + budget.client_buffer_bytes
            + budget.quorum_request_bytes
            + budget.peer_queue_bytes;
        let caches = storage.entry_cache_bytes + storage.block_cache_bytes;
        caches + storage.memtables_bytes() + queues as u64
    }

    #[test]
    fn parts_fit_in_every_budget_and_leave_a_quarter_from_768_mib() {
        for total in (1..=1024).map(|step| step * MIN_BUDGET_BYTES) {
            let reserve = if total >= 768 * MIB { total / 4 } else { 0 };
            let sum = sum_of_parts(&budget(total));
            assert!(sum + reserve <= total, "{sum} of {total}");
        }
    }

    #[test]
    fn only_a_small_budget_on_a_large_host_limits_cores_and_huge_pages() {
        for (total, cores, usable_cores, allows_huge_pages) in [
            (256 * MIB, 4, 4, true),
            (256 * MIB, 8, 8, false),
            (256 * MIB, 128, 16, false),
            (4 * GIB, 64, 64, true),
            (4 * GIB, 128, 128, false),
        ] {
            assert_eq!(budget(total).usable_cores(cores), usable_cores);
            assert_eq!(
                budget(total).allows_huge_pages(usable_cores),
                allows_huge_pages
            );
        }
    }

    #[test]
    fn largest_request_fits_in_the_client_buffers() {
        for request in [MIB, 64 * MIB, GIB] {
            let budget = MemoryBudget::new(MIN_BUDGET_BYTES, request);
            assert!(budget.client_buffer_bytes as u64 > request);
        }
    }

    #[test]
    fn request_limit_and_workers_follow_the_budget() {
        for (total, request, workers) in [
            (256 * MIB, 64 * MIB, 2),
            (GIB, 64 * MIB, 3),
            (4 * GIB, 64 * MIB, 4),
            (8 * GIB, 128 * MIB, 4),
            (64 * GIB, 256 * MIB, 4),
        ] {
            assert_eq!(default_request_bytes(total), request);
            assert_eq!(budget(total).workers, workers);
        }
        assert_eq!(MemoryBudget::new(4 * GIB, GIB).workers, 2);
    }

    #[test]
    fn default_budget_and_data_capacity_fit_the_machine_together() {
        for machine in [384 * MIB, 512 * MIB, GIB, 24 * GIB, 1024 * GIB] {
            let budget = default_budget_bytes(Some(machine), true);
            assert!(budget + default_data_bytes(machine, budget) <= machine);
        }
        assert_eq!(default_data_bytes(8 * GIB, 2 * GIB), 6 * GIB);
        assert_eq!(default_budget_bytes(Some(2 * GIB), false), GIB);
        assert_eq!(default_budget_bytes(Some(MIB), false), MIN_BUDGET_BYTES);
    }
}
