//! Finds the leaders of a Raft keyspace's shards, for cluster clients.
//!
//! A node knows the leader of each shard of which it has a replica. For the others it asks the
//! members in the background, at most once a second and only while clients ask it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rkv_messages::message::Report;
use rkv_ring::NodeName;
use rkv_server::{GroupId, ShardPlacement};
use rkv_vnode::View;

use crate::cluster::ClusterAccess;

/// Minimum interval between queries to the members, and their timeout.
const REFRESH_INTERVAL_MS: u64 = 1_000;
/// Older results are ignored in favour of the node to which requests were last sent.
const MAX_AGE_MS: u64 = 10_000;

/// A shard with its leader, if that is known.
pub(crate) type LedShard = (ShardPlacement, Option<NodeName>);

/// The leaders according to the members' reports.
#[derive(Default)]
pub(crate) struct ReportedLeaders(Arc<Mutex<Reported>>);

#[derive(Default)]
struct Reported {
    leaders: BTreeMap<GroupId, NodeName>,
    valid_until: u64,
    refresh_at: u64,
}

impl ReportedLeaders {
    /// Returns the shards of a Raft keyspace with their leaders.
    pub(crate) fn shards(
        &self,
        cluster: &ClusterAccess,
        view: &View,
        keyspace: &str,
    ) -> Vec<LedShard> {
        let (now, shards) = (
            cluster.node_core.now_ms(),
            ShardPlacement::all(view, keyspace),
        );
        let is_remote = |shard: &ShardPlacement| !shard.nodes.contains(view.me());
        if shards.iter().any(is_remote) {
            self.refresh(cluster, now);
        }
        let reported = self.0.lock();
        let with_leader = |shard: ShardPlacement| {
            let leader = reported.leaders.get(&shard.group);
            let leader = leader.filter(|_| is_remote(&shard) && now < reported.valid_until);
            let presumed =
                || (cluster.config.strong.as_ref())?.presumed_leader(keyspace, shard.slots.0);
            let leader = leader.cloned().or_else(presumed);
            (shard, leader)
        };
        shards.into_iter().map(with_leader).collect()
    }

    fn refresh(&self, cluster: &ClusterAccess, now: u64) {
        let mut reported = self.0.lock();
        if now < reported.refresh_at {
            return;
        }
        reported.refresh_at = now + REFRESH_INTERVAL_MS;
        drop(reported);
        let reported = self.0.clone();
        let done = Box::new(move |reports: BTreeMap<NodeName, Report>| {
            let mut reported = reported.lock();
            reported.leaders = leaders(&reports);
            reported.valid_until = now + MAX_AGE_MS;
        });
        cluster
            .node_core
            .queries()
            .reports(REFRESH_INTERVAL_MS, done);
    }
}

/// Returns the node that leads each group in the highest term.
fn leaders(reports: &BTreeMap<NodeName, Report>) -> BTreeMap<GroupId, NodeName> {
    let mut claims = Vec::new();
    for (node, report) in reports {
        let led = report.groups.iter().filter(|it| it.led.is_some());
        claims.extend(led.map(|it| (it.group, it.raft.as_ref().map(|raft| raft.term), node)));
    }
    // A later entry for the same group overwrites an earlier one.
    claims.sort();
    let claims = claims.into_iter();
    claims
        .map(|(group, _, node)| (group, node.clone()))
        .collect()
}
