//! Tells a peer whose clock lags from one whose messages are delayed.
//!
//! A message that has waited in a queue, or for a stalled node, carries an old reading. A delay can
//! only make its sender appear to lag, so any message can prove that a peer agrees. Proof of a lag
//! needs a bound on the delay, which only the round trip of a probe provides.

use std::collections::BTreeMap;

use rkv_ring::NodeName;

/// The lag above which a peer's first readings count without a probe. A node that boots with a
/// plainly wrong clock thus rejects writes at once.
const MAX_INITIAL_DELAY_MS: u64 = 5_000;

/// Discards the clock readings that a delay may explain.
#[derive(Debug)]
pub(super) struct LagFilter {
    max_drift_ms: u64,
    /// Whether each peer lags, by the latest proof. Kept while the peer is down, because a stall
    /// also causes suspicions.
    is_lagging: BTreeMap<NodeName, bool>,
}

impl LagFilter {
    pub(super) fn new(max_drift_ms: u64) -> LagFilter {
        LagFilter {
            max_drift_ms,
            is_lagging: BTreeMap::new(),
        }
    }

    /// Returns whether a reading of `peer` that is `lag_ms` behind the local clock is evidence of
    /// its clock. The lag is negative if the peer is ahead. `round_trip_ms` is set if the reading is
    /// from the reply to a probe.
    pub(super) fn admits(
        &mut self,
        peer: &NodeName,
        lag_ms: i64,
        round_trip_ms: Option<u64>,
    ) -> bool {
        if lag_ms < -(MAX_INITIAL_DELAY_MS as i64) {
            // One of the two clocks is plainly wrong, and will be stepped or just has been.
            self.is_lagging.remove(peer);
            return true;
        }
        let lag_ms = lag_ms.max(0).unsigned_abs();
        let excess_ms = lag_ms.saturating_sub(self.max_drift_ms);
        let is_lagging = excess_ms > 0;
        if is_lagging && round_trip_ms.is_none_or(|round_trip_ms| excess_ms <= round_trip_ms) {
            let was_lagging = self.is_lagging.get(peer).copied();
            return was_lagging.unwrap_or(lag_ms > MAX_INITIAL_DELAY_MS);
        }
        match self.is_lagging.get_mut(peer) {
            Some(previous) => *previous = is_lagging,
            None => drop(self.is_lagging.insert(peer.clone(), is_lagging)),
        }
        true
    }

    /// Forgets all proofs, because the local clock has been stepped.
    pub(super) fn reset(&mut self) {
        self.is_lagging.clear();
    }
}
