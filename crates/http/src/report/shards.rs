//! Combines the members' reports on Raft keyspaces: the leader of each shard, and whether its
//! replicas are where the ring places them.

use std::collections::BTreeSet;

use rkv_messages::groups::{GroupReport, LeaderReport};
use rkv_ring::keyspace::{Keyspace, ShardRequest};
use rkv_ring::{NodeName, Partition, Slot};
use rkv_server::membership::convergence::{
    rebuild_obstacle, rebuilding_nodes, shard_name, shard_obstacle,
};
use rkv_server::raft::control::placement;
use serde::Serialize;

use super::ClusterReport;

/// The status of one shard of a Raft keyspace that is in use.
pub(crate) struct ShardStatus<'a> {
    pub(crate) name: &'a str,
    /// The shard's name in messages: the keyspace, plus the slots if it has several shards.
    pub(crate) label: String,
    /// The slot range, end exclusive.
    pub(crate) slots: (u16, u16),
    /// The exclusive end of the slots, including those of a neighbour that it is absorbing.
    pub(crate) end_after_merge: u16,
    /// The number of the shard's Raft group.
    pub(crate) group: u64,
    /// The requested split or merge.
    pub(crate) change: Option<&'a ShardRequest>,
    /// The partition whose owners host the shard's replicas.
    pub(crate) home: Partition,
    /// The slot that determines `home`.
    pub(crate) home_slot: Slot,
    /// The leader's node and report, or `None` if no member reports leading the shard.
    pub(crate) leader: Option<(&'a NodeName, &'a GroupReport, &'a LeaderReport)>,
    /// The nodes whose replicas have stopped.
    pub(crate) stopped: BTreeSet<&'a NodeName>,
    /// The nodes whose replicas have lost their state, or are being replaced after a restart.
    rebuilding: BTreeSet<&'a NodeName>,
    /// The leader's key count or, without a leader, the highest that a replica reports.
    pub(crate) keys: u64,
    /// The keys that the reported replicas have evicted since they were opened.
    pub(crate) evicted_keys: u64,
    /// The number of replicas that members have reported.
    replicas: usize,
    keyspace: &'a Keyspace,
    cluster_report: &'a ClusterReport,
}

/// Shard counts over all Raft keyspaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub(crate) struct Shards {
    all: usize,
    /// Shards without a leader, which are unavailable.
    without_leader: usize,
    /// Shards that are being split or merged.
    changing: usize,
}

impl ClusterReport {
    /// Counts the shards by state.
    pub(crate) fn shards(&self) -> Shards {
        let mut shards = Shards::default();
        for shard in self.strong() {
            shards.all += 1;
            shards.without_leader += usize::from(shard.leader.is_none());
            shards.changing += usize::from(shard.change.is_some());
        }
        shards
    }

    /// Returns all shards that the ring lists.
    pub(crate) fn strong(&self) -> impl Iterator<Item = ShardStatus<'_>> {
        let keyspaces = self.ring().keyspaces.all();
        keyspaces.flat_map(|(number, keyspace)| self.shards_of(number, keyspace))
    }

    /// Returns the shards of one keyspace.
    pub(crate) fn shards_of<'a>(
        &'a self,
        number: u32,
        keyspace: &'a Keyspace,
    ) -> Vec<ShardStatus<'a>> {
        let shards = keyspace.shards(number).into_iter();
        let there = shards.filter(|shard| !shard.is_expected);
        let statuses = there.map(|shard| {
            let id = (shard.number, shard.generation);
            let reports = self.reports.iter();
            let all =
                reports.flat_map(|(node, report)| report.groups.iter().map(move |it| (node, it)));
            let mut of_this = all.filter(|(_, it)| (it.group.number, it.group.generation) == id);
            let stopped = of_this.clone().filter(|(_, report)| report.is_stopped);
            let (first, end) = (shard.first, shard.end);
            let counts = of_this.clone().map(|(_, it)| (it.led.is_some(), it.keys));
            ShardStatus {
                name: &keyspace.name,
                label: shard_name(&keyspace.name, (first, end)),
                slots: (first, end),
                end_after_merge: keyspace.end_after_merge(&shard),
                group: shard.number,
                change: shard.wish.map(|(_, change)| change),
                home: self.ring().partition_of(shard.home),
                home_slot: shard.home,
                stopped: stopped.map(|(node, _)| node).collect(),
                rebuilding: rebuilding_nodes(&self.reports, of_this.clone()),
                keys: counts.max().map_or(0, |(_, keys)| keys),
                evicted_keys: of_this
                    .clone()
                    .map(|(_, report)| report.memory.evicted_keys)
                    .sum(),
                replicas: of_this.clone().count(),
                keyspace,
                leader: of_this.find_map(|(node, it)| Some((node, it, it.led.as_ref()?))),
                cluster_report: self,
            }
        });
        statuses.collect()
    }
}

