//! Finds the Raft replicas that a commit creates and deletes.

use rkv_messages::groups::LeaderReport;
use rkv_messages::message::TransferKind;
use rkv_ring::NodeName;
use rkv_server::membership::availability::ShardQuorum;
use rkv_vnode::View;

use super::PlannedTransfer;
use super::disks::Growth;
use crate::report::ClusterReport;

/// The effect of a commit on the Raft keyspaces and state machines.
#[derive(Default)]
pub(super) struct ShardMoves {
    pub(super) transfers: Vec<PlannedTransfer>,
    pub(super) growth: Growth,
    pub(super) warnings: Vec<String>,
    /// Whether the leader of a moving shard has not reported its size.
    pub(super) awaits_sizes: bool,
}

impl ShardMoves {
    /// Compares the shards' current voters with their placement in `after`.
    pub(super) fn new(cluster_report: &ClusterReport, after: &View) -> ShardMoves {
        let reports = &cluster_report.reports;
        let mut moves = ShardMoves::default();
        let before = ShardQuorum::all(&cluster_report.view, reports);
        let shards = before.iter().zip(ShardQuorum::all(after, reports));
        for ((before, after_commit), status) in shards.zip(cluster_report.strong()) {
            let led: Option<&LeaderReport> = before.leader.map(|(_, led)| led);
            let hosts: Vec<&NodeName> = match led {
                Some(led) => led.voters.iter().collect(),
                None => before.placement.iter().collect(),
            };
            let targets = &after_commit.placement;
            let bytes = led.and_then(|led| led.bytes);
            let departing = hosts.iter().copied().filter(|it| !targets.contains(it));
            let departing = Vec::from_iter(departing);
            for node in &departing {
                moves.growth.remove(node, bytes.unwrap_or(0));
            }
            // The leader sends the snapshot, whichever replica it replaces.
            let source = before.leader.map(|(node, _)| node);
            // Without a leader, a departing replica may be lost, so prefer one that stays.
            let staying = hosts.iter().find(|node| targets.contains(node));
            let source = source.or(staying.or(hosts.first()).copied());
            let arriving = targets.iter().filter(|node| !hosts.contains(node));
            for (to, from) in arriving.filter_map(|to| Some((to, source?))) {
                moves.growth.add(to, bytes.unwrap_or(0));
                moves.awaits_sizes |= led.is_some() && bytes.is_none();
                moves.transfers.push(PlannedTransfer {
                    kind: TransferKind::Ownership,
                    keyspace: Some(status.name.to_owned()),
                    partition: after.ring().partition_of(status.home_slot),
                    from: from.clone(),
                    to: to.clone(),
                    keys: status.keys,
                    bytes: bytes.unwrap_or(0),
                    keys_known: led.is_some(),
                    bytes_known: bytes.is_some(),
                });
            }
            moves.warnings.extend(too_few_replicas(&after_commit));
        }
        moves.warnings.dedup();
        moves
    }
}

/// Returns a warning if the shard is placed on fewer nodes than its `min_majority`.
fn too_few_replicas(shard: &ShardQuorum<'_>) -> Option<String> {
    let replicas = shard.placement.len();
    let required = shard.required(replicas);
    (replicas < required).then(|| {
        format!(
            "writes to keyspace {} will fail: they need {required} replicas, and it will have \
             {replicas}; lower its min_majority first",
            shard.keyspace.name
        )
    })
}
