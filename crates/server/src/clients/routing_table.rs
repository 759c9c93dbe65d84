//! Builds the table with which a Rust client routes its requests.

use rkv_kv::NodeCore;
use rkv_messages::request::{RoutingTable, ShardRange, TableNode};
use rkv_ring::Status;
use rkv_vnode::View;

use crate::clients::sessions;
use crate::raft::seen_by_groups;

/// Returns this node's routing table, including the liveness of the members.
pub(super) fn build(node_core: &NodeCore) -> RoutingTable {
    let view = node_core.view();
    let ring = view.ring();
    // Omit joining nodes: they still acknowledge writes for their own single-node cluster.
    let members = ring.members.iter();
    let members: Vec<_> = members
        .filter(|(_, member)| member.status != Status::Joining)
        .collect();
    let names: Vec<_> = members.iter().map(|(name, _)| *name).collect();
    let index_of = |name| names.binary_search(&name).unwrap_or_default() as u16;
    let rows = ring.rows.iter();
    RoutingTable {
        ring: view.id(),
        partitions: ring.partitions,
        replicas: ring.replicas,
        nodes: members
            .iter()
            .map(|(name, member)| TableNode {
                name: (*name).clone(),
                address: member.addresses.peer.clone(),
                up: view.is_up(name) && matches!(member.status, Status::Valid | Status::Leaving),
            })
            .collect(),
        rows: rows.map(|row| row.iter().map(index_of).collect()).collect(),
        sessions: sessions::offer(node_core),
        unreachable_shards: unreachable_shards(&view),
    }
}

/// Returns the Raft shards of whose members this node reaches no majority.
fn unreachable_shards(view: &View) -> Vec<ShardRange> {
    if view.peers().all(|peer| view.is_up(peer)) {
        return Vec::new();
    }
    let groups = seen_by_groups(view).groups.into_iter();
    let unreachable = groups.filter(|group| {
        let members_up = group.row.iter().filter(|node| view.is_up(node)).count();
        !group.is_expected && 2 * members_up <= group.row.len()
    });
    let ranges = unreachable.map(|group| ShardRange {
        keyspace: group.keyspace,
        slots: group.slots,
    });
    ranges.collect()
}
