//! Tests that readiness, health and `can-stop` follow each keyspace's own quorums.

use rkv_messages::groups::{GroupReport, LeaderReport};
use rkv_messages::message::ServiceId;
use rkv_quorum::policy::Defaults;
use rkv_ring::Ring;
use rkv_ring::keyspace::{KeyspaceChange, STRONG_NAME, Settings};
use rkv_ring::slot::SLOTS;
use rkv_server::membership::availability::CatchUp;
use rkv_server::seen_by_groups;
use serde_json::Value;

use super::*;
use crate::cluster::can_stop;
use crate::report::fixture::*;
use crate::status::{self, Health};

const ALL: [&str; 3] = ["node1", "node2", "node3"];

const SLOPPY: (&str, &str) = ("quorum", "sloppy");

fn change(mut ring: Ring, change: &KeyspaceChange) -> Ring {
    ring.keyspaces = ring.keyspaces.after(change, ring.replicas).unwrap();
    ring
}

fn with_keyspace(ring: Ring, name: &str, properties: &[(&str, &str)]) -> Ring {
    let (name, settings) = (name.to_owned(), Settings::of(properties));
    change(ring, &KeyspaceChange::Create { name, settings })
}

fn with_named_shard(ring: Ring, name: &str, properties: &[(&str, &str)]) -> Ring {
    let properties = [&[("rule", "strong")], properties].concat();
    let begin = KeyspaceChange::Begin {
        name: name.to_owned(),
        group: 0,
        over: None,
        founder: "node1".into(),
        store: 7,
        is_machine: false,
    };
    change(with_keyspace(ring, name, &properties), &begin)
}

/// Adds the Raft keyspace `strong`, with one shard.
pub(crate) fn with_shard(ring: Ring, properties: &[(&str, &str)]) -> Ring {
    with_named_shard(ring, STRONG_NAME, properties)
}

/// Adds replicas of all shards to the reports of `voters`. None of them leads.
fn with_replicas(report: ClusterReport, voters: &[&str]) -> ClusterReport {
    let groups = seen_by_groups(&report.view).groups;
    let replicas = Vec::from_iter(groups.iter().map(|it| GroupReport {
        group: it.group,
        ring: (report.ring().lineage, report.ring().epoch),
        keys: 5,
        slots: (0, SLOTS),
        is_lost: false,
        is_stopped: false,
        has_lost_state: false,
        led: None,
        raft: None,
        memory: Default::default(),
    }));
    let mut reports = report.reports;
    for (node, report) in &mut reports {
        if voters.contains(&node.as_str()) {
            report.groups = replicas.clone();
        }
    }
    ClusterReport::new(report.view, reports)
}

/// Like [`with_replicas`], but the last of `voters` leads.
pub(crate) fn with_leader(
    report: ClusterReport,
    voters: &[&str],
    edit: impl Fn(&mut LeaderReport),
) -> ClusterReport {
    let leader = voters.last().unwrap();
    with_report(with_replicas(report, voters), leader, |report| {
        for replica in &mut report.groups {
            let led = replica.led.get_or_insert_default();
            led.voters = voters.iter().map(|node| (*node).into()).collect();
            edit(led);
        }
    })
}

fn verdict(report: &ClusterReport, node: &str) -> Value {
    json(&can_stop::document(report, node.into()))
}

fn health(report: &ClusterReport) -> Health {
    status::health(report, &status::partitions(report), &[])
}

fn failing(outage: Outage) -> Vec<String> {
    let failures = outage.failures.into_iter();
    Vec::from_iter(failures.map(|it| format!("{} {}", it.name, it.requests)))
}

