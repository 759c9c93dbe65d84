//! Limits the bandwidth that this node uses for transfers.
//!
//! The limit is a token bucket, refilled from the monotonic clock. One page may overdraw the
//! bucket; nothing more is sent until the debt is repaid. More urgent transfers may run a larger
//! debt, so hints take priority over repair, and repair over handoff. Writes forwarded during a
//! handoff are client traffic and are not counted. The snapshots for new Raft replicas share the
//! bucket, with the priority of repair.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::transfer::scan_budget::ScanBudget;

/// The priority class of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// Hinted handoff: delivers writes that an owner missed.
    Hint,
    /// Anti-entropy, including the rebuild of a replica.
    Repair,
    /// Ownership handoff: transfers a replica to its new owner.
    Move,
}

impl Urgency {
    /// Returns the debt, in full buckets, at which this class has to wait.
    fn debt(self) -> i64 {
        match self {
            Urgency::Hint => 2,
            Urgency::Repair => 1,
            Urgency::Move => 0,
        }
    }
}

/// The bucket holds `1 / BURST_DIVISOR` seconds of traffic, so an idle node cannot save up more.
const BURST_DIVISOR: u64 = 4;

/// The bandwidth budget shared by all transfers of a node.
#[derive(Debug)]
pub struct Budget {
    /// 0 means unlimited.
    bytes_per_s: AtomicU64,
    bucket: Mutex<Bucket>,
    /// Unused.
    #[doc(hidden)]
    #[deprecated(note = "handoffs run in slices of background work")]
    #[allow(deprecated)]
    pub courtesy: crate::compat::throttle::Throttle,
    /// Limits the reads of expiry and reaping.
    pub(crate) scans: ScanBudget,
    /// Set only by tests.
    pub(crate) chunk_override: OnceLock<ChunkSizes>,
}

/// When and how anti-entropy divides a slot into chunks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChunkSizes {
    /// A slot is divided if it has more entries than this.
    pub(crate) slot_entries: u64,
    /// The number of entries per chunk.
    pub(crate) chunk_entries: usize,
}

const CHUNK_SIZES: ChunkSizes = ChunkSizes {
    slot_entries: 1_024,
    chunk_entries: 256,
};

#[derive(Debug, Default)]
struct Bucket {
    /// The balance in thousandths of a byte, so that no fraction is lost between ticks. Negative
    /// values are a debt.
    left: i64,
    at_ms: u64,
}

impl Budget {
    /// Creates a budget of `bytes_per_s` bytes per second. 0 means unlimited.
    pub fn new(bytes_per_s: u64) -> Budget {
        Budget {
            bytes_per_s: AtomicU64::new(bytes_per_s.min(MAX_BYTES_PER_S)),
            bucket: Mutex::default(),
            #[allow(deprecated)]
            courtesy: Default::default(),
            scans: ScanBudget::default(),
            chunk_override: OnceLock::new(),
        }
    }

    /// Returns the limit in bytes per second. 0 means unlimited.
    #[doc(hidden)]
    pub fn rate(&self) -> u64 {
        self.bytes_per_s.load(Ordering::Relaxed)
    }

    /// Changes the limit, also for the transfers in progress. 0 means unlimited.
    #[doc(hidden)]
    pub fn set_rate(&self, bytes_per_s: u64) {
        let bucket = &mut *self.bucket.lock();
        self.bytes_per_s
            .store(bytes_per_s.min(MAX_BYTES_PER_S), Ordering::Relaxed);
        // A debt from a high rate would stop all transfers for long under a low one.
        bucket.left = bucket.left.max(-self.full());
    }

    /// Returns whether a transfer of this class may send now.
    pub fn allows(&self, urgency: Urgency, now_ms: u64) -> bool {
        self.rate() == 0 || self.left(now_ms) > -urgency.debt() * self.full()
    }

    /// Charges `bytes` that were sent to the budget.
    pub fn spend(&self, now_ms: u64, bytes: usize) {
        if self.rate() > 0 {
            self.left(now_ms);
            let spent = i64::try_from(bytes).unwrap_or(i64::MAX);
            let bucket = &mut *self.bucket.lock();
            bucket.left = bucket.left.saturating_sub(spent.saturating_mul(1_000));
        }
    }

