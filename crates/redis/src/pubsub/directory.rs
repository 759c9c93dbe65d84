//! The subscriber counts of the other nodes, from which a script's PUBLISH computes its reply.
//!
//! Each node sends every peer a stream of numbered updates, which starts with all its counts. A
//! peer that sees a gap drops its copy and requests a new stream. These types perform no I/O.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use rkv_resp::glob;
use rkv_ring::NodeName;

use super::Kind;

/// Approximate maximum size of an update.
const MAX_UPDATE_BYTES: usize = 256 << 10;

/// The number of subscribers of a channel or pattern on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) kind: Kind,
    pub(crate) name: Bytes,
    pub(crate) subscribers: u64,
}

impl Count {
    const HEADER_BYTES: usize = 9;

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(Count::HEADER_BYTES + self.name.len());
        out.put_u8(self.kind as u8);
        out.put_u64(self.subscribers);
        out.put_slice(&self.name);
        out.into()
    }

    /// Returns `None` if `bytes` are malformed. The name is a copy.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Count> {
        let ([kind, subscribers @ ..], name) =
            bytes.split_first_chunk::<{ Count::HEADER_BYTES }>()?;
        Some(Count {
            kind: *Kind::ALL.get(usize::from(*kind))?,
            name: Bytes::copy_from_slice(name),
            subscribers: u64::from_be_bytes(*subscribers),
        })
    }
}

/// One message of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Update {
    pub(crate) sequence: u64,
    /// Whether it starts a stream, and so replaces all earlier counts.
    pub(crate) is_first: bool,
    pub(crate) counts: Vec<Count>,
}

/// The streams that this node sends.
pub(crate) struct Streams {
    /// The next sequence number for each peer.
    next: BTreeMap<NodeName, u64>,
    /// The first sequence number of the latest stream.
    last_start: u64,
}

impl Streams {
    /// `seed` must differ between boots, so that no stream appears to continue an earlier one.
    pub(crate) fn new(seed: u64) -> Streams {
        Streams {
            next: BTreeMap::new(),
            last_start: seed,
        }
    }

    /// Returns whether each of `peers` has a stream.
    pub(crate) fn includes_all(&self, peers: &[NodeName]) -> bool {
        peers.iter().all(|it| self.next.contains_key(it))
    }

    /// Ends the streams of the peers for which `keeps` returns `false`.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&NodeName) -> bool) {
        self.next.retain(|peer, _| keeps(peer));
    }

    /// Returns the updates that send `changes` to `peer`, or `all` counts if it has no stream yet.
    /// There is at least one update, so that the peer can detect the loss of earlier ones.
    pub(crate) fn updates(
        &mut self,
        peer: &NodeName,
        changes: &[Count],
        all: impl FnOnce() -> Vec<Count>,
    ) -> Vec<Update> {
        let (start, is_first, counts) = match self.next.get(peer) {
            Some(next) => (*next, false, changes.to_vec()),
            None => {
                self.last_start = self.last_start.wrapping_add(1 << 40);
                (self.last_start, true, all())
            }
        };
        let mut updates = Vec::new();
        let mut update = Update {
            sequence: start,
            is_first,
            counts: Vec::new(),
        };
        let mut bytes = 0;
        for count in counts {
            if bytes >= MAX_UPDATE_BYTES {
                let next = Update {
                    sequence: update.sequence.wrapping_add(1),
                    is_first: false,
                    counts: Vec::new(),
                };
                updates.push(std::mem::replace(&mut update, next));
                bytes = 0;
            }
            bytes += Count::HEADER_BYTES + count.name.len();
            update.counts.push(count);
        }
        let next = update.sequence.wrapping_add(1);
        self.next.insert(peer.clone(), next);
        updates.push(update);
        updates
    }
}

/// This node's copies of its peers' counts.
#[derive(Default)]
pub(crate) struct Directory {
    peers: BTreeMap<NodeName, PeerCounts>,
}

#[derive(Default)]
struct PeerCounts {
    next_sequence: u64,
    /// Indexed by [`Kind`].
    counts: [BTreeMap<Bytes, u64>; 3],
}

