//! Decides when shards are split and merged. Each leader checks the size and load of its shard once
//! a second, unless the policy sets longer intervals.
//!
//! This module only requests a change; `shards` executes it. A cooldown after each change prevents
//! oscillation.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, ShardMessage};
use rkv_raft::GroupId;
use rkv_ring::keyspace::{ShardChange, Usage};

use super::Groups;
use super::shard_sizes::is_measured_by_policy;
use crate::event::{Effect, ListedGroup, View};
use crate::placement::number_of;

/// Time after a split in which only the new group reports it to the ring.
const REPORT_DELAY_MS: u64 = 10_000;
/// How long a neighbour's usage report remains valid.
const FRESH_MS: u64 = 3_000;
/// Maximum size of a shard that can be merged into another. A larger one would be unavailable for
/// too long.
pub const MAX_MERGE_BYTES: u64 = 8 << 20;
/// The same for its change log, which moves with it.
const MAX_MERGE_CHANGE_BYTES: u64 = 4 << 20;

/// The inputs and status of split and merge decisions.
#[derive(Default)]
pub(super) struct Policies {
    /// For each neighbour: the time of its report, its usage, and whether its cooldown is over.
    neighbours: BTreeMap<GroupId, (u64, Usage, bool)>,
    /// When each shard with a `check_interval_s` is due for its next decision.
    checks_at: BTreeMap<GroupId, u64>,
    /// The reason why each blocked change cannot proceed.
    waits: BTreeMap<GroupId, String>,
    /// Whether any shard needs a change, is still being counted, or has recent load.
    is_busy: bool,
    /// Whether the shards that cannot change are measured too.
    pub(super) measures_all: bool,
}

/// The change that a shard needs.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    Nothing,
    Split,
    /// Only if its right neighbour is small too.
    Merge,
}

fn need(ring_group: &ListedGroup, usage: Usage) -> Need {
    let (policy, then) = (&ring_group.policy, ring_group.shards.1);
    let percent = policy.percent(usage);
    if policy.partitions.is_some() {
        Need::Nothing
    } else if then < policy.least() || percent > 100 && usage.keys > 1 {
        Need::Split
    } else if then > policy.most() || then > policy.least() && percent < policy.merges_below() {
        Need::Merge
    } else {
        Need::Nothing
    }
}

/// Returns an interval of the policy. It is 0 for one second, which is every round of maintenance.
fn interval_ms(seconds: Option<u32>) -> u64 {
    let seconds = seconds.filter(|seconds| *seconds > 1);
    u64::from(seconds.unwrap_or(0)) * 1_000
}

impl Policies {
    pub(super) fn heard(&mut self, now: u64, group_id: GroupId, usage: Usage, has_rested: bool) {
        self.neighbours.insert(group_id, (now, usage, has_rested));
    }

    /// Returns whether no shard needs a change, now or while the node stays idle.
    pub(super) fn rests(&self) -> bool {
        !self.is_busy
    }

    /// Why a shard is not split or merged although it should be.
    pub(super) fn waits_for(&self, group_id: GroupId) -> Option<String> {
        self.waits.get(&group_id).cloned()
    }
}

