//! Locates the shards of a Raft keyspace and their leaders, so that clients can connect to them.

use rkv_raft::GroupId;
use rkv_ring::NodeName;
use rkv_ring::keyspace::{Keyspace, ListedShard};
use rkv_vnode::View;

use crate::raft::Strong;
use crate::raft::control::{group_id, placement};

/// A shard, and the nodes that the ring assigns to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardPlacement {
    /// Its Raft group.
    pub group: GroupId,
    /// Its half-open slot range.
    pub slots: (u16, u16),
    /// The nodes that should host its replicas, in preference order.
    pub nodes: Vec<NodeName>,
}

impl ShardPlacement {
    /// Returns the shards of a keyspace in slot order; none if it has no Raft group.
    pub fn all(view: &View, keyspace: &str) -> Vec<ShardPlacement> {
        let Some((number, keyspace)) = view.ring().keyspaces.named(keyspace) else {
            return Vec::new();
        };
        let shards = keyspace.shards(number);
        let existing = shards.iter().filter(|shard| !shard.is_expected);
        existing.map(|it| Self::new(view, keyspace, it)).collect()
    }

    /// Returns the shard of slot 0, or `None` if the keyspace has no Raft group.
    pub fn first(view: &View, keyspace: &str) -> Option<ShardPlacement> {
        let (number, keyspace) = view.ring().keyspaces.named(keyspace)?;
        Some(Self::new(view, keyspace, keyspace.shards(number).first()?))
    }

    fn new(view: &View, keyspace: &Keyspace, shard: &ListedShard<'_>) -> ShardPlacement {
        ShardPlacement {
            group: group_id(view, shard),
            slots: (shard.first, shard.end),
            nodes: placement(view, keyspace, shard.home),
        }
    }
}

impl Strong {
    /// Exempts the replica of `group` on this node, `me`, from leader balancing for 15 minutes. The
    /// replica must have reached term 1.
    pub fn pin_leader(&self, me: &NodeName, group: GroupId) {
        // With a past term, the request starts no election.
        self.elect(me, group, me, 0);
    }
}
