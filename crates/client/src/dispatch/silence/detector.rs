//! Decides when a node is probed, and whether it is silent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rkv_ring::NodeName;
use rkv_wire::transport::Peer;
use tokio::time::Instant;

/// A node may be quiet for this many round trips before it is probed, and as long again after that.
const TIMEOUT_ROUND_TRIPS: u32 = 4;
/// The bounds of that time.
const MIN_TIMEOUT: Duration = Duration::from_millis(20);
const MAX_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of checks of one node per [`CHECK_WINDOW`], so that probes do not add to an
/// overload.
const MAX_CHECKS: u32 = 4;
const CHECK_WINDOW: Duration = Duration::from_secs(1);

/// The responsiveness of each node that the client is connected to or dialling.
#[derive(Debug, Default)]
pub(super) struct SilenceDetector {
    nodes: BTreeMap<NodeName, NodeActivity>,
}

#[derive(Debug, Default)]
struct NodeActivity {
    status: Status,
    last_data: Option<Instant>,
    /// The shortest duration of a request on this connection.
    round_trip: Option<Duration>,
    window_end: Option<Instant>,
    checks_in_window: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Status {
    #[default]
    Responsive,
    Suspected,
    Silent,
}

impl SilenceDetector {
    /// Records that data has arrived from `node`. Returns whether it was silent.
    pub(super) fn record_data(&mut self, node: &NodeName, now: Instant) -> bool {
        let activity = match self.nodes.get_mut(node) {
            Some(activity) => activity,
            None => self.nodes.entry(node.clone()).or_default(),
        };
        activity.last_data = Some(now);
        std::mem::take(&mut activity.status) == Status::Silent
    }

    /// Records the duration of a request to `node`.
    pub(super) fn record_round_trip(&mut self, node: &NodeName, duration: Duration) {
        if let Some(activity) = self.nodes.get_mut(node) {
            activity.round_trip = Some(duration.min(activity.round_trip.unwrap_or(duration)));
        }
    }

    /// Removes `node`. Returns whether it was silent.
    pub(super) fn forget(&mut self, node: &NodeName) -> bool {
        let activity = self.nodes.remove(node);
        activity.is_some_and(|activity| activity.status == Status::Silent)
    }

    /// Handles a request to `node` that has been pending since `sent`. If that makes the node a
    /// suspect, returns the time in which it must answer a probe. The caller must then
    /// [conclude](Self::conclude) the check.
    pub(super) fn suspect(
        &mut self,
        node: &NodeName,
        sent: Instant,
        now: Instant,
    ) -> Option<Duration> {
        let activity = self.nodes.entry(node.clone()).or_default();
        let timeout = activity.round_trip.unwrap_or_default() * TIMEOUT_ROUND_TRIPS;
        let timeout = timeout.clamp(MIN_TIMEOUT, MAX_TIMEOUT);
        let quiet_since = sent.max(activity.last_data.unwrap_or(sent));
        if activity.status != Status::Responsive || now < quiet_since + timeout {
            return None;
        }
        if activity.window_end.is_none_or(|end| now >= end) {
            activity.window_end = Some(now + CHECK_WINDOW);
            activity.checks_in_window = 0;
        }
        if activity.checks_in_window == MAX_CHECKS {
            return None;
        }
        activity.checks_in_window += 1;
        activity.status = Status::Suspected;
        Some(timeout)
    }

