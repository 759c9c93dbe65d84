//! WATCH aborts a transaction only if a watched key has changed.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use rkv_ct::processes::{Processes, Redis, Reply, eventually, set_all};
use rkv_ct::sentinel::SentinelCluster;

fn watch_100_keys(redis: &mut Redis) -> Result<()> {
    let keys = (0..100).map(|number| format!("watched{number}"));
    let command = std::iter::once("WATCH".to_owned()).chain(keys).collect();
    ensure!(redis.pipeline(&[command])?[0].text() == "OK");
    Ok(())
}

fn write_other_keys(redis: &mut Redis) -> Result<()> {
    set_all(redis, (0..1_000).map(|n| (format!("other{n}"), "v".into())))
}

fn commits(redis: &mut Redis) -> Result<bool> {
    redis.call(&["MULTI"])?;
    redis.call(&["INCR", "transactions"])?;
    Ok(matches!(redis.call(&["EXEC"])?, Reply::Array(all) if all.len() == 1))
}

#[test]
fn only_a_change_of_a_watched_key_aborts_the_transaction() -> Result<()> {
    let cluster = SentinelCluster::start()?;
    let leader = cluster.leading_master(0)?;
    let nodes = &cluster.processes.nodes;
    let client = &mut nodes[(leader + 1) % 3].redis()?;
    let other = &mut nodes[(leader + 2) % 3].redis()?;

    let mut commits_after = |step: &dyn Fn(&mut Redis, &mut Redis) -> Result<()>| {
        step(client, other)?;
        commits(client)
    };
    ensure!(commits_after(&|client, other| {
        watch_100_keys(client)?;
        write_other_keys(other)
    })?);
    ensure!(!commits_after(&|client, other| {
        watch_100_keys(client)?;
        other.call(&["INCR", "watched57"])?;
        write_other_keys(other)
    })?);
    ensure!(!commits_after(&|client, other| {
        other.call(&["SET", "short", "v", "PX", "5000"])?;
        client.call(&["WATCH", "short"])?;
        let exists = other.call(&["EXISTS", "short"])?;
        ensure!(
            exists.text() == "1",
            "the key may have expired before WATCH"
        );
        eventually("the key expires", || {
            (other.call(&["EXISTS", "short"])).is_ok_and(|it| it.text() == "0")
        })
    })?);
    let outlives_its_lease = commits_after(&|client, other| {
        watch_100_keys(client)?;
        write_other_keys(other)?;
        // The leader drops a key after at most 20 seconds without a renewal.
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(21) {
            other.call(&["BLPOP", "nothing", "1"])?;
        }
        Ok(())
    })?;
    ensure!(outlives_its_lease);
    Ok(())
}

#[test]
fn repeated_watch_keeps_the_first_one() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let mut redis = cluster.nodes[0].database(1)?;
    redis.call(&["WATCH", "a", "a"])?;
    redis.call(&["SET", "a", "1"])?;
    ensure!(redis.call(&["WATCH", "a"])?.text() == "OK");
    let client = redis.call(&["CLIENT", "INFO"])?.text();
    ensure!(client.contains(" watch=1 "), "{client}");
    ensure!(!commits(&mut redis)?);
    Ok(())
}
