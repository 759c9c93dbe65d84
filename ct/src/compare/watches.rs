//! Cases 32 and 37: the cost and the lag of a quorum keyspace's log, and the cost of idle watches.
//!
//! Case 32 takes about two minutes with any number of rounds, which divide the time of the first part.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::on_disk::{Row, System};
use super::spread::quantile;
use super::table::Line;
use super::{RunSize, absolute_lines, in_turns, lines, servers};
use crate::processes::{Node, Processes, Redis, Reply, binary, eventually, set_all};

const FEED: &str = "__changes__:prefix:lag:";
/// The lag is measured with one burst of new keys per interval.
const BURST_KEYS: usize = 50;
const BURST_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn costs(case: u8, size: RunSize) -> Result<Vec<Line>> {
    let mut all = quorum_log(case, size)?;
    for (label, shards) in [("one shard", 1), ("four shards", 4), ("quorum", 0)] {
        all.extend(idle_watches(case, label, shards, size)?);
    }
    Ok(all)
}

fn array(reply: &Reply) -> Result<&[Reply]> {
    match reply {
        Reply::Array(all) => Ok(all),
        other => bail!("expected an array: {other:?}"),
    }
}

/// Returns the entries of a reply to XREAD, and the ID of the last.
fn entries(reply: &Reply) -> Result<(&[Reply], String)> {
    let all = array(&array(&array(reply)?[0])?[1])?;
    Ok((all, array(all.last().context("no entry")?)?[0].text()))
}

fn latest(redis: &mut Redis) -> Result<String> {
    Ok(array(&redis.call(&["XINFO", "STREAM", FEED])?)?[1].text())
}

fn retain_changes(node: &Node, keyspace: &str, seconds: u32) -> Result<()> {
    node.cli(&[
        "keyspace",
        "set",
        keyspace,
        &format!("change_retention_s={seconds}"),
    ])?;
    let mut redis = node.keyspace(keyspace)?;
    eventually("the log starts", || latest(&mut redis).is_ok())
}

fn quorum_log(case: u8, size: RunSize) -> Result<Vec<Line>> {
    let start = || servers::three_nodes_with(binary(), &["cluster.standby_secret=shared"]);
    let (logged, plain) = (start()?, start()?);
    retain_changes(&logged.nodes[0], "default", 5)?;
    let duration = Duration::from_millis((size.of(4_000, 500) / size.rounds) as u64);
    let mut all = Vec::new();
    for name in ["SET, 50 clients", "SET, pipeline 16"] {
        let row = Row::named(name)?;
        let cpu_us = |nodes: &Processes| {
            let system = System::of_nodes(nodes, nodes.nodes[0].redis, 0);
            let before = (system.cpu_seconds)()?;
            let [_, cpu_us] = system.measure(&row, duration)?;
            let during = (system.cpu_seconds)()? - before;
            // The export continues after the load.
            thread::sleep(duration / 4);
            Ok([cpu_us * ((system.cpu_seconds)()? - before) / during])
        };
        let pairs = in_turns(size.rounds, || cpu_us(&logged), || cpu_us(&plain))?;
        let name = format!("quorum {name}, logged (goal 1.6)");
        all.extend(lines(case, [(&name, "no change log", "µs")], &pairs));
    }
    drop((logged, plain));
    let figures = [
        ("logged entries per SET (goal 1.1)", "entries"),
        ("p99 lag of a watch at 5,000 SETs/s (goal 500)", "ms"),
        ("p99 lag of a standby at 5,000 SETs/s (goal 500)", "ms"),
    ];
    let lags = lags(&start()?.nodes[0], &start()?.nodes[0], size.of(600, 20))?;
    all.extend(absolute_lines(case, figures, &[lags]));
    Ok(all)
}

