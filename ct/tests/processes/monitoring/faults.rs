//! Causes the fault of each alert rule on a real cluster that a real Prometheus watches.
//!
//! Each fault gets a new cluster and a new Prometheus, because the rules look back up to 30
//! minutes. An alert counts once it is pending; `alerts_test.yml` covers the `for` durations.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_ct::disk::BadDisk;
use rkv_ct::processes::{Processes, Redis, eventually, run_alone, set_all};
use rkv_ct::prometheus::Prometheus;
use serde_json::json;

use super::{Certificate, DAY_S, call, queries, start, strong};
use crate::scrub;

/// How long all expressions must be false before the fault.
const HEALTHY_PERIOD: Duration = Duration::from_secs(3);
/// How long the workload waits for a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Gives all nodes a terabyte of free space, whatever the host has.
const SPACIOUS_DISKS: &str = "free 1000000000000 /";

/// A description, the alerts that the fault must trigger, and the function that causes it.
type Fault = (
    &'static str,
    &'static [&'static str],
    fn(&mut Scenario) -> Result<()>,
);

const FAULTS: [Fault; 18] = [
    ("all nodes are killed", &["RkvClusterDown"], |it| it.kill(3)),
    (
        "two nodes are killed",
        &[
            "RkvPartitionsWithoutQuorum",
            "RkvKeyspaceWithoutLeader",
            "RkvRequestsFailing",
        ],
        |it| it.kill(2),
    ),
    ("one node is killed", &["RkvMemberUnreachable"], |it| {
        it.kill(1)
    }),
    (
        "a node crashes repeatedly",
        &["RkvNodeRestarting"],
        crash_repeatedly,
    ),
    (
        "a follower's disk fails during writes",
        &["RkvReplicasFailing", "RkvFollowerLagging"],
        fail_follower_disk,
    ),
    ("a disk has 512 MB left", &["RkvDiskSpaceLow"], |it| {
        it.disk
            .set(&format!("{SPACIOUS_DISKS}\nfree 512000000 node2"))
    }),
    (
        "a bit of a table flips",
        &["RkvCorruptionFound"],
        flip_and_scrub,
    ),
    (
        "a scrub outlasts its interval",
        &["RkvScrubOverdue"],
        scrub_slowly,
    ),
    (
        "a change log fills up",
        &["RkvChangesDropped"],
        fill_change_log,
    ),
    (
        "the backup's directory is replaced by a file",
        &["RkvBackupOrStandbyLagging"],
        break_backup,
    ),
    (
        "the directory of a snapshot backup is a file",
        &["RkvBackupFailedOrOverdue"],
        fail_snapshot_backup,
    ),
    ("each fsync takes 700 ms", &["RkvCommitsSlow"], |it| {
        it.disk.set(&format!("{SPACIOUS_DISKS}\nslow 700 node"))
    }),
    (
        "leaders hang repeatedly",
        &["RkvFrequentElections"],
        hang_leaders,
    ),
    ("a keyspace fills up", &["RkvKeyspaceNearMaxmemory"], |it| {
        call(
            &it.cluster.nodes[0],
            &format!("SET large {}", "x".repeat(980_000)),
        )
        .map(drop)
    }),
    (
        "a node joins while transfers are paused, and is not scraped",
        &["RkvTransfersStalled", "RkvMemberNotScraped"],
        join_while_paused,
    ),
    (
        "the certificate has five days left",
        &["RkvCertificateExpiresSoon"],
        renew_for_five_days,
    ),
    (
        "the certificate expires",
        &["RkvCertificateExpiresToday"],
        let_certificate_expire,
    ),
    (
        "a renewed certificate is unusable",
        &["RkvNodeAlarm"],
        |it| it.certificate.write("garbage"),
    ),
];

struct Scenario {
    prometheus: Prometheus,
    cluster: Processes,
    certificate: Certificate,
    disk: BadDisk,
    backups: tempfile::TempDir,
}

impl Scenario {
    /// Starts a healthy cluster, whose first node is the leader.
    fn start() -> Result<Scenario> {
        let (certificate, disk) = (Certificate::new(90 * DAY_S)?, BadDisk::new()?);
        disk.set(SPACIOUS_DISKS)?;
        let (backups, mut environment) = (tempfile::tempdir()?, disk.environment());
        let backup_url = backups.path().join("backup").display().to_string();
        environment.push(("RKV_BACKUP__URL".into(), backup_url));
        environment.push(("RKV_LIMITS__CHANGE_LOG_BYTES".into(), "4MiB".into()));
        let cluster = start(&certificate, environment)?;
        cluster.nodes[0].cli(&["raft", "elect", "strong", "node1"])?;
        Ok(Scenario {
            prometheus: Prometheus::start(&cluster.nodes, &queries::path("alerts.yml"))?,
            cluster,
            certificate,
            disk,
            backups,
        })
    }

