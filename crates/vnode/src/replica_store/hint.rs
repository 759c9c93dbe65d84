//! The stored form of a hint.
//!
//! A hint is addressed to a partition, never to a node: it is delivered to the partition's owners
//! at the time of delivery. `missing` is only an optimisation, valid while the ring under which the
//! hint was written is still current.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use rkv_ring::{NodeName, RingId};
use rkv_storage::{Space, StoreKey};
use serde::{Deserialize, Serialize};

use crate::transfer::progress::Amount;

#[doc(hidden)]
pub use crate::compat::hint_names::*;

/// A write kept for owners that missed it. Stored under the entry's key in the hint space.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Hint {
    /// The owners that missed the write, and the ring at that time.
    pub head: Head,
    /// The entry. `None` if this node is itself an owner and sends its current entry on delivery.
    pub entry: Option<Bytes>,
}

/// The header of a hint.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Head {
    /// The ring under which the hint was written. `None` sends the hint to every owner.
    pub ring: Option<RingId>,
    /// The owners that missed the write under that ring.
    pub missing: Vec<NodeName>,
    /// Whether the hint counted towards a write quorum.
    pub counted: bool,
}

impl Hint {
    /// Returns the data key to which a stored pair refers, if it is a key-only hint.
    pub(crate) fn named_key(key: &Bytes, stored: &Bytes) -> Option<Bytes> {
        let is_key_only = StoreKey::space_of(key) == Some(Space::Hint)
            && Hint::decode(stored.clone()).is_some_and(|hint| hint.entry.is_none());
        is_key_only.then(|| StoreKey::respace(key, Space::Data))
    }

    /// Creates an empty hint under `ring`.
    pub fn under(ring: RingId) -> Hint {
        Hint {
            head: Head {
                ring: Some(ring),
                ..Head::default()
            },
            entry: None,
        }
    }

    /// Returns the stored form: an entry flag, the header's length, the header and the entry.
    pub fn encode(&self) -> Bytes {
        let head = rmp_serde::to_vec_named(&self.head).expect("a hint is encodable as MessagePack");
        let entry = self.entry.as_deref();
        let mut bytes = BytesMut::with_capacity(5 + head.len() + entry.map_or(0, <[u8]>::len));
        bytes.put_u8(u8::from(entry.is_some()));
        bytes.put_u32_le(u32::try_from(head.len()).expect("a hint header is small"));
        bytes.put_slice(&head);
        bytes.put_slice(entry.unwrap_or_default());
        bytes.freeze()
    }

    /// Decodes the output of [`Hint::encode`]. `None` if the bytes are malformed.
    pub fn decode(mut bytes: Bytes) -> Option<Hint> {
        if bytes.len() < 5 {
            return None;
        }
        let has_entry = bytes[0] == 1;
        let length = u32::from_le_bytes(bytes[1..5].try_into().ok()?) as usize;
        let _ = bytes.split_to(5);
        if length > bytes.len() {
            return None;
        }
        let head = rkv_ring::msgpack::from_slice(&bytes.split_to(length)).ok()?;
        Some(Hint {
            head,
            entry: has_entry.then_some(bytes),
        })
    }

    /// Merges the header of another hint for the same key. The caller must merge the entries.
    pub fn absorb(&mut self, ring: Option<RingId>, missing: &[NodeName], counted: bool) {
        if self.head.ring != ring {
            self.head.ring = None;
        }
        for node in missing {
            if !self.head.missing.contains(node) {
                self.head.missing.push(node.clone());
            }
        }
        self.head.counted |= counted;
    }

    /// Returns the nodes that need this hint, given the current ring and owners.
    pub fn targets(&self, ring: RingId, owners: &[NodeName]) -> Vec<NodeName> {
        self.head.targets(ring, owners)
    }
}

impl Head {
    fn targets(&self, ring: RingId, owners: &[NodeName]) -> Vec<NodeName> {
        if self.ring == Some(ring) {
            let missed = |node: &&NodeName| self.missing.contains(node);
            owners.iter().filter(missed).cloned().collect()
        } else {
            owners.to_vec()
        }
    }
}

/// Counts the hints of a replica by recipient. Updated on every write of a hint.
#[derive(Debug, Default)]
pub struct HintCounts {
    /// The amount per distinct header. There are few, because most hints are written while the same
    /// owners are down.
    heads: Vec<(Head, Amount)>,
}

