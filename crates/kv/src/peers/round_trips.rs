//! Probes each live peer, to measure its round-trip time or find that it does not reply.
//!
//! Neither gossip nor an open connection proves that a request gets its reply. Gossip uses UDP and
//! is relayed, and each direction of a link has its own TCP connection, so a node whose peer port
//! is blocked still sends without errors. Probes and their replies also carry the nodes' clocks.

use std::collections::{BTreeMap, VecDeque};

use rkv_messages::message::history::HistoryReport;
use rkv_messages::message::{Message, RequestId};
use rkv_ring::NodeName;
use rkv_storage::stall_factor;
use rkv_vnode::View;

/// Interval between the probes of one peer.
const PROBE_INTERVAL_MS: u64 = 1_000;
/// A peer counts as silent after this long without a reply.
const SILENT_AFTER_MS: u64 = 3_000;
/// Maximum time that one tick accounts for. A paused process could not have received a reply.
const MAX_TICK_MS: u64 = 250;

/// A peer's round-trip time is the lowest of this many samples, which filters out queueing.
const SAMPLES: usize = 3;
/// A longer sample must be from a probe of an earlier boot.
const MAX_SAMPLE_US: u64 = 60_000_000;

/// The bits of an ID that distinguish a probe from a query for hints. The others are the time at
/// which it was sent, in microseconds. Older versions set all bits.
const PROBE_BITS: u64 = u64::MAX << 32;

/// Returns whether `id` is that of a probe or its reply.
pub(crate) fn is_probe(id: RequestId) -> bool {
    id.0 >= PROBE_BITS
}

/// Returns a probe. It is a query that every version answers with the same ID.
pub(super) fn probe(now_us: u64) -> Message {
    let id = RequestId(PROBE_BITS | now_us);
    Message::AskHints { id }
}

/// Returns the time since the probe `id` was sent.
pub(super) fn age_us(id: RequestId, now_us: u64) -> Option<u64> {
    Some(now_us.wrapping_sub(id.0) & !PROBE_BITS).filter(|us| *us <= MAX_SAMPLE_US)
}

/// Returns the reply to a probe. It lists no hints.
pub(crate) fn probe_reply(id: RequestId, history: HistoryReport) -> Message {
    Message::HintsAre {
        id,
        numbered: 0,
        counted: Vec::new(),
        history: Some(history),
    }
}

/// The probes of all peers.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    peers: BTreeMap<NodeName, Peer>,
    ticked_at: Option<u64>,
    has_new_samples: bool,
}

#[derive(Debug, Default)]
struct Peer {
    /// The time for which this node has run since the last reply.
    unreached_ms: u64,
    /// The part of that time for which the peer has been probed.
    unanswered_ms: u64,
    next_probe_at: u64,
    /// The latest round-trip times, newest first.
    samples_us: VecDeque<u64>,
}

impl Peer {
    fn is_silent(&self) -> bool {
        self.unanswered_ms >= stall_factor::scale_ms(SILENT_AFTER_MS)
    }
}

impl RoundTrips {
    /// Advances to `now_ms`, and returns the peers to probe.
    pub(super) fn tick(&mut self, now_ms: u64, view: &View) -> Vec<NodeName> {
        let before = self.ticked_at.replace(now_ms).unwrap_or(now_ms);
        let elapsed_ms = now_ms.saturating_sub(before).min(MAX_TICK_MS);
        self.peers
            .retain(|node, _| view.ring().members.contains_key(node));
        let mut due = Vec::new();
        for node in view.peers() {
            let peer = self.peers.entry(node.clone()).or_default();
            peer.unreached_ms += elapsed_ms;
            if !view.is_up(node) {
                // Only a reply ends a silence, even if gossip reports the peer down and up again.
                if !peer.is_silent() {
                    (peer.unanswered_ms, peer.next_probe_at) = (0, 0);
                }
                continue;
            }
            peer.unanswered_ms += elapsed_ms;
            if now_ms >= peer.next_probe_at {
                peer.next_probe_at = now_ms + PROBE_INTERVAL_MS;
                due.push(node.clone());
            }
        }
        due
    }

    /// Records the reply to a probe.
    pub(super) fn replied(&mut self, node: &NodeName) {
        if let Some(peer) = self.peers.get_mut(node) {
            (peer.unreached_ms, peer.unanswered_ms) = (0, 0);
        }
    }

    /// Returns the peers without a recent round trip, whatever gossip has reported meanwhile, each
    /// with the milliseconds since the last.
    pub(super) fn unreached(&self) -> impl Iterator<Item = (&NodeName, u64)> {
        let peers = self.peers.iter().map(|(node, it)| (node, it.unreached_ms));
        peers.filter(|(_, ms)| *ms >= stall_factor::scale_ms(SILENT_AFTER_MS))
    }

