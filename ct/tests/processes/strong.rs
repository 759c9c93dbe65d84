//! Database 1: concurrent counter increments while nodes crash, and related guarantees.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rkv_ct::processes::{Node, Processes, Redis, Reply, eventually};
use serde_json::Value;

const CLIENTS: usize = 16;
const COUNTERS: usize = 4;

/// The number of increments of each counter, by outcome.
#[derive(Default)]
struct Counted {
    acknowledged: BTreeMap<usize, i64>,
    unknown: BTreeMap<usize, i64>,
}

impl Counted {
    fn add(&mut self, other: Counted) {
        let all = [
            (&mut self.acknowledged, other.acknowledged),
            (&mut self.unknown, other.unknown),
        ];
        for (mine, theirs) in all {
            for (counter, count) in theirs {
                *mine.entry(counter).or_default() += count;
            }
        }
    }

    /// Checks that each counter includes all acknowledged increments, and at most the unknown ones
    /// in addition.
    fn expect(&self, node: &Node) -> Result<()> {
        let mut redis = strong(node.redis)?;
        for counter in 0..COUNTERS {
            let of = |counts: &BTreeMap<usize, i64>| counts.get(&counter).copied().unwrap_or(0);
            let (acknowledged_count, unknown) = (of(&self.acknowledged), of(&self.unknown));
            let value: i64 = redis.call(&["GET", &name(counter)])?.text().parse()?;
            let range = acknowledged_count..=acknowledged_count + unknown;
            ensure!(
                range.contains(&value),
                "{}: {value}, not in {range:?}",
                name(counter)
            );
            ensure!(
                acknowledged_count > 0,
                "{} was never incremented",
                name(counter)
            );
        }
        Ok(())
    }
}

fn name(counter: usize) -> String {
    format!("visits{counter}")
}

fn strong(port: u16) -> Result<Redis> {
    let mut redis = Redis::connect(port)?;
    match redis.call(&["SELECT", "1"])? {
        Reply::Simple(_) => Ok(redis),
        other => bail!("SELECT 1: {other:?}"),
    }
}

/// Runs one client, which moves to the next node when its connection fails.
fn count(ports: &[u16], client: usize, stop: &AtomicBool) -> Result<Counted> {
    let (mut counted, mut at) = (Counted::default(), client);
    while !stop.load(Ordering::Relaxed) {
        at += 1;
        let Ok(mut redis) = strong(ports[at % ports.len()]) else {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        };
        for round in 0.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let counter = (client + round) % COUNTERS;
            let (unknown, name) = (&mut counted.unknown, name(counter));
            let by_script = ["EVAL", "return redis.call('incr', KEYS[1])", "1", &name];
            let called = match client % 2 {
                0 => redis.call(&["INCR", &name]),
                _ => redis.call(&by_script),
            };
            match called {
                Ok(Reply::Integer(_)) => *counted.acknowledged.entry(counter).or_default() += 1,
                Ok(Reply::Error(text)) if text.starts_with("LOADING") => {}
                Ok(other) => bail!("an increment: {other:?}"),
                Err(_) => {
                    *unknown.entry(counter).or_default() += 1;
                    break;
                }
            }
        }
    }
    Ok(counted)
}

/// Runs `meanwhile` while clients increment counters on all nodes.
fn count_while(
    cluster: &mut Processes,
    meanwhile: impl FnOnce(&mut Processes) -> Result<()>,
) -> Result<Counted> {
    let ports = cluster.nodes.iter().map(|node| node.redis).collect();
    count_at(ports, cluster, meanwhile)
}

/// Runs `meanwhile` while clients increment counters on the nodes with these ports.
fn count_at(
    ports: Vec<u16>,
    cluster: &mut Processes,
    meanwhile: impl FnOnce(&mut Processes) -> Result<()>,
) -> Result<Counted> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (ports, stop) = (&ports, &stop);
        let clients: Vec<_> = (0..CLIENTS)
            .map(|client| scope.spawn(move || count(ports, client, stop)))
            .collect();
        let result = meanwhile(cluster);
        stop.store(true, Ordering::Relaxed);
        let mut all = Counted::default();
        for client in clients {
            all.add(client.join().expect("a client does not panic")?);
        }
        result.map(|()| all)
    })
}

