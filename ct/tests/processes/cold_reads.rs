//! Requests for uncached keys on a slow disk are fetched by the readers, and keep their order.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_ct::damage::operator::{await_healthy, compact, elect, start_cluster};
use rkv_ct::disk::BadDisk;
use rkv_ct::pending_unless;
use rkv_ct::processes::{Node, use_production_timings};
use rkv_ct::transient::{check_reply, retry};

/// 40 MB in each database, which exceeds the caches.
const KEYS: usize = 10_000;
const VALUE_BYTES: usize = 4_000;
const SAMPLED_KEYS: usize = 100;

fn value(number: usize) -> String {
    format!("{number:VALUE_BYTES$}")
}

fn fetches(node: &Node) -> Result<usize> {
    let metrics = node.metrics()?;
    let mut lines = metrics.lines();
    let count = lines.find_map(|line| line.strip_prefix("rkv_storage_fetches_total "));
    Ok(count.context("no metric counts the fetches")?.parse()?)
}

fn load(node: &Node, database: u8) -> Result<()> {
    let mut redis = node.database(database)?;
    let set = |number: usize| vec!["SET".to_owned(), number.to_string(), value(number)];
    for commands in Vec::from_iter((0..KEYS).map(set)).chunks(100) {
        let replies = redis.pipeline(commands)?;
        ensure!(replies.iter().all(|reply| reply.text() == "OK"));
    }
    Ok(())
}

fn empty_caches(node: &mut Node) -> Result<()> {
    compact(node)?;
    ensure!(node.stop()?.success());
    node.start()
}

#[test]
fn cold_keys_are_fetched_in_both_kinds_of_keyspace() -> Result<()> {
    let disk = BadDisk::new()?;
    let mut environment = disk.environment();
    // Replicas of this size restart from their summaries. A count would fill the block cache.
    environment.push(("RKV_RING__PARTITIONS".into(), "8".into()));
    let mut cluster = start_cluster(1, environment)?;
    let node = &mut cluster.nodes[0];
    load(node, 0)?;
    load(node, 1)?;
    empty_caches(node)?;
    disk.set("slowread 2 /tables/")?;

    for database in [1, 0] {
        let (mut redis, fetches_before) = (node.database(database)?, fetches(node)?);
        for number in 0..SAMPLED_KEYS {
            let key = number.to_string();
            redis.send(&["GET", &key])?;
            redis.send(&["SET", &key, "new"])?;
            ensure!(redis.reply()?.text() == value(number));
            ensure!(redis.reply()?.text() == "OK");
            ensure!(redis.call(&["GET", &key])?.text() == "new");
            let other = SAMPLED_KEYS + number;
            ensure!(redis.call(&["GET", &other.to_string()])?.text() == value(other));
        }
        let fetched = fetches(node)? - fetches_before;
        ensure!(
            fetched >= SAMPLED_KEYS,
            "{fetched} fetches in database {database}"
        );
    }
    Ok(())
}

#[test]
fn leader_whose_reads_hang_raises_an_alarm_and_is_replaced() -> Result<()> {
    use_production_timings();
    let disk = BadDisk::new()?;
    let mut environment = disk.environment();
    // The first read waits for the detection, the transfer and its own retry.
    environment.push(("RKV_REQUEST__TIMEOUT_MS".into(), "30000".into()));
    let mut cluster = start_cluster(3, environment)?;
    load(&cluster.nodes[0], 1)?;
    empty_caches(&mut cluster.nodes[0])?;
    await_healthy(&cluster.nodes, &["strong"])?;
    let leader = &cluster.nodes[0];
    retry(|| elect(leader, "strong", Duration::from_secs(5)))?;
    let read = |number: usize| {
        let reply = cluster.nodes[1]
            .database(1)?
            .call(&["GET", &number.to_string()])?;
        ensure!(check_reply(reply)?.text() == value(number));
        Ok(())
    };
    let tables = leader.data().join("storage/lsm/tables");
    disk.set(&format!("slowread 2 {}", tables.display()))?;
    (0..SAMPLED_KEYS).try_for_each(read)?;
    ensure!(fetches(leader)? > 0);

    disk.set(&format!("slowread 600000 {}", tables.display()))?;
    (SAMPLED_KEYS..2 * SAMPLED_KEYS).try_for_each(read)?;
    retry(|| {
        let log = std::fs::read_to_string(leader.log())?;
        pending_unless!(
            log.contains("a read has waited"),
            "the leader has raised no alarm"
        );
        Ok(())
    })
}
