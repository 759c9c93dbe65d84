//! The tombstone that a store keeps for removed replicas.
//!
//! A removed replica must not be recreated with empty state, because it could then vote twice in
//! one term. The store keeps its number in a tombstone and discards all later messages addressed to
//! that number.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::ReplicaId;

#[doc(hidden)]
pub use crate::compat::tombstone_names::*;

/// The tombstone of one group on one store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReplicaTombstone {
    /// The numbers of the replicas that were removed from this store.
    pub left: BTreeSet<u64>,
    /// Whether the whole group has been deleted.
    #[serde(default)]
    pub is_over: bool,
}

/// What to do with an incoming message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// Deliver it to the existing replica.
    Deliver,
    /// Create an empty replica with the addressed number, and deliver it there.
    Create,
    /// Discard it.
    Drop,
}

impl ReplicaTombstone {
    /// Decides what to do with a message for replica number `to`, given the group's tombstone and
    /// local replica, if any.
    ///
    /// Call this only for messages addressed to this store. Discard those for an earlier store of
    /// the node, because this one does not have its votes and entries.
    pub fn receive(
        tombstone: Option<&ReplicaTombstone>,
        here: Option<&ReplicaId>,
        to: u64,
    ) -> Delivery {
        if tombstone.is_some_and(|tombstone| tombstone.is_over || tombstone.left.contains(&to)) {
            return Delivery::Drop;
        }
        match here {
            Some(here) if here.number == to => Delivery::Deliver,
            Some(_) => Delivery::Drop,
            None => Delivery::Create,
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::NodeName;

    use super::*;
    use crate::id::{StoreAddress, StoreId};

    #[test]
    fn removed_replica_is_not_recreated() {
        let node = NodeName::from("a");
        let store = StoreId(1);
        let site = StoreAddress { node, store };
        let here = ReplicaId { site, number: 5 };
        let tombstone = ReplicaTombstone {
            left: BTreeSet::from([5]),
            is_over: false,
        };
        assert_eq!(ReplicaTombstone::receive(None, None, 5), Delivery::Create);
        assert_eq!(
            ReplicaTombstone::receive(None, Some(&here), 5),
            Delivery::Deliver
        );
        assert_eq!(
            ReplicaTombstone::receive(None, Some(&here), 6),
            Delivery::Drop
        );
        assert_eq!(
            ReplicaTombstone::receive(Some(&tombstone), None, 5),
            Delivery::Drop
        );
        assert_eq!(
            ReplicaTombstone::receive(Some(&tombstone), None, 6),
            Delivery::Create
        );
    }
}