impl Directory {
    /// Applies an update, or drops the peer's counts if an earlier update was lost.
    pub(crate) fn receive(&mut self, from: &NodeName, update: Update) {
        if update.is_first {
            self.peers.insert(from.clone(), PeerCounts::default());
        }
        let peer = self.peers.get_mut(from);
        let Some(peer) = peer.filter(|it| update.is_first || it.next_sequence == update.sequence)
        else {
            self.peers.remove(from);
            return;
        };
        peer.next_sequence = update.sequence.wrapping_add(1);
        for count in update.counts {
            let counts = &mut peer.counts[count.kind as usize];
            match count.subscribers {
                0 => counts.remove(&count.name),
                subscribers => counts.insert(count.name, subscribers),
            };
        }
    }

    /// Drops the counts of the peers for which `keeps` returns `false`.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&NodeName) -> bool) {
        self.peers.retain(|peer, _| keeps(peer));
    }

    /// Returns whether the counts of `peer` are known.
    pub(crate) fn knows(&self, peer: &NodeName) -> bool {
        self.peers.contains_key(peer)
    }

    /// Returns whether any peer has a subscriber.
    pub(crate) fn has_subscribers(&self) -> bool {
        let mut counts = self.peers.values().flat_map(|it| &it.counts);
        counts.any(|it| !it.is_empty())
    }

    /// Returns the number of the peers' subscribers that a message on `channel` reaches.
    pub(crate) fn receivers(&self, is_sharded: bool, channel: &Bytes) -> u64 {
        let of_peer = |peer: &PeerCounts| {
            let named = peer.counts[Kind::named(is_sharded) as usize].get(channel);
            let patterns = peer.counts[Kind::Pattern as usize].iter();
            let matching = patterns.filter(|(it, _)| !is_sharded && glob::matches(it, channel));
            matching.map(|(_, count)| count).chain(named).sum::<u64>()
        };
        self.peers.values().map(of_peer).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(kind: Kind, name: impl Into<Bytes>, subscribers: u64) -> Count {
        let count = Count {
            kind,
            name: name.into(),
            subscribers,
        };
        assert_eq!(Count::decode(&count.encode()).as_ref(), Some(&count));
        count
    }

    #[test]
    fn receivers_include_patterns_unless_the_channel_is_sharded() {
        let (mut streams, mut directory, peer) =
            (Streams::new(1), Directory::default(), "a".into());
        let all = vec![
            count(Kind::Channel, "news", 2),
            count(Kind::Pattern, "n*", 3),
            count(Kind::Pattern, "x*", 1),
            count(Kind::Sharded, "news", 4),
        ];
        for update in streams.updates(&peer, &[], || all) {
            directory.receive(&peer, update);
        }
        assert_eq!(directory.receivers(false, &"news".into()), 5);
        assert_eq!(directory.receivers(true, &"news".into()), 4);
        for update in streams.updates(&peer, &[count(Kind::Pattern, "n*", 0)], Vec::new) {
            directory.receive(&peer, update);
        }
        assert_eq!(directory.receivers(false, &"news".into()), 2);
    }

    #[test]
    fn loss_of_any_update_is_detected_and_a_new_stream_repairs_it() {
        let all = || Vec::from_iter((0..60_000).map(|n| count(Kind::Channel, format!("{n}"), 1)));
        let (mut streams, mut directory, peer) =
            (Streams::new(1), Directory::default(), "a".into());
        for lost in [Some(0), None, Some(0), Some(1), Some(3), None] {
            streams.retain(|_| false);
            let mut updates = streams.updates(&peer, &[], all);
            assert_eq!(updates.len(), 4);
            updates.extend(streams.updates(&peer, &[], Vec::new));
            lost.map(|at| updates.remove(at));
            (updates.into_iter()).for_each(|it| directory.receive(&peer, it));
            assert_eq!(directory.knows(&peer), lost.is_none());
            let receivers = directory.receivers(false, &"59999".into());
            assert_eq!(receivers, u64::from(lost.is_none()));
        }
    }
}
