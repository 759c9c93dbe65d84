//! The metrics of real nodes, and the alert rules and the Grafana dashboard that use them.
//!
//! `queries` reads those files, and `faults` triggers each rule under a real Prometheus.

mod faults;
mod queries;

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, NodeOptions, Processes, Redis, Reply, eventually};
use rkv_ct::replies::server::RedisServer;
use rkv_ct::transient::expect_once_served;
use tempfile::TempDir;

use super::messages::strong;

const DAY_S: u64 = 86_400;

/// The certificate and key files that all nodes of a cluster share.
struct Certificate {
    directory: TempDir,
    key: rcgen::KeyPair,
}

impl Certificate {
    fn new(valid_s: u64) -> Result<Certificate> {
        let (directory, key) = (tempfile::tempdir()?, rcgen::KeyPair::generate()?);
        std::fs::write(directory.path().join("key"), key.serialize_pem())?;
        let certificate = Certificate { directory, key };
        certificate.renew(valid_s)?;
        Ok(certificate)
    }

    /// Replaces the certificate with one that expires in `valid_s`. Returns that Unix time.
    fn renew(&self, valid_s: u64) -> Result<u64> {
        let expiry_s = SystemTime::UNIX_EPOCH.elapsed()?.as_secs() + valid_s;
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()])?;
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(expiry_s);
        self.write(&params.self_signed(&self.key)?.pem())?;
        Ok(expiry_s)
    }

    fn write(&self, pem: &str) -> Result<()> {
        Ok(std::fs::write(self.directory.path().join("cert"), pem)?)
    }
}

/// Starts three nodes that offer TLS, with a `maxmemory` and a change log on database 1.
fn start(certificate: &Certificate, mut environment: Vec<(String, String)>) -> Result<Processes> {
    let path = |name: &str| {
        certificate
            .directory
            .path()
            .join(name)
            .display()
            .to_string()
    };
    let tls = [
        ("RKV_TLS__CERT_FILE", path("cert")),
        ("RKV_TLS__KEY_FILE", path("key")),
        ("RKV_TLS__HTTP", "optional".to_owned()),
        ("RKV_TLS__REDIS", "optional".to_owned()),
    ];
    environment.extend(tls.map(|(name, value)| (name.to_owned(), value)));
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        environment,
        faults: true,
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(3, options)?;
    cluster.join()?;
    for line in ["SET first 1", "CONFIG SET maxmemory 1mb"] {
        expect_once_served("OK", || request(&cluster.nodes[0], line))?;
    }
    cluster.settle()?;
    cluster.nodes[0].cli(&["keyspace", "set", "strong", "change_retention_s=600"])?;
    Ok(cluster)
}

/// Runs a command on database 1, and returns the words of its reply.
fn request(node: &Node, line: &str) -> Result<Reply> {
    strong(node.redis)?.call(&Vec::from_iter(line.split(' ')))
}

fn call(node: &Node, line: &str) -> Result<String> {
    Ok(words(&request(node, line)?))
}

fn words(reply: &Reply) -> String {
    match reply {
        Reply::Array(all) => Vec::from_iter(all.iter().map(words)).join(" "),
        one => one.text(),
    }
}

/// Returns the value of an unlabelled metric.
fn metric(node: &Node, name: &str) -> Option<f64> {
    let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
    node.metrics().ok()?.lines().find_map(value)
}

fn total(cluster: &Processes, name: &str) -> Option<f64> {
    cluster.nodes.iter().map(|node| metric(node, name)).sum()
}

/// Runs `action` until the sum of each metric over the cluster has risen by its amount.
fn expect_rise(cluster: &Processes, rises: &[(&str, f64)], mut action: impl FnMut()) -> Result<()> {
    let read = || -> Option<Vec<f64>> { rises.iter().map(|it| total(cluster, it.0)).collect() };
    let mut before = None;
    eventually(&format!("{rises:?} exist"), || {
        before = read();
        before.is_some()
    })?;
    let before = before.context("no metrics")?;
    eventually(&format!("{rises:?} have risen"), || {
        action();
        let has_risen = |after: Vec<f64>| {
            let mut changes = after.iter().zip(&before).zip(rises);
            changes.all(|((after, before), (_, rise))| after - before >= *rise)
        };
        read().is_some_and(has_risen)
    })
}

#[test]
fn metrics_follow_events_and_cover_all_shipped_queries() -> Result<()> {
    let certificate = Certificate::new(90 * DAY_S)?;
    let cluster = start(&certificate, Vec::new())?;
    let expiry_s = certificate.renew(5 * DAY_S)?;
    counts_commits_elections_and_compactions(&cluster)?;
    reports_command_latency(&cluster.nodes[1])?;
    only_warns_of_the_certificate(&cluster.nodes[0], expiry_s)?;
    // Some series exist only on the leader, and only after its followers have replied.
    let mut result = Ok(());
    let waited = eventually("all queries match the metrics", || {
        let texts: Result<String> = cluster.nodes.iter().map(Node::metrics).collect();
        result = texts.and_then(|text| queries::check_all(&text));
        result.is_ok()
    });
    result.and(waited)?;
    top_finds_a_hot_key_in_database_0(&cluster)
}