impl Groups {
    /// Applies the policy to each locally led shard that can change.
    pub(super) fn apply_policies(&mut self, now: u64, view: &View) -> Vec<Effect> {
        let mut effects = Vec::new();
        let mut waits = std::mem::take(&mut self.policy.waits);
        let checks_at = std::mem::take(&mut self.policy.checks_at);
        self.policy.is_busy = false;
        if self.policy.measures_all {
            self.measure_other_shards();
        }
        for ring_group in &view.groups {
            let may_change = is_measured_by_policy(ring_group);
            let is_scheduled = !self.is_paused_mirror(ring_group.group);
            let interval_ms = |seconds: Option<u32>| interval_ms(seconds.filter(|_| is_scheduled));
            let replica = self.replicas.get_mut(&ring_group.group);
            let replica = replica.filter(|_| may_change && !ring_group.is_expected);
            let interval = interval_ms(ring_group.policy.stats_interval_s);
            let Some(measured) = replica.and_then(|it| it.measure_shard(now, interval)) else {
                continue;
            };
            if measured.is_counting {
                self.schedule.touched.insert(ring_group.group);
            }
            let is_well =
                |usage: Usage| usage.load == 0 && need(ring_group, usage) == Need::Nothing;
            self.policy.is_busy |= measured.is_relocating || !measured.usage.is_some_and(is_well);
            let interval = interval_ms(ring_group.policy.check_interval_s);
            let check_at = checks_at.get(&ring_group.group).copied();
            let check_at = check_at.unwrap_or(u64::MAX).min(now + interval);
            self.policy.checks_at.insert(ring_group.group, check_at);
            if now < check_at {
                self.policy
                    .waits
                    .extend(waits.remove_entry(&ring_group.group));
                continue;
            }
            // A decision may need the neighbour's report, so a check lasts for a few rounds.
            if now >= check_at + FRESH_MS {
                self.policy.checks_at.remove(&ring_group.group);
            }
            match self.decide_change(now, ring_group, view) {
                Some(Ok(change)) => effects.push(Effect::Shards {
                    keyspace: ring_group.keyspace.clone(),
                    change,
                }),
                Some(Err(waits_for)) => {
                    self.policy.waits.insert(ring_group.group, waits_for);
                }
                None => {}
            }
        }
        effects
    }

    /// Returns whether the group that a split created should have reported it by now.
    pub(super) fn is_split_report_late(&self, now: u64, group_id: GroupId) -> bool {
        self.is_unchanged_for(now, group_id, REPORT_DELAY_MS)
    }

    /// Returns whether a standby's follower waits for this shard to merge. The policy's intervals
    /// and cooldown would then add to its lag.
    fn is_paused_mirror(&self, group_id: GroupId) -> bool {
        let replica = self.replicas.get(&group_id);
        replica.is_some_and(|it| it.state().shard.mirror.requires_merge())
            && self
                .ring_group(group_id)
                .is_some_and(|it| it.policy.most() == 1)
    }

    /// Returns whether a shard's cooldown is over.
    fn has_rested(&self, now: u64, group_id: GroupId) -> bool {
        let policy = self.ring_group(group_id).map(|it| it.policy);
        self.is_unchanged_for(now, group_id, policy.unwrap_or_default().cooldown_ms())
            || self.is_paused_mirror(group_id)
    }

    fn is_unchanged_for(&self, now: u64, group_id: GroupId, ms: u64) -> bool {
        let replica = self.replicas.get(&group_id);
        replica.is_some_and(|it| {
            let changed_ms = it.state().shard.changed_ms;
            changed_ms == 0 || it.log_time_ms(now) >= changed_ms + ms
        })
    }