impl ShardStatus<'_> {
    /// Returns the nodes that an operator has chosen. Empty if the shard follows its partition.
    pub(crate) fn chosen_members(&self) -> &BTreeSet<NodeName> {
        &self.keyspace.members
    }

    /// Returns the nodes that should host the shard.
    fn placement(&self) -> Vec<NodeName> {
        placement(&self.cluster_report.view, self.keyspace, self.home_slot)
    }

    pub(crate) fn is_up(&self, node: &NodeName) -> bool {
        self.cluster_report.view.is_up(node)
    }

    /// Returns whether the shard has no leader, and too many stopped replicas to elect one.
    pub(crate) fn is_halted(&self) -> bool {
        self.leader.is_none() && !self.stopped.is_empty() && 2 * self.stopped.len() >= self.replicas
    }

    /// Returns a data loss warning if removing `gone` destroys a majority of the shard's replicas.
    /// Only unreachable nodes count, because reachable ones hand off their data.
    pub(crate) fn loses(&self, gone: &BTreeSet<&NodeName>) -> Option<String> {
        let placement = self.placement();
        let voters: BTreeSet<&NodeName> = match &self.leader {
            Some((_, _, led)) => led.voters.iter().collect(),
            None if !self.chosen_members().is_empty() => placement.iter().collect(),
            None => self.cluster_report.ring().row(self.home).iter().collect(),
        };
        let lost = voters.intersection(gone).copied();
        let lost: Vec<&str> = lost
            .filter(|node| !self.cluster_report.view.is_up(node))
            .map(NodeName::as_str)
            .collect();
        let label = &self.label;
        let names = lost.join(", ");
        let remedy = "start them before the commit if possible: then nothing is lost";
        match lost.len() {
            all if all == voters.len() => Some(format!(
                "ALL replicas of Raft keyspace {label} are on {names}, which are unreachable: it \
                 will restart empty; {remedy}"
            )),
            max_reached if max_reached > voters.len() / 2 => Some(format!(
                "{max_reached} of {} replicas of Raft keyspace {label} are on {names}, which are \
                 unreachable: it will continue from the remaining ones, and the latest \
                 acknowledged writes may be lost; {remedy}",
                voters.len()
            )),
            _ => None,
        }
    }

    /// Returns why the shard has not settled. `None` if its replicas are where the ring places
    /// them, or only unreachable nodes lack one.
    pub(crate) fn waits_for(&self) -> Option<String> {
        let (view, stopped) = (&self.cluster_report.view, self.stopped.first().copied());
        let leader = self.leader.map(|(_, report, led)| (report, led));
        shard_obstacle(view, &self.label, || self.placement(), stopped, leader)
            .or_else(|| Some(rebuild_obstacle(&self.label, self.rebuilding.first()?)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rkv_messages::alarm::AlarmKind;
    use rkv_messages::groups::{MemberReport, RaftReport};
    use rkv_messages::message::ServiceId;
    use rkv_messages::raft_status::ReplicaRole;
    use rkv_ring::keyspace::{KeyspaceChange, group_number};
    use rkv_ring::slot::SLOTS;
    use rkv_server::GroupId;
    use rkv_server::membership::availability::ShardQuorum;
    use rkv_vnode::View;

    use super::super::fixture::*;
    use super::*;
    use crate::cluster::can_stop;
    use crate::cluster::settled;
    use crate::keyspaces;
    use crate::status;

    /// Returns a report of node1 to node3 with database 1 in use. `led` is the view of node2.
    fn used(down: &[&str], led: Option<LeaderReport>) -> ClusterReport {
        let mut ring = cluster(3);
        let begin = KeyspaceChange::Begin {
            name: "strong".to_owned(),
            group: 0,
            over: None,
            founder: "node1".into(),
            store: 7,
            is_machine: false,
        };
        ring.keyspaces = ring.keyspaces.after(&begin, 3).unwrap();
        let report = GroupReport {
            memory: Default::default(),
            group: GroupId {
                cluster: ring.cluster,
                number: group_number(1),
                generation: 1,
            },
            ring: (ring.lineage, ring.epoch),
            keys: 5,
            slots: (0, SLOTS),
            is_lost: false,
            is_stopped: false,
            has_lost_state: false,
            raft: None,
            led,
        };
        let ClusterReport {
            view, mut reports, ..
        } = healthy_report(ring, down);
        for (node, node_report) in &mut reports {
            let mut replica = report.clone();
            replica.led.take_if(|_| node.as_str() != "node2");
            node_report.groups.push(replica);
        }
        ClusterReport::new(view, reports)
    }

    /// Returns whether the only shard needs `node`.
    fn needs(report: &ClusterReport, node: &str) -> bool {
        let shards = ShardQuorum::all(&report.view, &report.reports);
        shards[0].needs(&node.into())
    }

    fn nodes(names: &[&str]) -> BTreeSet<NodeName> {
        names.iter().map(|name| NodeName::from(*name)).collect()
    }

    #[test]
    fn cluster_is_unsettled_until_strong_replicas_are_placed() {
        let waits = |down: &[&str], voters: &[&str], is_placed| {
            let led = LeaderReport {
                voters: nodes(voters),
                is_placed,
                ..LeaderReport::default()
            };
            let document = json(&settled::document(&used(down, Some(led))));
            let is_settled = document["settled"] == true;
            assert_eq!(is_settled, document["waits_for"] == serde_json::json!([]));
            !is_settled
        };
        let all = ["node1", "node2", "node3"];
        assert!(!waits(&[], &all, true));
        assert!(waits(&[], &all, false), "on another store");
        assert!(waits(&[], &["node2"], false));
        assert!(
            !waits(&["node3"], &["node1", "node2"], false),
            "node3 is down"
        );
        let document = json(&settled::document(&used(&[], None)));
        assert_eq!(document["waits_for"][0], "keyspace strong has no leader");
    }

    #[test]
    fn voter_without_progress_degrades_the_cluster() {
        let led = LeaderReport {
            voters: nodes(&["node1", "node2", "node3"]),
            lagging: nodes(&["node3"]),
            ..LeaderReport::default()
        };
        let report = used(&[], Some(led));
        let alarms = crate::report::alarms::alarms(&report);
        assert!(alarms[0].is(AlarmKind::ReplicaStalled) && alarms[0].node.as_str() == "node3");
        let health = status::health(&report, &status::partitions(&report), &[]);
        assert_eq!(health, status::Health::Degraded);
    }

    #[test]
    fn leader_that_commits_nothing_has_no_quorum() {
        let led = LeaderReport {
            voters: nodes(&["node1", "node2", "node3"]),
            ..LeaderReport::default()
        };
        let report = with_report(used(&[], Some(led)), "node2", |it| {
            it.groups[0].raft = Some(RaftReport {
                is_stalled: true,
                role: ReplicaRole::Leader,
                term: 1,
                commit_index: 1,
                applied_index: 1,
                last_index: 2,
                last_term: 1,
                members: Vec::new(),
            });
        });
        let health = status::health(&report, &status::partitions(&report), &[]);
        assert_eq!(health, status::Health::NoQuorum);
    }

    #[test]
    fn machine_replicas_are_placed_on_nodes_that_run_it() {
        let mut ring = cluster(5);
        let begin = KeyspaceChange::Begin {
            name: "store".to_owned(),
            group: 0,
            over: None,
            founder: "node1".into(),
            store: 7,
            is_machine: true,
        };
        ring.keyspaces = ring.keyspaces.after(&begin, 3).unwrap();
        let row = |view: &View| rkv_server::seen_by_groups(view).groups[0].row.clone();
        let mut view = View::new("node1".into(), Arc::new(ring));
        let owners = row(&view);
        let offered = |name: &str| [(ServiceId(200), name.to_owned())].into();
        for node in &owners {
            view = view.with_offered(node, offered("machine store"));
        }
        assert_eq!(row(&view), owners);
        view = view.with_offered(&owners[0], offered("machine another"));
        let others = row(&view);
        assert_eq!((others.len(), &others[..2]), (3, &owners[1..]));
        assert!(!others.contains(&owners[0]));
    }

    #[test]
    fn removing_an_unreachable_majority_warns_of_data_loss() {
        let loses = |down: &[&str], gone: &[&str]| {
            // Without a leader, the owners of the home partition count as the voters.
            let cluster_report = healthy_report(used(&[], None).ring().clone(), down);
            let gone = nodes(gone);
            let gone = gone.iter().collect();
            let losses: Vec<_> = cluster_report
                .strong()
                .filter_map(|it| it.loses(&gone))
                .collect();
            losses.concat()
        };
        assert_eq!(
            loses(&[], &["node2", "node3"]),
            "",
            "reachable nodes hand off"
        );
        assert_eq!(loses(&["node3"], &["node2", "node3"]), "");
        let warning = loses(&["node2", "node3"], &["node2", "node3"]);
        assert!(warning.starts_with("2 of 3 replicas of Raft keyspace strong are on node2, node3"));
    }

    #[test]
    fn stopped_replica_does_not_count_towards_the_majority() {
        let led = LeaderReport {
            voters: nodes(&["node1", "node2", "node3"]),
            is_placed: true,
            ..LeaderReport::default()
        };
        let healthy = used(&[], Some(led));
        let cluster_report = with_report(healthy, "node3", |it| it.groups[0].is_stopped = true);
        let shard = cluster_report.strong().next().unwrap();
        let needed = ["node1", "node2", "node3"].map(|node| needs(&cluster_report, node));
        assert_eq!(needed, [true, true, false]);
        assert!(shard.waits_for().unwrap().contains("replica on node3"));
        assert!(!shard.is_halted());
    }

    #[test]
    fn replica_on_a_node_with_corrupt_data_does_not_count_towards_the_majority() {
        let led = LeaderReport {
            voters: nodes(&["node1", "node2", "node3"]),
            ..LeaderReport::default()
        };
        let cluster_report = with_alarm(used(&[], Some(led)), "node3", AlarmKind::DataCorrupt);
        let needed = ["node1", "node2", "node3"].map(|node| needs(&cluster_report, node));
        assert_eq!(needed, [true, true, false]);
    }

    #[test]
    fn lost_state_degrades_and_unsettles_the_cluster() {
        let led = LeaderReport {
            voters: nodes(&["node1", "node2", "node3"]),
            is_placed: true,
            ..LeaderReport::default()
        };
        let healthy = used(&[], Some(led));
        let cluster_report = with_report(healthy, "node3", |it| it.groups[0].has_lost_state = true);
        let document = json(&settled::document(&cluster_report));
        assert_eq!(document["settled"], false);
        assert_eq!(
            document["waits_for"][0],
            "keyspace strong is being rebuilt on node3"
        );
        assert!(needs(&cluster_report, "node1"));
        let partitions = status::partitions(&cluster_report);
        let health = status::health(&cluster_report, &partitions, &[]);
        assert_eq!(health, status::Health::Degraded);
    }

    #[test]
    fn voter_that_restarted_empty_does_not_count_although_the_leader_still_counts_it() {
        let raft = |role, members: &[&str]| {
            let member = |node: &&str| MemberReport {
                node: (*node).into(),
                is_voter: true,
                match_index: None,
            };
            Some(RaftReport {
                is_stalled: false,
                role,
                term: 1,
                commit_index: 1,
                applied_index: 1,
                last_index: 1,
                last_term: 1,
                members: members.iter().map(member).collect(),
            })
        };
        let (all, joint) = (
            ["node1", "node2", "node3"],
            ["node1", "node2", "node3", "node3"],
        );
        for (stage, replica, counts) in [
            ("empty", None, false),
            ("learner", raft(ReplicaRole::Learner, &all), false),
            ("joint", raft(ReplicaRole::Follower, &joint), false),
            ("voter", raft(ReplicaRole::Follower, &all), true),
        ] {
            let led = LeaderReport {
                voters: nodes(&all),
                is_placed: true,
                ..LeaderReport::default()
            };
            let cluster_report = with_report(used(&[], Some(led)), "node3", |it| match replica {
                Some(raft) => it.groups[0].raft = Some(raft),
                None => it.groups.clear(),
            });
            let status = json(&settled::document(&cluster_report));
            assert_eq!(status["settled"], counts, "{stage}");
            assert_eq!(status["waits_for"][0].is_null(), counts, "{stage}");
            let next = json(&can_stop::document(&cluster_report, "node1".into()));
            assert_eq!(next["can_stop"], counts, "{stage}");
        }
    }

    #[test]
    fn voter_without_a_report_does_not_count_although_the_leader_still_counts_it() {
        let all = ["node1", "node2", "node3"];
        let led = LeaderReport {
            voters: nodes(&all),
            is_placed: true,
            ..LeaderReport::default()
        };
        let mut cluster_report = used(&[], Some(led));
        cluster_report.reports.remove(&NodeName::from("node3"));
        let needed = all.map(|node| needs(&cluster_report, node));
        assert_eq!(needed, [true, true, false]);

        // If node1 has restarted empty, the leader has a majority only with node3.
        let cluster_report = with_report(cluster_report, "node1", |it| it.groups.clear());
        assert!(needs(&cluster_report, "node3"));
    }

    #[test]
    fn key_count_of_a_leaderless_keyspace_is_unknown() {
        let document = |led| json(&keyspaces::documents(&used(&[], led)))[1].clone();
        let (led, leaderless) = (document(Some(LeaderReport::default())), document(None));
        assert_eq!(
            (&led["keys"], &led["keys_known"]),
            (&5.into(), &true.into())
        );
        assert_eq!(leaderless["keys_known"], false);
        assert_eq!(leaderless["shards"][0]["keys_known"], false);
        assert_eq!(leaderless["keys"], 5, "a follower's count is the estimate");
    }

    #[test]
    fn node_needed_by_a_shard_cannot_stop() {
        let led = LeaderReport {
            needs: nodes(&["node1"]),
            ..LeaderReport::default()
        };
        let cluster_report = used(&[], Some(led));
        let document = |node: &str| json(&can_stop::document(&cluster_report, node.into()));
        assert_eq!(document("node3")["can_stop"], true);
        let refused = document("node1");
        assert_eq!(
            (&refused["can_stop"], &refused["keyspaces"][0]),
            (&false.into(), &"strong".into())
        );
        assert!(
            refused["reason"]
                .as_str()
                .unwrap()
                .contains("keyspace strong")
        );
    }
}
