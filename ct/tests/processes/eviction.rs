//! `maxmemory` and access tracking as clients and operators see them, on three nodes.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Redis, Reply, eventually};

use super::messages::{strong, texts};

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

fn call(redis: &mut Redis, line: &str) -> Result<String> {
    let reply = redis.call(&Vec::from_iter(line.split(' ')))?;
    Ok(texts(&reply).join(" "))
}

/// Checks that each reply contains the given text.
fn expect(redis: &mut Redis, exchanges: &[(&str, &str)]) -> Result<()> {
    for (line, expected) in exchanges {
        let reply = call(redis, line)?;
        ensure!(reply.contains(expected), "{line}: {reply}");
    }
    Ok(())
}

fn info(redis: &mut Redis, name: &str) -> Option<u64> {
    let text = call(redis, "INFO").ok()?;
    let mut values = text.lines().filter_map(|line| line.split_once(':'));
    values.find(|(field, _)| *field == name)?.1.parse().ok()
}

#[test]
fn limit_is_set_enforced_and_reported_on_any_node() -> Result<()> {
    let cluster = Processes::cluster(3, "fjall")?;
    let mut all = Vec::new();
    for node in &cluster.nodes {
        all.push(strong(node.redis)?);
    }
    rejects_writes_as_soon_as_the_limit_is_set(&mut all)?;
    evicts_and_reports(&cluster, &mut all)?;
    tracks_accesses(&cluster, &mut all[2])?;
    let quorum = "requires a Raft keyspace";
    let on_database_0 = [
        ("CONFIG SET maxmemory 1mb", quorum),
        ("CONFIG SET maxmemory 0 maxmemory-policy noeviction", "OK"),
    ];
    expect(&mut cluster.nodes[0].redis()?, &on_database_0)
}

fn rejects_writes_as_soon_as_the_limit_is_set(all: &mut [Redis]) -> Result<()> {
    let [first, second, third] = all else {
        unreachable!("three nodes");
    };
    // This is the first request, so it creates the keyspace.
    expect(
        first,
        &[("CONFIG SET maxmemory 1mb", "OK"), ("SET a 1", "OK")],
    )?;
    expect(
        second,
        &[("MULTI", "OK"), ("DEL a", "QUEUED"), ("SET b 1", "QUEUED")],
    )?;
    let invalid = "CONFIG SET maxmemory 2mb maxmemory-policy lru";
    expect(
        first,
        &[
            (invalid, "must be one of"),
            ("CONFIG GET maxmemory", "1048576"),
        ],
    )?;
    expect(first, &[("CONFIG SET maxmemory 1", "OK")])?;
    expect(third, &[("SET b 1", OOM)])?;
    let aborted = format!("EXECABORT Transaction discarded because of: {OOM}");
    expect(second, &[("EXEC", &aborted), ("GET a", "1")])?;
    expect(third, &[("CONFIG SET maxmemory 1mb", "OK")])?;
    expect(
        first,
        &[("MULTI", "OK"), ("SET b 1", "QUEUED"), ("EXEC", "OK")],
    )?;

    expect(first, &[("CONFIG SET maxmemory 1", "OK")])?;
    let lines = ["SET c 1", "DEL b", "INCR a", "GET a"];
    let pipeline = lines.map(|line| line.split(' ').map(str::to_owned).collect());
    let replies = Vec::from_iter(second.pipeline(&pipeline)?.iter().map(Reply::text));
    ensure!(replies == [OOM, "1", OOM, "1"], "{replies:?}");
    // That rejection has told this node to check the commands of a transaction.
    let queued = [("MULTI", "OK"), ("SET c 1", OOM), ("DISCARD", "OK")];
    expect(second, &queued)?;
    for redis in all {
        eventually("each node reports the two reads", || {
            info(redis, "keyspace_hits") >= Some(2)
        })?;
    }
    Ok(())
}