impl HintCounts {
    /// Counts a stored hint.
    pub fn add(&mut self, key: &[u8], raw: &Bytes) {
        *self.amount_mut(raw) += Amount::one(key, raw);
    }

    /// Uncounts a hint that was deleted or replaced.
    pub fn remove(&mut self, key: &[u8], raw: &Bytes) {
        let gone = Amount::one(key, raw);
        let amount = self.amount_mut(raw);
        amount.entries = amount.entries.saturating_sub(gone.entries);
        amount.bytes = amount.bytes.saturating_sub(gone.bytes);
        self.heads.retain(|(_, amount)| amount.entries > 0);
    }

    /// Returns the counter for this hint's header. A malformed hint counts for all owners.
    fn amount_mut(&mut self, raw: &Bytes) -> &mut Amount {
        let head = Hint::decode(raw.clone()).map(|hint| hint.head);
        let head = head.unwrap_or_default();
        let mut heads = self.heads.iter();
        let at = heads
            .position(|(other, _)| *other == head)
            .unwrap_or_else(|| {
                self.heads.push((head, Amount::default()));
                self.heads.len() - 1
            });
        &mut self.heads[at].1
    }

    /// Returns whether any hint counted towards a write quorum.
    pub fn has_votes(&self) -> bool {
        self.heads.iter().any(|(head, _)| head.counted)
    }

    /// Returns the number of hints.
    pub fn count(&self) -> u64 {
        self.heads.iter().map(|(_, amount)| amount.entries).sum()
    }

    /// Returns whether any hint can be delivered now, or has no recipient and can be dropped.
    /// `is_there` tells whether a node is reachable.
    pub fn can_leave(
        &self,
        ring: RingId,
        owners: &[NodeName],
        is_there: impl Fn(&NodeName) -> bool,
    ) -> bool {
        self.heads.iter().any(|(head, _)| {
            let targets = head.targets(ring, owners);
            targets.is_empty() || targets.iter().any(&is_there)
        })
    }

    /// Returns the total size of the hints' keys and values in bytes.
    pub fn bytes(&self) -> u64 {
        self.heads.iter().map(|(_, amount)| amount.bytes).sum()
    }

    /// Returns the amount of hints for each current owner.
    pub fn targets(&self, ring: RingId, owners: &[NodeName]) -> BTreeMap<NodeName, Amount> {
        let mut all: BTreeMap<NodeName, Amount> = BTreeMap::new();
        for (head, amount) in &self.heads {
            for node in head.targets(ring, owners) {
                *all.entry(node).or_default() += *amount;
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkv_ring::{ClusterId, Epoch};

    fn ring(epoch: u64) -> RingId {
        RingId {
            cluster: ClusterId(1),
            lineage: 0,
            epoch: Epoch(epoch),
        }
    }

    #[test]
    fn hint_is_delivered_to_the_current_owners() {
        let hint = Hint {
            head: Head {
                ring: Some(ring(3)),
                missing: vec!["c".into()],
                counted: true,
            },
            entry: Some(Bytes::from("entry")),
        };
        let now: Vec<NodeName> = vec!["a".into(), "b".into(), "d".into()];
        assert_eq!(hint.targets(ring(4), &now), now);
        let then: Vec<NodeName> = vec!["a".into(), "b".into(), "c".into()];
        assert_eq!(hint.targets(ring(3), &then), vec![NodeName::from("c")]);
        assert_eq!(Hint::decode(hint.encode()), Some(hint.clone()));
        let mut addressed = HintCounts::default();
        let key = Bytes::from("key");
        addressed.add(&key, &hint.encode());
        let to_c = |addressed: &HintCounts, ring, owners: &[NodeName]| {
            let targets = addressed.targets(ring, owners);
            let entries = targets
                .get(&NodeName::from("c"))
                .map(|amount| amount.entries);
            (targets.len(), entries)
        };
        assert_eq!(to_c(&addressed, ring(3), &then), (1, Some(1)));
        assert_eq!(to_c(&addressed, ring(4), &now), (3, None));
        assert!(addressed.has_votes());
        addressed.remove(&key, &hint.encode());
        assert!(!addressed.has_votes());
        assert_eq!((addressed.count(), addressed.heads.len()), (0, 0));
        for cut in 0..5 {
            assert_eq!(Hint::decode(hint.encode().slice(..cut)), None);
        }
    }
}
