//! Readiness, `can-stop`, health, plans and the transfer limit, for both kinds of keyspace.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    DEFAULT_TIMEOUT, Node, NodeOptions, Processes, Reply, eventually, set_all,
    use_production_timings,
};
use rkv_node::{Config, NodeError};
use serde_json::json;
use tokio::runtime::Runtime;

use super::is_ready;

const VALUE_BYTES: usize = 500_000;
/// Set in the process that has its own mount namespace.
const UNSHARED: &str = "RKV_CT_UNSHARED";

/// Writes `megabytes` to database 1, a Raft keyspace.
fn fill(node: &Node, megabytes: usize) -> Result<()> {
    let keys = 0..megabytes * 1_000_000 / VALUE_BYTES;
    let mut redis = node.database(1)?;
    for key in keys {
        let entry = (format!("key{key}"), "x".repeat(VALUE_BYTES));
        set_all(&mut redis, [entry].into_iter())?;
    }
    Ok(())
}

fn is_cluster_failing(node: &Node) -> bool {
    let response = ureq::get(format!("http://127.0.0.1:{}/health/cluster", node.http)).call();
    matches!(response, Err(ureq::Error::StatusCode(503)))
}

/// Returns the index up to which `node` has applied the log of database 1.
fn applied_index(node: &Node) -> Result<u64> {
    let status = node.cli(&["raft", "status", "strong"])?;
    let replicas = status["groups"][0]["members"].as_array();
    let mut replicas = replicas.into_iter().flatten();
    let local = replicas.find(|replica| replica["node"] == node.name);
    let index = local.and_then(|replica| replica["applied_index"].as_u64());
    index.with_context(|| format!("no replica on {}: {status}", node.name))
}

#[test]
fn can_stop_names_the_requests_that_then_fail() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    let keyspaces = [("pairs", "n=2"), ("reads", "r=3"), ("writes", "w=3")];
    for (name, property) in keyspaces {
        cluster.nodes[0].cli(&["keyspace", "create", name, property])?;
    }
    let overridden = ["cluster", "can-stop", "node3", "--allow-unavailable"];
    eventually("only unavoidable failures remain", || {
        cluster.nodes[0].cli(&overridden).is_ok()
    })?;
    let (code, verdict) = cluster.nodes[0].cli_raw(&overridden[..3])?;
    let failures = verdict["failures"].as_array().into_iter().flatten();
    let failures = Vec::from_iter(failures.map(|it| json!([it["name"], it["requests"]])));
    let expected = json!([
        ["pairs", "reads"],
        ["pairs", "writes"],
        ["reads", "reads"],
        ["writes", "writes"]
    ]);
    ensure!(code == Some(4) && json!(failures) == expected, "{verdict}");
    ensure!(!is_cluster_failing(&cluster.nodes[0]));

    cluster.nodes[2].stop()?;
    let node = &cluster.nodes[0];
    eventually("the cluster reports it", || is_cluster_failing(node))?;
    let mut failed = Vec::new();
    for name in ["default", "pairs", "reads", "writes"] {
        let mut redis = node.keyspace(name)?;
        for requests in ["reads", "writes"] {
            let mut errors = 0;
            for key in 0..30 {
                let key = format!("{requests}{key}");
                let reply = match requests {
                    "reads" => redis.call(&["GET", &key])?,
                    _ => redis.call(&["SET", &key, "1"])?,
                };
                errors += usize::from(matches!(reply, Reply::Error(_)));
            }
            failed.extend((errors > 0).then(|| json!([name, requests])));
        }
    }
    ensure!(json!(failed) == expected, "{failed:?}");
    Ok(())
}

#[test]
fn restarted_node_is_not_ready_until_its_raft_replica_has_caught_up() -> Result<()> {
    // With the tolerant timings, a follower may trail by ten seconds, which exceeds this backlog.
    use_production_timings();
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "os".to_owned(),
        faults: true,
        ..NodeOptions::default()
    };
    let mut cluster = Processes::start_shaped(3, options)?;
    cluster.join()?;
    fill(&cluster.nodes[0], 1)?;
    cluster.settle()?;
    cluster.nodes[2].stop()?;
    fill(&cluster.nodes[0], 40)?;
    let written = applied_index(&cluster.nodes[0])?;
    for node in &cluster.nodes[..2] {
        node.set_faults(&json!({"delay_ms": {"node3": 300}}))?;
    }
    cluster.nodes[2].start()?;
    let restarted = &cluster.nodes[2];
    eventually("it is ready", || is_ready(restarted))?;
    let status = restarted.cli(&["raft", "status", "strong"])?;
    let replicas = status["groups"][0]["members"].as_array();
    let mut replicas = replicas.into_iter().flatten();
    ensure!(
        replicas.all(|replica| replica["last_index"].as_u64() >= Some(written)),
        "ready before index {written}: {status}"
    );
    Ok(())
}