/// Waits until every node has a voting replica.
pub(super) fn wait_for_voters(cluster: &Processes) -> Result<()> {
    eventually("each node has a replica that votes", || {
        let votes = |node: &Node| {
            let mut redis = node.redis().ok()?;
            let info = redis.call(&["INFO", "cluster"]).ok()?.text();
            info.contains("strong_voters:1").then_some(())
        };
        cluster.nodes.iter().all(|node| votes(node).is_some())
    })
}

fn kill_each_node(backend: &str) -> Result<()> {
    let mut cluster = Processes::cluster(3, backend)?;
    strong(cluster.nodes[0].redis)?.call(&["SET", "a", "b"])?;
    wait_for_voters(&cluster)?;
    let counted = count_while(&mut cluster, |cluster| {
        for victim in 0..3 {
            cluster.nodes[victim].kill()?;
            // The remaining nodes keep serving.
            let next = &cluster.nodes[(victim + 1) % 3];
            let served = strong(next.redis)?.call(&["INCR", "without"])?;
            ensure!(matches!(served, Reply::Integer(_)), "{served:?}");
            cluster.nodes[victim].start()?;
            wait_for_voters(cluster)?;
        }
        Ok(())
    })?;
    for node in &cluster.nodes {
        counted.expect(node)?;
    }
    Ok(())
}

#[test]
fn increments_apply_exactly_once_across_crashes_on_fjall() -> Result<()> {
    kill_each_node("fjall")
}

#[test]
fn increments_apply_exactly_once_across_crashes_on_sled() -> Result<()> {
    kill_each_node("sled")
}

/// In memory, a restarted node is a new voter.
#[test]
fn increments_apply_exactly_once_across_crashes_in_memory() -> Result<()> {
    kill_each_node("memory")
}

/// A client library would resend its script after a broken connection, and so count twice.
#[test]
fn crash_does_not_break_connections_to_other_nodes() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    strong(cluster.nodes[0].redis)?.call(&["SET", "a", "b"])?;
    wait_for_voters(&cluster)?;
    for victim in 0..3 {
        let others = (0..3).filter(|node| *node != victim);
        let others: Vec<usize> = others.collect();
        let ports = others.iter().map(|node| cluster.nodes[*node].redis);
        let counted = count_at(ports.collect(), &mut cluster, |cluster| {
            let mut next = strong(cluster.nodes[others[0]].redis)?;
            // Ensure that the clients are active both before and after the kill.
            for _ in 0..200 {
                next.call(&["INCR", "before"])?;
            }
            cluster.nodes[victim].kill()?;
            for _ in 0..200 {
                next.call(&["INCR", "behind"])?;
            }
            Ok(())
        })?;
        let broken = &counted.unknown;
        ensure!(broken.is_empty(), "connections broke: {broken:?}");
        counted.expect(&cluster.nodes[others[0]])?;
        strong(cluster.nodes[others[0]].redis)?.call(&["FLUSHDB"])?;
        cluster.nodes[victim].start()?;
        wait_for_voters(&cluster)?;
    }
    Ok(())
}

#[test]
fn rolling_restart_in_memory_loses_nothing() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    let counted = count_while(&mut cluster, |cluster| {
        wait_for_voters(cluster)?;
        for node in &mut cluster.nodes {
            node.stop()?;
            node.start()?;
        }
        Ok(())
    })?;
    counted.expect(&cluster.nodes[0])
}

#[test]
fn status_explains_a_missing_leader() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    strong(cluster.nodes[0].redis)?.call(&["SET", "a", "b"])?;
    cluster.settle()?;
    wait_for_voters(&cluster)?;
    let can_stop = |cluster: &Processes| -> Result<bool> {
        let (_, shown) = cluster.nodes[0].cli_raw(&["cluster", "can-stop", "node2"])?;
        Ok(shown["can_stop"] == true)
    };
    // The leader's report may predate the moment at which the last voter caught up.
    eventually("one node may stop", || {
        can_stop(&cluster).is_ok_and(|can| can)
    })?;
    cluster.nodes[2].kill()?;
    eventually("no further node may stop", || {
        can_stop(&cluster).is_ok_and(|can| !can)
    })?;
    cluster.nodes[1].kill()?;
    let first = |cluster: &Processes| -> Result<Value> {
        Ok(cluster.nodes[0].cli(&["status"])?["troubles"][0].clone())
    };
    eventually("no_leader is the first alarm", || {
        first(&cluster).is_ok_and(|alarm| alarm["cause"] == "no_leader")
    })?;
    let alarm = first(&cluster)?.to_string();
    let names_them = alarm.contains("without node2, node3") && alarm.contains("cluster recover");
    ensure!(names_them, "{alarm}");
    cluster.nodes[1].start()?;
    eventually("the alarm is cleared", || {
        first(&cluster).is_ok_and(|alarm| alarm["cause"] != "no_leader")
    })?;
    ensure!(strong(cluster.nodes[0].redis)?.call(&["GET", "a"])?.text() == "b");
    Ok(())
}

