//! Derives from the ring which groups exist, where their replicas belong, and their options.
//!
//! - `view`: the groups' view of the cluster.
//! - `from_ring`: the groups of each keyspace.
//! - `raft_options`: a keyspace's timeouts, and those that depend on them.

pub(crate) mod from_ring;
pub(crate) mod raft_options;
pub(crate) mod view;

use rkv_raft::GroupId;

/// Returns whether both groups belong to the same keyspace.
pub(crate) fn same_keyspace(one: GroupId, other: GroupId) -> bool {
    one.cluster == other.cluster && one.number >> 32 == other.number >> 32
}

/// The number of a group within its keyspace.
pub(crate) fn number_of(group: GroupId) -> u32 {
    (group.number & u64::from(u32::MAX)) as u32
}
