//! Judges this node's wall clock by those of its peers.

use std::collections::BTreeMap;

use rkv_ring::NodeName;

use super::LOGICAL_BITS;

/// By so much a peer may look late merely because its message waited: in a queue, or for this node.
const LONGEST_WAIT_MS: i64 = 5_000;
/// Peers that still look late after this time are believed.
const DOUBT_MS: u64 = 1_000;

/// Whether this node's clock is fit to stamp writes, judged by its peers'.
#[derive(Debug, Clone)]
pub struct Drift {
    max_drift_ms: u64,
    /// How far each peer's clock is ahead of ours, at its last message.
    offsets_ms: BTreeMap<NodeName, i64>,
    /// The middle one of them, twice, or the two middle ones.
    middle_ms: (i64, i64),
    median_ms: i64,
    /// How far this node's hybrid time is ahead of its wall.
    lead_ms: i64,
    /// How far the peers' median is ahead of this node's wall. Stays when none is heard any more.
    behind_ms: i64,
    /// Whether two peers or more have agreed that this node's wall is off, and none that is heard has denied it since.
    is_outvoted: bool,
    /// How far the wall was ahead of the monotonic clock when both were last looked at.
    wall_ahead_ms: Option<i64>,
    /// When a peer first looked late, by this node's wall, since the clocks last agreed.
    doubted_at_ms: Option<u64>,
    /// Whether messages that waited no longer explain that the clocks differ.
    is_beyond_doubt: bool,
}