fn counts_commits_elections_and_compactions(cluster: &Processes) -> Result<()> {
    let node = &cluster.nodes[0];
    let commits = [
        ("rkv_raft_commit_duration_seconds_count", 1.0),
        ("rkv_raft_commit_duration_seconds_sum", 1e-6),
        ("rkv_strong_expired_keys_total", 1.0),
    ];
    let mut keys = 0..;
    expect_rise(cluster, &commits, || {
        let key = keys.next().unwrap_or_default();
        drop(call(node, &format!("SET brief{key} 1 PX 1")));
    })?;
    let elections = [
        ("rkv_raft_elections_won_total", 1.0),
        ("rkv_raft_leader_changes_total", 3.0),
    ];
    expect_rise(cluster, &elections, || {
        drop(node.cli(&["raft", "elect", "strong"]))
    })?;
    let compactions = [
        ("rkv_storage_compactions_total", 1.0),
        ("rkv_storage_compaction_seconds_total", 1e-6),
    ];
    expect_rise(cluster, &compactions, || {
        drop(node.cli(&["cluster", "compact", "node1"]))
    })
}

fn reports_command_latency(node: &Node) -> Result<()> {
    let mut redis = node.redis()?;
    redis.call(&["CLIENT", "ID"])?;
    redis.call(&["TTL", "first"])?;
    eventually("LATENCY HISTOGRAM covers both kinds of keyspace", || {
        drop(call(node, "STRLEN first"));
        call(node, "LATENCY HISTOGRAM STRLEN ttl nosuch client").is_ok_and(|it| {
            it.contains("strlen calls ")
                && it.contains("ttl calls 1 histogram_usec ")
                && it.contains("client|id calls 1 histogram_usec ")
                && !it.contains("select")
        })
    })?;
    let info = redis.call(&["INFO", "latencystats"])?.text();
    ensure!(
        info.contains("latency_percentiles_usec_strlen:p50="),
        "{info}"
    );
    Ok(())
}

fn top_finds_a_hot_key_in_database_0(cluster: &Processes) -> Result<()> {
    let key = |at: usize| {
        if at.is_multiple_of(4) {
            at.to_string()
        } else {
            "hot".to_owned()
        }
    };
    let reads = Vec::from_iter((0..200).map(|at| vec!["GET".to_owned(), key(at)]));
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                drop(
                    cluster.nodes[2]
                        .redis()
                        .and_then(|mut it| it.pipeline(&reads)),
                );
                std::thread::park_timeout(Duration::from_millis(100));
            }
        });
        let found = eventually("rkv top on another node shows the hot key", || {
            cluster.nodes[0].cli(&["top", "--once"]).is_ok_and(|top| {
                let hottest = &top["status"]["hot_keys"][0];
                hottest["key"] == "hot" && hottest["keyspace"] == "default"
            })
        });
        is_done.store(true, Ordering::Relaxed);
        found
    })
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-cli")]
fn redis_cli_finds_a_hot_key() -> Result<()> {
    // redis-cli is installed with redis-server.
    RedisServer::require()?;
    let certificate = Certificate::new(90 * DAY_S)?;
    let cluster = start(&certificate, Vec::new())?;
    for line in [
        "CONFIG SET maxmemory-policy allkeys-lfu",
        "MSET hot 1 cold 1",
    ] {
        expect_once_served("OK", || request(&cluster.nodes[0], line))?;
    }
    let reads = vec![vec!["GET".to_owned(), "hot".to_owned()]; 500];
    for node in &cluster.nodes {
        let search = |mut redis: Redis| -> Result<bool> {
            // Read on each attempt, because a leader change resets the counters.
            redis.pipeline(&reads)?;
            let mut command = Command::new("redis-cli");
            command.args(["-p", &node.redis.to_string(), "-n", "1", "--hotkeys"]);
            let output = String::from_utf8(command.output()?.stdout)?;
            let hottest = output.lines().find(|it| it.starts_with("hot key found"));
            Ok(hottest.is_some_and(|it| it.trim_end_matches('"').ends_with("hot")))
        };
        eventually("redis-cli --hotkeys lists the hot key first", || {
            strong(cluster.nodes[0].redis)
                .and_then(search)
                .unwrap_or(false)
        })?;
    }
    Ok(())
}

fn only_warns_of_the_certificate(node: &Node, expiry_s: u64) -> Result<()> {
    eventually("the metric has the renewed certificate", || {
        metric(node, "rkv_tls_certificate_expiry_timestamp_seconds") == Some(expiry_s as f64)
    })?;
    eventually("the status has a warning and no certificate alarm", || {
        node.cli(&["status"]).is_ok_and(|status| {
            let has = |list: &str| status[list].to_string().contains("expires on");
            has("warnings") && !has("troubles")
        })
    })
}