#[test]
fn acknowledged_increments_survive_a_crash_of_all_nodes() -> Result<()> {
    let mut cluster = Processes::start(3, "fjall", "os")?;
    cluster.join()?;
    let counted = count_while(&mut cluster, |cluster| {
        wait_for_voters(cluster)?;
        // Each client has at most one increment in flight, so any beyond those were acknowledged.
        eventually("each counter has an acknowledged increment", || {
            let read = |counter| -> Result<usize> {
                let mut redis = strong(cluster.nodes[0].redis)?;
                Ok(redis.call(&["GET", &name(counter)])?.text().parse()?)
            };
            (0..COUNTERS).all(|counter| read(counter).is_ok_and(|value| value > CLIENTS))
        })?;
        cluster.nodes.iter_mut().try_for_each(Node::kill)
    })?;
    // Start them concurrently, because none becomes ready alone.
    let launched = cluster.nodes.iter_mut().map(Node::launch);
    let _stdouts = launched.collect::<Result<Vec<_>>>()?;
    eventually("the counters are served again", || {
        let read = |node: &Node| strong(node.redis)?.call(&["GET", &name(0)]);
        let is_served = |reply: Reply| !matches!(reply, Reply::Error(_));
        cluster
            .nodes
            .iter()
            .all(|node| read(node).is_ok_and(is_served))
    })?;
    counted.expect(&cluster.nodes[0])
}

#[test]
fn fresh_node_serves_database_1() -> Result<()> {
    for backend in ["memory", "fjall"] {
        let mut cluster = Processes::start(1, backend, "batch")?;
        let node = &mut cluster.nodes[0];
        let ask = |port: u16, command: &[&str]| -> Result<String> {
            Ok(strong(port)?.call(command)?.text())
        };
        ensure!(ask(node.redis, &["INCR", "visits"])? == "1");
        ensure!(ask(node.redis, &["INCRBY", "visits", "4"])? == "5");
        ensure!(ask(node.redis, &["DBSIZE"])? == "1");
        ensure!(node.redis()?.call(&["GET", "visits"])?.text() != "5");
        node.kill()?;
        node.start()?;
        let expected = if backend == "memory" { "1" } else { "6" };
        ensure!(
            ask(node.redis, &["INCR", "visits"])? == expected,
            "{backend}"
        );
        ensure!(ask(node.redis, &["FLUSHDB"])? == "OK");
        ensure!(ask(node.redis, &["DBSIZE"])? == "0");
    }
    Ok(())
}

fn texts(reply: &Reply) -> String {
    match reply {
        Reply::Array(parts) => parts.iter().map(|part| texts(part) + " ").collect(),
        other => other.text(),
    }
}

/// The time that a blocking command waits must not count.
#[test]
fn commands_of_database_1_appear_in_slowlog_and_commandstats() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    let mut redis = strong(node.redis)?;
    redis.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"])?;
    for line in [
        "SET a 1",
        "SETNX a 2",
        "GET",
        "EVAL return(1) 0",
        "BLPOP none 0.05",
        "MULTI",
        "INCR a",
        "EXEC",
    ] {
        redis.call(&Vec::from_iter(line.split(' ')))?;
    }
    let slow = texts(&redis.call(&["SLOWLOG", "GET", "128"])?);
    for name in ["SET a", "SETNX a", "EVAL return(1)"] {
        let words = name.split(' ').all(|word| slow.contains(word));
        ensure!(words, "{name} is not in {slow}");
    }
    ensure!(!slow.contains("BLPOP"), "{slow}");
    let counted = redis.call(&["INFO", "commandstats"])?.text();
    for stats in [
        "cmdstat_set:calls=1,",
        "cmdstat_setnx:calls=1,",
        "cmdstat_eval:calls=1,",
        "cmdstat_blpop:calls=1,usec=0,",
        "cmdstat_incr:calls=1,",
        "cmdstat_exec:calls=1,",
        "cmdstat_get:calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,",
    ] {
        ensure!(counted.contains(stats), "{stats} is not in {counted}");
    }
    Ok(())
}

