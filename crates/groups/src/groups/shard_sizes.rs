//! Measures all shards while membership changes are staged, so that the plan can count their bytes.
//!
//! At other times only the shards that can be split or merged are measured, by `policy`.

use super::Groups;
use crate::event::ListedGroup;

/// Returns whether the split policy has the shard measured at all times.
pub(super) fn is_measured_by_policy(ring_group: &ListedGroup) -> bool {
    let policy = &ring_group.policy;
    policy.partitions.is_none() && (policy.most() > 1 || ring_group.shards.0 > 1)
}

impl Groups {
    /// Handles [`Event::MeasureShards`](crate::Event::MeasureShards).
    pub(super) fn set_measures_shards(&mut self, is_on: bool) {
        self.policy.measures_all = is_on;
        self.measure_other_shards();
    }

    /// Continues the measurement of the shards that the policy does not measure, or discards its
    /// results if it has ended.
    pub(super) fn measure_other_shards(&mut self) {
        let ring_groups = self.view.iter().flat_map(|view| &view.groups);
        for ring_group in ring_groups.filter(|it| !is_measured_by_policy(it)) {
            let Some(replica) = self.replicas.get_mut(&ring_group.group) else {
                continue;
            };
            if !self.policy.measures_all {
                replica.discard_size();
            } else if replica.measure_size() {
                self.schedule.touched.insert(ring_group.group);
            }
        }
    }
}
