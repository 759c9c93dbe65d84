//! Detects drift of the local wall clock by comparing it with the peers' clocks.

use std::collections::BTreeMap;

use rkv_ring::NodeName;

use super::LOGICAL_BITS;

/// Tracks the peers' clock offsets to decide whether the local clock may timestamp writes.
#[derive(Debug, Clone)]
pub struct Drift {
    max_drift_ms: u64,
    /// How far each peer's clock was ahead of the local clock in its latest message.
    offsets_ms: BTreeMap<NodeName, i64>,
    /// The two middle offsets, which are equal if the number of peers is odd.
    middle_ms: (i64, i64),
    median_ms: i64,
    /// How far local hybrid time is ahead of the local wall clock.
    lead_ms: i64,
    /// How far the peers' median is ahead of the local wall clock. Retained if no peer is left.
    behind_ms: i64,
    /// Whether at least two peers showed the local wall clock to be wrong, and no peer has
    /// contradicted that since.
    is_outvoted: bool,
    /// Wall-clock time minus monotonic time, as of the last call of [`Drift::passes`].
    wall_ahead_ms: Option<i64>,
}

impl Drift {
    /// Creates a tracker with no peers.
    pub fn new(max_drift_ms: u64) -> Drift {
        Drift {
            max_drift_ms,
            offsets_ms: BTreeMap::new(),
            middle_ms: (0, 0),
            median_ms: 0,
            lead_ms: 0,
            behind_ms: 0,
            is_outvoted: false,
            wall_ahead_ms: None,
        }
    }

    /// Returns the maximum tolerated clock offset in milliseconds.
    pub fn max_drift_ms(&self) -> u64 {
        self.max_drift_ms
    }

    /// Returns whether the clock of any peer is known.
    #[doc(hidden)]
    pub fn has_peers(&self) -> bool {
        !self.offsets_ms.is_empty()
    }

    /// Records the [reading](super::Clock::reading) in a message from `peer`, received at local
    /// hybrid time `own_time` and wall-clock time `wall_ms`. Transit time makes the peer appear to
    /// lag, so the caller should omit the readings that a delay may explain.
    pub fn observe(&mut self, peer: &NodeName, peer_time: u64, own_time: u64, wall_ms: u64) {
        let ms = |time: u64| (time >> LOGICAL_BITS) as i64;
        let offset_ms = ms(peer_time) - ms(own_time);
        let lead_ms = ms(own_time) - wall_ms as i64;
        if self.lead_ms != lead_ms {
            self.lead_ms = lead_ms;
            self.vote();
        }
        match self.offsets_ms.get_mut(peer) {
            Some(previous) if *previous == offset_ms => return,
            Some(previous) => *previous = offset_ms,
            None => drop(self.offsets_ms.insert(peer.clone(), offset_ms)),
        }
        self.find_median();
    }

    /// Removes the offset of `peer`, so that it no longer affects the median.
    pub fn forget(&mut self, peer: &NodeName) {
        self.offsets_ms.remove(peer);
        self.find_median();
    }

    /// Records the clocks at monotonic time `now_ms`, wall-clock time `wall_ms` and hybrid time
    /// `own_time`. Returns whether the wall clock was stepped since the last call. If so, the
    /// stored offsets are adjusted, and the caller should request new readings from the peers.
    pub fn passes(&mut self, now_ms: u64, wall_ms: u64, own_time: u64) -> bool {
        let ahead_ms = wall_ms as i64 - now_ms as i64;
        let by_ms = ahead_ms - self.wall_ahead_ms.replace(ahead_ms).unwrap_or(ahead_ms);
        let is_set = by_ms.unsigned_abs() > self.max_drift_ms / 2;
        if is_set {
            let lead_ms = (own_time >> LOGICAL_BITS) as i64 - wall_ms as i64;
            // Hybrid time does not follow the wall clock backwards.
            let hybrid_by_ms = by_ms + lead_ms - self.lead_ms;
            self.lead_ms = lead_ms;
            for offset_ms in self.offsets_ms.values_mut() {
                *offset_ms -= hybrid_by_ms;
            }
            self.behind_ms -= by_ms;
            self.find_median();
        }
        is_set
    }

