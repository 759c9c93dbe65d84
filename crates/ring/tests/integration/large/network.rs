//! A network model in which each node sends and receives messages sequentially at a limited rate.

use rkv_ring::cluster::{Body, ClusterMessage};

/// Assumed size of a message, excluding any ring.
const HEAD_BYTES: u64 = 200;
/// Minimum and maximum latency. It is constant for each pair of nodes, since a connection preserves
/// order.
const LATENCY_US: (u64, u64) = (200, 2_000);

/// All links.
pub(crate) struct Network {
    bytes_per_s: u64,
    /// The time at which each node's send queue is empty, in microseconds.
    sends_until: Vec<u64>,
    receives_until: Vec<u64>,
    sent: Vec<u64>,
    received: Vec<u64>,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Network {
    pub(crate) fn new(nodes: usize, bytes_per_s: u64) -> Network {
        Network {
            bytes_per_s,
            sends_until: vec![0; nodes],
            receives_until: vec![0; nodes],
            sent: vec![0; nodes],
            received: vec![0; nodes],
            messages: 0,
            bytes: 0,
        }
    }

    /// Transmits a message at `at_us` and returns its arrival time.
    pub(crate) fn carry(
        &mut self,
        at_us: u64,
        (from, to): (usize, usize),
        message: &ClusterMessage,
    ) -> u64 {
        let bytes = HEAD_BYTES + ring_bytes(&message.body);
        let takes_us = bytes * 1_000_000 / self.bytes_per_s;
        let sent_us = at_us.max(self.sends_until[from]) + takes_us;
        self.sends_until[from] = sent_us;
        let spread = LATENCY_US.1 - LATENCY_US.0;
        let latency_us = LATENCY_US.0 + (from * 31 + to * 17) as u64 * 7_919 % spread;
        let arrives_us = (sent_us + latency_us).max(self.receives_until[to] + takes_us);
        self.receives_until[to] = arrives_us;
        self.sent[from] += bytes;
        self.received[to] += bytes;
        self.messages += 1;
        self.bytes += bytes;
        arrives_us
    }

    pub(crate) fn most_sent(&self) -> u64 {
        self.sent.iter().copied().max().unwrap_or(0)
    }

    pub(crate) fn most_received(&self) -> u64 {
        self.received.iter().copied().max().unwrap_or(0)
    }
}

/// Returns the size of the ring in a message.
fn ring_bytes(body: &Body) -> u64 {
    let ring = match body {
        Body::RingIs(ring) | Body::JoinerStore(ring) | Body::Accept { ring, .. } => Some(ring),
        Body::Promise { accepted, .. } => accepted.as_ref().map(|(_, ring)| ring),
        _ => None,
    };
    ring.map_or(0, |ring| ring.len() as u64)
}
