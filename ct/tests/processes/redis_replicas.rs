//! In standalone mode, WAIT, ROLE, INFO and Sentinel report the other members as replicas.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rkv_ct::processes::{Node, Redis, Reply, eventually, use_production_timings};
use rkv_ct::sentinel::{MASTER_NAME, SentinelCluster};

use super::tracking::{expect, words};

/// Returns the text between each occurrence of `before` and the next `after`.
fn values(text: &str, before: &str, after: char) -> Vec<u64> {
    let starts = text.split(before).skip(1);
    starts
        .filter_map(|it| it.split(after).next()?.parse().ok())
        .collect()
}

fn info(node: &Node) -> Result<String> {
    Ok(node.redis()?.call(&["INFO", "replication"])?.text())
}

/// Returns the master's offset once INFO, ROLE and Sentinel list exactly `replicas`, at that offset.
fn await_replicas(cluster: &SentinelCluster, master: usize, replicas: &[usize]) -> Result<u64> {
    let nodes = &cluster.processes.nodes;
    let ports = BTreeSet::from_iter(replicas.iter().map(|it| u64::from(nodes[*it].redis)));
    let check = || -> Result<u64> {
        let info = info(&nodes[master])?;
        let offset = *values(&info, "master_repl_offset:", '\r')
            .first()
            .context("no offset")?;
        ensure!(values(&info, "connected_slaves:", '\r') == [ports.len() as u64]);
        ensure!(BTreeSet::from_iter(values(&info, ",port=", ',')) == ports);
        ensure!(values(&info, ",offset=", ',') == vec![offset; ports.len()]);

        let role = words(&nodes[master].redis()?.call(&["ROLE"])?);
        ensure!(role.starts_with(&format!("master {offset} ")));
        ensure!(BTreeSet::from_iter(values(&role, "127.0.0.1 ", ' ')) == ports);

        let mut sentinel = Redis::connect(cluster.ports[replicas[0]])?;
        // An election may have moved the master that the Sentinels name.
        let named = cluster
            .master_according_to(replicas[0])
            .context("no master")?;
        let mut others = ports.clone();
        others.insert(u64::from(nodes[master].redis));
        ensure!(others.remove(&u64::from(nodes[named].redis)));
        let listed = words(&sentinel.call(&["SENTINEL", "REPLICAS", MASTER_NAME])?);
        ensure!(BTreeSet::from_iter(values(&listed, " port ", ' ')) == others);
        let record = words(&sentinel.call(&["SENTINEL", "MASTER", MASTER_NAME])?);
        ensure!(values(&record, "num-slaves ", ' ') == [ports.len() as u64]);
        Ok(offset)
    };
    let mut result = check();
    let waited = eventually("the list of replicas", || {
        result = check();
        result.is_ok()
    });
    waited.with_context(|| format!("{result:?}"))?;
    result
}

/// Checks the reply to `command`, which must wait for its timeout of one second.
fn expect_timeout(redis: &mut Redis, command: &str, expected: &str) -> Result<()> {
    let args = Vec::from_iter(command.split(' ').chain(["1000"]));

    let started = Instant::now();
    let reply = words(&redis.call(&args)?);
    ensure!(reply == expected, "{command}: {reply}");
    ensure!(
        started.elapsed() >= Duration::from_secs(1),
        "{command} did not wait"
    );
    Ok(())
}

#[test]
fn wait_counts_only_the_nodes_that_have_the_writes() -> Result<()> {
    use_production_timings();
    let mut cluster = SentinelCluster::start()?;
    let mut first = cluster.processes.nodes[0].redis()?;
    expect(&mut first, "WAIT 2 9000; SET a 1; WAIT 2 9000", "2; OK; 2")?;
    let master = cluster.leading_master(0)?;
    let nodes = &mut cluster.processes.nodes;
    let [follower, failing] = [1, 2].map(|it| (master + it) % 3);
    let redis = &mut nodes[follower].redis()?;
    expect(redis, "SET a 2; WAIT 2 0; WAITAOF 1 2 0", "OK; 2; 1 2")?;
    expect_timeout(redis, "WAIT 3", "2")?;
    let transaction = ["MULTI", "SET a 3", "WAIT 3 0", "EXEC"];
    let transaction = transaction.map(|it| it.split(' ').map(str::to_owned).collect());
    match redis.pipeline(&transaction)?.pop() {
        Some(Reply::Array(replies)) if matches!(replies[1], Reply::Integer(0..=2)) => {}
        other => bail!("{other:?}"),
    }

    nodes[failing].pause()?;
    expect_timeout(redis, "WAIT 2", "1")?;
    expect(redis, "SET a 4; WAIT 1 0", "OK; 1")?;
    expect_timeout(redis, "WAITAOF 1 2", "1 1")?;
    // A write to a database that is no longer selected counts too, and a pause does not wait.
    expect(redis, "SELECT 5", "OK")?;
    redis.send(&["WAIT", "2", "0"])?;
    eventually("a pause", || {
        let pause = || {
            nodes[follower]
                .redis()?
                .call(&["CLIENT", "PAUSE", "9000", "WRITE"])
        };
        pause().is_ok_and(|it| it.text() == "OK")
    })?;
    nodes[follower].redis()?.call(&["CLIENT", "UNPAUSE"])?;
    ensure!(!redis.is_readable_within(Duration::from_millis(1))?);
    nodes[failing].resume()?;
    expect(redis, "", "2")?;

    nodes[failing].kill()?;
    expect(redis, "SELECT 0; SET a 5; WAIT 1 0", "OK; OK; 1")?;
    expect_timeout(redis, "WAIT 2", "1")
}

#[test]
fn info_role_and_sentinel_list_the_live_replicas() -> Result<()> {
    use_production_timings();
    let mut cluster = SentinelCluster::start()?;
    let master = cluster.leading_master(0)?;
    let [follower, failing] = [1, 2].map(|it| (master + it) % 3);
    let before = await_replicas(&cluster, master, &[follower, failing])?;
    let nodes = &cluster.processes.nodes;
    eventually("a follower to list the others", || {
        info(&nodes[follower]).is_ok_and(|it| it.contains("role:master\r\nconnected_slaves:2"))
    })?;

    nodes[failing].pause()?;
    expect(&mut nodes[master].redis()?, "SET a 1", "OK")?;
    ensure!(await_replicas(&cluster, master, &[follower])? > before && before > 0);
    nodes[failing].resume()?;
    await_replicas(&cluster, master, &[follower, failing])?;
    cluster.processes.nodes[failing].stop()?;
    await_replicas(&cluster, master, &[follower]).map(drop)
}
