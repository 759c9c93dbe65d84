//! Computes the health of each partition and builds the response of `rkv status`.
//!
//! Like request quorums, this counts replica positions: a down node with two positions in a
//! preference list counts as two missing replicas.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_api::maintenance::FormatStatus;
use rkv_api::scrub::{NodeScrub, Rebuilding};
use rkv_messages::alarm::AlarmKind;
use rkv_messages::change_report::ChangeLogReport;
use rkv_ring::claim::placement::zone_warnings;
use rkv_ring::remedy::imbalance_warning;
use rkv_ring::{Epoch, NodeName, Placement};
use rkv_server::membership::availability::ShardQuorum;
use serde::Serialize;

use super::Http;
use super::availability::Outage;
use super::cluster::members::{Member, members};
use super::cluster::scrub;
use super::cluster::transfers::{Transfer, transfers};
use super::cluster::upgrade::format_status;
use super::error::ApiError;
use super::report::alarms::{self, NodeAlarm, alarms};
use super::report::busiest::PartitionRate;
use super::report::shards::Shards;
use super::report::{ClusterReport, change_logs, hot_keys, redis_settings, settings_drift};

/// The health of a partition or of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Health {
    /// All N replicas serve reads and writes, and no hints are pending.
    Ok,
    /// All keyspaces and services have their quorums.
    Degraded,
    /// No majority serves, or a keyspace or service lacks one of its quorums.
    NoQuorum,
}

/// Partitions by health.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub(crate) struct Partitions {
    ok: usize,
    degraded: usize,
    no_quorum: usize,
}

/// Returns the cluster's health: that of its worst partition or Raft keyspace. Any alarm, and
/// any Raft replica without its state, makes it at best `Degraded`.
pub(crate) fn health(
    cluster_report: &ClusterReport,
    partitions: &Partitions,
    troubles: &[NodeAlarm],
) -> Health {
    let mut replicas = cluster_report.reports.values().flat_map(|it| &it.groups);
    let shards = ShardQuorum::all(&cluster_report.view, &cluster_report.reports);
    let is_rebuilding = replicas
        .any(|it| it.has_lost_state || it.led.as_ref().is_some_and(|led| !led.lagging.is_empty()));
    match partitions {
        Partitions { no_quorum: 1.., .. } => Health::NoQuorum,
        _ if troubles.iter().any(|alarm| alarm.is(AlarmKind::NoLeader)) => Health::NoQuorum,
        _ if shards.iter().any(ShardQuorum::is_unavailable) => Health::NoQuorum,
        Partitions { degraded: 1.., .. } => Health::Degraded,
        _ if is_rebuilding || !troubles.is_empty() => Health::Degraded,
        _ => Health::Ok,
    }
}

/// Counts the partitions by health.
pub(crate) fn partitions(cluster_report: &ClusterReport) -> Partitions {
    let (ring, hinted) = (cluster_report.ring(), cluster_report.hinted());
    let failing = Outage::now(cluster_report).partitions;
    let mut partitions = Partitions::default();
    for partition in ring.partitions.partitions() {
        let mut owners = ring.row(partition).iter();
        let is_complete = owners.all(|node| cluster_report.is_storing(node, partition));
        if failing.contains(&partition) {
            partitions.no_quorum += 1;
        } else if is_complete && !hinted.contains(&partition) {
            partitions.ok += 1;
        } else {
            partitions.degraded += 1;
        }
    }
    partitions
}

/// Returns a warning for each kind of request that fails although every partition has a majority
/// of its owners. No alarm explains those.
fn failing_requests(cluster_report: &ClusterReport, health: Health) -> Vec<String> {
    let outage = (health == Health::NoQuorum).then(|| Outage::now(cluster_report));
    let outage = outage.filter(|outage| outage.without_majority.is_empty());
    let failures = outage.into_iter().flat_map(|outage| outage.failures);
    let warnings = failures.map(|failure| format!("failing: {}", failure.message));
    warnings.collect()
}

