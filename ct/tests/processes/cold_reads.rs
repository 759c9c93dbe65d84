//! Requests for uncached keys on a slow disk are fetched by the readers, and keep their order.

use anyhow::{Context, Result, ensure};
use rkv_ct::damage::operator::{await_layout, compact};
use rkv_ct::disk::BadDisk;
use rkv_ct::processes::{Node, NodeOptions, Processes};

/// 32 MB in each database, which exceeds the caches.
const KEYS: usize = 8_000;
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

#[test]
fn cold_keys_are_fetched_in_both_kinds_of_keyspace() -> Result<()> {
    let disk = BadDisk::new()?;
    let mut environment = disk.environment();
    environment.push(("RKV_LIMITS__MEMORY_BUDGET_BYTES".into(), "256MiB".into()));
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        environment,
        ..NodeOptions::default()
    };
    let mut cluster = Processes::start_shaped(1, options)?;
    let node = &mut cluster.nodes[0];
    await_layout(node)?;
    for database in [0, 1] {
        let mut redis = node.database(database)?;
        let set = |number: usize| vec!["SET".to_owned(), number.to_string(), value(number)];
        for commands in Vec::from_iter((0..KEYS).map(set)).chunks(100) {
            let replies = redis.pipeline(commands)?;
            ensure!(replies.iter().all(|reply| reply.text() == "OK"));
        }
    }
    compact(node)?;
    ensure!(node.stop()?.success());
    node.start()?;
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
