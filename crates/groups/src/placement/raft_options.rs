//! Translates a keyspace's Raft options into those of its replicas.

use rkv_raft::Options;
use rkv_ring::keyspace::RaftOptions;

use crate::event::ListedGroup;

/// Returns the node's options, overridden by those that the keyspace sets.
pub(crate) fn for_keyspace(node: &Options, keyspace: &RaftOptions) -> Options {
    let count = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
    let election_ms = keyspace.min_election_timeout_ms;
    Options {
        heartbeat_ms: keyspace.heartbeat_ms.unwrap_or(node.heartbeat_ms),
        election_ms: election_ms.unwrap_or(node.election_ms),
        max_election_ms: keyspace.max_election_timeout_ms.or(node.max_election_ms),
        resend_ms: keyspace.heartbeat_ms.map_or(node.resend_ms, |ms| 2 * ms),
        // A short election timeout says something about the network, not about the disk.
        min_disk_stall_ms: node.min_disk_stall_ms.max(2 * node.election_ms),
        message_entries: keyspace.batch_size.map_or(node.message_entries, count),
        min_majority: keyspace.min_majority.map_or(node.min_majority, count),
        lease_ms: keyspace.lease_ms.unwrap_or(node.lease_ms),
        ..node.clone()
    }
}

/// Returns how much longer than by default an election may take with this maximum election timeout.
/// Every timeout that has to outlast an election is extended by it.
pub(crate) fn election_allowance_ms(max_election_ms: u64) -> u64 {
    let (_, default_ms) = RaftOptions::default().election_range_ms();
    max_election_ms.saturating_sub(default_ms)
}

impl ListedGroup {
    /// See [`election_allowance_ms`].
    pub(crate) fn election_allowance_ms(&self) -> u64 {
        election_allowance_ms(self.policy.raft.election_range_ms().1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_validates_against_the_defaults_that_replicas_use() {
        let (replica, ring) = (Options::default(), RaftOptions::default());
        let range = (replica.election_ms, replica.longest_election_ms());
        assert_eq!(range, ring.election_range_ms());
        assert_eq!(replica.heartbeat_ms, ring.heartbeat_interval_ms());
    }
}
