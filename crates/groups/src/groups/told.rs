//! Reports a node's groups to operators: where they are, and which have no leader.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::groups::{GroupReport, Led};
use rkv_ring::NodeName;

use super::Groups;
use super::anew::Majority;
use crate::event::{Listed, View};
use crate::replica::{Replica, Stop};

/// An election takes less.
const LEADERLESS_MS: u64 = 3_000;

/// A keyspace that serves nothing: its group has no leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaderless {
    /// Which.
    pub keyspace: String,
    /// How many replicas decide.
    pub replicas: usize,
    /// The nodes of those that are missing.
    pub missing: BTreeSet<NodeName>,
    /// Whether these are lost for good, and with them perhaps what was acknowledged last.
    pub is_lost: bool,
}

/// Whom this node asks for the shards of each keyspace, by their first slots. It may have asked nobody yet, or be mistaken.
pub type Leaders = BTreeMap<String, BTreeMap<u16, NodeName>>;

impl Groups {
    /// See [`Leaders`].
    pub fn leaders(&self) -> Leaders {
        let mut leaders = Leaders::new();
        for listed in self.view.iter().flat_map(|view| &view.groups) {
            if let Some(node) = self.coordinator.leader(listed.group) {
                let of_keyspace = leaders.entry(listed.keyspace.clone()).or_default();
                of_keyspace.insert(listed.slots.0, node.clone());
            }
        }
        leaders
    }

    /// The replicas here, of groups that the ring lists.
    pub fn reports(&self) -> Vec<GroupReport> {
        let view = self.view.iter();
        let listed = view.flat_map(|view| view.groups.iter().map(move |listed| (view, listed)));
        let here = listed.filter_map(|(view, listed)| {
            let replica = self.replicas.get(&listed.group)?;
            replica.holds().then(|| self.report(view, listed, replica))
        });
        here.collect()
    }

    fn report(&self, view: &View, listed: &Listed, replica: &Replica) -> GroupReport {
        let is_lost = || self.majority_of(listed.group, replica, view) == Majority::Lost;
        GroupReport {
            group: listed.group,
            ring: view.ring,
            keys: u64::try_from(replica.keys()).unwrap_or(0),
            slots: (replica.shard().first, replica.shard().end),
            is_lost: replica.is_leaderless() && is_lost(),
            is_stopped: replica.stop_reason().is_some(),
            led: replica.leads().then(|| Led {
                waits_for: self.policy.waits_for(listed.group),
                ..replica.led()
            }),
        }
    }

    /// Returns the replicas here that have stopped, each with its keyspace if the ring is known.
    pub fn stopped(&self) -> Vec<(Option<String>, Stop)> {
        let stopped = self.replicas.iter().filter_map(|(of, replica)| {
            let stop = replica.stop_reason()?.clone();
            let mut listed = self.view.iter().flat_map(|view| &view.groups);
            let listed = listed.find(|listed| listed.group == *of);
            Some((listed.map(|listed| listed.keyspace.clone()), stop))
        });
        stopped.collect()
    }

    /// Whether nothing is lost with this store that anybody could take over: its groups have let it go, nobody stays behind, or
    /// they decide nothing anyway.
    pub fn may_stop(&self, now: u64) -> bool {
        let others = self.view.iter().flat_map(|view| &view.others);
        let leaves = |node: &NodeName| self.hellos.get(node).is_some_and(|hello| hello.leaves);
        let mut staying = others.filter(|(node, is_up)| **is_up && !leaves(node));
        let decides = |replica: &Replica| {
            let since = replica.leaderless_since();
            since.is_none_or(|since| now < since + LEADERLESS_MS)
        };
        let mut held = self.replicas.values().filter(|it| it.holds());
        staying.next().is_none() || !held.any(decides)
    }

    /// The keyspaces without a leader, as far as this node has a part in them or reaches nobody who has.
    pub fn leaderless(&self, now: u64) -> Vec<Leaderless> {
        let view = self.view.iter();
        let listed = view.flat_map(|view| view.groups.iter().map(move |listed| (view, listed)));
        listed
            .filter_map(|(view, listed)| self.leaderless_one(now, view, listed))
            .collect()
    }

    fn leaderless_one(&self, now: u64, view: &View, listed: &Listed) -> Option<Leaderless> {
        let is_down = |node: &&NodeName| view.others.get(*node) == Some(&false);
        let keyspace = listed.keyspace.clone();
        let replica = self.replicas.get(&listed.group).filter(|it| it.holds());
        let Some(replica) = replica else {
            let others = listed.row.iter().filter(|node| **node != self.me.node);
            let missing: BTreeSet<NodeName> = others.clone().filter(is_down).cloned().collect();
            return (!missing.is_empty() && missing.len() == others.count()).then_some(
                Leaderless {
                    keyspace,
                    replicas: listed.row.len(),
                    missing,
                    is_lost: false,
                },
            );
        };
        let members = replica.members();
        let since = replica.leaderless_since()?;
        // A stopped replica hears from no leader, even if there is one.
        let has_stopped = replica.stop_reason().is_some();
        if has_stopped || now < since + LEADERLESS_MS || !members.is_voter(&replica.id) {
            return None;
        }
        let is_missing = |site: &rkv_raft::Site| {
            let hello = self.hellos.get(&site.node);
            let is_there = hello.is_some_and(|hello| hello.store == site.store);
            *site != self.me && !is_there
        };
        let voters = members.voters.union(&members.incoming);
        let missing = voters.clone().filter(|id| is_missing(&id.site));
        Some(Leaderless {
            keyspace,
            replicas: voters.count(),
            missing: missing.map(|id| id.site.node.clone()).collect(),
            is_lost: self.majority_of(listed.group, replica, view) == Majority::Lost,
        })
    }
}

impl Replica {
    /// What this leader knows of its group.
    fn led(&self) -> Led {
        let members = self.members();
        let nodes = |ids: &mut dyn Iterator<Item = &rkv_raft::ReplicaId>| -> BTreeSet<NodeName> {
            ids.map(|id| id.site.node.clone()).collect()
        };
        let voters = nodes(&mut members.voters.union(&members.incoming));
        let is_needed = |node: &&NodeName| {
            !members.has_majority(|id| id.site.node != **node && self.has_caught_up(id))
        };
        Led {
            needs: voters.iter().filter(is_needed).cloned().collect(),
            learners: nodes(&mut members.learners.iter()),
            is_placed: self.is_placed(),
            ending: self.ending(),
            voters,
            usage: self.usage(),
            waits_for: None,
        }
    }
}