/// Returns the entries per SET, and the lags of a watch and a standby from the start of a SET.
fn lags(primary: &Node, standby: &Node, bursts: usize) -> Result<[f64; 3]> {
    retain_changes(primary, "default", 600)?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    let (mut writer, mut watcher, mut reader) =
        (primary.redis()?, primary.redis()?, standby.redis()?);
    writer.call(&["SET", "first", "x"])?;
    eventually("the standby has a copy", || {
        reader
            .call(&["GET", "first"])
            .is_ok_and(|it| it.text() == "x")
    })?;
    let (mut after, started, keys) = (latest(&mut watcher)?, Instant::now(), bursts * BURST_KEYS);
    let now_ms = || started.elapsed().as_secs_f64() * 1e3;
    let p99 = |mut lags: Vec<f64>| quantile(&mut lags, 0.99).context("no lag was measured");
    let watch = || -> Result<[f64; 2]> {
        let (mut lags, mut count) = (std::collections::BTreeMap::new(), 0);
        loop {
            // The timeout outlasts the export of a duplicate by another owner.
            let reply = watcher.call(&["XREAD", "BLOCK", "3000", "STREAMS", FEED, &after])?;
            let Ok((all, last)) = entries(&reply) else {
                ensure!(
                    lags.len() == keys,
                    "the watch has {} of {keys} keys: {reply:?}",
                    lags.len()
                );
                return Ok([
                    f64::from(count) / keys as f64,
                    p99(lags.into_values().collect())?,
                ]);
            };
            for entry in all {
                if let [_, _, _, key, _, value, _, _] = array(&array(entry)?[1])? {
                    lags.entry(key.text())
                        .or_insert(now_ms() - value.text().parse::<f64>()?);
                }
                count += 1;
            }
            after = last;
        }
    };
    let follow = || -> Result<f64> {
        let mut lags = Vec::new();
        while lags.len() < bursts {
            ensure!(
                now_ms() < 30e3,
                "the standby has {} of {bursts} bursts",
                lags.len()
            );
            let reply = reader.call(&["GET", &format!("lag:{}:0", lags.len())])?;
            match reply.text().parse::<f64>() {
                Ok(written_ms) => lags.push(now_ms() - written_ms),
                Err(_) => thread::sleep(BURST_INTERVAL / 2),
            }
        }
        p99(lags)
    };
    thread::scope(|scope| {
        let (watch, follow) = (scope.spawn(watch), scope.spawn(follow));
        for burst in 0..bursts {
            thread::sleep((BURST_INTERVAL * burst as u32).saturating_sub(started.elapsed()));
            let entry = |key| (format!("lag:{burst}:{key}"), format!("{:0100.3}", now_ms()));
            set_all(&mut writer, (0..BURST_KEYS).map(entry))?;
        }
        let [entries, watch_ms] = watch.join().ok().context("the watch panicked")??;
        Ok([
            entries,
            watch_ms,
            follow.join().ok().context("the reader panicked")??,
        ])
    })
}

/// Measures watches of keys that nobody writes, on one node. A quorum keyspace has 0 `shards`.
fn idle_watches(case: u8, label: &str, shards: usize, size: RunSize) -> Result<Vec<Line>> {
    let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;
    let settings = [
        ("RKV_LIMITS__CONNECTIONS", "11000"),
        ("RKV_REDIS__DATABASES", "default,watched"),
    ];
    let nodes = servers::one_node_with(binary(), "fjall", "batch", &settings)?;
    let (node, database) = (&nodes.nodes[0], u8::from(shards > 0));
    if shards > 0 {
        servers::create_sharded(&nodes, "watched", shards)?;
        nodes.settle()?;
    }
    retain_changes(node, ["default", "watched"][usize::from(database)], 600)?;
    let (system, row) = (
        System::of_nodes(&nodes, node.redis, database),
        Row::named("SET, 50 clients")?,
    );
    // One interval of the watches' progress entries.
    let duration = Duration::from_millis(size.of(10_000, 2_000) as u64);
    let idle_ms = |settling: Duration, duration: Duration| -> Result<Option<[f64; 1]>> {
        if shards != 1 {
            return Ok(None);
        }
        thread::sleep(settling);
        let before = node.processor_seconds()?;
        thread::sleep(duration);
        Ok(Some([
            1e3 * (node.processor_seconds()? - before) / duration.as_secs_f64()
        ]))
    };
    let idle_without = idle_ms(duration / 10, duration / 2)?;
    let [_, without] = system.measure(&row, duration / 3)?;

    let count = size.of(10_000, 200);
    let renewal = start_idle_watches(std::slice::from_ref(node), database, count)?;
    let idle_with = idle_ms(duration, duration)?;
    let [_, with] = system.measure(&row, duration)?;
    let name = format!("SET beside {count} idle watches, {label} (goal 1.2)");
    let mut all = lines(case, [(&name, "no watch", "µs")], &[([with], [without])]);
    if let Some(pair) = idle_with.zip(idle_without) {
        let figure = (
            "CPU per second with those watches and no writes",
            "no watch",
            "ms",
        );
        all.extend(lines(case, [figure], &[pair]));
    }
    ensure!(
        !renewal.is_finished(),
        "a watch failed: {:?}",
        renewal.join()
    );
    Ok(all)
}

