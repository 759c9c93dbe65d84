//! Yields the CPU before a thread parks, so that requests are handled in batches.
//!
//! A thread that runs out of work normally parks, and the next request wakes it for that request
//! alone. While requests arrive concurrently, the thread first yields once instead. Requests that
//! clients and peers send in the meantime need no wake-up, and are executed and answered as a
//! batch. If no other thread is runnable and many clients take turns, the thread spins briefly,
//! because the next request is imminent. Client threads do the same for replies.
//!
//! After a yield, a CPU-bound process on the same core keeps the CPU for milliseconds, whereas a
//! parked thread would be woken immediately. Each thread therefore measures its yields, and stops
//! yielding for a while if they are slow on average. All statistics are per thread.

mod compat;

use std::cell::Cell;
use std::time::{Duration, Instant};

#[doc(hidden)]
pub use compat::*;

/// Minimum number of requests between two parks that indicates concurrency. Neither a single
/// synchronous client nor handoff traffic reaches it.
const MIN_CONCURRENT_REQUESTS: usize = 4;
/// Spin only if at least this many turns pass between two turns of the same client. With fewer
/// clients, all have already sent their requests and spinning would delay them.
const MIN_TURN_GAP: u64 = 16;
/// Maximum time to spin.
const MAX_SPIN: Duration = Duration::from_micros(30);
/// A yield that returns within this time found no other runnable thread.
const IDLE_YIELD: Duration = Duration::from_micros(3);
/// Yielding is suspended if the average yield takes longer. Clients and peers on the same core take
/// about a fifth of this. A CPU-bound process takes a scheduler time slice, two to four times as
/// long.
const MAX_AVERAGE_YIELD: Duration = Duration::from_millis(1);
/// Each yield has a weight of one over this number in the moving average.
const AVERAGE_WINDOW: u32 = 16;
/// How long yielding stays suspended.
const SUSPENSION: Duration = Duration::from_millis(100);

thread_local!(static STATS: Cell<YieldStats> = const { Cell::new(YieldStats::NEW) });

/// A thread's request and yield statistics.
#[derive(Debug, Clone, Copy)]
struct YieldStats {
    /// Number of requests or replies since the last park.
    requests: usize,
    /// Total number of client turns. A turn is one batch of requests from one client.
    turns: u64,
    /// Smallest distance between two turns of the same client, since the last park.
    min_turn_gap: u64,
    /// Moving average of the duration of a yield.
    average_yield: Duration,
    /// Yielding is suspended until this time.
    suspended_until: Option<Instant>,
}

impl YieldStats {
    const NEW: YieldStats = YieldStats {
        requests: 0,
        turns: 0,
        min_turn_gap: u64::MAX,
        average_yield: Duration::ZERO,
        suspended_until: None,
    };

    fn client_has_a_turn(&mut self, last: &mut u64, requests: usize) {
        self.requests = self.requests.saturating_add(requests);
        self.turns += 1;
        self.min_turn_gap = self.min_turn_gap.min(self.turns.saturating_sub(*last));
        *last = self.turns;
    }

    /// Returns how long to spin, which is zero for a single yield, or `None` if the thread should
    /// not yield. Resets the counters for the next park.
    fn take_spin_time(&mut self) -> Option<Duration> {
        let requests = std::mem::take(&mut self.requests);
        let min_turn_gap = std::mem::replace(&mut self.min_turn_gap, u64::MAX);
        let has_many_clients = (MIN_TURN_GAP..u64::MAX).contains(&min_turn_gap);
        let spin = if has_many_clients {
            MAX_SPIN
        } else {
            Duration::ZERO
        };
        (requests >= MIN_CONCURRENT_REQUESTS).then_some(spin)
    }

    fn is_suspended(&self, now: Instant) -> bool {
        self.suspended_until.is_some_and(|until| now < until)
    }

    fn record_yield(&mut self, since: Instant, now: Instant) {
        let elapsed = now.saturating_duration_since(since);
        self.average_yield = (self.average_yield * (AVERAGE_WINDOW - 1) + elapsed) / AVERAGE_WINDOW;
        self.suspended_until = None;
        if self.average_yield > MAX_AVERAGE_YIELD {
            // Clamp the average, so that one fast yield resumes yielding and one slow yield
            // suspends it again.
            self.average_yield = MAX_AVERAGE_YIELD;
            self.suspended_until = Some(now + SUSPENSION);
        }
    }
}

