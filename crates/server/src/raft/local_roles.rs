//! Lists the Raft replicas on this node with their roles.

use std::collections::BTreeMap;

use rkv_kv::NodeCore;
use rkv_ring::NodeName;

use crate::raft::{Strong, seen_by_groups};

/// The role of a Raft replica on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalRole {
    /// The keyspace or state machine.
    pub keyspace: String,
    /// The half-open slot range of the shard.
    pub slots: (u16, u16),
    /// The leader's node, if known. It is this node only if the replica leads.
    pub leader: Option<NodeName>,
}

impl Strong {
    /// Returns the roles of the replicas on this node. They lag by at most 250 ms.
    pub fn local_roles(&self, node_core: &NodeCore) -> Vec<LocalRole> {
        let reports = self.reports().into_iter();
        let leads: BTreeMap<_, _> = reports.map(|it| (it.group, it.led.is_some())).collect();
        let groups = seen_by_groups(&node_core.view()).groups.into_iter();
        let roles = groups.filter_map(|group| {
            let leader = match leads.get(&group.group)? {
                true => Some(node_core.me().clone()),
                false => self
                    .presumed_leader(&group.keyspace, group.slots.0)
                    .filter(|leader| leader != node_core.me()),
            };
            Some(LocalRole {
                keyspace: group.keyspace,
                slots: group.slots,
                leader,
            })
        });
        roles.collect()
    }
}
