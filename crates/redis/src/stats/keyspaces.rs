//! The statistics of Raft keyspaces in INFO, which their leaders collect.

use parking_lot::Mutex;
use rkv_kv::listing::key_count::KeyActivity;

use super::{Stats, TurnStats};
use crate::cluster::ClusterAccess;

/// The totals at the last CONFIG RESETSTAT.
#[derive(Default)]
pub(crate) struct ActivityBaseline(Mutex<KeyActivity>);

fn all_key_activity(cluster: &ClusterAccess) -> KeyActivity {
    let here = cluster.config.strong.as_ref().map(|strong| {
        let (figures, counts) = (strong.figures(), strong.stats().counts());
        KeyActivity {
            evicted: figures.evicted_keys,
            expired: figures.expired_keys,
            expired_fields: counts.expired_fields,
            hits: counts.hits,
            misses: counts.misses,
        }
    });
    let others = cluster.node_core.key_counter().activity_of_peers();
    others.combine(here.unwrap_or_default(), u64::saturating_add)
}

impl ActivityBaseline {
    /// Returns the totals of all nodes since the last CONFIG RESETSTAT on this node. A node that
    /// restarts takes its share with it.
    pub(crate) fn activity(&self, cluster: &ClusterAccess) -> KeyActivity {
        let (all, mut baseline) = (all_key_activity(cluster), self.0.lock());
        *baseline = baseline.combine(all, u64::min);
        all.combine(*baseline, u64::saturating_sub)
    }

    /// CONFIG RESETSTAT
    pub(crate) fn reset(&self, cluster: &ClusterAccess) {
        *self.0.lock() = all_key_activity(cluster);
    }
}

impl Stats {
    /// Adds the commands that scripts on this node have called to its command statistics.
    pub(crate) fn collect_script_calls(&self, cluster: &ClusterAccess) {
        let Some(strong) = &cluster.config.strong else {
            return;
        };
        let (calls, mut counted) = (strong.stats().take_script_calls(), TurnStats::default());
        counted.errors = calls.errors.iter().map(|(_, count)| count).sum();
        counted.called.add_script_calls(calls);
        self.add(&mut counted);
    }
}
