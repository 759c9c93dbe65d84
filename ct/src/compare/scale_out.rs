//! Case 23: the CPU time of the busiest node per request, on 3, 6 and 12 nodes.
//!
//! With a host for each node, the busiest one would bound the cluster's throughput. Measuring its
//! share of the work needs no more cores. As with a cluster client, each node gets the keys that it
//! coordinates or leads, and the same number of connections.
//!
//! More nodes on one host each serve fewer requests, so their timers and gossip weigh more than
//! they would on separate hosts. The result is therefore also given without the idle load.
//!
//! Case 31 gives the CPU time of all nodes under the same load, including the idle load, and the
//! host's TCP segments.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rkv_ring::Slot;

use super::load::{Load, NUMBER, Target};
use super::on_disk::System;
use super::table::Line;
use super::{RunSize, in_turns, lines, servers};
use crate::processes::{Processes, binary, eventually};

const NODE_COUNTS: [usize; 3] = [3, 6, 12];
const KEYS: u32 = 100_000;
const SHARDS: usize = 48;
const CONNECTIONS_PER_NODE: usize = 16;

/// The keyspace, the command and the pipeline depth of each row.
const ROWS: [(&str, &str, usize); 8] = [
    ("default", "SET", 16),
    ("default", "GET", 16),
    ("default", "SET", 1),
    ("default", "GET", 1),
    ("sharded", "SET", 16),
    ("sharded", "GET", 16),
    ("sharded", "SET", 1),
    ("sharded", "GET", 1),
];

pub(super) fn busiest_node(case: u8, size: RunSize) -> Result<Vec<Line>> {
    // One cluster runs at a time, because idle nodes would compete for the cores.
    let mut results = Vec::new();
    for count in NODE_COUNTS {
        let nodes = start(count)?;
        let idle = idle_load(&nodes, size)?;
        let rows = ROWS.iter().map(|row| measure(&nodes, *row, idle, size));
        results.push(rows.collect::<Result<Vec<_>>>()?);
    }
    let mut all = Vec::new();
    let against = format!("{} nodes", NODE_COUNTS[0]);
    for (row, (keyspace, command, pipeline)) in ROWS.into_iter().enumerate() {
        for (count, larger) in NODE_COUNTS.iter().zip(&results).skip(1) {
            let name = format!("{command} in {keyspace}, pipeline {pipeline}, {count} nodes");
            let names = ["busiest", "busiest, less idle", "mean"].map(|it| format!("{name}: {it}"));
            let figures = names.each_ref().map(|it| (&**it, &*against, "µs"));
            let times = |round: &[f64; 4]| [round[0], round[1], round[2]];
            let pairs = larger[row]
                .iter()
                .map(times)
                .zip(results[0][row].iter().map(times));
            all.extend(lines(case, figures, &Vec::from_iter(pairs)));
        }
    }
    Ok(all)
}

pub(super) fn total_cost(case: u8, size: RunSize) -> Result<Vec<Line>> {
    // Both clusters run throughout, so that a change in the host's speed affects both.
    let small = servers::cluster_as_usual(3, binary())?;
    let large = servers::cluster_as_usual(12, binary())?;
    // The timed SETs would leave more keys missing in the slower cluster.
    for nodes in [&small, &large] {
        System::of_nodes(nodes, nodes.nodes[0].redis, 0).fill()?;
    }
    let mut all = Vec::new();
    for row in ROWS.into_iter().filter(|row| row.0 == "default") {
        let round = |nodes: &Processes| -> Result<[f64; 2]> {
            let [.., mean_us, segments] =
                measure(nodes, row, 0.0, RunSize { rounds: 1, ..size })?[0];
            Ok([mean_us * nodes.nodes.len() as f64, segments])
        };
        let pairs = in_turns(size.rounds, || round(&large), || round(&small))?;
        let [cpu, segments] = ["CPU (goal 1.5)", "TCP segments per 100 requests"]
            .map(|it| format!("{}, pipeline {}, 12 nodes: {it}", row.1, row.2));
        all.extend(lines(
            case,
            [(&cpu, "3 nodes", "µs"), (&segments, "3 nodes", "")],
            &pairs,
        ));
    }
    Ok(all)
}