/// The response of `rkv status`.
#[derive(Debug, Serialize)]
pub(crate) struct Overview {
    health: Health,
    /// The alarms of all members, most severe first.
    troubles: Vec<NodeAlarm>,
    /// Unix time of this document, in milliseconds.
    now_ms: u64,
    node: NodeName,
    /// The cluster's name.
    cluster: String,
    epoch: Epoch,
    claimant: NodeName,
    /// The number of hinted keys, summed over all nodes.
    hints: u64,
    /// The number of tombstones and expired-value markers, summed over all replicas.
    traces: u64,
    /// What blocks the reaping of tombstones older than `delete.grace_s`, other than scheduling.
    reaping_waits_for: BTreeSet<String>,
    /// Whether an operator has paused transfers.
    handoff_paused: bool,
    /// The ring format version that a program must support to be a member. Older programs cannot
    /// rejoin.
    ring_version: u16,
    placement: Placement,
    format: FormatStatus,
    partitions: Partitions,
    /// The shards of Raft keyspaces and state machines.
    shards: Shards,
    members: Vec<Member>,
    transfers: Vec<Transfer>,
    /// The running or last scrub of each member.
    scrubs: Vec<NodeScrub>,
    /// The members that are rebuilding replicas.
    rebuilding: Vec<Rebuilding>,
    change_logs: Vec<ChangeLogReport>,
    /// The role of a cluster that has a standby or a primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    standby_role: Option<rkv_server::standby::Role>,
    /// The partitions with the highest request rates.
    busiest: Vec<PartitionRate>,
    /// The keys of quorum keyspaces with the most Redis commands.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hot_keys: Vec<hot_keys::QuorumHotKey>,
    /// The peer through which this node has requested to join another cluster. An operator must
    /// commit the join there.
    joining: Option<String>,
    /// Whether this node rejects data requests because it has no data and is not a member yet.
    awaits_join: bool,
    /// The members' warnings, such as quarantined data directories and corrupt values.
    warnings: Vec<String>,
}

fn overview(cluster_report: &ClusterReport) -> Overview {
    let ring = cluster_report.ring();
    let (partitions, troubles) = (partitions(cluster_report), alarms(cluster_report));
    let health = health(cluster_report, &partitions, &troubles);
    let (traces, reaping_waits_for) = cluster_report.traces();
    let scrubs = scrub::latest(cluster_report);
    Overview {
        traces,
        reaping_waits_for,
        health,
        troubles,
        now_ms: cluster_report.wall_ms,
        node: cluster_report.view.me().clone(),
        cluster: ring.cluster_name.clone(),
        epoch: ring.epoch,
        claimant: ring.claimant.clone(),
        hints: cluster_report.hints(),
        handoff_paused: ring.handoff.paused,
        ring_version: ring.version(),
        placement: ring.placement,
        format: format_status(cluster_report),
        partitions,
        shards: cluster_report.shards(),
        joining: None,
        awaits_join: false,
        members: members(cluster_report),
        transfers: transfers(cluster_report),
        busiest: Vec::new(),
        hot_keys: hot_keys::hottest(cluster_report),
        warnings: cluster_report
            .reports
            .iter()
            .flat_map(|(node, report)| {
                let alarm = report.warnings.iter();
                alarm.map(move |warning| format!("{node}: {warning}"))
            })
            .chain(failing_requests(cluster_report, health))
            .chain(alarms::warnings(cluster_report))
            .chain(redis_settings::disagreement(cluster_report))
            .chain(settings_drift::warnings(cluster_report))
            .chain(zone_warnings(ring))
            .chain(imbalance_warning(ring))
            .chain(scrub::warnings(&scrubs))
            .collect(),
        scrubs,
        change_logs: change_logs::all(cluster_report),
        standby_role: rkv_server::standby::role_of(ring),
        rebuilding: scrub::rebuilding(cluster_report),
    }
}

