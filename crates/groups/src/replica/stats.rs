//! The counters of a replica, which outlast a leadership.

use rkv_messages::groups::MemoryReport;
use rkv_types::Counts;

use super::context::ReplicaContext;
use crate::stats::leader::ScriptCalls;

/// What a replica has served and deleted.
#[derive(Debug, Default)]
pub(super) struct ReplicaStats {
    /// The number of commands since the last load measurement.
    load: u64,
    evicted_keys: u64,
    expired_keys: u64,
    counts: Counts,
}

impl ReplicaStats {
    pub(super) fn add_load(&mut self, commands: u64) {
        self.load = self.load.saturating_add(commands);
    }

    /// Returns the load since the last call.
    pub(super) fn take_load(&mut self) -> u64 {
        std::mem::take(&mut self.load)
    }

    /// Adds an evaluation to the statistics of the replica and of the node.
    #[inline]
    pub(super) fn count(
        &mut self,
        counts: Counts,
        scripts: &ScriptCalls,
        env: &ReplicaContext<'_>,
    ) {
        self.counts += counts;
        env.activity.stats.add(counts, scripts);
    }

    pub(super) fn count_expired(&mut self, keys: u64, env: &mut ReplicaContext<'_>) {
        self.expired_keys += keys;
        env.activity.expiry.add_deleted(keys);
    }

    pub(super) fn count_evicted(&mut self, keys: u64, env: &mut ReplicaContext<'_>) {
        self.evicted_keys += keys;
        env.activity.eviction.add_deleted(keys);
    }

    /// Returns the counters, without the fields that only a leader knows.
    pub(super) fn report(&self) -> MemoryReport {
        MemoryReport {
            used_bytes: 0,
            evicted_keys: self.evicted_keys,
            expired_keys: self.expired_keys,
            expired_fields: self.counts.expired_fields,
            hits: self.counts.hits,
            misses: self.counts.misses,
            hashes_with_ttls: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::TestNode;

    #[test]
    fn deleted_keys_count_for_the_replica_and_the_node() {
        let (mut node, mut stats) = (TestNode::new(), ReplicaStats::default());
        let mut env = node.env();
        stats.count_expired(2, &mut env);
        stats.count_evicted(3, &mut env);
        let report = stats.report();
        assert_eq!(
            (report.expired_keys, env.activity.expiry.deleted_keys()),
            (2, 2)
        );
        assert_eq!(
            (report.evicted_keys, env.activity.eviction.deleted_keys()),
            (3, 3)
        );
    }
}
