//! Decides when an unanswered query is sent again.
//!
//! A query or its reply can be lost unnoticed, as when a replica restarts before it is suspected.
//! The replica may also be merely slow, so the earlier query stays valid and the interval doubles.

/// The first interval. No hedge takes longer, so other replicas are tried first.
const FIRST_INTERVAL_MS: u64 = 1_000;

/// The schedule of the queries to one replica.
#[derive(Debug, Default)]
pub(crate) struct ResendTimer {
    sent_ms: u64,
    interval_ms: u64,
}

impl ResendTimer {
    pub(crate) fn record_send(&mut self, now_ms: u64) {
        self.sent_ms = now_ms;
        self.interval_ms = FIRST_INTERVAL_MS.max(2 * self.interval_ms);
    }

    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.sent_ms + self.interval_ms
    }
}