    /// Kills the last `count` nodes.
    fn kill(&mut self, count: usize) -> Result<()> {
        let mut nodes = self.cluster.nodes.iter_mut().rev().take(count);
        nodes.try_for_each(|node| node.kill())
    }

    /// Sends requests to both kinds of keyspace through the first node.
    fn send_requests(&self) -> Result<()> {
        let mut redis = Redis::connect_within(self.cluster.nodes[0].redis, REPLY_TIMEOUT)?;
        for database in ["0", "1"] {
            redis.call(&["SELECT", database])?;
            redis.call(&["SET", "key", "value"])?;
            for _ in 0..10 {
                redis.call(&["GET", "key"])?;
            }
        }
        Ok(())
    }

    /// Sends requests, and returns the alerts whose expressions are true.
    fn active_alerts(&self) -> Result<BTreeSet<String>> {
        // Requests fail under most faults.
        drop(self.send_requests());
        std::thread::park_timeout(Duration::from_millis(200));
        let alerts = self.prometheus.alerts()?.into_iter();
        Ok(alerts
            .filter_map(|(name, is_active)| is_active.then_some(name))
            .collect())
    }

    /// Waits until the active alerts satisfy `holds`, and returns them.
    fn await_alerts(&self, holds: impl Fn(&BTreeSet<String>) -> bool) -> Result<BTreeSet<String>> {
        let mut active = Ok(BTreeSet::new());
        let waited = eventually("the expected alerts", || {
            active = self.active_alerts();
            active.as_ref().is_ok_and(&holds)
        });
        waited.with_context(|| format!("active: {active:?}"))?;
        active
    }

    fn await_series(&self, query: &str) -> Result<()> {
        eventually(query, || {
            drop(self.active_alerts());
            self.prometheus.count(query).is_ok_and(|series| series > 0)
        })
    }

    fn expect_no_alerts(&self) -> Result<()> {
        self.await_series("rate(rkv_raft_commit_duration_seconds_count[1m]) > 0")?;
        self.await_alerts(BTreeSet::is_empty)?;
        let began = Instant::now();
        while began.elapsed() < HEALTHY_PERIOD {
            let active = self.active_alerts()?;
            ensure!(active.is_empty(), "active without a fault: {active:?}");
        }
        Ok(())
    }
}

fn crash_repeatedly(scenario: &mut Scenario) -> Result<()> {
    for restarts in 1..=3 {
        scenario.kill(1)?;
        scenario.cluster.nodes[2].start()?;
        scenario.await_series(&format!(
            "changes(process_start_time_seconds[30m]) >= {restarts}"
        ))?;
        // The metric counts whole seconds.
        std::thread::park_timeout(Duration::from_secs(1));
    }
    Ok(())
}

fn fail_follower_disk(scenario: &mut Scenario) -> Result<()> {
    scenario.cluster.nodes[2].set_faults(&json!({"disk": "error"}))?;
    let mut redis = strong(scenario.cluster.nodes[0].redis)?;
    (0..1_100).try_for_each(|_| redis.call(&["INCR", "counter"]).map(drop))
}

fn flip_and_scrub(scenario: &mut Scenario) -> Result<()> {
    let node = &scenario.cluster.nodes[2];
    set_all(&mut node.redis()?, scrub::entries(2_000))?;
    scrub::flip_bit(node)?;
    node.cli_raw(&["cluster", "scrub"]).map(drop)
}

fn scrub_slowly(scenario: &mut Scenario) -> Result<()> {
    let node = &mut scenario.cluster.nodes[2];
    set_all(&mut node.redis()?, scrub::entries(2_000))?;
    node.cli(&["cluster", "compact", "node3"])?;
    node.stop()?;
    let settings = [
        "storage.scrub_interval_s=1",
        "storage.scrub_bytes_per_s=64KiB",
    ];
    node.sets.extend(settings.map(str::to_owned));
    node.start()
}

fn fill_change_log(scenario: &mut Scenario) -> Result<()> {
    let write = format!("SET large {}", "x".repeat(20_000));
    (0..300).try_for_each(|_| call(&scenario.cluster.nodes[0], &write).map(drop))
}

fn break_backup(scenario: &mut Scenario) -> Result<()> {
    scenario.cluster.nodes[0].cli(&["backup", "--continuous", "start"])?;
    scenario.await_series("rkv_backup_lag_seconds")?;
    let path = scenario.backups.path().join("backup");
    std::fs::rename(&path, path.with_extension("moved"))?;
    std::fs::write(&path, "")?;
    scenario.await_series("rkv_backup_lag_seconds > 30")
}

fn fail_snapshot_backup(scenario: &mut Scenario) -> Result<()> {
    let path = scenario.backups.path().join("snapshots");
    std::fs::write(&path, "")?;
    let backup = ["backup", &path.to_string_lossy()];
    scenario.cluster.nodes[0].cli_raw(&backup).map(drop)
}