    /// Returns the change to request, or the reason why it is blocked. `None` if there is nothing
    /// to do.
    fn decide_change(
        &mut self,
        now: u64,
        ring_group: &ListedGroup,
        view: &View,
    ) -> Option<Result<ShardChange, String>> {
        let (group_id, policy) = (ring_group.group, &ring_group.policy);
        let leader = self.replicas.get(&group_id)?.leader()?;
        let usage = leader.usage()?;
        let need = need(ring_group, usage);
        let wait = |text: &str| Some(Err(text.to_owned()));
        let mirror = self.replicas.get(&group_id)?.state().shard.mirror;
        let is_allowed = match need {
            Need::Nothing => false,
            Need::Split => mirror.allows_split(),
            Need::Merge => mirror.is_writable() || self.is_paused_mirror(group_id),
        };
        if !is_allowed || ring_group.wish.is_some() {
            return None;
        } else if !self.has_rested(now, group_id) {
            return match need {
                Need::Split => wait(&format!(
                    "it will be split {} seconds after its last change",
                    policy.cooldown_ms() / 1_000
                )),
                _ => None,
            };
        }
        let group = number_of(group_id);
        if need == Need::Split {
            return if ring_group.shards.1 >= policy.most() {
                wait("it is too large, and there are as many shards as `shards` allows")
            } else if let Some(node) = self.voter_with_lost_store(group_id) {
                wait(&format!(
                    "it will be split after {node} has replaced its store"
                ))
            } else if let Some(at) = leader.middle() {
                Some(Ok(ShardChange::Split { group, at }))
            } else if ring_group.shards.1 < policy.least() {
                let at = leader.tail.middle_of_slots()?;
                Some(Ok(ShardChange::Split { group, at }))
            } else {
                wait("it is too large, and all its keys share one slot")
            };
        }
        let behind = |it: &&ListedGroup| {
            it.keyspace == ring_group.keyspace && it.slots.0 == ring_group.slots.1
        };
        let next = view
            .groups
            .iter()
            .filter(|it| !it.is_expected)
            .find(behind)?;
        let report = self.policy.neighbours.get(&next.group);
        let report = report.filter(|(at, ..)| now < at + FRESH_MS);
        let Some((_, theirs, has_rested)) = report else {
            let message = ShardMessage::Measure {
                of: next.group,
                by: group_id,
            };
            for node in &next.row {
                let message = GroupMessage::Shard(message.clone());
                self.out.send(node.clone(), message, Bytes::new());
            }
            return None;
        };
        let is_forced = ring_group.shards.1 > policy.most();
        let is_small = policy.percent(usage.with(*theirs)) < policy.merges_below();
        if !(is_forced || is_small) || !has_rested || next.wish.is_some() {
            None
        } else if theirs.bytes > MAX_MERGE_BYTES {
            wait("the next shard is too large to be merged: it holds more than 8 MiB")
        } else {
            Some(Ok(ShardChange::Merge { left: group }))
        }
    }

    /// Returns a usage report of a locally led shard for its neighbour.
    pub(super) fn measured(
        &mut self,
        now: u64,
        group_id: GroupId,
        by: GroupId,
    ) -> Option<(ShardMessage, Bytes)> {
        let usage = self.replicas.get(&group_id)?.leader()?.usage()?;
        let change_bytes = self.replicas.get(&group_id)?.state().change_bytes(group_id);
        let has_rested = self.has_rested(now, group_id) && change_bytes <= MAX_MERGE_CHANGE_BYTES;
        let message = ShardMessage::Measured {
            of: group_id,
            by,
            usage,
            has_rested,
        };
        Some((message, Bytes::new()))
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::ClusterId;
    use rkv_ring::keyspace::Policy;
    use rkv_ring::slot::SLOTS;

    use super::*;
    use crate::event::tests::view_of;

    #[test]
    fn needed_change_depends_on_usage_and_shard_count() {
        let group = GroupId {
            cluster: ClusterId(1),
            number: 1 << 32,
            generation: 1,
        };
        let needs = |shards, (least, most), keys| {
            let mut ring_group = view_of(&[(0, SLOTS, group)]).groups.remove(0);
            ring_group.shards = (shards, shards);
            ring_group.policy = Policy {
                shards: Some((least, most)),
                keys_per_shard: Some(100),
                ..Policy::default()
            };
            need(
                &ring_group,
                Usage {
                    keys,
                    ..Usage::default()
                },
            )
        };
        assert_eq!(needs(1, (1, 4), 100), Need::Nothing);
        assert_eq!(needs(1, (1, 4), 101), Need::Split);
        assert_eq!(needs(1, (2, 4), 0), Need::Split);
        assert_eq!(needs(2, (2, 4), 0), Need::Nothing);
        assert_eq!(needs(3, (2, 4), 49), Need::Merge);
        assert_eq!(needs(3, (2, 4), 50), Need::Nothing);
        assert_eq!(needs(3, (1, 2), 90), Need::Merge);
    }
}
