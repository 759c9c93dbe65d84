//! Decides whether a load balancer should send requests to this node.
//!
//! A node is not ready if it would fail requests that another node can serve, or if it can serve
//! none. If all nodes have the same alarm they all stay ready: a load balancer without a ready node
//! rejects everything, including reads that would succeed.
//!
//! After its start, a node is also not ready until its Raft replicas have caught up.
//!
//! A probe for one quorum keyspace instead checks only that this node can write all of its keys.

use std::collections::BTreeSet;
use std::time::Duration;

use rkv_messages::alarm::AlarmKind;
use rkv_ring::{NodeName, Partition, Status};
use rkv_server::membership::availability::{Ability, Quorum};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::Http;
use crate::report::ClusterReport;

/// Timeout for member reports. Load balancers typically wait one or two seconds for a probe.
const REPORT_TIMEOUT_MS: u64 = 400;
/// How long a result is cached.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// The reason why this node is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NotReady {
    /// `no_quorum`, `not_member`, `loading_users`, `catching_up`, the name of an [`AlarmKind`], or
    /// the reason of the error that a write would get.
    pub(crate) reason: &'static str,
    /// The problem and its remedy.
    pub(crate) message: String,
}

/// The cached results of the last checks.
#[derive(Debug, Default)]
pub(crate) struct ReadinessCache {
    node: Mutex<Option<(Instant, Option<NotReady>)>>,
    failing_stores: Mutex<Option<(Instant, Vec<NodeName>)>>,
}

/// Returns why this node is not ready, or `None` if it is. Queries other members only if there is a
/// local problem or a quorum keyspace is named.
pub(crate) async fn check(http: &Http, keyspace: Option<&str>) -> Option<NotReady> {
    if http.parts.redis.is_cut_off() {
        let message = "this node cannot reach a majority of the replicas of database 0, and \
                       rejects Redis clients: start the others, or fix the network to them";
        return Some(because(AlarmKind::NoMajority.as_str(), message.to_owned()));
    }
    if http.parts.redis.awaits_users() {
        let message = "this node has not loaded the stored users, and rejects Redis clients: \
                       start a majority of the replicas of the keyspace redis:users, or see \
                       `rkv standby status` on a new standby";
        return Some(because("loading_users", message.to_owned()));
    }
    if let Some(name) = keyspace {
        return match check_keyspace(http, name, &[]) {
            None => check_keyspace(http, name, &failing_stores(http).await),
            not_ready => not_ready,
        };
    }
    let strong = http.parts.strong.as_ref();
    let has_caught_up = strong.is_none_or(|it| it.catch_up().is_complete(&http.node_core.view()));
    if has_caught_up && is_healthy(http) {
        return None;
    }
    let mut readiness = http.readiness.node.lock().await;
    if let Some((at, why_not_ready)) = &*readiness
        && at.elapsed() < CACHE_TTL
    {
        return why_not_ready.clone();
    }
    let cluster_report = ClusterReport::take_within(http, REPORT_TIMEOUT_MS)
        .await
        .ok()?;
    let only_logs_fail = strong.is_some_and(|it| it.only_logs_are_failing(&http.node_core));
    let (view, reports) = (&cluster_report.view, &cluster_report.reports);
    let catching_up = strong.and_then(|it| it.catch_up().review(view, reports));
    let why_not_ready = match is_healthy(http) {
        true => None,
        false => why_not_ready(&cluster_report, only_logs_fail),
    };
    let why_not_ready = why_not_ready.or(catching_up.map(|it| because("catching_up", it)));
    *readiness = Some((Instant::now(), why_not_ready.clone()));
    why_not_ready
}

/// Returns the members that report that they reject writes. A silent one may only be busy.
async fn failing_stores(http: &Http) -> Vec<NodeName> {
    let mut cached = http.readiness.failing_stores.lock().await;
    if cached
        .as_ref()
        .is_none_or(|(at, _)| at.elapsed() >= CACHE_TTL)
        && let Ok(report) = ClusterReport::take_within(http, REPORT_TIMEOUT_MS).await
    {
        let fails = |node: &&NodeName| report.alarms_of(node).any(|it| it.cause.refuses_writes());
        let failing = report.reports.keys().filter(fails).cloned().collect();
        *cached = Some((Instant::now(), failing));
    }
    cached
        .as_ref()
        .map_or_else(Vec::new, |(_, failing)| failing.clone())
}