fn hang_leaders(scenario: &mut Scenario) -> Result<()> {
    let nodes = &scenario.cluster.nodes;
    let leader_seen_by = |at: usize| {
        let status = nodes[at].cli(&["raft", "status", "strong"]).ok()?;
        nodes
            .iter()
            .position(|it| status["groups"][0]["leader"] == it.name)
    };
    let mut leader = 0;
    for elections in 1..=10 {
        let hung = leader;
        nodes[hung].pause()?;
        eventually("another node leads", || {
            leader = leader_seen_by((hung + 1) % nodes.len()).unwrap_or(hung);
            leader != hung
        })?;
        nodes[hung].resume()?;
        eventually("the resumed node serves", || {
            call(&nodes[hung], "SET key value").is_ok_and(|reply| reply == "OK")
        })?;
        // Elections between two scrapes count as one.
        scenario.await_series(&format!("changes(rkv_raft_term[15m]) >= {elections}"))?;
    }
    Ok(())
}

fn join_while_paused(scenario: &mut Scenario) -> Result<()> {
    let (cluster, first) = (&scenario.cluster, &scenario.cluster.nodes[0]);
    first.cli(&["cluster", "handoff", "pause"])?;
    let node = cluster.another("node4")?;
    node.cli(&["cluster", "join", &first.peer_address()])?;
    first.cli(&["cluster", "plan"])?;
    first.cli(&["cluster", "commit"])?;
    scenario.cluster.nodes.push(node);
    Ok(())
}

fn renew_for_five_days(scenario: &mut Scenario) -> Result<()> {
    scenario.certificate.renew(5 * DAY_S)?;
    scenario.await_series(r#"min_over_time(rkv_trouble{cause="certificate"}[3s]) == 1"#)?;
    let active = scenario.await_alerts(|active| !active.is_empty())?;
    ensure!(active.len() == 1, "expected only a warning: {active:?}");
    eventually("the cluster is healthy", || {
        let status = scenario.cluster.nodes[0].cli(&["status"]);
        status.is_ok_and(|status| status["health"] == "ok")
    })
}

fn let_certificate_expire(scenario: &mut Scenario) -> Result<()> {
    scenario.certificate.renew(15)?;
    eventually(
        "the expired certificate degrades the cluster's health",
        || {
            scenario.cluster.nodes[0]
                .cli_raw(&["status"])
                .is_ok_and(|(_, status)| {
                    status["health"] == "degraded"
                        && status["troubles"][0]["cause"] == "certificate"
                })
        },
    )
}

/// Returns all alerts that the fault has triggered.
fn trigger((_, alerts, cause): Fault) -> Result<BTreeSet<String>> {
    let mut scenario = Scenario::start()?;
    scenario.expect_no_alerts()?;
    cause(&mut scenario)?;
    scenario.await_alerts(|active| alerts.iter().all(|it| active.contains(*it)))
}

fn covered_alerts() -> BTreeSet<String> {
    let alerts = FAULTS.iter().flat_map(|(_, alerts, _)| *alerts);
    alerts.map(|name| (*name).to_owned()).collect()
}

#[test]
fn every_rule_has_a_fault() -> Result<()> {
    let rules = queries::rules()?.into_iter().map(|rule| rule.name);
    assert_eq!(BTreeSet::from_iter(rules), covered_alerts());
    Ok(())
}

#[test]
#[ignore = "needs prometheus; run scripts/alerts --faults"]
fn every_rule_is_loaded_and_every_panel_has_data() -> Result<()> {
    run_alone();
    let scenario = Scenario::start()?;
    scenario.expect_no_alerts()?;
    let loaded = scenario.prometheus.alerts()?.into_keys();
    assert_eq!(BTreeSet::from_iter(loaded), covered_alerts());
    scenario.cluster.nodes[0].cli(&["cluster", "scrub"])?;
    let mut panels = queries::panels()?;
    panels.retain(|it| {
        !queries::LAG_METRICS
            .iter()
            .any(|name| it.expr.contains(name))
    });
    panels.retain(|panel| !panel.expr.contains(queries::SERVICE_METRICS));
    for query in panels {
        // The panel of alarms hides the inactive ones.
        scenario.await_series(query.expr.trim_end_matches(" > 0"))?;
    }
    Ok(())
}

#[test]
#[ignore = "needs prometheus and takes minutes; run scripts/alerts --faults"]
fn every_fault_triggers_its_alerts() {
    run_alone();
    let only = std::env::var("RKV_ALERT").ok();
    let is_selected = |fault: &Fault| only.as_deref().is_none_or(|it| fault.1.contains(&it));
    assert!(FAULTS.iter().any(is_selected), "no alert is named {only:?}");
    let mut failed = Vec::new();
    for fault in FAULTS.into_iter().filter(is_selected) {
        match trigger(fault) {
            Ok(active) => println!("{}: {active:?}", fault.0),
            Err(error) => {
                println!("{}: FAILED: {error:#}", fault.0);
                failed.push(fault.0);
            }
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}
