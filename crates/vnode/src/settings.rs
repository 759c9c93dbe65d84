//! The settings of the framework.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::fault::Fault;

/// Configuration values, fixed for the lifetime of the process.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The boot ID, unique among all boots of all nodes.
    pub boot: u64,
    /// `clock.max_drift_ms`: the maximum tolerated clock offset.
    pub max_drift_ms: u64,
    /// `transfers.limit`: the maximum number of concurrent transfers.
    pub transfers: usize,
    /// `transfers.bytes_per_s`: the bandwidth limit for all transfers together. 0 means unlimited.
    pub bytes_per_s: u64,
    /// The minimum time for which a replica is kept after this node stops owning it.
    pub grace_ms: u64,
    /// `delete.grace_s`: the minimum time for which a tombstone is kept.
    pub delete_grace_ms: u64,
    /// The time from the start of a request after which all of its messages are ignored.
    pub void_after_ms: u64,
    /// The interval between anti-entropy exchanges of a replica.
    pub anti_entropy_ms: u64,
    /// The fault to inject, for the simulator.
    pub fault: Fault,
}

impl Settings {
    /// Returns the HLC timestamp up to which a replica that may have lost data at `wall_ms` rejects
    /// puts. No coordinator can have issued a higher timestamp yet, because both it and this node
    /// are within the maximum drift of their peers' median.
    pub fn floor(&self, wall_ms: u64) -> u64 {
        wall_ms.saturating_add(2 * self.max_drift_ms) << 16
    }
}

/// A non-blocking semaphore that limits concurrent background work.
#[derive(Debug, Clone)]
pub struct Limits {
    running: Arc<AtomicUsize>,
    limit: usize,
}

impl Limits {
    /// Creates a semaphore with `limit` permits, but at least one.
    pub fn new(limit: usize) -> Limits {
        Limits {
            running: Arc::new(AtomicUsize::new(0)),
            limit: limit.max(1),
        }
    }

    /// Returns the number of permits in use.
    pub(crate) fn in_use(&self) -> usize {
        self.running.load(Ordering::Acquire)
    }

    /// Acquires a permit. `None` if all are in use.
    pub fn take(&self) -> Option<Permit> {
        let limit = self.limit;
        let claimed = self
            .running
            .try_update(Ordering::AcqRel, Ordering::Acquire, |running| {
                (running < limit).then_some(running + 1)
            });
        claimed.ok().map(|_| Permit(self.running.clone()))
    }
}

/// A permit from [`Limits`]. Released when dropped.
#[derive(Debug)]
pub struct Permit(Arc<AtomicUsize>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}