/// Returns why this node cannot write all keys of the quorum keyspace `name`, or `None` if it can.
fn check_keyspace(http: &Http, name: &str, failing: &[NodeName]) -> Option<NotReady> {
    let node_core = &http.node_core;
    let keyspace = node_core.catalog().keyspace(Some(name));
    match keyspace.and_then(|it| node_core.readiness().unwritable_partitions(&it, failing)) {
        Ok(0) => None,
        Ok(count) => {
            let all = node_core.view().ring().partitions.get();
            let message = format!(
                "this node cannot reach the quorums of keyspace {name} in {count} of {all} \
                 partitions: see `rkv status`"
            );
            Some(because("no_quorum", message))
        }
        Err(error) => Some(because(error.reason(), error.to_string())),
    }
}

/// Returns whether this node has no alarms and reaches a majority of each partition's owners, so
/// that no other node could do better.
fn is_healthy(http: &Http) -> bool {
    let (view, host) = (http.node_core.view(), http.node_core.host());
    let missing = host.status().health().unwrap_or_default().missing_ms;
    let majority = Quorum::majority(view.ring().replicas);
    let ability =
        |node: &NodeName| Ability::all_if(view.is_up(node) && !missing.contains_key(node));
    let mut rows = view.ring().rows.iter();
    view.serves()
        && host.alarms().active().is_empty()
        && rows.all(|row| majority.is_met(&view, row, ability))
}

/// Returns whether a node with this alarm fails some of the requests that it coordinates. Disk
/// alarms do not count, because the other owners still store the writes.
fn fails_requests(cause: AlarmKind) -> bool {
    matches!(
        cause,
        AlarmKind::ClockOff
            | AlarmKind::RingNotSaved
            | AlarmKind::NoLeader
            | AlarmKind::ReplicaStalled
            | AlarmKind::DatabaseConflict
    )
}

/// Returns why this node is not ready, or `None` if no other node would do better.
fn why_not_ready(cluster_report: &ClusterReport, only_logs_fail: bool) -> Option<NotReady> {
    let (view, me) = (&cluster_report.view, cluster_report.view.me());
    if !view.serves() {
        let message = "this node is not a full member of its cluster: use another node";
        return Some(because("not_member", message.to_owned()));
    }
    // Even if every node has this alarm: a rolling upgrade must not continue past it.
    let mut alarms = cluster_report.alarms_of(me);
    if let Some(alarm) = alarms.find(|alarm| alarm.cause == AlarmKind::ReplicaStopped) {
        let message = format!("{}; {}", alarm.what, alarm.remedy);
        return Some(because(alarm.cause.as_str(), message));
    }
    let mine = served_through(cluster_report, me);
    let others: Vec<&NodeName> = cluster_report
        .reports
        .keys()
        .filter(|node| *node != me && stands_in(cluster_report, node))
        .collect();
    let is_unaffected = |node: &&&NodeName| {
        !cluster_report
            .alarms_of(node)
            .any(|t| fails_requests(t.cause))
    };
    let unaffected: Vec<&NodeName> = others.iter().filter(is_unaffected).copied().collect();
    let local = AlarmKind::ALL
        .iter()
        .filter(|cause| fails_requests(**cause))
        .filter(|cause| {
            !(only_logs_fail && matches!(cause, AlarmKind::NoLeader | AlarmKind::ReplicaStalled))
        });
    let mut local =
        local.filter_map(|cause| cluster_report.alarms_of(me).find(|t| t.cause == *cause));
    if let Some(trouble) = local.next().filter(|_| !unaffected.is_empty()) {
        let message = format!("{}; {}", trouble.what, trouble.remedy);
        return Some(because(trouble.cause.as_str(), message));
    }
    let has_better = || {
        let mut others = unaffected.iter();
        others.any(|node| served_through(cluster_report, node) > mine)
            || served_among(cluster_report, &silent(cluster_report)) > mine
    };
    (mine == 0 || has_better()).then(|| lacks_quorum(cluster_report, mine))
}

fn because(reason: &'static str, message: String) -> NotReady {
    NotReady { reason, message }
}

fn lacks_quorum(cluster_report: &ClusterReport, mine: usize) -> NotReady {
    let links = [AlarmKind::NoMajority, AlarmKind::CutLinks];
    let mut local = cluster_report.alarms_of(cluster_report.view.me());
    let local = local.find(|trouble| links.contains(&trouble.cause));
    let all = cluster_report.ring().partitions.get();
    let served = format!("this node reaches a quorum of {mine} of {all} partitions");
    match local {
        Some(trouble) => because(
            trouble.cause.as_str(),
            format!("{served}; {}; {}", trouble.what, trouble.remedy),
        ),
        None => because("no_quorum", served),
    }
}

fn stands_in(cluster_report: &ClusterReport, node: &NodeName) -> bool {
    let member = cluster_report.ring().members.get(node);
    member.is_some_and(|member| member.status.stands_in())
}

