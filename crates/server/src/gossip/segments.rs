//! Splits a gossip message that exceeds one IP packet into segments, and reassembles it.
//!
//! Many networks drop IP fragments, and neither protocol bounds its messages by the MTU: chitchat
//! lists every node, and SWIM sends a node's state in one piece. Each segment is encrypted as a
//! datagram of its own. If one is lost, so is its message, which gossip tolerates.
//!
//! ```text
//! segment: message ID (4 bytes, little-endian) | index (1) | count (1) | part of the message
//! ```
//!
//! Older versions cannot read segments. A node therefore ends each message with [`MARKER`], which
//! they ignore, and sends segments only to the addresses from which it has received that.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Follows each message of a node that reassembles segments.
pub(super) const MARKER: u8 = 1;
const HEADER_BYTES: usize = 6;
/// How long the last datagram from an address describes the node there.
const PEER_RETENTION: Duration = Duration::from_secs(60);

/// Returns the segments of `message`, each of at most `max_bytes`. Returns none if that would take
/// more than 255.
pub(super) fn split(id: u32, message: &[u8], max_bytes: usize) -> Vec<Vec<u8>> {
    let parts = message.chunks(max_bytes - HEADER_BYTES);
    let Ok(count) = u8::try_from(parts.len()) else {
        return Vec::new();
    };
    let segment = |(index, part)| [&id.to_le_bytes()[..], &[index, count], part].concat();
    (0..count).zip(parts).map(segment).collect()
}

/// The addresses from which authenticated datagrams have arrived recently.
#[derive(Default)]
pub(super) struct Senders {
    by_address: BTreeMap<SocketAddr, Sender>,
}

struct Sender {
    heard_at: Instant,
    reassembles: bool,
    /// The ID of the message whose segments are arriving. They are sent back to back, so a segment
    /// of another message replaces it.
    message_id: u32,
    /// The parts of that message, by index.
    parts: Vec<Option<Vec<u8>>>,
}

impl Senders {
    /// Returns whether the node at `address` reassembles segments, or `None` if it has been silent.
    pub(super) fn reassembles(&self, now: Instant, address: SocketAddr) -> Option<bool> {
        let sender = self.by_address.get(&address)?;
        (now < sender.heard_at + PEER_RETENTION).then_some(sender.reassembles)
    }

    /// Records a message from `address`. `trailer` is what followed the encoded message.
    pub(super) fn record_message(&mut self, now: Instant, address: SocketAddr, trailer: &[u8]) {
        self.record(now, address, trailer.first() == Some(&MARKER));
    }

    /// Records a segment from `address`, and returns its message if that is now complete. Ignores
    /// a malformed segment.
    pub(super) fn reassemble(
        &mut self,
        now: Instant,
        address: SocketAddr,
        segment: &[u8],
    ) -> Option<Vec<u8>> {
        let (id, rest) = segment.split_first_chunk()?;
        let ([index, count], part) = rest.split_first_chunk()?;
        let (id, count) = (u32::from_le_bytes(*id), usize::from(*count));
        let sender = self.record(now, address, true);
        if (sender.message_id, sender.parts.len()) != (id, count) {
            sender.message_id = id;
            sender.parts = vec![None; count];
        }
        *sender.parts.get_mut(usize::from(*index))? = Some(part.to_vec());
        if sender.parts.contains(&None) {
            return None;
        }
        Some(sender.parts.drain(..).flatten().flatten().collect())
    }

    fn record(&mut self, now: Instant, address: SocketAddr, reassembles: bool) -> &mut Sender {
        if !self.by_address.contains_key(&address) {
            self.by_address
                .retain(|_, sender| now < sender.heard_at + PEER_RETENTION);
        }
        let sender = self.by_address.entry(address).or_insert(Sender {
            heard_at: now,
            reassembles,
            message_id: 0,
            parts: Vec::new(),
        });
        sender.heard_at = now;
        sender.reassembles = reassembles;
        sender
    }
}

#[cfg(test)]
mod tests {
    use rkv_testkit::Rng;

    use super::*;

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn segment_format_is_stable() {
        let expected: [&[u8]; 2] = [b"\x07\x01\0\0\0\x02hel", b"\x07\x01\0\0\x01\x02lo"];
        assert_eq!(split(0x107, b"hello", 9), expected);
    }

    #[test]
    fn message_arrives_intact_unless_a_segment_is_lost() {
        let (mut rng, now) = (Rng(1), Instant::now());
        let mut senders = Senders::default();
        for id in 0..500 {
            let message = Vec::from_iter((0..=rng.below(200)).map(|_| rng.below(256) as u8));
            let mut segments = split(id, &message, 50);
            assert!(segments.iter().all(|segment| segment.len() <= 50));
            let first = rng.below(segments.len() as u64);
            segments.rotate_left(first as usize);
            let is_lost = rng.below(3) == 0;
            if is_lost {
                segments.pop();
                segments.extend_from_within(..);
            }
            let reassemble = |segment: &Vec<u8>| senders.reassemble(now, address(1), segment);
            let arrived = Vec::from_iter(segments.iter().filter_map(reassemble));
            assert_eq!(arrived, Vec::from_iter((!is_lost).then_some(message)));
        }
    }

    #[test]
    fn malformed_segments_are_ignored() {
        let (mut senders, now) = (Senders::default(), Instant::now());
        for segment in [
            &b""[..],
            b"\0\0\0\0\0",
            b"\0\0\0\0\0\0x",
            b"\0\0\0\0\x01\x01x",
        ] {
            assert_eq!(senders.reassemble(now, address(1), segment), None);
        }
    }

    #[test]
    fn support_for_segments_follows_the_latest_message() {
        let (mut senders, now) = (Senders::default(), Instant::now());
        assert_eq!(senders.reassembles(now, address(1)), None);
        senders.record_message(now, address(1), &[MARKER]);
        assert_eq!(senders.reassembles(now, address(1)), Some(true));
        senders.record_message(now, address(1), &[]);
        assert_eq!(senders.reassembles(now, address(1)), Some(false));

        let later = now + PEER_RETENTION;
        assert_eq!(senders.reassembles(later, address(1)), None);
        senders.record_message(later, address(2), &[]);
        assert_eq!(senders.by_address.len(), 1);
    }
}
