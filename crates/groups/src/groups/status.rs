//! Reports a node's groups to operators: where they are, and which have no leader.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::groups::GroupReport;
use rkv_ring::NodeName;

use super::Groups;
use super::force_recovery::Majority;
use crate::event::{ListedGroup, View};
use crate::machine::stop::Stop;
use crate::replica::Replica;

/// Longer than an election takes with the default timeouts.
const LEADERLESS_MS: u64 = 3_000;

/// A shard that this node cannot serve, because it reaches no leader of its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaderless {
    /// The keyspace's name.
    pub keyspace: String,
    /// The number of voters.
    pub replicas: usize,
    /// The nodes of the missing voters.
    pub missing: BTreeSet<NodeName>,
    /// Whether they are permanently lost, possibly with the latest acknowledged writes.
    pub is_lost: bool,
}

/// The presumed leader of each shard, by keyspace and first slot. Without a local replica, an entry
/// may be stale, or missing if this node has sent no request yet.
pub type Leaders = BTreeMap<String, BTreeMap<u16, NodeName>>;

impl Groups {
    /// Returns each group that the ring lists, with the view.
    fn ring_groups(&self) -> impl Iterator<Item = (&View, &ListedGroup)> {
        let view = self.view.as_deref().into_iter();
        view.flat_map(|view| view.groups.iter().map(move |it| (view, it)))
    }

    /// See [`Leaders`].
    pub fn leaders(&self) -> Leaders {
        let mut leaders = Leaders::new();
        for ring_group in self.view.iter().flat_map(|view| &view.groups) {
            let replica = self.replica_with_data(ring_group.group);
            let leader = replica.and_then(|it| it.raft.leader_node());
            if let Some(node) = leader.or_else(|| self.coordinator.leader(ring_group.group)) {
                let of_keyspace = leaders.entry(ring_group.keyspace.clone()).or_default();
                of_keyspace.insert(ring_group.slots.0, node.clone());
            }
        }
        leaders
    }

    /// Returns reports on the local replicas of listed groups.
    pub fn reports(&self) -> Vec<GroupReport> {
        let here = self.ring_groups().filter_map(|(view, ring_group)| {
            let replica = self.replica_with_data(ring_group.group)?;
            let is_lost = replica.raft.is_leaderless()
                && self.majority_of(ring_group.group, replica, view) == Majority::Lost;
            let waits_for = self.policy.waits_for(ring_group.group);
            Some(replica.report(self.schedule.maintained_at, view.ring, is_lost, waits_for))
        });
        here.collect()
    }

    /// Returns the replicas here that have stopped, each with its keyspace if the ring is known.
    pub fn stopped(&self) -> Vec<(Option<String>, Stop)> {
        let stopped = self.replicas.iter().filter_map(|(group_id, replica)| {
            let stop = replica
                .raft
                .stop_reason(replica.state().applied.index)?
                .clone();
            let ring_group = self.ring_group(*group_id);
            Some((ring_group.map(|it| it.keyspace.clone()), stop))
        });
        stopped.collect()
    }

    /// Returns the keyspace and the node of each follower that has not caught up after several
    /// snapshots from a leader on this node.
    #[doc(hidden)]
    pub fn repeated_snapshots(&self) -> Vec<(String, NodeName)> {
        let followers = self.replicas.iter().flat_map(|(group_id, replica)| {
            replica.repeated_snapshots().filter_map(|node| {
                Some((self.ring_group(*group_id)?.keyspace.clone(), node.clone()))
            })
        });
        followers.collect()
    }

    /// Returns whether this store can be discarded without losing data that could be handed off:
    /// its groups have removed it, no other node remains, or the groups have no leader anyway.
    pub fn may_stop(&self, now: u64) -> bool {
        let others = self.view.iter().flat_map(|view| &view.others);
        let leaves = |node: &NodeName| self.hellos.get(node).is_some_and(|hello| hello.leaves);
        let mut staying = others.filter(|(node, is_up)| **is_up && !leaves(node));
        let decides = |replica: &Replica| {
            let since = replica.raft.leaderless_since();
            since.is_none_or(|since| {
                now < since + LEADERLESS_MS + replica.raft.election_allowance_ms()
            })
        };
        let mut hosted = self.replicas.values().filter(|it| it.raft.has_data());
        staying.next().is_none() || !hosted.any(decides)
    }

