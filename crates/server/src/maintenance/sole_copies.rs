//! Locates the data of which a node has the only replica, so that it can repair damage elsewhere.
//!
//! Quorum keyspaces share their vnodes, and a vnode is rebuilt as a whole. A keyspace with n = 1
//! therefore protects each partition whose first owner is this node.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use rkv_kv::replica::KV;
use rkv_ring::keyspace::Properties;
use rkv_ring::{NodeName, Ring};
use rkv_storage::{Loss, LossExtent, Space, StoreKey};
use rkv_types::KeyPrefix;

/// The key ranges of a store that may have data without another replica, by keyspace name.
#[derive(Default)]
pub(super) struct SoleCopies(BTreeMap<String, Vec<(Bytes, Bytes)>>);

impl SoleCopies {
    /// Returns the sole copies of `me`. `default_n` is the node's `default.n`. `None` if any data
    /// may be one, because some partition has no other owner at all.
    pub(super) fn of(ring: &Ring, me: &NodeName, default_n: Option<u8>) -> Option<SoleCopies> {
        let default_n = ring.fallback_n(default_n);
        let mut first_peers = Vec::new();
        for partition in ring.partitions.partitions() {
            let position = ring.row(partition).iter().position(|owner| owner != me)?;
            first_peers.push((partition, position));
        }
        let mut sole_copies = SoleCopies::default();
        for (_, keyspace) in ring.keyspaces.all() {
            if keyspace.rule.is_eventual() {
                let n_of = |properties: Properties| {
                    usize::from(properties.n.or(default_n).unwrap_or(ring.replicas))
                };
                let n = n_of(keyspace.properties).min(n_of(keyspace.active_properties()));
                for (partition, _) in first_peers.iter().filter(|(_, position)| *position >= n) {
                    sole_copies.add(&keyspace.name, KV.0, ring.partitions.slots(*partition));
                }
            } else if keyspace.members.len() == 1 && keyspace.members.contains(me) {
                // The states of all Raft keyspaces are interleaved.
                sole_copies.add(&keyspace.name, KeyPrefix::default().service, 0..=u16::MAX);
            }
        }
        Some(sole_copies)
    }

    fn add(&mut self, keyspace: &str, service: u8, slots: RangeInclusive<u16>) {
        let ranges = self.0.entry(keyspace.to_owned()).or_default();
        for space in [Space::Data, Space::Hint] {
            ranges.push(StoreKey::range(space, service, slots.clone()));
        }
    }

    /// Returns the keyspaces whose sole copy the repair of `loss` could discard, or hide the damage
    /// of.
    pub(super) fn affected_by(&self, loss: &Loss) -> impl Iterator<Item = &String> {
        let is_range = matches!(loss.extent, LossExtent::Range(_));
        let affected = self.0.iter().filter(move |(_, ranges)| {
            !is_range || ranges.iter().any(|(start, end)| loss.overlaps(start, end))
        });
        affected.map(|(keyspace, _)| keyspace)
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::{ClusterId, Member, PartitionCount, Status};

    use super::*;

    #[test]
    fn keyspace_with_one_replica_protects_only_the_partitions_of_its_first_owner() {
        let me = NodeName::from("a");
        let partitions = PartitionCount::new(8).unwrap();
        let member = Member::for_test(1, Status::Valid);
        let mut ring = Ring::found(ClusterId(1), "t", partitions, 3, me.clone(), member);
        assert!(SoleCopies::of(&ring, &me, None).is_none());

        ring.rows[0][1] = "b".into();
        ring.rows[1..]
            .iter_mut()
            .for_each(|row| row[0] = "b".into());
        let sole_copies = SoleCopies::of(&ring, &me, Some(1)).unwrap();
        let is_affected = |extent| {
            let cause = String::new();
            let loss = Loss {
                id: 1,
                extent,
                cause,
            };
            sole_copies.affected_by(&loss).eq(["default"])
        };
        let range = |service, slots| {
            let (start, end) = StoreKey::range(Space::Data, service, slots);
            LossExtent::Range(start..end)
        };
        assert!(is_affected(LossExtent::Store));
        assert!(is_affected(range(KV.0, 2_047..=3_000)));
        assert!(!is_affected(range(KV.0, 2_048..=3_000)));
        assert!(!is_affected(range(KeyPrefix::default().service, 0..=9)));
        let custom_service = KeyPrefix::default().service + 1;
        assert!(!is_affected(range(custom_service, 0..=9)));
    }
}
