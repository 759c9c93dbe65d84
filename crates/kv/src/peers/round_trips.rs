//! Probes each live peer, to find those with which no round trip completes.
//!
//! Neither gossip nor an open connection proves that a request gets its reply. Gossip uses UDP and
//! is relayed, and each direction of a link has its own TCP connection, so a node whose peer port
//! is blocked still sends without errors. Probes and their replies also carry the nodes' clocks.

use std::collections::BTreeMap;

use rkv_messages::history::HistoryReport;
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

/// The ID that distinguishes a probe from a query for hints.
pub(crate) const PROBE_ID: RequestId = RequestId(u64::MAX);

/// Returns a probe. It is a query that every version answers.
pub(super) fn probe() -> Message {
    Message::AskHints { id: PROBE_ID }
}

/// Returns the reply to a probe. It lists no hints.
pub(crate) fn probe_reply(history: HistoryReport) -> Message {
    Message::HintsAre {
        id: PROBE_ID,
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
}

#[derive(Debug, Default)]
struct Peer {
    /// The time for which this node has run since the last reply.
    unreached_ms: u64,
    /// The part of that time for which the peer has been probed.
    unanswered_ms: u64,
    next_probe_at: u64,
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
    fn neither_a_local_pause_nor_a_restart_of_the_peer_is_silence() {
        let mut round_trips = RoundTrips::default();
        run(&mut round_trips, 0..=1_000, &view(true));
        assert!(run(&mut round_trips, 60_000..=61_000, &view(true)).is_empty());
        run(&mut round_trips, 61_050..=70_000, &view(false));
        assert_eq!(round_trips.tick(70_050, &view(true)), ["c".into()]);
        assert!(run(&mut round_trips, 70_100..=72_000, &view(true)).is_empty());
    }
}