    /// Returns the keyspaces with a shard whose leader this node cannot reach, directly or through
    /// a relay. The node is ready for Raft requests if there is none.
    pub fn unserved(&self) -> Vec<String> {
        let all = self.leaderless(self.schedule.maintained_at).into_iter();
        Vec::from_iter(BTreeSet::from_iter(all.map(|it| it.keyspace)))
    }

    /// Returns the shards whose leader this node cannot reach, with the likely cause.
    pub fn leaderless(&self, now: u64) -> Vec<Leaderless> {
        let unserved = self
            .ring_groups()
            .filter(|(_, it)| self.coordinator.is_unserved(now, it.group));
        unserved
            .map(|(view, ring_group)| self.leaderless_one(view, ring_group))
            .collect()
    }

    /// Probes the groups whose leader may be out of reach even though no request has failed.
    pub(super) fn probe_leaders(&mut self, now: u64, view: &View) {
        let is_down = |node: &&NodeName| view.others.get(*node) == Some(&false);
        for ring_group in view.groups.iter().filter(|it| !it.is_expected) {
            let replica = self.replica_with_data(ring_group.group);
            let lacks_majority =
                || 2 * ring_group.row.iter().filter(is_down).count() >= ring_group.row.len();
            if replica.map_or_else(lacks_majority, |it| it.raft.is_leaderless()) {
                self.coordinator.suspect(now, ring_group.group);
            }
        }
        self.coordinator.probe(now, &view.groups);
    }

    /// Requires a new round trip of the groups whose leader or majority is on `silent` nodes. A
    /// quiesced group would not notice before its next request.
    pub(super) fn suspect_groups_on(&mut self, now: u64, silent: &BTreeSet<NodeName>) {
        let Some(view) = self.view.clone() else {
            return;
        };
        let is_lost =
            |node: &&NodeName| silent.contains(*node) || view.others.get(*node) == Some(&false);
        for ring_group in view.groups.iter().filter(|it| !it.is_expected) {
            let replica = self.replica_with_data(ring_group.group);
            let leader = replica.and_then(|it| it.raft.leader_node());
            let leader = leader.or_else(|| self.coordinator.leader(ring_group.group));
            if leader.is_some_and(|node| silent.contains(node))
                || 2 * ring_group.row.iter().filter(is_lost).count() >= ring_group.row.len()
            {
                self.coordinator.suspect(now, ring_group.group);
            }
        }
    }

    fn leaderless_one(&self, view: &View, ring_group: &ListedGroup) -> Leaderless {
        let keyspace = ring_group.keyspace.clone();
        let replica = self.replica_with_data(ring_group.group);
        let Some(replica) = replica else {
            let is_down = |node: &&NodeName| view.others.get(*node) == Some(&false);
            return Leaderless {
                keyspace,
                replicas: ring_group.row.len(),
                missing: ring_group.row.iter().filter(is_down).cloned().collect(),
                is_lost: false,
            };
        };
        let members = replica.raft.members();
        let is_missing = |site: &rkv_raft::StoreAddress| {
            let hello = self.hellos.get(&site.node);
            let is_there = hello.is_some_and(|hello| hello.store == site.store);
            *site != self.me && !is_there
        };
        let voters = members.voters.union(&members.incoming);
        let missing = voters.clone().filter(|id| is_missing(&id.site));
        Leaderless {
            keyspace,
            replicas: voters.count(),
            missing: missing.map(|id| id.site.node.clone()).collect(),
            is_lost: self.majority_of(ring_group.group, replica, view) == Majority::Lost,
        }
    }
}
