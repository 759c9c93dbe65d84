//! Splits and merges the shards of the Raft keyspace at random slots and times.

use crate::strong::groups_view;
use rand::RngExt;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::{KeyspaceChange, Settings, ShardChange};

use super::World;

/// The minimum and maximum number of shards.
const SHARDS: &str = "1..6";

impl World {
    /// Requests a split or a merge, or first enables sharding.
    pub(super) fn reshard(&mut self, node: usize) {
        let Some(running) = &self.nodes[node].running else {
            return;
        };
        let view = running.engine.view();
        let listed = groups_view(&view).groups;
        let listed: Vec<_> = listed.iter().filter(|it| !it.is_expected).collect();
        if listed.is_empty() || self.paused.contains_key(&node) {
            return;
        }
        let one = listed[self.rng.random_range(0..listed.len())];
        let group = (one.group.number & u64::from(u32::MAX)) as u32;
        let name = one.keyspace.clone();
        let (change, what) = if one.policy.most() == 1 {
            let settings = Settings::of(&[("shards", SHARDS)]);
            (KeyspaceChange::Set { name, settings }, "asked for shards")
        } else if self.rng.random_range(0..6) == 0 {
            let has_leases = one.policy.raft.lease_ms.is_some();
            let settings =
                Settings::of(&[("lease_ms", if has_leases { "default" } else { "400" })]);
            (KeyspaceChange::Set { name, settings }, "toggled leases")
        } else if self.rng.random_range(0..3) == 0 {
            let change = ShardChange::Merge { left: group };
            (KeyspaceChange::Shards { name, change }, "asked to merge")
        } else {
            let at = self.rng.random_range(one.slots.0..one.slots.1);
            let change = ShardChange::Split { group, at };
            (KeyspaceChange::Shards { name, change }, "asked to split")
        };
        self.log(|| format!("{} receives {change:?}", self.nodes[node].name));
        self.count(what);
        let request = AdminRequest::Keyspace(change);
        self.with(node, |engine| engine.admin(request, Box::new(|_| ())));
    }
}
