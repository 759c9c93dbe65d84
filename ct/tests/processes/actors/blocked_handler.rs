//! A handler that blocks delays only its own partition. The harness fails on any suspicion.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_client::CallOptions;
use rkv_ct::processes::{eventually, run_alone};

use super::cluster::{ActorCluster, PROGRAM};
use super::recorder::{Command, Recorder};

const BLOCKED_KEY: &str = "blocked";
const BLOCK_DURATION: Duration = Duration::from_secs(5);

#[test]
fn other_requests_complete_and_no_node_is_suspected() -> Result<()> {
    run_alone();
    p99_ratio(&ActorCluster::start(PROGRAM)?).map(drop)
}

#[test]
#[ignore = "compares latencies, and needs an idle host"]
fn p99_of_other_requests_at_most_doubles() -> Result<()> {
    run_alone();
    let cluster = ActorCluster::start(PROGRAM)?;
    let mut ratios: Vec<f64> = (0..5).map(|_| p99_ratio(&cluster)).collect::<Result<_>>()?;
    ratios.sort_by(f64::total_cmp);
    ensure!(ratios[2] <= 2.0, "the median exceeds 2: {ratios:?}");
    Ok(())
}

/// Returns the 99th percentile of other requests while a handler blocks, divided by that before.
fn p99_ratio(cluster: &ActorCluster) -> Result<f64> {
    let recorder = cluster.connect()?.vnodes::<Recorder>("recorder");
    let options = CallOptions::default();
    let locate = |key: &str| {
        cluster
            .runtime
            .block_on(recorder.call_with(key, Command::Ping, &options))
    };
    let ((), executor, blocked_partition) = locate(BLOCKED_KEY)?;
    let mut keys = Vec::new();
    for key in (0..100).map(|number| format!("key{number}")) {
        let ((), node, partition) = locate(&key)?;
        if node == executor && partition != blocked_partition {
            keys.push(key);
        }
    }
    ensure!(!keys.is_empty(), "{executor} executes no other partition");
    let usual = measure_p99(cluster, executor.as_str(), &keys)?;

    let directory = tempfile::tempdir()?;
    let file = directory.path().join("blocking");
    let block = Command::Block(file.clone());
    let blocked_call = cluster
        .runtime
        .spawn(async move { recorder.call(BLOCKED_KEY, block).await });
    eventually("the handler to block", || file.exists())?;
    let while_blocked = measure_p99(cluster, executor.as_str(), &keys)?;
    std::fs::remove_file(file)?;
    cluster
        .runtime
        .block_on(blocked_call)?
        .context("the blocked call failed")?;

    let ratio = while_blocked.div_duration_f64(usual);
    println!("p99: {usual:.1?} usually, {while_blocked:.1?} while blocked, ratio {ratio:.2}");
    Ok(ratio)
}

/// Alternates between the handler's writes to `keys`, and SETs through `executor` in the blocked
/// partition. Fails if a request does.
fn measure_p99(cluster: &ActorCluster, executor: &str, keys: &[String]) -> Result<Duration> {
    let recorder = cluster.connect()?.vnodes::<Recorder>("recorder");
    let node = cluster
        .processes
        .nodes
        .iter()
        .find(|node| node.name == executor);
    let mut redis = node.context("the executor is not a node")?.redis()?;
    let mut latencies = Vec::new();
    let deadline = Instant::now() + BLOCK_DURATION;
    for key in keys
        .iter()
        .cycle()
        .take_while(|_| Instant::now() < deadline)
    {
        let started_at = Instant::now();
        let record = Command::Record("call".to_owned());
        cluster.runtime.block_on(recorder.call(key, record))?;
        latencies.push(started_at.elapsed());

        let started_at = Instant::now();
        let reply = redis.call(&["SET", BLOCKED_KEY, key])?;
        latencies.push(started_at.elapsed());
        ensure!(reply.text() == "OK", "{reply:?}");
    }
    latencies.sort();
    Ok(latencies[latencies.len() * 99 / 100])
}
