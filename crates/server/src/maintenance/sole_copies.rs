//! Locates the data of which a node has the only replica, so that it can repair damage elsewhere.
//!
//! Quorum keyspaces share their vnodes, and a vnode is rebuilt as a whole. A keyspace with n = 1
//! therefore protects each partition whose first owner is this node.

use std::ops::RangeInclusive;

use bytes::Bytes;
use rkv_kv::replica::KV;
use rkv_ring::{NodeName, Ring};
use rkv_storage::{Loss, LossExtent, Space, StoreKey};
use rkv_types::KeyPrefix;

/// The key ranges of a store that may have data without another replica.
pub(super) struct SoleCopies(Vec<(Bytes, Bytes)>);

impl SoleCopies {
    /// Returns the sole copies of `me`. `default_n` applies to keyspaces that do not set `n`. `None`
    /// if any data may be one, because some partition has no other owner at all.
    pub(super) fn of(ring: &Ring, me: &NodeName, default_n: Option<u8>) -> Option<SoleCopies> {
        let mut sole_copies = SoleCopies(Vec::new());
        let mut lowest_n = ring.replicas;
        for (_, keyspace) in ring.keyspaces.all() {
            if keyspace.rule.is_eventual() {
                for properties in [keyspace.properties, keyspace.active_properties()] {
                    lowest_n = lowest_n.min(properties.n.or(default_n).unwrap_or(lowest_n));
                }
            } else if keyspace.members.len() == 1 && keyspace.members.contains(me) {
                // The states of all Raft keyspaces are interleaved.
                sole_copies.add(KeyPrefix::default().service, 0..=u16::MAX);
            }
        }
        for partition in ring.partitions.partitions() {
            let first_peer = ring.row(partition).iter().position(|owner| owner != me)?;
            if first_peer >= usize::from(lowest_n) {
                sole_copies.add(KV.0, ring.partitions.slots(partition));
            }
        }
        // The ring does not record the n with which user-defined services write.
        for service in KeyPrefix::default().service + 1..=u8::MAX {
            sole_copies.add(service, 0..=u16::MAX);
        }
        Some(sole_copies)
    }

    fn add(&mut self, service: u8, slots: RangeInclusive<u16>) {
        for space in [Space::Data, Space::Hint] {
            self.0.push(StoreKey::range(space, service, slots.clone()));
        }
    }

    /// Returns whether the repair of `loss` could discard a sole copy, or hide that it is damaged.
    pub(super) fn are_affected_by(&self, loss: &Loss) -> bool {
        !matches!(loss.extent, LossExtent::Range(_))
            || self.0.iter().any(|(start, end)| loss.overlaps(start, end))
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
            sole_copies.are_affected_by(&Loss {
                id: 1,
                extent,
                cause,
            })
        };
        let range = |service, slots| {
            let (start, end) = StoreKey::range(Space::Data, service, slots);
            LossExtent::Range(start..end)
        };
        assert!(is_affected(LossExtent::Store));
        assert!(is_affected(range(KV.0, 2_047..=3_000)));
        assert!(!is_affected(range(KV.0, 2_048..=3_000)));
        assert!(!is_affected(range(KeyPrefix::default().service, 0..=9)));
    }
}