#[test]
fn plan_counts_a_raft_snapshot_and_the_transfer_limit_applies_to_it() -> Result<()> {
    let limit = [("RKV_TRANSFERS__BYTES_PER_S", "1000000")];
    let cluster = Processes::start_with(2, "fjall", "os", &limit)?;
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    fill(first, 6)?;
    second.cli(&["cluster", "join", &first.peer_address()])?;
    let plan = first.cli(&["cluster", "plan"])?;
    let transfers = plan["transfers"].as_array().into_iter().flatten();
    let bytes: u64 = transfers.filter_map(|it| it["bytes"].as_u64()).sum();
    ensure!((6_000_000..6_100_000).contains(&bytes), "{plan}");
    ensure!(plan["disks"][1]["node"] == "node2", "{plan}");

    let started = Instant::now();
    first.cli(&["cluster", "commit"])?;
    cluster.settle()?;
    // The budget allows a burst, and the last page is not waited for.
    let elapsed = started.elapsed();
    ensure!(elapsed > Duration::from_secs(4), "6 MB took {elapsed:?}");
    Ok(())
}

#[test]
#[ignore = "needs root, to mount a tmpfs"]
fn commit_refuses_a_plan_that_does_not_fit() -> Result<()> {
    if std::env::var_os(UNSHARED).is_none() {
        let thread = std::thread::current();
        let mut command = Command::new("unshare");
        command.arg("--mount").arg(std::env::current_exe()?);
        command.arg(thread.name().context("not called on a test's thread")?);
        command.args(["--exact", "--ignored", "--nocapture"]);
        ensure!(command.env(UNSHARED, "1").status()?.success(), "see above");
        return Ok(());
    }
    let cluster = Processes::start(1, "fjall", "os")?;
    let mut small = cluster.unstarted("node2")?;
    std::fs::create_dir(small.data())?;
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", "size=16m", "tmpfs"]);
    ensure!(mount.arg(small.data()).status()?.success(), "mount failed");
    let result = Runtime::new()?
        .block_on(join_embedded_node(small.data()))
        .and_then(|()| join_small_disk(&cluster.nodes[0], &mut small));
    let _ = small.kill();
    Command::new("umount").arg(small.data()).status()?;
    result
}

async fn join_embedded_node(small_disk: &Path) -> Result<()> {
    let dirs = [tempfile::tempdir()?, tempfile::tempdir_in(small_disk)?];
    let start = |name, dir: &Path| {
        let config = Config::new(name, dir).listen_peer("127.0.0.1:0");
        rkv_node::Node::default().start(config)
    };
    let first = start("first", dirs[0].path()).await?;
    let small = start("small", dirs[1].path()).await?;
    let client = first.client().within(DEFAULT_TIMEOUT);
    for key in 0..20_000_000 / VALUE_BYTES {
        client.put(key.to_string(), "x".repeat(VALUE_BYTES)).await?;
    }
    small.join(first.peer_address()).await?;
    let plan = first.plan().await?.context("nothing is staged")?;
    let result = first.commit(&plan).await;
    small.shutdown().await?;
    first.shutdown().await?;
    ensure!(
        matches!(&result, Err(NodeError::Api { reason, .. }) if reason == "disk_too_small"),
        "{result:?}"
    );
    Ok(())
}

fn join_small_disk(first: &Node, small: &mut Node) -> Result<()> {
    small.start()?;
    fill(first, 20)?;
    small.cli(&["cluster", "join", &first.peer_address()])?;
    let (code, refusal) = first.cli_raw(&["cluster", "commit"])?;
    ensure!(
        code != Some(0) && refusal["error"]["reason"] == "disk_too_small",
        "{refusal}"
    );
    let plan = first.cli(&["cluster", "plan"])?;
    let fits = [0, 1].map(|member| plan["disks"][member]["fits"].as_bool());
    ensure!(fits == [Some(true), Some(false)], "{plan}");
    first.cli(&["cluster", "commit", "--ignore-disk-space"])?;
    Ok(())
}