#[test]
fn can_stop_predicts_the_requests_that_fail_and_health_agrees() {
    let (reads, writes) = ("orders reads", "orders writes");
    for (nodes, properties, expected) in [
        (3, &[][..], &[][..]),
        (3, &[("quorum", "strict")], &[]),
        (3, &[("n", "2")], &[reads, writes]),
        (3, &[("n", "2"), ("r", "1"), ("w", "1")], &[]),
        (3, &[("w", "3")], &[writes]),
        (3, &[("r", "3")], &[reads]),
        (3, &[("pr", "3")], &[reads, writes]),
        (5, &[("w", "3")], &[writes]),
        (5, &[("n", "1")], &[reads, writes]),
        // A fallback stores the write, but has nothing to read.
        (5, &[SLOPPY, ("w", "3")], &[]),
        (5, &[SLOPPY, ("pw", "3")], &[writes]),
        (5, &[SLOPPY, ("r", "3")], &[reads]),
        (5, &[SLOPPY, ("n", "1")], &[reads]),
    ] {
        let ring = with_keyspace(cluster(nodes), "orders", properties);
        let before = healthy_report(ring.clone(), &[]);
        let after = healthy_report(ring, &["node2"]);
        let (predicted, actual) = (
            Outage::without(&before, &"node2".into()),
            Outage::now(&after),
        );
        assert_eq!(predicted.partitions, actual.partitions, "{properties:?}");
        assert_eq!(failing(predicted), expected, "{properties:?}");
        assert_eq!(failing(actual), expected, "{properties:?}");

        let verdict = verdict(&before, "node2");
        assert_eq!(verdict["can_stop"], expected.is_empty(), "{properties:?}");
        assert_eq!(verdict["unavoidable"], !expected.is_empty());
        assert_eq!(health(&before), Health::Ok);
        assert_eq!(health(&after) == Health::Degraded, expected.is_empty());
    }
}

#[test]
fn gets_of_existing_keys_are_excepted_if_a_fallback_can_join_one_owner() {
    for (nodes, properties, is_excepted) in [
        (4, &[SLOPPY, ("n", "2")][..], true),
        (3, &[SLOPPY, ("n", "2")], false),
        (4, &[SLOPPY, ("n", "1")], false),
        (4, &[("n", "2")], false),
    ] {
        let report = healthy_report(with_keyspace(cluster(nodes), "orders", properties), &[]);
        let reads = Outage::without(&report, &"node2".into()).failures.remove(0);
        let excepts = reads.message.ends_with("gets of existing keys");
        assert_eq!(excepts, is_excepted, "{nodes} {properties:?}: {reads:?}");
    }
}

#[test]
fn configured_defaults_count_like_properties() {
    let mut report = healthy_report(cluster(3), &[]);
    report.defaults = Defaults {
        w: Some(3),
        ..Defaults::default()
    };
    let message = "writes to keyspace default in 16 of 16 partitions (they need 3 of 3 replicas)";
    assert_eq!(verdict(&report, "node2")["failures"][0]["message"], message);
}

#[test]
fn unavoidable_failure_does_not_hide_one_that_waiting_avoids() {
    let ring = || with_keyspace(cluster(3), "orders", &[("w", "3")]);
    let one_down = healthy_report(ring(), &["node3"]);
    assert_eq!(verdict(&one_down, "node2")["unavoidable"], false);
    assert_eq!(verdict(&one_down, "node3")["can_stop"], true);

    let report = healthy_report(with_shard(ring(), &[]), &[]);
    let report = with_leader(report, &ALL, |led| led.behind = ["node1".into()].into());
    assert_eq!(verdict(&report, "node2")["unavoidable"], false);
    assert_eq!(verdict(&report, "node1")["unavoidable"], true);

    let alone = healthy_report(bootstrapped(), &[]);
    assert_eq!(verdict(&alone, "node1")["unavoidable"], true);
    let growing = healthy_report(committed(), &[]);
    assert_eq!(verdict(&growing, "node1")["unavoidable"], false);
}

#[test]
fn min_majority_counts_for_health_and_can_stop() {
    let ring = with_shard(cluster(3), &[("min_majority", "3")]);
    let report = |down: &[&str]| with_leader(healthy_report(ring.clone(), down), &ALL, |_| ());
    let verdict = verdict(&report(&[]), "node2");
    assert!(verdict["keyspaces"][0] == "strong" && verdict["unavoidable"] == true);
    assert_eq!(health(&report(&[])), Health::Ok);
    assert_eq!(health(&report(&["node2"])), Health::NoQuorum);
}