impl Drift {
    /// No peer heard yet.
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
            doubted_at_ms: None,
            is_beyond_doubt: false,
        }
    }

    /// A message came from `peer` with its [reading](super::Clock::reading), when ours was `own_time` and the wall showed `wall_ms`. Its time
    /// on the way counts as drift, which makes a peer look late by that much.
    pub fn observe(&mut self, peer: &NodeName, peer_time: u64, own_time: u64, wall_ms: u64) {
        let ms = |time: u64| (time >> LOGICAL_BITS) as i64;
        let offset_ms = ms(peer_time) - ms(own_time);
        let lead_ms = ms(own_time) - wall_ms as i64;
        if offset_ms < -(self.max_drift_ms as i64) {
            let since_ms = *self.doubted_at_ms.get_or_insert(wall_ms);
            self.is_beyond_doubt |= wall_ms.abs_diff(since_ms) >= DOUBT_MS;
        }
        if self.lead_ms != lead_ms {
            self.lead_ms = lead_ms;
            self.vote();
        }
        match self.offsets_ms.get_mut(peer) {
            Some(known) if *known == offset_ms => return,
            Some(known) => *known = offset_ms,
            None => drop(self.offsets_ms.insert(peer.clone(), offset_ms)),
        }
        self.find_median();
    }

    /// `peer` is gone, and so is its vote.
    pub fn forget(&mut self, peer: &NodeName) {
        self.offsets_ms.remove(peer);
        self.find_median();
    }

    /// Time passes: the monotonic clock shows `now_ms`, the wall `wall_ms`, and hybrid time is `own_time`. Returns whether the
    /// wall was set since the last call. Then what is known of the peers is reckoned anew, and is to be asked for.
    pub fn passes(&mut self, now_ms: u64, wall_ms: u64, own_time: u64) -> bool {
        let ahead_ms = wall_ms as i64 - now_ms as i64;
        let by_ms = ahead_ms - self.wall_ahead_ms.replace(ahead_ms).unwrap_or(ahead_ms);
        let is_set = by_ms.unsigned_abs() > self.max_drift_ms / 2;
        if is_set {
            let lead_ms = (own_time >> LOGICAL_BITS) as i64 - wall_ms as i64;
            // Hybrid time does not go back with the wall.
            let hybrid_by_ms = by_ms + lead_ms - self.lead_ms;
            self.lead_ms = lead_ms;
            for offset_ms in self.offsets_ms.values_mut() {
                *offset_ms -= hybrid_by_ms;
            }
            self.behind_ms -= by_ms;
            self.is_beyond_doubt = true;
            self.find_median();
        }
        is_set
    }

    /// Whether hybrid time is further ahead of the wall than drift explains: the wall was set back. Then the clock is to be
    /// [set back](super::Clock::set_back) too, which is reckoned with from now on. Hybrid time is all that peers hear of a clock: were it left
    /// ahead, clocks that were wrong together would find each other right, and those that are right wrong, for as long as they
    /// had been ahead. A node alone misleads nobody, and its stamps go on rising.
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
        // Hybrid time follows a peer that is ahead as far as drift goes, so the peers' may be that much ahead of their walls.
        let is_wall_off = self.behind_ms.unsigned_abs() > 2 * self.max_drift_ms;
        let is_off = is_wall_off || self.median_ms.unsigned_abs() > self.max_drift_ms;
        self.is_outvoted = is_off && (self.is_outvoted || self.offsets_ms.len() >= 2);
        if !is_off {
            (self.doubted_at_ms, self.is_beyond_doubt) = (None, false);
        }
    }

    /// How far the peers' median is ahead of this node's wall clock. Hybrid time, by which clocks are compared otherwise, stands
    /// still when that is set back.
    pub fn behind_ms(&self) -> i64 {
        self.behind_ms
    }

    /// What is to be added to this node's wall to judge by it what has ended: 0, unless two peers or more have found that it is
    /// off. Of two nodes that differ nobody knows who is right, and each goes by its own. Also 0 while this node
    /// [may stamp](Drift::may_stamp): deadlines that it writes are reckoned from the corrected wall.
    pub fn correction_ms(&self) -> i64 {
        match self.is_outvoted && !self.may_stamp() {
            true => self.behind_ms,
            false => 0,
        }
    }

    /// How far the peers' median is ahead of this node. Between the two middle ones of an even number this node is
    /// given the benefit of the doubt: of two peers that differ, one that agrees with it is enough. 0 without peers.
    pub fn median_ms(&self) -> i64 {
        match self.is_outvoted {
            true => self.behind_ms,
            false => self.median_ms,
        }
    }

    /// Whether this node's clock is known to agree with its peers'.
    pub fn may_coordinate(&self) -> bool {
        !self.is_outvoted && self.median_ms.unsigned_abs() <= self.max_drift_ms
    }

    /// Whether this node may stamp writes: also while its peers may only look late. Merges never ask: what is stamped is stamped.
    pub fn may_stamp(&self) -> bool {
        self.may_coordinate()
            || !self.is_beyond_doubt && (-LONGEST_WAIT_MS..0).contains(&self.median_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{Clock, at};

    /// Lost without it: a node with a wrong clock goes on stamping, or one wrong peer stops all the others.
    #[test]
    fn the_median_of_the_peers_judges() {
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

    /// Lost without it: a node whose clock is off shows what has ended, or hides what lives; or of two nodes the one that is right
    /// follows the other.
    #[test]
    fn who_is_outvoted_goes_by_its_peers() {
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
            assert_eq!(drift.correction_ms(), -off_ms, "it is off still");
            let mut alone = drift.clone();
            alone.forget(&b);
            assert_eq!(alone.correction_ms(), -off_ms, "nobody has denied it");
            assert!(!alone.passes(5, wall_ms, at(wall_ms)));
            assert!(alone.passes(5, true_ms, at(true_ms)));
            assert_eq!(alone.correction_ms(), 0);
            assert!(!drift.passes(5, wall_ms, at(wall_ms)));
            assert!(drift.passes(5, true_ms, at(true_ms)));
            assert_eq!(drift.correction_ms(), 0, "it was set right");
            assert!(drift.may_coordinate());
        }
    }

    /// Lost without it: a clock that is set while its node runs counts until each peer has spoken again; or one that is set back
    /// counts for ever, for hybrid time does not go back.
    #[test]
    fn a_jump_is_known_at_once() {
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

    /// Lost without it: a node that stamped a write while its clock was an hour ahead takes none for an hour after it was set right.
    #[test]
    fn a_clock_that_is_set_right_is_followed_back() {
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

    /// Lost without it: two nodes that both stamped while their clocks were ahead keep each other there.
    #[test]
    fn two_that_are_left_ahead_both_go_back() {
        const TRUE_MS: u64 = 36_000_000;
        for (own, other) in [(1_754_000, 3_571_000), (3_571_000, 1_754_000)] {
            let mut drift = Drift::new(500);
            let own = at(TRUE_MS + own);
            drift.observe(&"ahead".into(), at(TRUE_MS + other), own, TRUE_MS);
            drift.observe(&"right".into(), at(TRUE_MS), own, TRUE_MS);
            assert!(drift.is_left_ahead());
        }
    }

    /// Lost without it: all clocks of a cluster are an hour ahead and set right, and no node takes writes for that hour.
    #[test]
    fn clocks_that_were_wrong_together_go_back_together() {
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

    /// Lost without it: one wild peer, which all hybrid clocks follow as far as drift goes, makes everybody doubt its own wall.
    #[test]
    fn a_wild_peer_outvotes_nobody() {
        let mut drift = Drift::new(500);
        drift.observe(&"wild".into(), at(99_000_000), at(1_000_500), 1_000_000);
        drift.observe(&"b".into(), at(1_000_500), at(1_000_500), 1_000_000);
        drift.observe(&"c".into(), at(1_000_500), at(1_000_500), 1_000_000);
        assert_eq!(drift.correction_ms(), 0);
    }

    /// Lost without it: a node that stood still for a moment takes what waited for it for the time of day, and refuses writes.
    #[test]
    fn messages_that_waited_stop_no_write() {
        let hear = |drift: &mut Drift, wall_ms: u64, late_ms: u64| {
            for peer in ["b", "c"] {
                drift.observe(&peer.into(), at(wall_ms - late_ms), at(wall_ms), wall_ms);
            }
            let is_corrected = drift.correction_ms() != 0;
            assert_ne!(is_corrected, drift.may_stamp(), "deadlines would be early");
            (drift.may_coordinate(), drift.may_stamp())
        };
        let mut drift = Drift::new(500);
        assert_eq!(hear(&mut drift, 100_000, 590), (false, true));
        assert_eq!(hear(&mut drift, 100_010, 1), (true, true));
        assert_eq!(hear(&mut drift, 103_000, 2_000), (false, true), "anew");
        assert_eq!(hear(&mut drift, 104_000, 2_000), (false, false), "it lasts");
        assert_eq!(hear(&mut drift, 105_000, 0), (true, true));
        assert_eq!(hear(&mut drift, 106_000, 60_000), (false, false), "no wait");
        assert_eq!(hear(&mut drift, 107_000, 0), (true, true));
        drift.passes(0, 107_000, at(107_000));
        assert!(drift.passes(0, 109_000, at(109_000)));
        assert!(!drift.may_stamp(), "the wall was set");
    }
}
