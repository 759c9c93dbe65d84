//! An operator's control of the groups: chosen members and forced elections.

use std::collections::BTreeSet;

use rand::RngExt as _;
use rkv_groups::Event;
use rkv_messages::groups::RaftReport;
use rkv_ring::keyspace::Keyspace;
use rkv_ring::{KeyspaceChange, Member, NodeName, PartitionCount, Ring, Slot, Status};

use super::{CLUSTER, World};

impl World {
    /// Chooses the members of all shards. With none, the ring places them.
    pub(crate) fn choose(&mut self, members: &[&str]) {
        let (_, listed) = self.keyspaces.named("strong").unwrap();
        self.change(&KeyspaceChange::Members {
            name: "strong".to_owned(),
            expected: listed.members.clone(),
            members: members.iter().map(|it| NodeName::from(*it)).collect(),
        });
    }

    /// Chooses a random subset of the nodes, and forces an election on a random node.
    pub(crate) fn control_at_random(&mut self) {
        let all = ["a", "b", "c", "d"];
        let members = Vec::from_iter(all.into_iter().filter(|_| self.rng.random_ratio(3, 5)));
        self.choose(&members);
        let candidate = all[self.rng.random_range(0..all.len())];
        self.elect(candidate, candidate, u64::MAX);
    }

    /// Asks the replicas on node `to` to end `term` in favour of `candidate`.
    pub(crate) fn elect(&mut self, to: &str, candidate: &str, term: u64) {
        for listed in self.listed() {
            let event = Event::Elect {
                to: to.into(),
                group: listed.group,
                candidate: candidate.into(),
                term,
            };
            self.step(candidate, event);
        }
    }

    /// Begins the graceful shutdown of a node.
    #[allow(dead_code, reason = "only the quick simulations use it")]
    pub(crate) fn resign(&mut self, name: &str) {
        self.step(name, Event::Resign);
    }

    /// Returns the state of a node's first replica.
    pub(crate) fn raft(&self, name: &str) -> RaftReport {
        self.groups(name).reports().remove(0).raft.unwrap()
    }

    /// Returns the distinct sets of voters among all groups, each as a string of node names.
    pub(crate) fn voters(&self) -> Vec<String> {
        let led = self.leader_reports().into_iter().filter_map(|it| it.led);
        let voters = led.map(|led| led.voters.iter().map(NodeName::as_str).collect::<String>());
        Vec::from_iter(BTreeSet::from_iter(voters))
    }

    /// Places a shard with chosen members on a ring whose only replica set is `row`.
    pub(super) fn place_chosen(&self, keyspace: &Keyspace, home: Slot) -> Vec<NodeName> {
        let member = || Member::for_test(1, Status::Valid);
        let partitions = PartitionCount::new(8).unwrap();
        let mut ring = Ring::found(CLUSTER, "rkv", partitions, 3, "a".into(), member());
        let members = self.nodes.keys().filter(|it| !self.removed.contains(*it));
        ring.members = members.map(|it| (it.as_str().into(), member())).collect();
        ring.rows
            .fill(self.row.iter().map(|it| it.as_str().into()).collect());
        rkv_groups::replica_set(&ring, keyspace, home, |_, _| true)
    }
}
