//! Decides whether the local wall clock agrees with a majority, and may cause data to be deleted.
//!
//! [`Drift`](rkv_quorum::Drift) assumes that the clock is right until the peers contradict it,
//! which keeps an isolated node writable. Deleting expired keys cannot be undone, so it needs the
//! opposite default. The peers' clocks are stored relative to the monotonic clock, so that a step
//! of the local wall clock cannot distort them.

use std::collections::BTreeMap;

use rkv_messages::clock::{ClockReading, ClockSource};
use rkv_ring::NodeName;
use rkv_vnode::View;

/// A peer's reading is ignored after this long.
const MAX_READING_AGE_MS: u64 = 10_000;
/// Maximum time for which nothing is purged after the majority's clocks were stepped forward.
const MAX_PROBATION_MS: u64 = 3_600_000;

/// The clocks of the peers, and the history of the local one.
#[derive(Debug)]
pub(crate) struct MajorityClock {
    max_drift_ms: u64,
    peers: BTreeMap<NodeName, ClockReading>,
    /// Whether the node was the only member at the last tick.
    was_alone: bool,
    /// The latest reading of the local clock that agreed with a majority.
    agreed: Option<ClockReading>,
    /// The last agreed reading before a step, and the time until which the step may prove wrong.
    probation: Option<(ClockReading, u64)>,
}

impl MajorityClock {
    pub(crate) fn new(max_drift_ms: u64) -> MajorityClock {
        MajorityClock {
            max_drift_ms,
            peers: BTreeMap::new(),
            was_alone: false,
            agreed: None,
            probation: None,
        }
    }

    /// Returns whether a majority has ever agreed with the local clock.
    pub(crate) fn was_confirmed(&self) -> bool {
        self.agreed.is_some()
    }

    /// Records the time in a message from `peer`.
    pub(crate) fn observe(&mut self, peer: &NodeName, now_ms: u64, unix_ms: u64) {
        let reading = ClockReading {
            at_ms: now_ms,
            unix_ms,
            source: ClockSource::Unconfirmed,
        };
        match self.peers.get_mut(peer) {
            Some(previous) => *previous = reading,
            None => drop(self.peers.insert(peer.clone(), reading)),
        }
    }

    /// Compares the local wall clock with those of the live members. A majority has at least two
    /// nodes unless the cluster has only one.
    pub(crate) fn read(&self, now_ms: u64, wall_ms: u64, view: &View) -> ClockReading {
        let (mut times, mut live, mut min_majority) = (vec![wall_ms], 1, 1);
        for node in view.ring().electorate().filter(|it| *it != view.me()) {
            let reading = self.peers.get(node);
            let reading = reading.filter(|it| now_ms <= it.at_ms + MAX_READING_AGE_MS);
            times.extend(reading.map(|it| it.unix_ms_at(now_ms)));
            live += usize::from(reading.is_some() || !view.is_down(node));
            min_majority = 2;
        }
        let majority = (live / 2 + 1).max(min_majority);
        // Peers send hybrid time, which a fast clock pulls ahead by up to the maximum drift.
        let agreeing = wall_ms.saturating_sub(self.max_drift_ms)..=wall_ms + 2 * self.max_drift_ms;
        let is_agreed = times.iter().filter(|it| agreeing.contains(it)).count() >= majority;
        times.sort_unstable_by(|a, b| b.cmp(a));
        let (unix_ms, source) = match times.get(majority - 1) {
            _ if is_agreed => (wall_ms, ClockSource::Agreed),
            Some(reached_ms) => (*reached_ms, ClockSource::LowerBound),
            None => (wall_ms, ClockSource::Unconfirmed),
        };
        ClockReading {
            at_ms: now_ms,
            unix_ms,
            source,
        }
    }