#[test]
fn pipeline_succeeds_when_its_replies_exceed_the_batch_limit() -> Result<()> {
    const BYTES: usize = 6 << 20;
    let cluster = Processes::start(1, "memory", "batch")?;
    let mut redis = strong(cluster.nodes[0].redis)?;
    redis.call(&["SET", "large", &"x".repeat(BYTES)])?;
    let words = |line: &str| line.split(' ').map(str::to_owned).collect();
    let lines = ["GET large", "GET large", "INCR n", "GET large", "GET large"];
    let replies = redis.pipeline(&lines.map(words))?;
    let lengths: Vec<usize> = replies.iter().map(|reply| reply.text().len()).collect();
    ensure!(lengths == [BYTES, BYTES, 1, BYTES, BYTES], "{lengths:?}");
    Ok(())
}

#[test]
fn client_that_does_not_read_gets_backpressure() -> Result<()> {
    const GETS: usize = 300;
    const MIB: usize = 1 << 20;
    let cluster = Processes::start(1, "memory", "batch")?;
    let port = cluster.nodes[0].redis;
    let mut other = strong(port)?;
    other.call(&["SET", "large", &"x".repeat(MIB)])?;
    let mut stuck = TcpStream::connect(("127.0.0.1", port))?;
    let gets = "GET large\r\n".repeat(GETS);
    stuck.write_all(format!("SELECT 1\r\nCLIENT SETNAME stuck\r\n{gets}").as_bytes())?;
    let mut buffered = || {
        let all = other.call(&["CLIENT", "LIST"])?.text();
        let line = all.lines().find(|line| line.contains("name=stuck"));
        let field =
            line.and_then(|line| line.split(' ').find_map(|it| it.strip_prefix("tot-mem=")));
        let buffered: usize = field.unwrap_or("0").parse()?;
        anyhow::Ok(buffered)
    };
    eventually("replies are buffered for the client", || {
        buffered().is_ok_and(|buffered| buffered > 16 * MIB)
    })?;
    // The oversized batch must not have been built in full.
    let node = cluster.nodes[0].resident_bytes()?;
    ensure!(node < 300 << 20, "the node takes {node} bytes");
    for _ in 0..2_000 {
        let buffered = buffered()?;
        ensure!(
            buffered < 64 * MIB,
            "{buffered} bytes are buffered for the client"
        );
    }
    stuck.set_read_timeout(Some(Duration::from_secs(20)))?;
    let each = "$1048576\r\n".len() + MIB + 2;
    let mut replies = vec![0; "+OK\r\n+OK\r\n".len() + GETS * each];
    stuck.read_exact(&mut replies)?;
    ensure!(replies.ends_with(b"x\r\n"));
    Ok(())
}

#[test]
fn strong_database_0_requires_the_password() -> Result<()> {
    let settings = [
        ("RKV_REDIS__PASSWORD", "secret"),
        ("RKV_REDIS__DATABASES", r#"["strong","default"]"#),
    ];
    let cluster = Processes::start_with(1, "memory", "batch", &settings)?;
    let mut redis = Redis::connect(cluster.nodes[0].redis)?;
    for command in [&["SET", "a", "1"][..], &["GET", "a"], &["MULTI"]] {
        let reply = redis.call(command)?.text();
        ensure!(reply.starts_with("NOAUTH"), "{command:?}: {reply}");
    }
    redis.call(&["AUTH", "secret"])?;
    ensure!(redis.call(&["INCR", "a"])?.text() == "1");
    redis.call(&["RESET"])?;
    let reply = redis.call(&["GET", "a"])?.text();
    ensure!(reply.starts_with("NOAUTH"), "after RESET: {reply}");
    Ok(())
}