fn evicts_and_reports(cluster: &Processes, all: &mut [Redis]) -> Result<()> {
    let mut listener = strong(cluster.nodes[1].redis)?;
    expect(
        &mut all[0],
        &[("CONFIG SET notify-keyspace-events Eeg", "OK")],
    )?;
    for redis in all.iter_mut() {
        let has_events = |it: String| it.ends_with('E');
        eventually("each node has the setting", || {
            call(redis, "CONFIG GET notify-keyspace-events").is_ok_and(has_events)
        })?;
    }
    listener.call(&["PSUBSCRIBE", "*"])?;
    expect(&mut all[2], &[("WATCH a", "OK")])?;
    expect(
        &mut all[0],
        &[("CONFIG SET maxmemory-policy allkeys-lru", "OK")],
    )?;
    let event = texts(&listener.reply()?)[2..].join(" ");
    ensure!(event == "__keyevent@1__:evicted a", "{event}");
    let set = ["keyspace", "set", "strong", "maxmemory=100kb"];
    cluster.nodes[1].cli(&set)?;
    expect(&mut all[2], &[("MULTI", "OK"), ("PING", "QUEUED")])?;
    ensure!(call(&mut all[2], "EXEC")?.is_empty(), "WATCH missed it");

    eventually("the limit is raised", || {
        call(&mut all[0], "SET a 1").is_ok_and(|reply| reply == "OK")
    })?;
    let value = "v".repeat(1_000);
    let set = |at| vec!["SET".to_owned(), format!("key{at}"), value.clone()];
    for round in 0..30 {
        let sets = Vec::from_iter((10 * round..10 * round + 10).map(set));
        let replies = all[round % 3].pipeline(&sets)?;
        ensure!(replies.iter().all(|it| it.text() == "OK"), "{replies:?}");
    }
    for redis in all {
        ensure!(info(redis, "maxmemory") == Some(102_400));
        expect(redis, &[("INFO memory", "maxmemory_policy:allkeys-lru")])?;
        eventually("INFO shows the usage and the evictions", || {
            let keys = call(redis, "DBSIZE").ok().and_then(|it| it.parse().ok());
            let removed = keys.map(|keys: u64| 302 - keys);
            info(redis, "used_memory").is_some_and(|it| (100_000..=102_400).contains(&it))
                && info(redis, "evicted_keys") == removed
        })?;
    }
    let has_evicted = |text: String| !text.contains("rkv_strong_evicted_keys_total 0\n");
    let mut metrics = cluster.nodes.iter().filter_map(|node| node.metrics().ok());
    ensure!(metrics.any(has_evicted));
    Ok(())
}

fn tracks_accesses(cluster: &Processes, redis: &mut Redis) -> Result<()> {
    let lfu = "CONFIG SET maxmemory 0 maxmemory-policy allkeys-lfu";
    expect(redis, &[(lfu, "OK"), ("MSET hot 1 quiet 1", "OK")])?;
    let mut read = |key: &str, mode: &str| -> Result<u64> {
        redis.call(&["CLIENT", "NO-TOUCH", mode])?;
        redis.pipeline(&vec![vec!["GET".to_owned(), key.to_owned()]; 500])?;
        expect(redis, &[("MULTI", "OK"), (&format!("GET {key}"), "QUEUED")])?;
        expect(redis, &[("EXEC", "1")])?;
        Ok(call(redis, &format!("OBJECT FREQ {key}"))?.parse()?)
    };
    ensure!(read("quiet", "ON")? <= 5);
    // A leader change resets the counters.
    eventually("reads raise the counter", || {
        read("hot", "OFF").is_ok_and(|frequency| frequency > 8)
    })?;
    eventually("RESTORE sets the counter", || {
        let restore = || -> Result<bool> {
            let redis = &mut cluster.nodes[0].redis()?;
            redis.call(&["SELECT", "1"])?;
            let script = "redis.call('RESTORE', 'copy', 0, redis.call('DUMP', 'hot'), 'REPLACE', \
                          'FREQ', 100) return redis.call('OBJECT', 'FREQ', 'copy')";
            let frequency = redis.call(&["EVAL", script, "0"])?;
            Ok(texts(&frequency) == ["100"])
        };
        restore().unwrap_or(false)
    })?;
    eventually("rkv top shows the hot key", || {
        let top = read("hot", "OFF").and_then(|_| cluster.nodes[0].cli(&["top", "--once"]));
        top.is_ok_and(|top| top.to_string().contains(r#""key":"hot""#))
    })
}
