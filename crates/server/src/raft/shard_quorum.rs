//! The replicas that a shard's Raft group needs, and which of them count according to the reports.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::alarm::AlarmKind;
use rkv_messages::groups::{GroupReport, LeaderReport, RaftReport};
use rkv_messages::message::Report;
use rkv_messages::raft_status::ReplicaRole;
use rkv_ring::NodeName;
use rkv_ring::keyspace::Keyspace;
use rkv_ring::slot::SLOTS;
use rkv_vnode::View;

use crate::raft::control::placement;

/// The number of entries by which a voter may lag if its leader's release does not report
/// [`LeaderReport::behind`].
const MAX_LAG: u64 = 256;

/// The reports of the members that replied.
pub type Reports = BTreeMap<NodeName, Report>;

/// One shard of a Raft keyspace or state machine.
pub struct ShardQuorum<'a> {
    /// Its keyspace.
    pub keyspace: &'a Keyspace,
    /// Its name in messages.
    pub label: String,
    /// The number of its Raft group.
    pub group: u64,
    /// The nodes that should host its replicas.
    pub placement: Vec<NodeName>,
    /// The leader's node and report, or `None` if no member reports leading it.
    pub leader: Option<(&'a NodeName, &'a LeaderReport)>,
    replicas: BTreeMap<&'a NodeName, &'a GroupReport>,
    rebuilding: BTreeSet<&'a NodeName>,
    view: &'a View,
    reports: &'a Reports,
}

impl<'a> ShardQuorum<'a> {
    /// Returns the shards that exist, in the order of the ring's keyspaces.
    pub fn all(view: &'a View, reports: &'a Reports) -> Vec<ShardQuorum<'a>> {
        let mut by_group: BTreeMap<_, BTreeMap<&NodeName, &GroupReport>> = BTreeMap::new();
        for (node, report) in reports {
            for replica in &report.groups {
                let id = (replica.group.number, replica.group.generation);
                by_group.entry(id).or_default().insert(node, replica);
            }
        }
        let mut all = Vec::new();
        for (number, keyspace) in view.ring().keyspaces.all() {
            for shard in keyspace.shards(number).iter().filter(|it| !it.is_expected) {
                let replicas = by_group.remove(&(shard.number, shard.generation));
                let replicas = replicas.unwrap_or_default();
                let entries = || replicas.iter().map(|(node, replica)| (*node, *replica));
                let leaders = entries().filter(|(_, replica)| replica.led.is_some());
                let leader = leaders.max_by_key(|(_, it)| it.raft.as_ref().map(|raft| raft.term));
                all.push(ShardQuorum {
                    keyspace,
                    label: shard_name(&keyspace.name, (shard.first, shard.end)),
                    group: shard.number,
                    placement: placement(view, keyspace, shard.home),
                    leader: leader.and_then(|(node, it)| Some((node, it.led.as_ref()?))),
                    rebuilding: rebuilding_nodes(reports, entries()),
                    replicas,
                    view,
                    reports,
                });
            }
        }
        all
    }

    /// Returns how many replicas must store a write in a group with this number of voters.
    pub fn required(&self, voters: usize) -> usize {
        let min_majority = self.keyspace.policy.raft.min_majority.unwrap_or(0);
        (voters / 2 + 1).max(usize::try_from(min_majority).unwrap_or(usize::MAX))
    }

    fn leader_raft(&self) -> Option<&RaftReport> {
        self.replicas.get(self.leader?.0)?.raft.as_ref()
    }

    fn has_stopped(&self, node: &NodeName) -> bool {
        self.replicas.get(node).is_some_and(|it| it.is_stopped)
    }

    /// Returns whether the replica on a voter's node lacks some of the group's state.
    fn is_behind(&self, node: &NodeName, led: &LeaderReport) -> bool {
        let lag = self.leader_raft().and_then(|raft| raft.lag(node));
        self.rebuilding.contains(node)
            || led.behind.contains(node)
            || led.lagging.contains(node)
            || lag.is_some_and(|lag| lag > MAX_LAG)
    }

    /// Returns whether the replica on `node` cannot be relied on. A node without a report may have
    /// crashed before the leader could notice.
    fn is_impaired(&self, node: &NodeName) -> bool {
        self.reports.get(node).is_none_or(|report| {
            let mut alarms = report.troubles.iter();
            alarms.any(|it| it.cause == AlarmKind::DataCorrupt)
                || self.has_stopped(node)
                || self.rebuilding.contains(node)
        })
    }

    /// Returns whether the shard needs `node` for its majority or its `min_majority`. Always true
    /// without a leader.
    pub fn needs(&self, node: &NodeName) -> bool {
        self.leader.is_none_or(|(_, led)| {
            // The leader of an idle group does not notice that a follower has stopped.
            let counts = |voter: &&NodeName| {
                self.view.is_up(voter) && !self.is_impaired(voter) && !self.is_behind(voter, led)
            };
            let healthy = || led.voters.iter().filter(counts);
            // An impaired replica may still be part of the majority, unless it has stopped.
            let may_vote = led.voters.contains(node) && !self.has_stopped(node);
            let others = healthy().filter(|voter| *voter != node).count();
            // The learners may have become voters since the leader's report.
            let may_be_promoted = led.learners.contains(node)
                && !self.is_impaired(node)
                && healthy().count() <= (led.voters.len() + led.learners.len()) / 2;
            may_vote && others < self.required(led.voters.len())
                || may_be_promoted
                || led.needs.contains(node)
        })
    }

    /// Returns whether the shard needs `node` even when all of its replicas are placed and healthy.
    pub fn always_needs(&self, node: &NodeName) -> bool {
        let replicas = self.placement.len();
        self.placement.contains(node) && replicas <= self.required(replicas)
    }

    /// Returns whether the shard cannot commit writes now. An election alone does not count.
    pub fn is_unavailable(&self) -> bool {
        let runs = |node: &&NodeName| self.view.is_up(node) && !self.has_stopped(node);
        let Some((_, led)) = self.leader else {
            return self.placement.iter().filter(runs).count() <= self.placement.len() / 2;
        };
        // Learners count towards `min_majority`.
        let running = led.voters.union(&led.learners).filter(runs).count();
        running < self.required(led.voters.len())
            || self.leader_raft().is_some_and(|raft| raft.is_stalled)
    }

    /// Returns whether the group survives fewer failures than it should, until the replica on
    /// `node` has caught up. `None` without a leader's report.
    pub(super) fn awaits(&self, node: &NodeName) -> Option<bool> {
        if !self.placement.contains(node) || self.has_stopped(node) {
            return Some(false);
        }
        let (_, led) = self.leader?;
        let is_current = |voter: &&NodeName| !self.is_behind(voter, led);
        let current = Vec::from_iter(led.voters.iter().filter(is_current));
        Some(!current.contains(&node) && current.len() < self.placement.len())
    }

    /// Returns whether a shard without a leader's report may have a leader, now or soon.
    pub(super) fn expects_leader(&self) -> bool {
        let live = || self.placement.iter().filter(|it| !self.view.is_down(it));
        let is_silent = |node: &NodeName| !self.reports.contains_key(node);
        let may_vote = |node: &&NodeName| {
            is_silent(node) || self.replicas.contains_key(node) && !self.has_stopped(node)
        };
        let reports = live().filter_map(|node| self.reports.get(node));
        let mut alarms = reports.flat_map(|report| &report.troubles);
        live().filter(may_vote).count() > self.placement.len() / 2
            && (live().any(is_silent) || !alarms.any(|it| it.cause == AlarmKind::NoLeader))
    }
}

