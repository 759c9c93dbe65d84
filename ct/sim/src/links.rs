//! The directed links between simulated nodes: their cuts, bandwidth and delay.

use std::collections::{BTreeMap, BTreeSet};

/// The bandwidth of a healthy link: 100 Mbit/s.
const BYTES_PER_S: u64 = 12_500_000;
/// A message that would wait longer than this overflows the send queue and is dropped.
const MAX_QUEUED_US: u64 = 1_000_000;

/// The indexes of the sending and the receiving node.
pub type Link = (usize, usize);

/// A kind of traffic that can be cut separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    /// Requests, replication and ring changes. Nothing notifies the nodes if only this port is cut.
    Peer,
    /// Gossip, which drives the failure detector.
    Gossip,
}

impl Port {
    /// Both ports.
    pub const ALL: &[Port] = &[Port::Peer, Port::Gossip];
}

/// The state of all links.
#[derive(Debug, Default)]
pub struct Links {
    cuts: BTreeSet<(Link, Port)>,
    /// The bandwidth of the throttled links.
    bytes_per_s: BTreeMap<Link, u64>,
    /// The additional delay of the messages from and to each slow node.
    delays_ms: BTreeMap<usize, u64>,
    /// The time at which each link will have transmitted its queue.
    busy_until_us: BTreeMap<Link, u64>,
}

impl Links {
    /// Drops all traffic of one port on a link until [`Links::restore`].
    pub fn cut(&mut self, link: Link, port: Port) {
        self.cuts.insert((link, port));
    }

    /// Returns whether a port of a link is cut.
    pub fn is_cut(&self, link: Link, port: Port) -> bool {
        self.cuts.contains(&(link, port))
    }

    /// Returns whether peer traffic flows in both directions between two nodes.
    pub fn connect(&self, one: usize, other: usize) -> bool {
        !self.is_cut((one, other), Port::Peer) && !self.is_cut((other, one), Port::Peer)
    }

    /// Returns the links with a cut, once for each port.
    pub fn cuts(&self) -> impl Iterator<Item = &Link> {
        self.cuts.iter().map(|(link, _)| link)
    }

    /// Limits the bandwidth of a link until [`Links::restore`].
    pub fn throttle(&mut self, link: Link, bytes_per_s: u64) {
        self.bytes_per_s.insert(link, bytes_per_s);
    }

    /// Delays the peer traffic of a node in both directions until [`Links::restore`].
    pub fn slow_down(&mut self, node: usize, delay_ms: u64) {
        self.delays_ms.insert(node, delay_ms);
    }

    /// Returns the additional delay of a link.
    pub fn delay_ms(&self, (from, to): Link) -> u64 {
        let delay_ms = self.delays_ms.get(&from).max(self.delays_ms.get(&to));
        delay_ms.copied().unwrap_or(0)
    }

    /// Removes all cuts, throttles and delays. Returns the links that had a cut.
    pub fn restore(&mut self) -> BTreeSet<Link> {
        self.bytes_per_s.clear();
        self.delays_ms.clear();
        let cuts = std::mem::take(&mut self.cuts);
        cuts.into_iter().map(|(link, _)| link).collect()
    }

    /// Queues a message. Returns the milliseconds until it has been transmitted, or `None` if the
    /// queue is full.
    pub fn transmit(&mut self, link: Link, bytes: usize, now_ms: u64) -> Option<u64> {
        let bytes_per_s = self.bytes_per_s.get(&link).unwrap_or(&BYTES_PER_S);
        let now_us = now_ms * 1_000;
        let busy_until_us = self.busy_until_us.entry(link).or_default();
        let queued_us = busy_until_us.saturating_sub(now_us);
        if queued_us > MAX_QUEUED_US {
            return None;
        }
        let takes_us = queued_us + bytes as u64 * 1_000_000 / bytes_per_s;
        *busy_until_us = now_us + takes_us;
        Some(takes_us / 1_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_affects_one_port_in_one_direction() {
        let mut links = Links::default();
        links.cut((0, 1), Port::Gossip);
        assert!(links.is_cut((0, 1), Port::Gossip) && !links.is_cut((1, 0), Port::Gossip));
        assert!(links.connect(0, 1));
        links.cut((1, 0), Port::Peer);
        assert!(!links.connect(0, 1) && links.connect(0, 2));
        assert_eq!(links.restore(), BTreeSet::from([(0, 1), (1, 0)]));
        assert!(links.connect(0, 1));
    }

    #[test]
    fn throttled_link_queues_messages_and_then_drops_them() {
        let mut links = Links::default();
        links.throttle((0, 1), 1_000);
        let delays = [0; 3].map(|now_ms| links.transmit((0, 1), 600, now_ms));
        assert_eq!(delays, [Some(600), Some(1_200), None]);
        assert_eq!(links.transmit((1, 0), 600, 0), Some(0));
        assert_eq!(links.transmit((0, 1), 600, 1_000), Some(800));
    }
}
