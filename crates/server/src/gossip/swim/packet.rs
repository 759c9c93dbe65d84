//! The SWIM wire format. Fields may be added; older versions skip them.

use std::net::SocketAddr;

use bytes::Bytes;
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

/// The identity of one boot of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct NodeBoot {
    #[serde(rename = "n")]
    pub(crate) name: NodeName,
    /// Increases with every boot.
    #[serde(rename = "g")]
    pub(crate) generation: u64,
    /// The node's gossip address.
    #[serde(rename = "a")]
    pub(crate) address: SocketAddr,
}

/// A short ID for a [`NodeBoot`]: the first eight bytes of its hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Key(pub(crate) u64);

impl NodeBoot {
    pub(crate) fn key(&self) -> Key {
        let text = format!("{}\n{}\n{}", self.name, self.generation, self.address);
        let hash = blake3::hash(text.as_bytes());
        let first = hash.as_bytes().first_chunk().expect("a hash has 32 bytes");
        Key(u64::from_le_bytes(*first))
    }
}

/// The liveness of a node. For equal versions, the later variant takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum State {
    #[serde(rename = "a")]
    Alive,
    /// The node does not reply. It is declared dead unless it refutes in time.
    #[serde(rename = "s")]
    Suspect,
    #[serde(rename = "d")]
    Down,
}

/// An update about one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Update {
    /// The full entry: identity, version, state and published value.
    #[serde(rename = "w")]
    Full(NodeBoot, u64, State, Bytes),
    /// A state change, for peers that already have this version.
    #[serde(rename = "s")]
    State(Key, u64, State),
    /// A new version as a delta from the previous one: the lengths of the unchanged prefix and
    /// suffix of the value, and the bytes between them.
    #[serde(rename = "c")]
    Change(Key, u64, u16, u16, Bytes),
}

impl Update {
    /// Returns the key of the node that the update is about.
    pub(crate) fn key(&self) -> Key {
        match self {
            Update::Full(start, ..) => start.key(),
            Update::State(key, ..) | Update::Change(key, ..) => *key,
        }
    }

    /// Returns the approximate encoded size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Update::Full(start, .., value) => 50 + start.name.as_str().len() + value.len(),
            Update::State(..) => 28,
            Update::Change(.., middle) => 34 + middle.len(),
        }
    }
}

/// The range of keys with a common bit prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Range {
    /// The lowest key in the range.
    #[serde(rename = "l")]
    pub(crate) lowest: u64,
    /// The prefix length in bits.
    #[serde(rename = "b")]
    pub(crate) bits: u32,
}

/// Number of subranges into which a range is divided.
pub(crate) const PARTS: u64 = 16;

impl Range {
    pub(crate) const ALL: Range = Range { lowest: 0, bits: 0 };

    pub(crate) fn keys(self) -> std::ops::RangeInclusive<Key> {
        let others = u64::MAX.checked_shr(self.bits).unwrap_or(0);
        Key(self.lowest & !others)..=Key(self.lowest | others)
    }

    /// Returns the sixteen subranges, or none if the range cannot be divided.
    pub(crate) fn parts(self) -> impl Iterator<Item = Range> {
        let bits = self.bits.saturating_add(PARTS.ilog2());
        let parts = if bits <= u64::BITS { PARTS } else { 0 };
        (0..parts).map(move |part| Range {
            lowest: self.keys().start().0 | part << (u64::BITS - bits),
            bits,
        })
    }
}

/// The type and payload of a packet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Body {
    /// Requests an ack. The flag is set if the sender prefers SWIM itself, rather than running it
    /// only for its peers.
    #[serde(rename = "p")]
    Ping(bool),
    #[serde(rename = "a")]
    Ack,
    /// The checksums of a range's subranges.
    #[serde(rename = "s")]
    Sums(Range, Vec<u64>),
    /// The keys and versions of the sender's entries in a range, excluding dead nodes.
    #[serde(rename = "l")]
    List(Range, Vec<(Key, u64)>),
    /// Requests the latest entries for these keys.
    #[serde(rename = "w")]
    Want(Vec<Key>),
    /// Carries only updates.
    #[serde(rename = "n")]
    Update,
}

/// One datagram.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Packet {
    #[serde(rename = "f")]
    pub(crate) from: Key,
    /// The checksum of the sender's table.
    #[serde(rename = "s")]
    pub(crate) sum: u64,
    #[serde(rename = "b")]
    pub(crate) body: Body,
    #[serde(rename = "n", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) news: Vec<Update>,
}

impl Packet {
    /// Returns whether the sender wants its peers to run SWIM.
    pub(crate) fn is_invitation(&self) -> bool {
        self.body == Body::Ping(true)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("failed to encode a SWIM packet")
    }

    /// Decodes the packet at the start of `bytes`, and advances `bytes` past it.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Packet> {
        rkv_ring::msgpack::take(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subranges_partition_their_range() {
        let mut range = Range::ALL;
        for depth in 0..16 {
            let parts: Vec<Range> = range.parts().collect();
            assert_eq!(parts.len(), 16, "depth {depth}");
            assert_eq!(parts[0].keys().start(), range.keys().start());
            assert_eq!(parts[15].keys().end(), range.keys().end());
            for pair in parts.windows(2) {
                assert_eq!(pair[0].keys().end().0 + 1, pair[1].keys().start().0);
            }
            range = parts[depth % 16];
        }
        assert_eq!(range.parts().count(), 0);
        assert_eq!(range.keys().start(), range.keys().end());
    }

    #[test]
    fn packets_are_small_and_round_trip() {
        let start = NodeBoot {
            name: "node1".into(),
            generation: 1 << 40,
            address: "10.1.2.3:7379".parse().unwrap(),
        };
        let ping = Packet {
            from: start.key(),
            sum: u64::MAX,
            body: Body::Ping(true),
            news: Vec::new(),
        };
        assert!(ping.encode().len() < 40, "{}", ping.encode().len());
        for news in [
            Update::Full(start.clone(), 1, State::Alive, vec![7; 300].into()),
            Update::State(start.key(), u64::MAX, State::Suspect),
            Update::Change(start.key(), u64::MAX, 300, 300, vec![7; 40].into()),
        ] {
            let with = Packet {
                news: vec![news.clone()],
                ..ping.clone()
            };
            let bytes = with.encode();
            assert!(
                bytes.len() < ping.encode().len() + news.size() + 3,
                "{news:?}"
            );
            assert_eq!(Packet::decode(&mut &bytes[..]), Some(with));
        }
    }
}