/// Returns the nodes on which a shard is being rebuilt, given the reports of its `replicas`.
///
/// A leader counts a voter that has restarted with an empty store until it learns of the new store.
/// Each voter that has replied must therefore confirm its replica itself.
pub fn rebuilding_nodes<'a>(
    reports: &Reports,
    replicas: impl Iterator<Item = (&'a NodeName, &'a GroupReport)>,
) -> BTreeSet<&'a NodeName> {
    let replicas = BTreeMap::from_iter(replicas);
    let leader = replicas.values().find_map(|replica| replica.led.as_ref());
    let voters = leader.into_iter().flat_map(|led| &led.voters);
    let unconfirmed = voters.filter(|node| match replicas.get(node) {
        Some(replica) => is_replacing_a_voter(node, replica),
        None => reports.contains_key(*node),
    });
    let stateless = replicas.iter().filter(|(_, it)| it.has_lost_state);
    unconfirmed
        .chain(stateless.map(|(node, _)| *node))
        .collect()
}

/// Returns whether the replica on a voter's `node` is still a learner, or shares the configuration
/// with the replica of the node's previous store.
pub fn is_replacing_a_voter(node: &NodeName, replica: &GroupReport) -> bool {
    replica.raft.as_ref().is_some_and(|raft| {
        let on_node = raft.members.iter().filter(|member| member.node == *node);
        raft.role == ReplicaRole::Learner || on_node.count() > 1
    })
}

/// Returns a shard's name in messages: the keyspace, plus the slots if it has several shards.
pub fn shard_name(keyspace: &str, slots: (u16, u16)) -> String {
    match slots {
        (0, SLOTS) => keyspace.to_owned(),
        (first, end) => format!("{keyspace}, slots {first} to {},", end - 1),
    }
}