/// Counts the partitions for which `coordinator` reaches a quorum. An owner that did not report in
/// time may only be busy, so it is assumed to be serving.
fn served_through(cluster_report: &ClusterReport, coordinator: &NodeName) -> usize {
    let answers = |owner: &NodeName, partition| {
        let is_silent = !cluster_report.reports.contains_key(owner);
        is_silent || cluster_report.serving_totals(owner, partition).is_some()
    };
    count(cluster_report, |owner, partition| {
        cluster_report.reaches(coordinator, owner) && answers(owner, partition)
    })
}

/// Counts the partitions for which `nodes` alone form a quorum.
fn served_among(cluster_report: &ClusterReport, nodes: &BTreeSet<&NodeName>) -> usize {
    count(cluster_report, |owner, _| nodes.contains(owner))
}

fn count(cluster_report: &ClusterReport, counts: impl Fn(&NodeName, Partition) -> bool) -> usize {
    let ring = cluster_report.ring();
    let majority = Quorum::majority(ring.replicas);
    let has_quorum = |partition: &Partition| {
        let ability = |owner: &NodeName| Ability::all_if(counts(owner, *partition));
        majority.is_met(&cluster_report.view, ring.row(*partition), ability)
    };
    ring.partitions.partitions().filter(has_quorum).count()
}

/// Returns the members that no reporting node can reach, except those marked as down. They may be
/// serving on the other side of a network partition.
fn silent(cluster_report: &ClusterReport) -> BTreeSet<&NodeName> {
    let members = cluster_report.ring().members.iter();
    let members = members.filter(|(_, m)| m.status.stands_in() && m.status != Status::Down);
    let is_reachable = |node: &NodeName| {
        let mut reporters = cluster_report.reports.keys();
        reporters.any(|reporter| cluster_report.reaches(reporter, node))
    };
    members
        .map(|(node, _)| node)
        .filter(|node| !is_reachable(node))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture::*;

    fn reason(cluster_report: &ClusterReport) -> Option<&'static str> {
        why_not_ready(cluster_report, false).map(|why_not_ready| why_not_ready.reason)
    }

    /// Also verifies that nodes stay ready when all have the same alarm, except `replica_stopped`.
    #[test]
    fn node_with_an_alarm_is_not_ready_if_another_would_do_better() {
        let three = || healthy_report(cluster(3), &[]);
        assert_eq!(reason(&three()), None);
        for cause in AlarmKind::ALL {
            let always = (cause == AlarmKind::ReplicaStopped).then(|| cause.as_str());
            let expected = fails_requests(cause).then(|| cause.as_str()).or(always);
            assert_eq!(reason(&with_alarm(three(), "node1", cause)), expected);
            assert_eq!(reason(&with_alarm(three(), "node2", cause)), None);
            let all = ["node1", "node2", "node3"];
            let all = all
                .iter()
                .fold(three(), |s, node| with_alarm(s, node, cause));
            assert_eq!(reason(&all), always, "{cause:?} everywhere");
        }
        assert_eq!(
            reason(&with_alarm(
                healthy_report(bootstrapped(), &[]),
                "node1",
                AlarmKind::ClockOff
            )),
            None
        );
    }

    #[test]
    fn node_that_reaches_no_leader_is_not_ready() {
        let cluster_report = with_alarm(
            healthy_report(cluster(3), &[]),
            "node1",
            AlarmKind::NoLeader,
        );
        assert_eq!(reason(&cluster_report), Some("no_leader"));
        assert_eq!(why_not_ready(&cluster_report, true), None);
    }

    #[test]
    fn node_that_reaches_fewer_quorums_than_others_is_not_ready() {
        assert_eq!(reason(&healthy_report(cluster(3), &["node2"])), None);
        assert_eq!(
            reason(&healthy_report(cluster(3), &["node2", "node3"])),
            Some("no_quorum")
        );
        // Three unreachable nodes may serve more than the local two. In a 2:2 split, neither side
        // does.
        let five = healthy_report(cluster(5), &["node3", "node4", "node5"]);
        assert_eq!(reason(&five), Some("no_quorum"));
        assert_eq!(
            reason(&healthy_report(cluster(4), &["node3", "node4"])),
            None
        );
        // With one broken link each of three nodes still reaches a majority. Two isolate only one
        // node.
        let one = || cut(healthy_report(cluster(3), &[]), "node1", "node2");
        assert_eq!(reason(&one()), None);
        assert_eq!(reason(&cut(one(), "node1", "node3")), Some("no_quorum"));
        assert_eq!(reason(&cut(one(), "node2", "node3")), None);
    }
}