    /// Advances to `now_ms`. Returns whether values may be purged by the local wall clock: a
    /// majority has confirmed it since its last step, and no forward step is on probation.
    pub(crate) fn tick(&mut self, now_ms: u64, wall_ms: u64, view: &View) -> bool {
        (self.peers).retain(|_, it| now_ms <= it.at_ms + MAX_READING_AGE_MS);
        let is_alone = view.ring().electorate().all(|it| it == view.me());
        if std::mem::replace(&mut self.was_alone, is_alone) && !is_alone {
            // Until now no other clock has been compared with this one.
            (self.agreed, self.probation) = (None, None);
        }
        let tolerance_ms = 2 * self.max_drift_ms;
        let step_ms = |since: &ClockReading| wall_ms.saturating_sub(since.unix_ms_at(now_ms));
        let has_stepped =
            |since: &ClockReading| wall_ms.abs_diff(since.unix_ms_at(now_ms)) > tolerance_ms;
        let reading = self.read(now_ms, wall_ms, view);
        if reading.source == ClockSource::Agreed {
            if let Some(before) = self.agreed.replace(reading).filter(has_stepped) {
                let before = self.probation.map_or(before, |(first, _)| first);
                // A step back is remembered too, so that its correction is no step forward.
                let for_ms = match step_ms(&before) {
                    0 => MAX_PROBATION_MS,
                    ms => ms.min(MAX_PROBATION_MS),
                };
                self.probation = Some((before, now_ms + for_ms));
            }
            (self.probation)
                .take_if(|(before, until_ms)| now_ms >= *until_ms || !has_stepped(before));
        }
        let is_not_ahead = |since: ClockReading| step_ms(&since) <= tolerance_ms;
        // A step back needs confirmation too, because it reopens the values that were purged.
        self.agreed.is_some_and(|since| !has_stepped(&since))
            && self
                .probation
                .is_none_or(|(before, _)| is_not_ahead(before))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ClockSource::{Agreed, LowerBound, Unconfirmed};

    use super::*;
    use crate::test_node::ring_of_three;

    const TRUE_MS: u64 = 1_700_000_000_000;
    const DAY_MS: u64 = 86_400_000;

    fn view() -> View {
        View::new("a".into(), Arc::new(ring_of_three()))
    }

    fn read(wall_ms: u64, peers: &[u64], view: &View) -> (u64, ClockSource) {
        let mut clock = MajorityClock::new(500);
        for (peer, unix_ms) in ["b", "c"].into_iter().zip(peers) {
            clock.observe(&peer.into(), 0, *unix_ms);
        }
        let reading = clock.read(0, wall_ms, view);
        (reading.unix_ms, reading.source)
    }

    #[test]
    fn clock_is_unconfirmed_until_a_majority_agrees() {
        let (ahead, behind) = (TRUE_MS + DAY_MS, TRUE_MS - DAY_MS);
        assert_eq!(read(ahead, &[], &view()), (ahead, Unconfirmed));
        let alone = (view().with_node(&"b".into(), false)).with_node(&"c".into(), false);
        assert_eq!(read(ahead, &[], &alone), (ahead, Unconfirmed));
        assert_eq!(read(TRUE_MS, &[ahead, TRUE_MS], &view()), (TRUE_MS, Agreed));
        assert_eq!(read(ahead, &[TRUE_MS], &view()), (TRUE_MS, LowerBound));
        assert_eq!(read(TRUE_MS, &[ahead], &view()), (TRUE_MS, LowerBound));
        assert_eq!(read(behind, &[TRUE_MS; 2], &view()), (TRUE_MS, LowerBound));
    }

    /// Ticks at `now_ms` with all clocks `ahead_ms` ahead.
    fn may_purge(clock: &mut MajorityClock, now_ms: u64, ahead_ms: u64) -> bool {
        let wall_ms = TRUE_MS + now_ms + ahead_ms;
        clock.observe(&"b".into(), now_ms, wall_ms);
        clock.tick(now_ms, wall_ms, &view())
    }

    #[test]
    fn isolated_node_purges_only_by_a_clock_that_was_confirmed() {
        let mut clock = MajorityClock::new(500);
        assert!(!clock.tick(0, TRUE_MS + DAY_MS, &view()));
        assert!(may_purge(&mut clock, 1_000, 0));
        assert!(clock.tick(60_000, TRUE_MS + 60_000, &view()));
        assert!(!clock.tick(61_000, TRUE_MS + DAY_MS, &view()));
    }

    /// A clock that is behind would take correct purges for early ones, and request a base.
    #[test]
    fn step_back_of_an_isolated_node_suspends_purging_until_it_is_confirmed() {
        let mut clock = MajorityClock::new(500);
        assert!(may_purge(&mut clock, 0, DAY_MS));
        assert!(!clock.tick(60_000, TRUE_MS + 60_000, &view()));
        assert!(may_purge(&mut clock, 61_000, 0));
    }

    #[test]
    fn forward_step_of_all_clocks_suspends_purging_until_it_is_undone_or_has_lasted() {
        let mut clock = MajorityClock::new(500);
        assert!(may_purge(&mut clock, 0, 0));
        assert!(!may_purge(&mut clock, 1_000, DAY_MS));
        assert!(!may_purge(&mut clock, 60_000, DAY_MS));
        assert!(may_purge(&mut clock, 61_000, 0));
        assert!(!may_purge(&mut clock, 62_000, DAY_MS));
        assert!(may_purge(&mut clock, 62_000 + MAX_PROBATION_MS, DAY_MS));
    }

    #[test]
    fn agreement_of_a_sole_member_is_forgotten_once_it_has_peers() {
        let mut alone = ring_of_three();
        alone.members.retain(|name, _| *name == "a".into());
        let alone = View::new("a".into(), Arc::new(alone));

        let mut clock = MajorityClock::new(500);
        assert!(clock.tick(0, TRUE_MS - DAY_MS, &alone));
        assert!(may_purge(&mut clock, 1_000, 0), "after its correction");

        let mut clock = MajorityClock::new(500);
        assert!(clock.tick(0, TRUE_MS + DAY_MS, &alone));
        assert!(!clock.tick(1_000, TRUE_MS + DAY_MS + 1_000, &view()));
    }

    #[test]
    fn correction_of_a_step_back_does_not_suspend_purging() {
        let mut clock = MajorityClock::new(500);
        for (now_ms, ahead_ms) in [(0, DAY_MS), (1_000, 0), (2_000, DAY_MS)] {
            assert!(may_purge(&mut clock, now_ms, ahead_ms));
        }
    }
}
