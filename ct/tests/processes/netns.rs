//! Database 1 on a network that drops packets silently. Needs root; see `README.md`.

mod fragments;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_ct::netns::cluster::Cluster;
use rkv_ct::netns::{run, sandbox};
use rkv_ct::processes::{DEFAULT_TIMEOUT, Redis, Reply, eventually, run_alone};

/// How long a cluster may take to work around a fault.
const FAILOVER: Duration = Duration::from_secs(15);
/// A fault of this length causes an election.
const OUTAGE: Duration = Duration::from_secs(4);
const MB: usize = 1_000_000;

/// Runs seeds 1 to 5, or the range in `RKV_SEEDS`.
fn run_seeds(members: usize) -> Result<()> {
    let seeds = std::env::var("RKV_SEEDS").unwrap_or_else(|_| "1..6".to_owned());
    let (first, end) = seeds
        .split_once("..")
        .context("RKV_SEEDS must be a range such as 7..8")?;
    let seeds = first.trim().parse::<u64>()?..end.trim().parse()?;
    ensure!(
        !seeds.is_empty(),
        "RKV_SEEDS is empty; its end is exclusive"
    );
    sandbox::enter(|sandbox| {
        let mut failed = Vec::new();
        for seed in seeds {
            let start = Instant::now();
            let result = run::run(sandbox, members, seed);
            failed.extend(result.is_err().then_some(seed));
            let report = result.unwrap_or_else(|error| format!("FAILED {error:?}"));
            eprintln!(
                "{members} nodes, seed {seed}, {:.0?}: {report}",
                start.elapsed()
            );
        }
        ensure!(failed.is_empty(), "failed seeds: {failed:?}");
        Ok(())
    })
}

#[test]
#[ignore = "needs root, and takes minutes"]
fn workloads_on_three_nodes() -> Result<()> {
    run_alone();
    run_seeds(3)
}

#[test]
#[ignore = "needs root, and takes minutes"]
fn workloads_on_five_nodes() -> Result<()> {
    run_alone();
    run_seeds(5)
}

/// Runs `test` on three nodes, and passes it the leader and the two followers.
fn scenario(test: impl FnOnce(&mut Cluster, [usize; 3]) -> Result<()>) -> Result<()> {
    sandbox::enter(|sandbox| {
        let mut cluster = Cluster::start(sandbox, 3, 0)?;
        let roles = cluster.roles()?;
        test(&mut cluster, roles)
    })
}

/// Sends a blocking command, and returns its connection once it has blocked for half a second.
fn block(cluster: &Cluster, node: usize, command: &[&str]) -> Result<Redis> {
    let mut redis = cluster.connect(node, FAILOVER)?;
    redis.send(command)?;
    let has_reply = redis.is_readable_within(Duration::from_millis(500))?;
    ensure!(!has_reply, "{command:?} did not block: {:?}", redis.reply());
    Ok(redis)
}

/// Returns the strings in a reply, at any depth.
fn strings(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(strings).collect(),
        other => vec![other.text()],
    }
}