    /// Returns whether hybrid time leads the wall clock by more than drift can explain, which means
    /// that the wall clock was set back. The caller must then [set back](super::Clock::set_back)
    /// the clock; the stored offsets are adjusted on that assumption.
    ///
    /// Peers see only hybrid time. If it stayed ahead, nodes that shared a clock error would
    /// outvote the correct nodes until their wall clocks caught up. A node without peers cannot
    /// mislead others, so this returns `false` and its timestamps keep increasing.
    pub fn is_left_ahead(&mut self) -> bool {
        let bound_ms = 2 * self.max_drift_ms as i64;
        let is_ahead = !self.offsets_ms.is_empty() && self.lead_ms > bound_ms;
        if is_ahead {
            for offset_ms in self.offsets_ms.values_mut() {
                *offset_ms += self.lead_ms;
            }
            self.lead_ms = 0;
            self.find_median();
        }
        is_ahead
    }

    fn find_median(&mut self) {
        let mut sorted: Vec<i64> = self.offsets_ms.values().copied().collect();
        sorted.sort_unstable();
        self.middle_ms = match sorted.len() {
            0 => (0, 0),
            len => (sorted[(len - 1) / 2], sorted[len / 2]),
        };
        self.median_ms = 0i64.clamp(self.middle_ms.0, self.middle_ms.1);
        self.vote();
    }

    fn vote(&mut self) {
        if !self.offsets_ms.is_empty() {
            let (low, high) = self.middle_ms;
            self.behind_ms = 0i64.clamp(low + self.lead_ms, high + self.lead_ms);
        }
        // Hybrid time follows a fast peer by up to the maximum drift, so the peers' readings may be
        // that far ahead of their wall clocks.
        let is_wall_off = self.behind_ms.unsigned_abs() > 2 * self.max_drift_ms;
        let is_off = is_wall_off || self.median_ms.unsigned_abs() > self.max_drift_ms;
        self.is_outvoted = is_off && (self.is_outvoted || self.offsets_ms.len() >= 2);
    }

    /// Returns how far the peers' median is ahead of the local wall clock. The other comparisons
    /// use hybrid time, which stalls when the wall clock is set back.
    pub fn behind_ms(&self) -> i64 {
        self.behind_ms
    }

    /// Returns the offset to add to the local wall clock when checking for expiry.
    ///
    /// It is 0 unless at least two peers have shown the clock to be wrong: if two nodes disagree,
    /// neither is known to be right, and each uses its own clock.
    pub fn correction_ms(&self) -> i64 {
        match self.is_outvoted {
            true => self.behind_ms,
            false => 0,
        }
    }

    /// Returns how far the peers' median is ahead of this node, or 0 without peers. For an even
    /// number of peers, the median is the value closest to 0 between the two middle offsets, so it
    /// is enough that one of two peers agrees with this node.
    pub fn median_ms(&self) -> i64 {
        match self.is_outvoted {
            true => self.behind_ms,
            false => self.median_ms,
        }
    }

    /// Returns whether the local clock is known to agree with the peers' clocks.
    pub fn may_coordinate(&self) -> bool {
        !self.is_outvoted && self.median_ms.unsigned_abs() <= self.max_drift_ms
    }

    /// Returns whether this node may timestamp writes. Merges accept existing timestamps without
    /// this check.
    pub fn may_stamp(&self) -> bool {
        self.may_coordinate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Clock, at};

    #[test]
    fn drift_is_measured_against_peer_median() {
        let judged = |offsets: &[i64]| {
            let mut drift = Drift::new(500);
            for (i, offset) in offsets.iter().enumerate() {
                let peer = NodeName::from(format!("n{i}"));
                drift.observe(&peer, at((100_000 + offset) as u64), at(100_000), 100_000);
            }
            (drift.median_ms(), drift.may_coordinate())
        };
        assert_eq!(judged(&[]), (0, true));
        assert_eq!(judged(&[400]), (400, true));
        assert_eq!(judged(&[-600]), (-600, false));
        assert_eq!(judged(&[10_000, 3]), (3, true));
        assert_eq!(judged(&[10_000, 9_000]), (9_000, false));
        assert_eq!(judged(&[-10_000, 9_000]), (0, true));
        assert_eq!(judged(&[-10_000, 20, 9_000]), (20, true));
        let mut drift = Drift::new(500);
        drift.observe(&"a".into(), at(9_000), at(1_000), 1_000);
        assert!(!drift.may_coordinate());
        drift.forget(&"a".into());
        assert!(drift.may_coordinate());
    }

