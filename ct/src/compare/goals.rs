//! Case 26: the performance goals of standalone mode on disk, against Valkey with every write
//! synced. Each line names the highest ratio that meets its goal.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::commands::{Shape, Testbed, Workload};
use super::load::text;
use super::on_disk::{Row, System};
use super::peers::Peer;
use super::table::Line;
use super::{RunSize, absolute_lines, in_turns, lines, servers};
use crate::disk::BadDisk;
use crate::processes::{Node, Redis, Reply, eventually};
use crate::usage;

const CASE: u8 = 26;

/// Rows of [`super::on_disk`], and their goals.
const ONE_NODE: &[(&str, f64)] = &[
    ("GET, 1 client", 1.3),
    ("GET, 50 clients", 1.1),
    ("GET, pipeline 16", 1.3),
    ("SET, 1 client", 1.7),
    ("SET, 50 clients", 1.5),
    ("SET, pipeline 16", 1.5),
    ("ZADD, pipeline 16", 1.8),
    ("job-queue script", 1.6),
    ("SET of 16 kB", 2.3),
];
const THREE_NODES: &[(&str, f64)] = &[
    ("GET, 50 clients", 1.8),
    ("GET, pipeline 16", 1.8),
    ("SET, 50 clients", 1.7),
    ("SET, pipeline 16", 1.25),
];

/// A name, a goal and a workload in the format of the sweep's catalogue.
type CommandGoal = (&'static str, f64, &'static str);