#[test]
#[ignore = "needs root"]
fn isolated_leader_does_not_report_an_empty_queue() -> Result<()> {
    run_alone();
    scenario(|cluster, [leader, follower, _]| {
        let mut redis = cluster.connect(leader, DEFAULT_TIMEOUT)?;
        cluster.network.isolate(&[leader])?;
        // While it is paused, the old leader cannot notice that it has lost its majority.
        cluster.nodes[leader].pause()?;
        cluster.retry(follower, &["RPUSH", "q", "job"])?;
        redis.send(&["BLPOP", "q", "0.05"])?;
        cluster.nodes[leader].resume()?;
        let first = redis.reply();
        let second = cluster
            .connect(leader, DEFAULT_TIMEOUT)?
            .call(&["BLPOP", "q", "1"]);
        for reply in [first, second] {
            ensure!(
                matches!(reply, Err(_) | Ok(Reply::Error(_))),
                "BLPOP returned {reply:?}"
            );
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs root"]
fn blocking_pop_with_a_lost_reply_keeps_its_element() -> Result<()> {
    run_alone();
    scenario(|cluster, [leader, follower, other]| {
        let mut worker = block(cluster, follower, &["BLPOP", "q", "2"])?;
        cluster.network.isolate(&[follower])?;
        cluster.retry(leader, &["RPUSH", "q", "job"])?;
        // Long enough for the connection that holds the reply to be closed.
        std::thread::sleep(OUTAGE + Duration::from_secs(1));
        cluster.network.heal()?;
        let reply = worker.reply();
        let length = cluster.retry(other, &["LLEN", "q"])?;
        let is_lost = matches!(reply, Ok(Reply::Bulk(None))) && length == Reply::Integer(0);
        ensure!(!is_lost, "BLPOP returned nil and removed the element");
        Ok(())
    })
}

#[test]
#[ignore = "needs root"]
fn blocked_workers_move_to_the_new_leader() -> Result<()> {
    run_alone();
    scenario(|cluster, _| {
        for round in 0..3 {
            let [leader, first, second] = cluster.roles()?;
            let queue = |node: usize| format!("q{round}-{node}");
            let workers =
                [first, second].map(|node| block(cluster, node, &["BRPOP", &queue(node), "0"]));
            cluster.nodes[leader].pause()?;
            std::thread::sleep(OUTAGE);
            for (node, worker) in [first, second].into_iter().zip(workers) {
                cluster.retry(first, &["LPUSH", &queue(node), "job"])?;
                let reply = worker?
                    .reply()
                    .with_context(|| format!("the worker on n{node} got no job"))?;
                ensure!(strings(&reply) == [&queue(node), "job"], "{reply:?}");
            }
            cluster.nodes[leader].resume()?;
            cluster.retry(leader, &["GET", "started"])?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs root"]
fn xread_delivers_entries_added_during_a_partition() -> Result<()> {
    run_alone();
    scenario(|cluster, [leader, follower, _]| {
        cluster.retry(leader, &["XADD", "s", "1-1", "f", "v"])?;
        let mut reader = block(
            cluster,
            follower,
            &["XREAD", "BLOCK", "0", "STREAMS", "s", "$"],
        )?;
        cluster.network.isolate(&[follower])?;
        std::thread::sleep(OUTAGE);
        cluster.retry(leader, &["XADD", "s", "2-1", "f", "v"])?;
        cluster.network.heal()?;
        reader.is_readable_within(OUTAGE)?;
        cluster.retry(leader, &["XADD", "s", "3-1", "f", "v"])?;
        let reply = strings(&reader.reply()?);
        ensure!(
            reply.get(1).is_some_and(|id| id == "2-1"),
            "XREAD returned {reply:?}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "needs root"]
fn follower_cut_from_the_leader_keeps_serving() -> Result<()> {
    run_alone();
    scenario(|cluster, [leader, follower, _]| {
        cluster.network.cut_pair(leader, follower)?;
        let start = Instant::now();
        cluster.retry(follower, &["SET", "n", "0"])?;
        let recovery = start.elapsed();
        eprintln!("the follower served again after {recovery:.1?}");
        ensure!(recovery < FAILOVER);
        let mut connections = [
            cluster.connect(follower, FAILOVER)?,
            cluster.connect(leader, FAILOVER)?,
        ];
        for count in 1..=40 {
            let reply = connections[count % 2].call(&["INCR", "n"])?;
            ensure!(
                reply == Reply::Integer(count as i64),
                "INCR {count}: {reply:?}"
            );
            std::thread::sleep(Duration::from_millis(200));
        }
        ensure!(
            cluster.is_ready(follower)?,
            "the follower serves but is not ready"
        );
        Ok(())
    })
}

#[test]
#[ignore = "needs root"]
fn isolated_node_fails_fast_and_disconnects_waiting_clients() -> Result<()> {
    run_alone();
    scenario(|cluster, [_, follower, _]| {
        let mut subscriber = cluster.connect(follower, FAILOVER)?;
        subscriber.call(&["SUBSCRIBE", "news"])?;
        let worker = block(cluster, follower, &["BLPOP", "q", "0"])?;
        cluster.network.isolate(&[follower])?;
        let start = Instant::now();
        for (name, mut client) in [("subscriber", subscriber), ("worker", worker)] {
            ensure!(
                client.is_readable_within(DEFAULT_TIMEOUT)?,
                "the {name} still waits"
            );
            let reply = client.reply();
            ensure!(
                matches!(reply, Err(_) | Ok(Reply::Error(_))),
                "the {name} got {reply:?}"
            );
        }
        eprintln!(
            "waiting clients were released after {:.1?}",
            start.elapsed()
        );
        let mut redis = cluster.connect(follower, FAILOVER)?;
        let start = Instant::now();
        let reply = redis.call(&["SET", "k", "v"])?;
        ensure!(
            reply.text().contains("nothing was applied"),
            "SET returned {reply:?}"
        );
        ensure!(
            start.elapsed() < Duration::from_secs(1),
            "SET took {:?}",
            start.elapsed()
        );
        ensure!(!cluster.is_ready(follower)?, "the isolated node is ready");
        cluster.network.heal()?;
        ensure!(cluster.retry(follower, &["GET", "k"])? == Reply::Bulk(None));
        eventually("readiness", || cluster.is_ready(follower).unwrap_or(false))
    })
}

/// A follower misses `count` values and returns over 10 Mbit/s; the other follower dies.
fn catch_up(count: usize, value_bytes: usize) -> Result<()> {
    scenario(|cluster, [leader, slow, other]| {
        cluster.network.isolate(&[slow])?;
        std::thread::sleep(OUTAGE);
        let value = "x".repeat(value_bytes);
        for key in 0..count {
            cluster.retry(leader, &["SET", &key.to_string(), &value])?;
        }
        // The log is truncated once the applied state is synced.
        std::thread::sleep(OUTAGE);
        cluster.network.limit_bandwidth(slow, 10)?;
        cluster.network.heal()?;
        let start = Instant::now();
        cluster.nodes[other].kill()?;
        let written = cluster.retry(leader, &["SET", "k", "v"]);
        let seconds = start.elapsed().as_secs_f64();
        // Redundant copies would still be queued.
        std::thread::sleep(OUTAGE);
        let (sent, missed) = (
            cluster.network.delivered_bytes(slow)?,
            (count * value_bytes) as u64,
        );
        eprintln!("{missed} bytes missed, {sent} sent; writes resumed after {seconds:.1} s");
        written?;
        ensure!(sent < missed * 5 / 4, "data was sent more than once");
        ensure!(
            seconds < missed as f64 / 1e6 + 5.0,
            "the link was not used well"
        );
        Ok(())
    })
}

#[test]
#[ignore = "needs root"]
fn log_crosses_a_slow_link_once() -> Result<()> {
    run_alone();
    catch_up(60, MB / 10)
}

#[test]
#[ignore = "needs root"]
fn snapshot_crosses_a_slow_link_once() -> Result<()> {
    run_alone();
    catch_up(7, 3 * MB)
}

#[test]
#[ignore = "needs root"]
fn forwarded_request_crosses_a_slow_link_once() -> Result<()> {
    run_alone();
    scenario(|cluster, [leader, follower, _]| {
        cluster.network.limit_bandwidth(leader, 10)?;
        cluster.retry(follower, &["SET", "large", &"x".repeat(3 * MB)])?;
        std::thread::sleep(OUTAGE);
        let sent = cluster.network.delivered_bytes(leader)?;
        ensure!(sent < 4 * MB as u64, "{sent} bytes were sent");
        Ok(())
    })
}

#[test]
#[ignore = "needs root"]
fn large_values_do_not_delay_heartbeats() -> Result<()> {
    run_alone();
    scenario(|cluster, [leader, first, second]| {
        cluster.network.limit_bandwidth(first, 10)?;
        cluster.network.limit_bandwidth(second, 10)?;
        let mut reader = cluster.connect(leader, FAILOVER)?;
        let value = "x".repeat(3 * MB);
        let mut writers = Vec::new();
        for database in ["0", "1"] {
            let mut writer = cluster.connect(leader, FAILOVER)?;
            writer.call(&["SELECT", database])?;
            writer.send(&["SET", "large", &value])?;
            writers.push(writer);
        }
        // Each read waits for a round of heartbeats.
        let (start, mut slowest) = (Instant::now(), Duration::ZERO);
        while start.elapsed() < 2 * OUTAGE {
            let sent = Instant::now();
            let reply = reader.call(&["GET", "started"])?;
            ensure!(reply.text() == "1", "GET returned {reply:?}");
            slowest = slowest.max(sent.elapsed());
            std::thread::sleep(Duration::from_millis(50));
        }
        eprintln!("the slowest read took {slowest:.1?}");
        ensure!(
            slowest < Duration::from_secs(1),
            "an election timeout passed without a heartbeat"
        );
        ensure!(
            cluster.network.delivered_bytes(first)? > 6 * MB as u64,
            "the values were not sent"
        );
        Ok(())
    })
}