    #[test]
    fn outvoted_node_corrects_its_clock_by_peer_median() {
        const HOUR: i64 = 3_600_000;
        let (b, c) = (NodeName::from("b"), NodeName::from("c"));
        let true_ms = 10 * HOUR as u64;
        for off_ms in [HOUR, -HOUR] {
            let wall_ms = true_ms.saturating_add_signed(off_ms);
            let mut drift = Drift::new(500);
            drift.observe(&b, at(true_ms), at(wall_ms), wall_ms);
            assert_eq!(drift.correction_ms(), 0, "one against one");
            drift.observe(&c, at(true_ms), at(wall_ms), wall_ms);
            assert_eq!(drift.correction_ms(), -off_ms);
            drift.forget(&c);
            assert_eq!(drift.correction_ms(), -off_ms, "still outvoted");
            let mut alone = drift.clone();
            alone.forget(&b);
            assert_eq!(
                alone.correction_ms(),
                -off_ms,
                "no peer has contradicted it"
            );
            assert!(!alone.passes(5, wall_ms, at(wall_ms)));
            assert!(alone.passes(5, true_ms, at(true_ms)));
            assert_eq!(alone.correction_ms(), 0);
            assert!(!drift.passes(5, wall_ms, at(wall_ms)));
            assert!(drift.passes(5, true_ms, at(true_ms)));
            assert_eq!(drift.correction_ms(), 0, "the clock was corrected");
            assert!(drift.may_coordinate());
        }
    }

    #[test]
    fn wall_clock_step_is_detected_without_new_messages() {
        const HOUR: u64 = 3_600_000;
        let true_ms = 10 * HOUR;
        let mut drift = Drift::new(500);
        for peer in ["b", "c"] {
            drift.observe(&peer.into(), at(true_ms), at(true_ms), true_ms);
        }
        assert!(!drift.passes(5, true_ms, at(true_ms)));
        assert!(!drift.passes(1_005, true_ms + 1_000, at(true_ms + 1_000)));
        let mut ahead = drift.clone();
        assert!(ahead.passes(1_005, true_ms + 1_000 + HOUR, at(true_ms + 1_000 + HOUR)));
        assert_eq!(ahead.correction_ms(), -(HOUR as i64));
        assert!(!ahead.may_coordinate());
        assert!(drift.passes(1_005, true_ms + 1_000 - HOUR, at(true_ms + 1_000)));
        assert_eq!(drift.correction_ms(), HOUR as i64);
    }

    #[test]
    fn hybrid_time_follows_corrected_wall_clock_backwards() {
        const HOUR: u64 = 3_600_000;
        let (mut drift, clock, true_ms) = (Drift::new(500), Clock::new(1, 500), 10 * HOUR);
        let wild = clock.now(true_ms + HOUR);
        for peer in ["b", "c"] {
            let own = clock.reading(true_ms);
            drift.observe(&peer.into(), at(true_ms), own, true_ms);
        }
        assert!(!drift.may_coordinate());
        assert!(drift.is_left_ahead());
        clock.set_back(true_ms);
        assert!(drift.may_coordinate() && !drift.is_left_ahead());
        let stamps = [clock.now(true_ms), clock.now(true_ms + HOUR)];
        assert!(stamps[0] < wild && stamps[0].wall_ms() == true_ms);
        assert_ne!(stamps[1], wild);
    }

    #[test]
    fn two_nodes_with_hybrid_time_ahead_both_reset() {
        const TRUE_MS: u64 = 36_000_000;
        for (own, other) in [(1_754_000, 3_571_000), (3_571_000, 1_754_000)] {
            let mut drift = Drift::new(500);
            let own = at(TRUE_MS + own);
            drift.observe(&"ahead".into(), at(TRUE_MS + other), own, TRUE_MS);
            drift.observe(&"right".into(), at(TRUE_MS), own, TRUE_MS);
            assert!(drift.is_left_ahead());
        }
    }

    #[test]
    fn cluster_recovers_after_shared_clock_error_is_corrected() {
        const HOUR: u64 = 3_600_000;
        let true_ms = 10 * HOUR;
        let left_ahead = at(true_ms + HOUR);
        let mut drift = Drift::new(500);
        for peer in ["b", "c", "d"] {
            drift.observe(&peer.into(), left_ahead, left_ahead, true_ms);
        }
        assert!(drift.is_left_ahead());
        for peer in ["b", "c"] {
            drift.observe(&peer.into(), at(true_ms), at(true_ms), true_ms);
        }
        assert!(drift.may_coordinate() && !drift.is_left_ahead());
        assert_eq!(drift.correction_ms(), 0);
    }

    #[test]
    fn single_faulty_peer_does_not_outvote_local_clock() {
        let mut drift = Drift::new(500);
        drift.observe(&"wild".into(), at(99_000_000), at(1_000_500), 1_000_000);
        drift.observe(&"b".into(), at(1_000_500), at(1_000_500), 1_000_000);
        drift.observe(&"c".into(), at(1_000_500), at(1_000_500), 1_000_000);
        assert_eq!(drift.correction_ms(), 0);
    }
}
