//! Makes handoffs yield to requests.
//!
//! An idle node hands off replicas as fast as it can. While it serves requests, handoffs get 1/64
//! of one thread's time. The time is measured, so the cost of a page on this host need not be
//! known. Handoffs never get less, so they cannot starve. Pages are then smaller and are sent one
//! at a time.
//!
//! In a simulation, steps take no time and nothing is deferred.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

/// The node counts as busy for this long after a request.
const BUSY_WINDOW_MS: u64 = 100;
/// Handoffs get `1 / TIME_DIVISOR` of the time while the node is busy. With encoding, system calls
/// and the target's merge, a page costs about six times its step at the source, so this amounts to
/// about a tenth of a core.
const TIME_DIVISOR: u64 = 64;
/// The maximum credit in microseconds.
const BURST_US: i64 = 50;
/// How long to wait for the cost of the last page before sending another anyway.
const STEP_MS: u64 = 10;
/// The maximum debt in microseconds. A longer step was probably preempted.
const MAX_DEBT_US: i64 = 500;
/// The longest wait for a page. Other background steps are charged too, and could otherwise keep
/// the budget in debt forever.
const MAX_WAIT_MS: u64 = 32;

/// The factor by which pages shrink while the node is busy, because requests queue behind a page at
/// both the source and the target.
const PAGE_DIVISOR: usize = 6;

/// Limits the CPU time of handoffs.
#[derive(Debug, Default)]
pub struct Throttle {
    /// Whether a request arrived since the last check. Shared by all threads, so written only when
    /// it changes.
    is_asked: AtomicBool,
    /// The time of the last check that saw a request.
    last_request_ms: AtomicU64,
    /// Whether a transfer was deferred.
    has_deferred: AtomicBool,
    budget: Mutex<TimeBudget>,
}

#[derive(Debug, Default)]
struct TimeBudget {
    /// The balance in microseconds. Negative values are a debt.
    left_us: i64,
    at_ms: u64,
    /// The send time of a page whose cost is not known yet.
    unbilled_ms: Option<u64>,
    /// When a transfer was first deferred after the last page.
    waiting_since_ms: Option<u64>,
    /// Whether steps take measurable time. False in a simulation.
    is_timed: bool,
}