    /// Records the duration of a round trip.
    pub(super) fn measured(&mut self, node: &NodeName, us: u64) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.samples_us.push_front(us);
            peer.samples_us.truncate(SAMPLES);
            self.has_new_samples = true;
        }
    }

    /// Returns all round-trip times, or `None` if nothing was measured since the last call.
    pub(super) fn take_times_us(&mut self) -> Option<Vec<(NodeName, u64)>> {
        let peers = self.peers.iter();
        let times =
            peers.filter_map(|(node, it)| Some((node.clone(), *it.samples_us.iter().min()?)));
        std::mem::take(&mut self.has_new_samples).then(|| times.collect())
    }

    /// Returns whether `node` has left a probe unanswered for half an interval or more.
    pub(super) fn is_overdue(&self, node: &NodeName) -> bool {
        let peer = self.peers.get(node);
        peer.is_some_and(|peer| peer.unanswered_ms >= PROBE_INTERVAL_MS * 3 / 2)
    }

    /// Returns the peers that gossip reports up but that do not reply, each with the duration of
    /// its silence in milliseconds.
    pub(super) fn silent<'a>(
        &'a self,
        view: &'a View,
    ) -> impl Iterator<Item = (&'a NodeName, u64)> {
        let peers = self.peers.iter();
        let silent = peers.filter(|(node, peer)| peer.is_silent() && view.is_up(node));
        silent.map(|(node, peer)| (node, peer.unanswered_ms))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;
    use std::sync::Arc;

    use super::*;
    use crate::test_node::ring_of_three;

    fn view(is_c_up: bool) -> View {
        let view = View::new("a".into(), Arc::new(ring_of_three()));
        (view.with_node(&"b".into(), true)).with_node(&"c".into(), is_c_up)
    }

    /// Ticks through `times` while only `b` replies, and returns the silent peers.
    fn run(round_trips: &mut RoundTrips, times: RangeInclusive<u64>, view: &View) -> Vec<String> {
        for now_ms in times.step_by(50) {
            if round_trips.tick(now_ms, view).contains(&"b".into()) {
                round_trips.replied(&"b".into());
            }
        }
        let silent = round_trips.silent(view);
        silent.map(|(node, _)| node.to_string()).collect()
    }

    #[test]
    fn peer_is_silent_until_it_replies_whatever_gossip_reports() {
        let mut round_trips = RoundTrips::default();
        assert!(run(&mut round_trips, 0..=2_950, &view(true)).is_empty());
        assert_eq!(run(&mut round_trips, 3_000..=3_000, &view(true)), ["c"]);
        assert!(run(&mut round_trips, 3_050..=4_000, &view(false)).is_empty());
        assert_eq!(run(&mut round_trips, 4_050..=4_050, &view(true)), ["c"]);
        round_trips.replied(&"c".into());
        assert!(run(&mut round_trips, 4_100..=5_000, &view(true)).is_empty());
    }

    #[test]
    fn probe_id_carries_its_time_across_a_wraparound() {
        for sent_us in [0, u64::from(u32::MAX), 7 << 40] {
            let Message::AskHints { id } = probe(sent_us) else {
                unreachable!();
            };
            assert!(is_probe(id));
            assert_eq!(age_us(id, sent_us + 1_000_200), Some(1_000_200));
            assert_eq!(age_us(id, sent_us.wrapping_sub(1)), None);
        }
    }

    #[test]
    fn round_trip_time_rises_after_three_samples_and_falls_after_one() {
        let mut round_trips = RoundTrips::default();
        round_trips.tick(0, &view(true));
        let times = [1, 9, 9, 9, 2].map(|us| {
            round_trips.measured(&"b".into(), us);
            round_trips.take_times_us().unwrap()[0].1
        });
        assert_eq!(times, [1, 1, 1, 9, 2]);
    }

    #[test]
    fn neither_a_local_pause_nor_a_restart_of_the_peer_is_silence() {
        let mut round_trips = RoundTrips::default();
        run(&mut round_trips, 0..=1_000, &view(true));
        assert!(run(&mut round_trips, 60_000..=61_000, &view(true)).is_empty());
        run(&mut round_trips, 61_050..=70_000, &view(false));
        assert_eq!(round_trips.tick(70_050, &view(true)), ["c".into()]);
        assert!(run(&mut round_trips, 70_100..=72_000, &view(true)).is_empty());
    }
}
