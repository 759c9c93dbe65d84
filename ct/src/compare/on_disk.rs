//! Cases 20 to 22: rkv on disk against Valkey and Kvrocks, by throughput and by CPU time.
//!
//! Clients connect to the primary, or to rkv's leader. CPU time is the sum over all servers of a
//! system, including their child processes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::load::{Completed, Load, NUMBER, Target, text};
use super::peers::Peer;
use super::spread::quantile;
use super::table::Line;
use super::{RunSize, lines, servers};
use crate::processes::{Processes, Redis, binary};
use crate::replies::server::RedisServer;
use crate::template::send_all;

/// Adds a job to a queue and completes the oldest one, in ten commands.
const JOB_QUEUE: &str = "local id = redis.call('INCR', KEYS[1]) \
    redis.call('HSET', KEYS[2], id, ARGV[1]) \
    redis.call('LPUSH', KEYS[3], id) \
    local job = redis.call('RPOP', KEYS[3]) \
    redis.call('ZADD', KEYS[4], id, job) \
    redis.call('HGET', KEYS[2], job) \
    redis.call('ZREM', KEYS[4], job) \
    redis.call('HDEL', KEYS[2], job) \
    redis.call('HINCRBY', KEYS[5], 'completed', 1) \
    return redis.call('LLEN', KEYS[3])";

/// The number of keys of the GET and SET rows.
const KEYS: u32 = 100_000;

/// Waits until the primary and one replica have synced, as a Raft majority has.
const WAITAOF: &[&str] = &["WAITAOF", "1", "1", "5000"];

/// How the systems of a case are deployed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deployment {
    /// One node, database 0. No system syncs before it replies.
    Unsynced,
    /// One node, database 1. All systems sync before they reply.
    Synced,
    /// Like `Synced`, on three nodes.
    Replicated,
}

/// A workload.
pub(super) struct Row {
    name: &'static str,
    command: Vec<String>,
    keys: u32,
    connections: usize,
    pipeline: usize,
}

impl Row {
    /// Returns the row of case 21 with this name.
    pub(super) fn named(name: &str) -> Result<Row> {
        let row = rows(Deployment::Synced)
            .into_iter()
            .find(|row| row.name == name);
        row.with_context(|| format!("there is no row {name:?}"))
    }

    /// Returns a row whose command has random numbers below `keys`.
    pub(super) fn of_50_clients(
        name: &'static str,
        command: &[&str],
        keys: u32,
        pipeline: usize,
    ) -> Row {
        Row {
            name,
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            keys,
            connections: 50,
            pipeline,
        }
    }

    pub(super) fn is_read(&self) -> bool {
        self.command[0] == "GET"
    }
}

/// Returns the workloads. The reads follow the writes that create their keys.
fn rows(deployment: Deployment) -> Vec<Row> {
    let row = |name, command: &[&str], connections, pipeline| Row {
        name,
        command: command.iter().map(|word| (*word).to_owned()).collect(),
        keys: KEYS,
        connections,
        pipeline,
    };
    let [key, large_key, member] = ["key", "large", "member"].map(|it| format!("{it}:{NUMBER}"));
    let (small, large) = (text(100), text(16_000));
    let (set, get) = (["SET", &key, &small], ["GET", &key]);
    let mut rows = vec![
        row("SET, pipeline 16", &set, 50, 16),
        row("SET, 50 clients", &set, 50, 1),
        row("SET, 1 client", &set, 1, 1),
        row("GET, pipeline 16", &get, 50, 16),
        row("GET, 50 clients", &get, 50, 1),
        row("GET, 1 client", &get, 1, 1),
        row("ZADD, pipeline 16", &["ZADD", "z", NUMBER, &member], 50, 16),
    ];
    if deployment != Deployment::Unsynced {
        let keys = ["{q}id", "{q}jobs", "{q}wait", "{q}active", "{q}counts"];
        let eval = [&["EVAL", JOB_QUEUE, "5"], &keys[..], &[&small]].concat();
        rows.push(row("job-queue script", &eval, 50, 1));
    }
    // Last, because the compactions that it causes would slow down other rows.
    rows.push(Row {
        keys: 10_000,
        ..row("SET of 16 kB", &["SET", &large_key, &large], 50, 1)
    });
    rows
}

/// One side of a comparison.
pub(super) struct System<'a> {
    name: String,
    port: u16,
    database: u8,
    epilogue: Option<&'static [&'static str]>,
    pub(super) cpu_seconds: Box<dyn Fn() -> Result<f64> + 'a>,
}