impl Throttle {
    /// Records that a request arrived.
    pub fn record_request(&self) {
        if !self.is_asked.load(Ordering::Relaxed) {
            self.is_asked.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether the node has served a request recently.
    pub fn is_asked(&self, now_ms: u64) -> bool {
        if self.is_asked.load(Ordering::Relaxed) {
            self.is_asked.store(false, Ordering::Relaxed);
            self.last_request_ms.store(now_ms, Ordering::Relaxed);
        }
        now_ms.saturating_sub(self.last_request_ms.load(Ordering::Relaxed)) < BUSY_WINDOW_MS
    }

    /// Returns the page size in entries: `max_entries` on an idle node, fewer on a busy one.
    pub fn page_entries(&self, now_ms: u64, max_entries: usize) -> usize {
        match self.is_asked(now_ms) {
            true => max_entries.div_ceil(PAGE_DIVISOR),
            false => max_entries,
        }
    }

    /// Returns whether a handoff may proceed now.
    pub fn allows(&self, now_ms: u64) -> bool {
        if !self.is_asked(now_ms) {
            return true;
        }
        let budget = &mut *self.budget.lock();
        budget.fill(now_ms);
        let unbilled_ms = budget.unbilled_ms.map(|since| now_ms.saturating_sub(since));
        let may = budget.left_us >= 0 && unbilled_ms.is_none_or(|for_ms| for_ms >= STEP_MS);
        if may {
            budget.waiting_since_ms = None;
        } else if now_ms < *budget.waiting_since_ms.get_or_insert(now_ms) + MAX_WAIT_MS {
            self.resume_soon();
            return false;
        }
        true
    }

    /// Records that a page was sent. Its cost is reported later through [`Throttle::spend`].
    pub fn lend(&self, now_ms: u64) {
        if self.is_asked(now_ms) {
            let budget = &mut *self.budget.lock();
            budget.unbilled_ms = budget.is_timed.then_some(now_ms);
            budget.waiting_since_ms = None;
        }
    }

    /// Charges `us` microseconds of handoff work.
    pub fn spend(&self, now_ms: u64, us: u64) {
        if us > 0 && self.is_asked(now_ms) {
            let budget = &mut *self.budget.lock();
            budget.fill(now_ms);
            (budget.unbilled_ms, budget.is_timed) = (None, true);
            let us = i64::try_from(us).unwrap_or(i64::MAX);
            budget.left_us = budget.left_us.saturating_sub(us).max(-MAX_DEBT_US);
        }
    }

    /// Has the transfers polled again before the next tick.
    pub(crate) fn resume_soon(&self) {
        self.has_deferred.store(true, Ordering::Relaxed);
    }

    /// Returns whether a transfer was deferred since the last call.
    pub fn take_put_off(&self) -> bool {
        self.has_deferred.swap(false, Ordering::Relaxed)
    }
}

impl TimeBudget {
    fn fill(&mut self, now_ms: u64) {
        let passed_us = now_ms.saturating_sub(self.at_ms).saturating_mul(1_000);
        self.at_ms = self.at_ms.max(now_ms);
        let filled = i64::try_from(passed_us / TIME_DIVISOR).unwrap_or(i64::MAX);
        self.left_us = self.left_us.saturating_add(filled).min(BURST_US);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs steps of 100 us whenever allowed, for ten seconds with the given request interval.
    /// Returns the total number of steps and the largest burst.
    fn steps(request_each_ms: Option<u64>) -> (u64, u64) {
        let throttle = Throttle::default();
        let (mut steps, mut max_entries) = (0, 0);
        for now_ms in 5_000..15_000 {
            if request_each_ms.is_some_and(|each| now_ms % each == 0) {
                throttle.record_request();
            }
            let mut burst = 0;
            while burst < 10 && throttle.allows(now_ms) {
                throttle.spend(now_ms, 100);
                burst += 1;
            }
            steps += burst;
            max_entries = max_entries.max(burst);
        }
        (steps, max_entries)
    }

    #[test]
    fn handoffs_get_their_time_share_and_no_more() {
        let all = 10_000_000 / 100;
        for each_ms in [1, 2, 50] {
            let (steps, max_entries) = steps(Some(each_ms));
            let part = all / TIME_DIVISOR;
            assert!(steps.abs_diff(part) * 10 < part, "{steps} and not {part}");
            assert!(max_entries <= 4, "burst of {max_entries}");
        }
        assert_eq!(steps(None), (all, 10), "an idle node is not throttled");
    }

    #[test]
    fn only_one_page_is_sent_before_its_cost_is_known() {
        let throttle = Throttle::default();
        throttle.record_request();
        throttle.spend(1_000, 1);
        throttle.record_request();
        assert!(
            throttle.allows(1_100) && throttle.allows(1_100),
            "none was sent"
        );
        throttle.lend(1_100);
        assert!(!throttle.allows(1_100) && throttle.take_put_off());
        throttle.spend(1_101, 10);
        assert!(throttle.allows(1_101));
        throttle.lend(1_101);
        assert!(throttle.allows(1_101 + STEP_MS), "the wait times out");
    }

    #[test]
    fn other_background_work_does_not_starve_handoffs() {
        let throttle = Throttle::default();
        let mut pages = 0;
        for now_ms in 1_000..2_000 {
            throttle.record_request();
            throttle.spend(now_ms, 100);
            if throttle.allows(now_ms) {
                throttle.lend(now_ms);
                pages += 1;
            }
        }
        assert_eq!(pages, 1_000 / (MAX_WAIT_MS + 1));
    }

    #[test]
    fn debt_is_bounded() {
        let throttle = Throttle::default();
        throttle.record_request();
        throttle.spend(1_000, 10_000_000);
        assert!(!throttle.allows(1_000) && throttle.take_put_off());
        assert!(!throttle.take_put_off());
        throttle.record_request();
        assert!(throttle.allows(1_033), "repaid within 33 ms");
    }
}