/// `GET /v1/status`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Overview>, ApiError> {
    let cluster_report = ClusterReport::take(&http).await?;
    let overview = overview(&cluster_report);
    let awaits_join = http.node_core.join_gate().awaits_join();
    Ok(Json(Overview {
        health: match awaits_join {
            true => Health::NoQuorum,
            false => overview.health,
        },
        busiest: http
            .busiest
            .sample(&cluster_report, http.node_core.now_ms()),
        joining: http.node_core.join_gate().contact(),
        awaits_join,
        ..overview
    }))
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::{HintReport, ReplicaState};

    use super::super::report::fixture::*;
    use super::*;

    fn counts(cluster_report: &ClusterReport) -> (Health, [usize; 3]) {
        let p = partitions(cluster_report);
        (
            health(cluster_report, &p, &alarms(cluster_report)),
            [p.ok, p.degraded, p.no_quorum],
        )
    }

    #[test]
    fn cluster_health_is_that_of_the_worst_partition() {
        assert_eq!(
            counts(&healthy_report(bootstrapped(), &[])),
            (Health::Ok, [16, 0, 0])
        );
        let three = |down: &[&str]| healthy_report(cluster(3), down);
        assert_eq!(counts(&three(&[])), (Health::Ok, [16, 0, 0]));
        let one_down = (Health::Degraded, [0, 16, 0]);
        assert_eq!(counts(&three(&["node2"])), one_down);
        let two_down = (Health::NoQuorum, [0, 0, 16]);
        assert_eq!(counts(&three(&["node2", "node3"])), two_down);

        let catching_up = with_report(three(&[]), "node3", |report| {
            report.copies[4].state = ReplicaState::CatchingUp;
        });
        assert_eq!(counts(&catching_up), (Health::Degraded, [15, 1, 0]));
        let hinted = with_report(three(&[]), "node3", |report| {
            report.hints.push(HintReport {
                copy: copy(5),
                keys: 2,
                waiting_for: vec![],
            });
        });
        assert_eq!(counts(&hinted), (Health::Degraded, [15, 1, 0]));
        let silent = ClusterReport::new(three(&[]).view, Default::default());
        assert_eq!(counts(&silent).0, Health::NoQuorum);
    }

    #[test]
    fn alarms_degrade_cluster_health() {
        let ill = |cause| with_alarm(healthy_report(cluster(3), &[]), "node3", cause);
        for cause in AlarmKind::ALL {
            let (health, [ok, degraded, _]) = counts(&ill(cause));
            let expected = match cause {
                AlarmKind::NoLeader => Health::NoQuorum,
                _ => Health::Degraded,
            };
            assert_eq!(health, expected, "{cause:?}");
            let refuses = cause.refuses_writes();
            assert_eq!((ok, degraded), if refuses { (0, 16) } else { (16, 0) });
        }
        let two = with_alarm(ill(AlarmKind::DiskFull), "node2", AlarmKind::DiskFailing);
        assert_eq!(counts(&two), (Health::NoQuorum, [0, 0, 16]));
        let shown = json(&overview(&two));
        assert_eq!(shown["troubles"][0]["node"], "node2");
        assert_eq!(shown["troubles"][1]["cause"], "disk_full");
    }

    #[test]
    fn status_matches_the_documented_json() {
        let shown = json(&overview(&healthy_report(cluster(3), &["node2"])));
        assert_eq!(shown["health"], "degraded");
        let partitions = serde_json::json!({"ok": 0, "degraded": 16, "no_quorum": 0});
        assert_eq!(shown["partitions"], partitions);
        let shards = serde_json::json!({"all": 0, "without_leader": 0, "changing": 0});
        assert_eq!(shown["shards"], shards);
        assert_eq!(shown["members"].as_array().unwrap().len(), 3);
        assert_eq!(shown["transfers"], serde_json::json!([]));
        assert_eq!(json(&Health::NoQuorum), "no-quorum");
    }
}
