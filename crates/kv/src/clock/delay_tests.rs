//! Tests that a node tells delayed messages from an offset of its clock.

use rkv_messages::message::{Envelope, Message, RequestId};

use super::*;
use crate::test_node::{TestNetwork, memory_store, ring_of_three, start};
use crate::{NodeCore, NodeLimits};

const PEERS: [&str; 2] = ["b", "c"];

/// The node `a`, whose peers the test plays.
struct Subject {
    network: Arc<TestNetwork>,
    node_core: Arc<NodeCore>,
}

impl Subject {
    fn new() -> Subject {
        let network = TestNetwork::with_virtual_time();
        for peer in PEERS {
            network.attach(peer.into());
        }
        let node_core = start(
            ("a".into(), 1),
            Arc::new(ring_of_three()),
            memory_store(),
            Arc::new(network.attach("a".into())),
            Arc::new(Clock::new(1, 500)),
            NodeLimits::default(),
        );
        let subject = Subject { network, node_core };
        subject.set_peers_up(true);
        subject
    }

    fn set_peers_up(&self, is_up: bool) {
        for peer in PEERS {
            self.node_core.suspect(&peer.into(), is_up);
        }
    }

    fn deliver(&self, from: &NodeName, message: Message, lag_ms: u64) {
        let clock = self.node_core.clock().reading() - (lag_ms << 16);
        self.node_core.message(from, Envelope { clock, message });
    }

    /// Delivers a message from each peer whose reading is `lag_ms` old.
    fn receive(&self, lag_ms: u64) {
        for peer in PEERS {
            let id = RequestId(u64::MAX);
            self.deliver(&peer.into(), Message::AskHints { id }, lag_ms);
        }
    }

    /// Probes the peers. Their replies arrive after `round_trip_ms` with readings `lag_ms` old.
    fn probe(&self, round_trip_ms: u64, lag_ms: u64) {
        while self.network.take(|_| true).is_some() {}
        self.node_core.peers().probe_all();
        self.network.advance(round_trip_ms);
        while let Some((_, peer, message)) = self.network.take(|_| true) {
            if let Message::AskHints { id } = message {
                let reply = Message::HintsAre {
                    id,
                    numbered: 0,
                    counted: Vec::new(),
                    history: None,
                };
                self.deliver(&peer, reply, lag_ms);
            }
        }
    }

    /// Returns whether the clock counts as correct, for health and for writes alike.
    fn has_correct_clock(&self) -> bool {
        let clock = self.node_core.clock();
        let (_, agrees) = clock.drift();
        assert_eq!(agrees, clock.check_drift().is_ok());
        agrees
    }
}

#[test]
fn delayed_messages_and_probes_are_not_a_clock_offset() {
    for delay_ms in [600, 3_000, 15_000, 100_000] {
        let subject = Subject::new();
        subject.receive(0);
        for _ in 0..3 {
            subject.probe(delay_ms, delay_ms);
            subject.receive(delay_ms);
            assert!(subject.has_correct_clock(), "after {delay_ms} ms");
            assert_eq!(subject.node_core.clock().ahead_ms(), 0);
            // The failure detector also reacts to a stall.
            subject.set_peers_up(false);
            subject.set_peers_up(true);
        }
    }
}

#[test]
fn lag_beyond_the_round_trip_of_a_probe_is_an_offset() {
    let subject = Subject::new();
    subject.receive(0);
    subject.probe(100, 700);
    assert!(!subject.has_correct_clock());
    subject.receive(0);
    assert!(subject.has_correct_clock());
}

#[test]
fn first_readings_are_an_offset_only_if_they_lag_far() {
    let subject = Subject::new();
    subject.receive(2_000);
    assert!(subject.has_correct_clock());
    subject.receive(60_000);
    assert!(!subject.has_correct_clock());
}

#[test]
fn late_reading_of_a_corrected_peer_does_not_hide_a_step_of_the_own_clock() {
    const HOUR_MS: u64 = 3_600_000;
    let subject = Subject::new();
    subject.receive(0);
    let true_ms = subject.node_core.wall_ms();
    subject.network.step_wall_clock(HOUR_MS as i64);
    subject.receive(HOUR_MS);
    // The peer sent this message before its clock was corrected.
    let message = Message::AskHints { id: RequestId(0) };
    let clock = (true_ms + 2 * HOUR_MS) << 16;
    subject
        .node_core
        .message(&"b".into(), Envelope { clock, message });
    subject.receive(HOUR_MS);
    assert!(!subject.has_correct_clock());
    assert!(subject.node_core.wall_ms() < true_ms + 1_000);
}