/// Goals by the number of elements per key.
#[rustfmt::skip]
const COMMANDS: [(usize, &[CommandGoal]); 2] = [
    (1_000, &[
        ("LRANGE of 600", 3.0, "1 LRANGE $list 0 599"),
        ("HGETALL of 1,000", 3.0, "n HGETALL $hash"),
        ("SMEMBERS of 1,000", 3.0, "n SMEMBERS $set"),
        ("SINTER of 2 x 1,000", 5.0, "n SINTER $set $otherset"),
    ]),
    (10_000, &[
        ("MGET of 100 keys", 2.0, "1 MGET $keys:{r}*100"),
        ("ZREVRANGE of 100", 3.0, "log ZREVRANGE $zset 0 99 WITHSCORES"),
        ("ZRANK in 10,000", 5.0, "log ZRANK $zset m{e}"),
        ("SCAN of 100", 7.0, "1 SCAN 0 COUNT 100"),
        ("LINDEX in 10,000", 20.0, "n LINDEX $list {x}"),
        ("TTL of 100 kB", 2.0, "1 TTL $volatile"),
        ("PFCOUNT", 2.0, "1 PFCOUNT $hll"),
        ("PFADD", 2.0, "1 PFADD $hll new{u} ; any-reply"),
        ("ZPOPMIN", 3.0, "log ZPOPMIN $zset ; after ZADD $zset {low} m{low}"),
        ("ZPOPMIN of an empty set", 3.0, "1 ZPOPMIN missing ; no-op"),
        ("RPOP of an empty list", 3.0, "1 RPOP missing ; no-op"),
        ("EVAL_RO", 2.5, r#"1 EVAL_RO 'return redis.call("GET",KEYS[1])' 1 $counter"#),
    ]),
];

const BLOCKED_CLIENTS: usize = 8_000;
/// The number of requests of one client over which disk writes and syncs are averaged.
const DISK_REQUESTS: usize = 200;

pub(super) fn against_valkey(size: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = Peer::Valkey.missing(CASE) {
        return Ok(skipped);
    }
    let parts = [
        under_load(1, ONE_NODE, size).context("one node")?,
        under_load(3, THREE_NODES, size).context("three nodes")?,
        commands(size).context("commands")?,
        beside_blocked_clients(size).context("blocked clients")?,
        expire_bytes(size).context("bytes written")?,
        syncs().context("syncs")?,
    ];
    Ok(parts.concat())
}

fn duration(size: RunSize) -> Duration {
    Duration::from_millis(size.of(3_000, 800) as u64)
}

/// Returns the CPU time per request in microseconds, after a warm-up.
fn cpu_us(system: &System<'_>, row: &Row, size: RunSize) -> Result<[f64; 1]> {
    system.measure(row, duration(size) / 4)?;
    let [_, cpu_us] = system.measure(row, duration(size))?;
    Ok([cpu_us])
}

fn under_load(count: usize, goals: &[(&str, f64)], size: RunSize) -> Result<Vec<Line>> {
    let nodes = servers::standalone(count, &[])?;
    let peers = Peer::Valkey.start(true, count - 1)?;
    let (rkv, valkey) = (
        System::standalone(&nodes)?,
        System::of_peer("Valkey", &peers),
    );
    rkv.fill()?;
    valkey.fill()?;
    let prefix = if count > 1 { "three nodes: " } else { "" };
    let mut all = Vec::new();
    for (name, goal) in goals {
        let row = Row::named(name)?;
        let pairs = in_turns(
            size.rounds,
            || cpu_us(&rkv, &row, size),
            || cpu_us(&valkey, &row, size),
        )?;
        let name = format!("{prefix}{name} (goal {goal})");
        all.extend(lines(CASE, [(&name, "Valkey", "µs")], &pairs));
    }
    Ok(all)
}

fn commands(size: RunSize) -> Result<Vec<Line>> {
    let mut all = Vec::new();
    for (elements, goals) in COMMANDS {
        let workloads = goals.iter().map(|(.., line)| Workload::parse(line));
        let workloads: Vec<_> = workloads.collect::<Result<_>>()?;
        let mut testbed = Testbed::start(&workloads, Shape::new(elements))?;
        for ((name, goal, _), workload) in goals.iter().zip(&workloads) {
            let costs = testbed.measure(
                workload,
                RunSize {
                    is_quick: false,
                    ..size
                },
            )?;
            for (age, [rkv, valkey]) in [("fresh", costs.fresh), ("churned", costs.churned)] {
                let pairs = rkv
                    .into_iter()
                    .zip(valkey)
                    .map(|(rkv, valkey)| ([rkv], [valkey]));
                let name = format!("{name}, {age} (goal {goal})");
                all.extend(lines(
                    CASE,
                    [(&name, "Valkey", "µs")],
                    &Vec::from_iter(pairs),
                ));
            }
        }
    }
    Ok(all)
}

fn beside_blocked_clients(size: RunSize) -> Result<Vec<Line>> {
    let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;
    let (crowded, alone) = (servers::standalone(1, &[])?, servers::standalone(1, &[])?);
    let systems = [System::standalone(&crowded)?, System::standalone(&alone)?];
    systems.iter().try_for_each(System::fill)?;
    let _clients = block_clients(&crowded.nodes[0])?;
    let row = &Row::named("GET, 50 clients")?;
    let [crowded, alone] = systems
        .each_ref()
        .map(|system| move || cpu_us(system, row, size));
    let figure = (
        "GET beside 8,000 blocked clients (goal 1.5)",
        "GET alone",
        "µs",
    );
    Ok(lines(
        CASE,
        [figure],
        &in_turns(size.rounds, crowded, alone)?,
    ))
}

fn block_clients(node: &Node) -> Result<Vec<Redis>> {
    let mut clients = Vec::new();
    for number in 0..BLOCKED_CLIENTS {
        let mut client = node.redis()?;
        // Waiting for a reply keeps the listener's backlog from overflowing.
        call(&mut client, &["PING"])?;
        client.send(&["BLPOP", &format!("queue:{number}"), "0"])?;
        clients.push(client);
    }
    let (mut redis, expected) = (node.redis()?, format!("blocked_clients:{BLOCKED_CLIENTS}"));
    eventually("all clients are blocked", || {
        redis
            .call(&["INFO", "clients"])
            .is_ok_and(|info| info.text().contains(&expected))
    })?;
    Ok(clients)
}

fn expire_bytes(size: RunSize) -> Result<Vec<Line>> {
    let (nodes, peers) = (servers::standalone(1, &[])?, Peer::Valkey.start(true, 0)?);
    let measure = |port, pid| {
        let mut redis = Redis::connect(port)?;
        call(&mut redis, &["SET", "large", &text(100_000)])?;
        usage::wait_until_idle(pid)?;
        let before = usage::written_bytes(pid)?;
        for seconds in (10_000..).take(DISK_REQUESTS) {
            call(&mut redis, &["EXPIRE", "large", &seconds.to_string()])?;
        }
        Ok([(usage::written_bytes(pid)? - before) as f64 / DISK_REQUESTS as f64])
    };
    let (node, valkey) = (&nodes.nodes[0], &peers[0]);
    let pairs = in_turns(
        size.rounds,
        || measure(node.redis, node.pid()?),
        || measure(valkey.port, valkey.pid()),
    )?;
    let figure = (
        "written by EXPIRE of 100 kB, 1 client (goal 2)",
        "Valkey",
        "B",
    );
    Ok(lines(CASE, [figure], &pairs))
}

fn syncs() -> Result<Vec<Line>> {
    let disk = BadDisk::new()?;
    disk.set("count 0 /")?;
    let environment = disk.environment();
    let environment = environment.iter().map(|(name, value)| (&**name, &**value));
    let nodes = servers::standalone(1, &Vec::from_iter(environment))?;
    if disk.counted_syncs()? == 0 {
        let why = "syncs cannot be counted in a statically linked binary".to_owned();
        return Ok(vec![Line::Skipped { case: CASE, why }]);
    }
    let mut redis = nodes.nodes[0].redis()?;
    let mut all = Vec::new();
    for (name, command) in [
        ("INCR (must be 1)", "INCR k"),
        (
            "EVAL_RO (goal 0)",
            "EVAL_RO return(redis.call('GET',KEYS[1])) 1 k",
        ),
        ("RPOP of an empty list (goal 0)", "RPOP missing"),
        ("SET NX of an existing key (goal 0)", "SET k v NX"),
    ] {
        let before = disk.counted_syncs()?;
        for _ in 0..DISK_REQUESTS {
            call(&mut redis, &Vec::from_iter(command.split(' ')))?;
        }
        let syncs = (disk.counted_syncs()? - before) as f64 / DISK_REQUESTS as f64;
        all.extend(absolute_lines(CASE, [(name, "syncs")], &[[syncs]]));
    }
    Ok(all)
}

/// Sends a command that must succeed.
fn call(redis: &mut Redis, command: &[&str]) -> Result<()> {
    let reply = redis.call(command)?;
    ensure!(
        !matches!(reply, Reply::Error(_)),
        "{}: {reply:?}",
        command[0]
    );
    Ok(())
}
