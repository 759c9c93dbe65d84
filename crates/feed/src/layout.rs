//! The owners and quorums of a keyspace under one ring.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rkv_changes::Error;
use rkv_changes::protocol::cursor_slot;
use rkv_kv::NodeCore;
use rkv_quorum::policy::majority;
use rkv_ring::keyspace::{Properties, Quorum};
use rkv_ring::{NodeName, Partition, SLOTS, Slot};
use rkv_vnode::View;

/// A quorum keyspace in one view of the cluster.
pub(crate) struct Layout {
    pub(crate) view: Arc<View>,
    pub(crate) keyspace: u32,
    /// The flush watermark.
    pub(crate) floor: u64,
    /// Its n and w, and the previous ones while n changes.
    quorums: Vec<(usize, usize)>,
}

impl Layout {
    /// Fails if the node's ring has no such quorum keyspace.
    pub(crate) fn of(node: &NodeCore, keyspace: u32) -> Result<Layout, Error> {
        let (view, defaults) = (node.view(), node.catalog().default_keyspace().defaults);
        let ring = view.ring();
        let definition = (ring.keyspaces.0.get(&keyspace))
            .filter(|it| !it.dropped && it.rule.is_eventual())
            .ok_or_else(|| Error::Failed("the keyspace was dropped or replaced".to_owned()))?;
        let quorum = |it: Properties| {
            let n = it.n.or(defaults.n).unwrap_or(u8::MAX).min(ring.replicas);
            let least = if it.quorum == Quorum::Strict {
                majority(n)
            } else {
                1
            };
            let w = it.w.or(defaults.w).unwrap_or(majority(n)).max(least);
            (usize::from(n), usize::from(w.min(n)))
        };
        let properties = [
            Some(definition.properties),
            definition.previous_properties(),
        ];
        let quorums = properties.into_iter().flatten().map(quorum).collect();
        Ok(Layout {
            floor: definition.floor,
            keyspace,
            quorums,
            view,
        })
    }

    /// Returns the partition of a store key or a cursor.
    pub(crate) fn partition_of(&self, key: &[u8]) -> Partition {
        (self.view.ring()).partition_of(Slot(cursor_slot(key).min(SLOTS - 1)))
    }

    /// Returns the distinct owners of a partition, in the order of its replica set.
    pub(crate) fn owners(&self, partition: Partition) -> impl Iterator<Item = &NodeName> {
        let row = self.view.ring().row(partition);
        let n = self.quorums.iter().fold(0, |n, it| it.0.max(n));
        (0..n)
            .filter(|at| !row[..*at].contains(&row[*at]))
            .map(|at| &row[at])
    }

    /// Returns the items of each owner. `key` returns an item's store key.
    pub(crate) fn by_owner<T: Clone>(
        &self,
        items: &[T],
        key: impl Fn(&T) -> &[u8],
    ) -> BTreeMap<&NodeName, Vec<T>> {
        let mut shares = BTreeMap::<_, Vec<T>>::new();
        for item in items {
            for owner in self.owners(self.partition_of(key(item))) {
                shares.entry(owner).or_default().push(item.clone());
            }
        }
        shares
    }

    /// Returns whether the nodes that count hold a majority of a partition's positions.
    pub(crate) fn is_majority(
        &self,
        partition: Partition,
        counts: impl Fn(&NodeName) -> bool,
    ) -> bool {
        let row = self.view.ring().row(partition);
        (self.quorums.iter()).all(|(n, _)| row[..*n].iter().filter(|it| counts(it)).count() > n / 2)
    }

    /// Returns a lower bound of the number of nodes that have a write with the default w.
    pub(crate) fn min_copies(&self) -> usize {
        let copies = self.view.ring().rows.iter().flat_map(|row| {
            let repeated = |n: usize| n - BTreeSet::from_iter(&row[..n]).len();
            (self.quorums.iter()).map(move |(n, w)| w.saturating_sub(repeated(*n)))
        });
        copies.min().unwrap_or(1).max(1)
    }
}