/// Returns the number of TCP segments that the host has sent.
fn tcp_segments() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/net/snmp")?;
    let mut rows = text.lines().filter(|line| line.starts_with("Tcp:"));
    let mut row = || rows.next().unwrap_or_default().split(' ');
    let sent = row().zip(row()).find(|(name, _)| *name == "OutSegs");
    Ok(sent.context("no OutSegs in /proc/net/snmp")?.1.parse()?)
}

/// Starts a cluster with a sharded Raft keyspace, and waits until its leaders are spread.
fn start(count: usize) -> Result<Processes> {
    let nodes = servers::cluster_as_usual(count, binary())?;
    servers::create_sharded(&nodes, "sharded", SHARDS)?;
    let mut previous = Vec::new();
    eventually("every node leads a shard, and no leader moves", || {
        std::thread::sleep(Duration::from_secs(3));
        let leaders = servers::leaders(&nodes, "sharded").unwrap_or_default();
        let leads = |port: u16| leaders.iter().any(|it| it.2 == port);
        let is_spread = leaders.len() == SHARDS && nodes.nodes.iter().all(|it| leads(it.redis));
        std::mem::replace(&mut previous, leaders.clone()) == leaders && is_spread
    })?;
    nodes.settle()?;
    Ok(nodes)
}

fn cpu_seconds(nodes: &Processes) -> Result<Vec<f64>> {
    let each = nodes.nodes.iter().map(|node| node.processor_seconds());
    each.collect()
}

/// Returns the CPU seconds per second that a node uses without requests, on average.
fn idle_load(nodes: &Processes, size: RunSize) -> Result<f64> {
    let total = || cpu_seconds(nodes).map(|each| each.iter().sum::<f64>());
    let (started, before) = (Instant::now(), total()?);
    std::thread::sleep(Duration::from_millis(size.of(5_000, 500) as u64));
    Ok((total()? - before) / started.elapsed().as_secs_f64() / nodes.nodes.len() as f64)
}

/// Returns, for each round, CPU times per request of the whole cluster, in microseconds: that of
/// the busiest node, the same without the `idle` load, and that of the mean node. The last
/// element is the number of TCP segments per 100 requests.
fn measure(
    nodes: &Processes,
    (keyspace, command, pipeline): (&str, &str, usize),
    idle: f64,
    size: RunSize,
) -> Result<Vec<[f64; 4]>> {
    let (key, value) = (format!("key:{NUMBER}"), "v".repeat(100));
    let words = [command, &key, &value];
    let load = Load {
        command: &words[..if command == "SET" { 3 } else { 2 }],
        connections: CONNECTIONS_PER_NODE,
        pipeline,
        epilogue: None,
        duration: Duration::from_millis(size.of(3_000, 500) as u64),
    };
    let targets = targets(nodes, keyspace)?;
    let round = |_| {
        let (before, segments) = (cpu_seconds(nodes)?, tcp_segments()?);
        let completed = load.run(&targets)?;
        let after = cpu_seconds(nodes)?;
        let used = after
            .iter()
            .zip(&before)
            .map(|(after, before)| after - before);
        let (max, sum) = (used.clone().fold(0.0, f64::max), used.sum::<f64>());
        let times = [
            max,
            max - idle * completed.seconds,
            sum / after.len() as f64,
        ];
        let [max, busy, mean] = times.map(|seconds| 1e6 * seconds / completed.requests);
        let segments = 100.0 * (tcp_segments()? - segments) / completed.requests;
        Ok([max, busy, mean, segments])
    };
    let duration = load.duration / 3;
    Load { duration, ..load }.run(&targets)?;
    (0..size.rounds).map(round).collect()
}

fn targets(nodes: &Processes, keyspace: &str) -> Result<Vec<Target>> {
    let ranges = match keyspace {
        "default" => servers::slots(nodes.nodes[0].redis)?,
        _ => servers::leaders(nodes, keyspace)?,
    };
    let port_of = |number: u32| {
        let Slot(slot) = Slot::of(format!("key:{number:012}").as_bytes());
        let range = ranges.iter().find(|it| (it.0..=it.1).contains(&slot));
        range.map(|it| it.2)
    };
    let ports = Vec::from_iter((0..KEYS).map(port_of));
    let target = |port: u16| Target {
        port,
        prologue: Some(vec!["RKV.USE".to_owned(), keyspace.to_owned()]),
        numbers: (0..KEYS)
            .filter(|it| ports[*it as usize] == Some(port))
            .collect(),
    };
    Ok(nodes.nodes.iter().map(|node| target(node.redis)).collect())
}