/// Starts `count` watches of keys that nobody writes, spread over `nodes`. The returned thread
/// renews them after each progress entry, and ends with the nodes.
fn start_idle_watches(
    nodes: &[Node],
    database: u8,
    count: usize,
) -> Result<JoinHandle<Result<()>>> {
    let block = |redis: &mut Redis, index: usize, after: &str| {
        let feed = format!("__changes__:key:idle:{index}");
        redis.send(&["XREAD", "BLOCK", "0", "STREAMS", &feed, after])
    };
    let mut watchers = Vec::new();
    for (index, node) in nodes.iter().cycle().take(count).enumerate() {
        let mut redis = node.database(database)?;
        let after = latest(&mut redis)?;
        block(&mut redis, index, &after)?;
        watchers.push(redis);
    }
    Ok(thread::spawn(move || {
        loop {
            for (index, redis) in watchers.iter_mut().enumerate() {
                let (_, after) = entries(&redis.reply()?)?;
                block(redis, index, &after)?;
            }
        }
    }))
}

/// Case 37: measures 20 SETs a second on three nodes, without and with idle watches.
pub(super) fn rare_writes(case: u8, size: RunSize) -> Result<Vec<Line>> {
    const INTERVAL: Duration = Duration::from_millis(50);
    const WATCHES: usize = 200;
    let writes = size.of(400, 200) as u32;
    let mut all = Vec::new();
    for shards in [1, 4] {
        let nodes = servers::three_nodes_with(binary(), &["redis.databases=default,watched"])?;
        servers::create_sharded(&nodes, "watched", shards)?;
        nodes.settle()?;
        retain_changes(&nodes.nodes[0], "watched", 600)?;
        let cpu_seconds =
            || -> Result<f64> { nodes.nodes.iter().map(Node::processor_seconds).sum() };
        let mut writer = nodes.nodes[0].database(1)?;
        let mut cpu_us_per_write = || -> Result<[f64; 1]> {
            let (before, started) = (cpu_seconds()?, Instant::now());
            for write in 0..writes {
                thread::sleep((INTERVAL * write).saturating_sub(started.elapsed()));
                writer.call(&["SET", &format!("other:{write}"), "value"])?;
            }
            Ok([1e6 * (cpu_seconds()? - before) / f64::from(writes)])
        };
        let without = cpu_us_per_write()?;
        let renewal = start_idle_watches(&nodes.nodes, 1, WATCHES)?;
        // The first progress entries are part of starting the watches.
        cpu_us_per_write()?;
        let with = cpu_us_per_write()?;
        ensure!(
            !renewal.is_finished(),
            "a watch failed: {:?}",
            renewal.join()
        );
        let name = format!("SET beside {WATCHES} idle watches, shards={shards} (goal 1.5)");
        all.extend(lines(case, [(&name, "no watch", "µs")], &[(with, without)]));
    }
    Ok(all)
}