/// Records that this thread received `requests` requests from peers or native clients, or that many
/// replies if it is a client's thread.
pub fn came(requests: usize) {
    let mut stats = STATS.get();
    stats.requests = stats.requests.saturating_add(requests);
    STATS.set(stats);
}

/// Records that this thread received a batch of `requests` requests from one client. `last` is
/// per-client state, initially 0, that holds the number of the client's previous turn.
pub fn client_has_a_turn(last: &mut u64, requests: usize) {
    let mut stats = STATS.get();
    stats.client_has_a_turn(last, requests);
    STATS.set(stats);
}

/// Yields before the thread parks, if recent traffic suggests that more requests will follow.
/// Intended for tokio's `on_thread_park` hook.
pub fn yield_before_park() {
    let mut stats = STATS.get();
    if let Some(spin) = stats.take_spin_time() {
        let began = Instant::now();
        if !stats.is_suspended(began) {
            let now = yield_or_spin(began, spin);
            stats.record_yield(began, now);
        }
    }
    STATS.set(stats);
}

/// Yields once, and keeps yielding for up to `spin` while no other thread is runnable. Returns the
/// time at which it finished.
fn yield_or_spin(began: Instant, spin: Duration) -> Instant {
    let mut before = began;
    loop {
        std::thread::yield_now();
        let now = Instant::now();
        if now - before > IDLE_YIELD || now - began >= spin {
            return now;
        }
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_micros(200);
    const LONG: Duration = Duration::from_millis(4);

    #[test]
    fn yields_only_after_concurrent_requests() {
        let mut stats = YieldStats::NEW;
        for requests in [0, 1, MIN_CONCURRENT_REQUESTS - 1] {
            stats.requests = requests;
            assert_eq!(stats.take_spin_time(), None, "{requests}");
        }
        stats.requests = MIN_CONCURRENT_REQUESTS;
        assert_eq!(stats.take_spin_time(), Some(Duration::ZERO));
        assert_eq!(stats.take_spin_time(), None, "a park resets the count");
    }

    #[test]
    fn spins_only_for_many_clients_taking_turns() {
        let spin = |clients: usize, turns: usize| {
            let mut stats = YieldStats::NEW;
            let mut last = vec![0; clients];
            for turn in 0..turns {
                stats.client_has_a_turn(&mut last[turn % clients], 1);
            }
            // Park once, so that only turns of clients with a previous turn are measured.
            stats.take_spin_time();
            for turn in turns..turns + MIN_CONCURRENT_REQUESTS {
                stats.client_has_a_turn(&mut last[turn % clients], 1);
            }
            stats.take_spin_time()
        };
        assert_eq!(spin(50, 500), Some(MAX_SPIN));
        assert_eq!(spin(8, 500), Some(Duration::ZERO));
        assert_eq!(spin(1, 500), Some(Duration::ZERO), "one pipelining client");

        let mut stats = YieldStats::NEW;
        stats.requests = MIN_CONCURRENT_REQUESTS;
        assert_eq!(
            stats.take_spin_time(),
            Some(Duration::ZERO),
            "peer requests only"
        );
    }

    #[test]
    fn slow_yields_suspend_yielding_temporarily() {
        let mut stats = YieldStats::NEW;
        let mut now = Instant::now();
        for _ in 0..100 {
            stats.record_yield(now, now + SHORT);
            assert!(!stats.is_suspended(now + SHORT), "fast yields continue");
        }
        stats.record_yield(now, now + LONG);
        assert!(
            !stats.is_suspended(now + LONG),
            "one slow yield is tolerated"
        );
        let mut long = 1;
        while !stats.is_suspended(now) {
            stats.record_yield(now, now + LONG);
            now += LONG;
            long += 1;
        }
        assert!(long <= 5, "suspended after {long} slow yields");

        now += SUSPENSION;
        assert!(!stats.is_suspended(now), "yielding resumes");
        stats.record_yield(now, now + LONG);
        now += LONG;
        assert!(stats.is_suspended(now), "one slow yield suspends it again");

        now += SUSPENSION;
        stats.record_yield(now, now + SHORT);
        assert!(!stats.is_suspended(now + SHORT));
        stats.record_yield(now, now + SHORT);
        assert!(
            !stats.is_suspended(now + SHORT),
            "fast yields continue again"
        );
    }

    #[test]
    fn request_counts_are_per_thread() {
        came(3);
        came(4);
        assert_eq!(STATS.get().requests, 7);
        std::thread::spawn(|| assert_eq!(STATS.get().requests, 0))
            .join()
            .unwrap();
        yield_before_park();
        assert_eq!(STATS.get().requests, 0);
    }
}
