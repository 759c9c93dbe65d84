//! Limits the rate at which a node's scans for expired values and tombstones read entries.

use parking_lot::Mutex;

/// The sustained rate.
const READS_PER_S: u64 = 20_000;
/// The longest time for which an idle node saves up reads.
const BURST_MS: u64 = 1_000;

/// The read budget of all scans of a node. A scan pays after it has read, and then waits behind the
/// earlier charges, so the scans take turns and none starves.
#[derive(Debug, Default)]
pub(crate) struct ScanBudget {
    /// The monotonic time at which all charges will have been paid.
    paid_us: Mutex<u64>,
}

impl ScanBudget {
    /// Charges `reads`, and returns the time from which the caller may read again.
    pub(crate) fn charge(&self, now_ms: u64, reads: usize) -> u64 {
        let mut paid_us = self.paid_us.lock();
        let start_us = (*paid_us).max(now_ms.saturating_sub(BURST_MS) * 1_000);
        *paid_us = start_us + reads as u64 * 1_000_000 / READS_PER_S;
        *paid_us / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_share_the_rate_equally() {
        let (budget, mut scans) = (ScanBudget::default(), [(0, 0); 50]);
        for now_ms in (10_000..110_000).step_by(50) {
            for (not_before_ms, pages) in scans.iter_mut().filter(|it| it.0 <= now_ms) {
                *not_before_ms = budget.charge(now_ms, 400);
                *pages += 1;
            }
        }
        let has_share = |(_, pages): &(u64, u32)| (100..=103).contains(pages);
        assert!(scans.iter().all(has_share), "{scans:?}");
    }
}