    /// Returns the responsive candidate that has sent data last. `None` if there is none, or if
    /// `suspect` is no longer suspected.
    pub(super) fn choose_witness<'a>(
        &self,
        suspect: &NodeName,
        candidates: impl Iterator<Item = &'a Peer>,
    ) -> Option<&'a Peer> {
        if self.status(suspect) != Status::Suspected {
            return None;
        }
        candidates
            .filter(|peer| self.status(&peer.name) == Status::Responsive)
            .max_by_key(|peer| self.nodes.get(&peer.name)?.last_data)
    }

    /// Ends the check of `node`, unless data has ended it already. Returns whether the node has
    /// become silent.
    pub(super) fn conclude(&mut self, node: &NodeName, is_silent: bool) -> bool {
        let activity = self.nodes.get_mut(node);
        let Some(activity) = activity.filter(|activity| activity.status == Status::Suspected)
        else {
            return false;
        };
        activity.status = match is_silent {
            true => Status::Silent,
            false => Status::Responsive,
        };
        is_silent
    }

    pub(super) fn silent_nodes(&self) -> BTreeSet<NodeName> {
        let nodes = self.nodes.iter();
        let silent = nodes.filter(|(_, activity)| activity.status == Status::Silent);
        silent.map(|(node, _)| node.clone()).collect()
    }

    fn status(&self, node: &NodeName) -> Status {
        let activity = self.nodes.get(node);
        activity.map_or(Status::Responsive, |activity| activity.status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn setup() -> (SilenceDetector, NodeName, Instant) {
        (SilenceDetector::default(), "a".into(), Instant::now())
    }

    #[test]
    fn node_is_silent_from_the_verdict_until_data_arrives() {
        let (mut detector, node, start) = setup();
        assert_eq!(detector.suspect(&node, start, start + ms(19)), None);
        assert_eq!(detector.suspect(&node, start, start + ms(25)), Some(ms(20)));
        assert_eq!(detector.suspect(&node, start, start + ms(26)), None);
        assert!(detector.conclude(&node, true));
        assert_eq!(detector.silent_nodes(), [node.clone()].into());
        assert!(detector.record_data(&node, start + ms(900)));
        assert!(detector.silent_nodes().is_empty());
    }

    #[test]
    fn slow_node_that_keeps_sending_is_not_probed() {
        let (mut detector, node, start) = setup();
        for at_ms in (0..500).step_by(10) {
            detector.record_data(&node, start + ms(at_ms));
            assert_eq!(detector.suspect(&node, start, start + ms(at_ms + 9)), None);
        }
    }

    #[test]
    fn data_or_a_lost_connection_overrules_a_later_verdict() {
        let (mut detector, node, start) = setup();
        detector.suspect(&node, start, start + ms(25)).unwrap();
        detector.record_data(&node, start + ms(30));
        assert!(!detector.conclude(&node, true));
        detector.suspect(&node, start, start + ms(50)).unwrap();
        detector.forget(&node);
        assert!(!detector.conclude(&node, true));
    }

    #[test]
    fn timeout_follows_the_shortest_round_trip() {
        let (mut detector, node, start) = setup();
        detector.record_data(&node, start);
        for (round_trip_ms, timeout_ms) in [(5_000, 200), (30, 120), (900, 120), (1, 20)] {
            detector.record_round_trip(&node, ms(round_trip_ms));
            let timeout = detector.suspect(&node, start, start + ms(200));
            assert_eq!(timeout, Some(ms(timeout_ms)));
            detector.conclude(&node, false);
        }
    }

    #[test]
    fn rate_of_checks_is_bounded() {
        let (mut detector, node, start) = setup();
        let checks = (25..3_025).filter(|at_ms| {
            detector.conclude(&node, false);
            detector.suspect(&node, start, start + ms(*at_ms)).is_some()
        });
        assert_eq!(checks.count(), 12);
    }

    #[test]
    fn witness_is_the_responsive_node_that_sent_data_last() {
        let (mut detector, node, start) = setup();
        let peers = ["a", "b", "c", "d"].map(|name| Peer {
            name: name.into(),
            address: String::new(),
        });
        assert_eq!(detector.choose_witness(&node, peers.iter()), None);
        detector.record_data(&peers[1].name, start);
        detector.record_data(&peers[2].name, start + ms(1));
        for suspect in [&node, &peers[2].name] {
            detector.suspect(suspect, start, start + ms(25)).unwrap();
        }
        let witness = detector.choose_witness(&node, peers.iter());
        assert_eq!(witness, Some(&peers[1]));
    }
}