#[test]
fn service_needs_a_majority_of_the_owners_that_run_it() {
    let report = |down: &[&str]| {
        let report = healthy_report(cluster(3), down);
        let limiter = || [(ServiceId(9), "limiter".to_owned())].into();
        let view = (report.view.with_offered(&"node1".into(), limiter()))
            .with_offered(&"node2".into(), limiter())
            .with_offered(&"node3".into(), BTreeMap::new());
        ClusterReport::new(view.into(), report.reports)
    };
    assert_eq!(verdict(&report(&[]), "node3")["can_stop"], true);
    let failure = &verdict(&report(&[]), "node2")["failures"][0];
    assert!(failure["kind"] == "service" && failure["name"] == "limiter");
    assert_eq!(health(&report(&["node3"])), Health::Degraded);
    assert_eq!(health(&report(&["node2"])), Health::NoQuorum);
}

fn waits(catch_up: &CatchUp, report: &ClusterReport) -> bool {
    catch_up.review(&report.view, &report.reports).is_some()
}

fn three_with_shard(down: &[&str]) -> ClusterReport {
    healthy_report(with_shard(cluster(3), &[]), down)
}

fn node1_behind() -> ClusterReport {
    let behind = |led: &mut LeaderReport| led.behind = ["node1".into()].into();
    with_leader(three_with_shard(&[]), &ALL, behind)
}

#[test]
fn node_waits_until_its_replica_has_caught_up_once() {
    let catch_up = CatchUp::default();
    assert!(waits(&catch_up, &node1_behind()));
    assert_eq!(verdict(&node1_behind(), "node2")["can_stop"], false);
    let current = with_leader(three_with_shard(&[]), &ALL, |_| ());
    assert!(!waits(&catch_up, &current));
    assert!(!waits(&catch_up, &node1_behind()), "load must not matter");
}

#[test]
fn node_without_its_replica_waits_unless_it_only_replaces_a_healthy_one() {
    let current = with_leader(three_with_shard(&[]), &ALL, |_| ());
    let emptied = with_report(current, "node1", |report| report.groups.clear());
    assert!(waits(&CatchUp::default(), &emptied));
    let removed = with_leader(three_with_shard(&[]), &ALL[1..], |_| ());
    assert!(waits(&CatchUp::default(), &removed));

    let mut ring = with_shard(cluster(4), &[]);
    ring.rows.fill(ALL.map(NodeName::from).into());
    let voters = ["node2", "node3", "node4"];
    let moving = with_leader(healthy_report(ring, &[]), &voters, |_| ());
    assert!(!waits(&CatchUp::default(), &moving));
}

#[test]
fn node_waits_for_a_leader_only_if_one_can_be_elected() {
    let catch_up = CatchUp::default();
    let electing = || with_replicas(three_with_shard(&[]), &ALL);
    assert!(waits(&catch_up, &electing()));
    let failed = || with_alarm(electing(), "node1", AlarmKind::NoLeader);
    assert!(!waits(&catch_up, &failed()));
    // The leader's report may be queued behind the entries for this node.
    let mut silent = failed();
    silent.reports.remove(&NodeName::from("node3"));
    assert!(waits(&catch_up, &silent));

    let minority = with_replicas(three_with_shard(&["node2", "node3"]), &ALL);
    assert!(!waits(&catch_up, &minority));
    assert!(
        !waits(&catch_up, &three_with_shard(&[])),
        "all lost their data"
    );
    assert!(waits(&catch_up, &node1_behind()), "it has never caught up");
}

#[test]
fn no_node_waits_if_all_are_behind_in_some_shard() {
    let add_shard = |ring, name| with_named_shard(ring, name, &[]);
    let ring = ["a", "b", "c"].into_iter().fold(cluster(3), add_shard);
    let report = with_leader(healthy_report(ring, &[]), &ALL, |_| ());
    let report = with_report(report, "node3", |report| {
        for (replica, node) in report.groups.iter_mut().zip(ALL) {
            replica.led.as_mut().unwrap().behind = [node.into()].into();
        }
    });
    assert!(!waits(&CatchUp::default(), &report));
}