impl<'a> System<'a> {
    pub(super) fn of_peer(name: &str, servers: &'a [RedisServer]) -> System<'a> {
        System {
            name: name.to_owned(),
            port: servers[0].port,
            database: 0,
            epilogue: None,
            cpu_seconds: Box::new(|| servers.iter().map(RedisServer::processor_seconds).sum()),
        }
    }

    pub(super) fn of_nodes(nodes: &'a Processes, port: u16, database: u8) -> System<'a> {
        System {
            name: "rkv".to_owned(),
            port,
            database,
            epilogue: None,
            cpu_seconds: Box::new(|| nodes.nodes.iter().map(|it| it.processor_seconds()).sum()),
        }
    }

    /// Returns database 0 of a cluster in standalone mode, through its leader.
    pub(super) fn standalone(nodes: &'a Processes) -> Result<System<'a>> {
        let (_, _, port) = servers::leaders(nodes, "redis-0")?[0];
        Ok(System::of_nodes(nodes, port, 0))
    }

    /// Writes all keys of the GET rows.
    pub(super) fn fill(&self) -> Result<()> {
        let (mut redis, value) = (Redis::connect(self.port)?, text(100));
        redis.call(&["SELECT", &self.database.to_string()])?;
        let set = |number| vec!["SET".to_owned(), format!("key:{number:012}"), value.clone()];
        let error = send_all(&mut redis, (0..KEYS).map(set))?;
        ensure!(error.is_none(), "failed to fill {}: {error:?}", self.name);
        Ok(())
    }

    fn with_load<T>(
        &self,
        row: &Row,
        duration: Duration,
        run: impl FnOnce(Load<'_>, Target) -> T,
    ) -> T {
        let target = Target {
            port: self.port,
            prologue: Some(vec!["SELECT".to_owned(), self.database.to_string()]),
            numbers: (0..row.keys).collect(),
        };
        let load = Load {
            command: &Vec::from_iter(row.command.iter().map(String::as_str)),
            connections: row.connections,
            pipeline: row.pipeline,
            epilogue: self.epilogue,
            duration,
        };
        run(load, target)
    }

    /// Returns the 99th percentile of the latency at `rate` requests per second.
    pub(super) fn p99_ms(&self, row: &Row, rate: f64, duration: Duration) -> Result<f64> {
        let mut latencies =
            self.with_load(row, duration, |load, target| load.run_at(rate, &target))?;
        Ok(1e3 * quantile(&mut latencies, 0.99).context("no request was sent")?)
    }

    /// Returns the requests per second, and the CPU time per request in microseconds.
    pub(super) fn measure(&self, row: &Row, duration: Duration) -> Result<[f64; 2]> {
        let (completed, cpu_us) = self.run(row, duration)?;
        Ok([completed.requests / completed.seconds, cpu_us])
    }

    /// Returns the completed requests, and the CPU time per request in microseconds.
    pub(super) fn run(&self, row: &Row, duration: Duration) -> Result<(Completed, f64)> {
        let before = (self.cpu_seconds)()?;
        let completed = self.with_load(row, duration, |load, target| load.run(&[target]));
        let completed = completed.with_context(|| format!("{} on {}", row.name, self.name))?;
        let cpu_us = 1e6 * ((self.cpu_seconds)()? - before);
        Ok((completed, cpu_us / completed.requests))
    }
}

pub(super) fn compare(case: u8, deployment: Deployment, size: RunSize) -> Result<Vec<Line>> {
    let mut all = Vec::new();
    let is_replicated = deployment == Deployment::Replicated;
    let mut servers = Vec::new();
    for peer in [Peer::Valkey, Peer::Kvrocks] {
        if let Some(skipped) = peer.missing(case) {
            all.extend(skipped);
            continue;
        }
        let replicas = if is_replicated { 2 } else { 0 };
        let syncs = deployment != Deployment::Unsynced;
        servers.push((peer, peer.start(syncs, replicas)?));
    }
    let mut peers = Vec::new();
    for (peer, servers) in &servers {
        peers.push(System::of_peer(&format!("{peer:?}"), servers));
        if is_replicated && *peer == Peer::Valkey {
            peers.push(System {
                epilogue: Some(WAITAOF),
                ..System::of_peer("Valkey, WAITAOF 1 1", servers)
            });
        }
    }
    let nodes = match is_replicated {
        true => servers::three_nodes_as_usual(binary())?,
        false => servers::one_node(binary(), "fjall", "batch")?,
    };
    for row in rows(deployment).iter().filter(|_| !peers.is_empty()) {
        let applies = |it: &&System<'_>| it.epilogue.is_none() || !row.is_read();
        let peers = Vec::from_iter(peers.iter().filter(applies));
        let rkv = rkv(&nodes, deployment)?;
        all.extend(measure(case, (row, row.name), &rkv, &peers, size)?);
        if is_replicated && row.is_read() {
            let set = |property| nodes.nodes[0].cli(&["keyspace", "set", "strong", property]);
            set("lease_ms=400")?;
            let name = format!("{}, leases", row.name);
            all.extend(measure(case, (row, &name), &rkv, &peers, size)?);
            set("lease_ms=default")?;
        }
    }
    Ok(all)
}

fn rkv(nodes: &Processes, deployment: Deployment) -> Result<System<'_>> {
    let database = u8::from(deployment != Deployment::Unsynced);
    let mut port = nodes.nodes[0].redis;
    if deployment == Deployment::Replicated {
        let mut redis = nodes.nodes[0].redis()?;
        redis.call(&["SELECT", "1"])?;
        redis.call(&["SET", "first", "x"])?;
        nodes.settle()?;
        (_, _, port) = servers::leaders(nodes, "strong")?[0];
    }
    Ok(System::of_nodes(nodes, port, database))
}

/// Measures one row on all systems, in an order that rotates with each round.
fn measure(
    case: u8,
    (row, name): (&Row, &str),
    rkv: &System<'_>,
    peers: &[&System<'_>],
    size: RunSize,
) -> Result<Vec<Line>> {
    let systems = [&[rkv], peers].concat();
    let duration = Duration::from_millis(size.of(2_000, 300) as u64);
    let mut results = vec![Vec::new(); systems.len()];
    for system in &systems {
        system.measure(row, duration / 2)?;
    }
    for round in 0..size.rounds {
        for at in (0..systems.len()).map(|at| (at + round) % systems.len()) {
            results[at].push(systems[at].measure(row, duration)?);
        }
    }
    let cpu = format!("{name}: CPU per request");
    let against = |(peer, theirs): (&&System<'_>, &Vec<[f64; 2]>)| {
        let pairs = Vec::from_iter(results[0].iter().copied().zip(theirs.iter().copied()));
        let figures = [(name, &*peer.name, "/s"), (&*cpu, &*peer.name, "µs")];
        lines(case, figures, &pairs)
    };
    Ok(peers.iter().zip(&results[1..]).flat_map(against).collect())
}