    /// Returns the message size to use: `max_bytes`, capped at the bucket's capacity.
    pub fn message_bytes(&self, max_bytes: usize) -> usize {
        let bytes_per_s = self.rate();
        match usize::try_from(bytes_per_s / BURST_DIVISOR) {
            Ok(burst) if bytes_per_s > 0 => max_bytes.min(burst.max(1)),
            _ => max_bytes,
        }
    }

    pub(crate) fn chunk_sizes(&self) -> ChunkSizes {
        self.chunk_override.get().copied().unwrap_or(CHUNK_SIZES)
    }

    /// Returns the bucket's capacity in thousandths of a byte.
    fn full(&self) -> i64 {
        (self.rate() * 1_000 / BURST_DIVISOR) as i64
    }

    /// Refills the bucket up to `now_ms` and returns its balance.
    fn left(&self, now_ms: u64) -> i64 {
        let bucket = &mut *self.bucket.lock();
        let passed_ms = now_ms.saturating_sub(bucket.at_ms).min(MAX_ELAPSED_MS);
        bucket.at_ms = bucket.at_ms.max(now_ms);
        let filled = (passed_ms * self.rate()) as i64;
        bucket.left = bucket.left.saturating_add(filled).min(self.full());
        bucket.left
    }
}

/// Exceeds any real network's bandwidth. Prevents overflow.
const MAX_BYTES_PER_S: u64 = 1 << 40;
/// Exceeds any interval between refills during a transfer. Prevents overflow.
const MAX_ELAPSED_MS: u64 = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends messages of `bytes` whenever the budget allows, for ten simulated seconds. Returns the
    /// total bytes sent.
    fn sent(budget: &Budget, urgency: Urgency, bytes: usize) -> usize {
        let mut sent = 0;
        for tick in 0..200 {
            let now_ms = 5_000 + tick * 50;
            while budget.allows(urgency, now_ms) && sent < 1 << 30 {
                budget.spend(now_ms, bytes);
                sent += bytes;
            }
        }
        sent
    }

    #[test]
    fn transfers_stay_within_the_configured_rate() {
        for (bytes_per_s, message) in [(100_000, 1_000), (1_000_000, 250_000), (1_000, 7)] {
            let sent = sent(&Budget::new(bytes_per_s), Urgency::Move, message);
            let max_bytes = bytes_per_s as usize * 10 + bytes_per_s as usize / 4 + message;
            assert!(sent <= max_bytes, "{sent} of at most {max_bytes}");
            assert!(
                sent * 10 > max_bytes * 9,
                "{sent} of {max_bytes}: the transfer is starved"
            );
        }
        assert_eq!(sent(&Budget::new(0), Urgency::Move, 1 << 20), 1 << 30);
    }

    #[test]
    fn changed_rate_applies_at_once() {
        let budget = Budget::new(1 << 30);
        budget.spend(5_000, 1 << 30);
        budget.set_rate(1_000);
        assert!((9_000..=10_500).contains(&sent(&budget, Urgency::Move, 10)));
        budget.set_rate(0);
        assert_eq!(sent(&budget, Urgency::Move, 1 << 20), 1 << 30);
    }

    #[test]
    fn hints_take_priority_over_repair_and_handoff() {
        let budget = Budget::new(1_000);
        assert!(budget.allows(Urgency::Move, 1_000));
        budget.spend(1_000, 400);
        let allowed = |urgency| budget.allows(urgency, 1_000);
        let all = [Urgency::Hint, Urgency::Repair, Urgency::Move];
        assert_eq!(all.map(allowed), [true, true, false]);
        budget.spend(1_000, 200);
        assert_eq!(all.map(allowed), [true, false, false]);
        budget.spend(1_000, 200);
        assert_eq!(all.map(allowed), [false; 3]);
        assert!(budget.allows(Urgency::Move, 2_000), "debt not repaid");
    }
}
