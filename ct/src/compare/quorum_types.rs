//! Case 36: the CPU time of strings, hashes, sets and counters in a quorum keyspace, on three nodes
//! with default settings. The baseline is Valkey with `appendfsync everysec` and two asynchronous
//! replicas, or an older rkv binary.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::load::{NUMBER, text};
use super::on_disk::{Row, System};
use super::peers::Peer;
use super::table::Line;
use super::{RunSize, in_turns, lines, servers};
use crate::processes::{Processes, Redis, binary};
use crate::template::send_all;

/// A command, in which each `#` is a random number below `range`.
struct Workload {
    /// The names without and with pipelining.
    names: [&'static str; 2],
    /// `$` stands for a value of 100 bytes.
    template: &'static str,
    range: u32,
}

const STRINGS: u32 = 100_000;
/// The number of hashes, and of fields in each.
const HASHES: u32 = 300;
/// The number of sets, and of possible members of each. Nearly every SADD adds a new one.
const SETS: u32 = 10_000;
const COUNTERS: u32 = 10_000;

#[rustfmt::skip]
const WORKLOADS: [Workload; 6] = [
    Workload { names: ["SET, 50 clients", "SET, pipeline 16"], template: "SET key:# $", range: STRINGS },
    Workload { names: ["GET, 50 clients", "GET, pipeline 16"], template: "GET key:#", range: STRINGS },
    Workload { names: ["HSET, 50 clients", "HSET, pipeline 16"], template: "HSET hash:# # $", range: HASHES },
    Workload { names: ["HGET, 50 clients", "HGET, pipeline 16"], template: "HGET hash:# #", range: HASHES },
    Workload { names: ["SADD, 50 clients", "SADD, pipeline 16"], template: "SADD set:# #", range: SETS },
    Workload { names: ["INCR, 50 clients", "INCR, pipeline 16"], template: "INCR counter:#", range: COUNTERS },
];

pub(super) fn against_valkey(case: u8, size: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = Peer::Valkey.missing(case) {
        return Ok(skipped);
    }
    let nodes = start(binary(), size)?;
    let peers = Peer::Valkey.start(false, 2)?;
    fill(peers[0].port, size)?;
    let valkey = System::of_peer("Valkey", &peers);
    measure(case, &system(&nodes), (&valkey, "Valkey"), size)
}

pub(super) fn against_binary(case: u8, before: &Path, size: RunSize) -> Result<Vec<Line>> {
    let (new, old) = (start(binary(), size)?, start(before, size)?);
    measure(
        case,
        &system(&new),
        (&system(&old), "the binary before"),
        size,
    )
}

fn start(program: &Path, size: RunSize) -> Result<Processes> {
    let nodes = servers::three_nodes_as_usual(program)?;
    nodes.nodes[0].cli(&["keyspace", "set", "default", "counters=true"])?;
    nodes.settle()?;
    fill(nodes.nodes[0].redis, size)?;
    Ok(nodes)
}

fn system(nodes: &Processes) -> System<'_> {
    System::of_nodes(nodes, nodes.nodes[0].redis, 0)
}

/// Scales the number of keys or elements down for a smoke test.
fn scaled(count: u32, size: RunSize) -> u32 {
    if size.is_quick { count / 20 } else { count }
}

/// Creates all keys and fields, so that no read misses and no write creates a key.
fn fill(port: u16, size: RunSize) -> Result<()> {
    let value = &text(100);
    let numbers = |count| (0..scaled(count, size)).map(|number| format!("{number:012}"));
    let fields = |key| numbers(HASHES).map(move |it| format!("HSET hash:{key} {it} {value}"));
    let lines = (numbers(STRINGS).map(|key| format!("SET key:{key} {value}")))
        .chain(numbers(HASHES).flat_map(fields))
        .chain(numbers(SETS).map(|key| format!("SADD set:{key} first")))
        .chain(numbers(COUNTERS).map(|key| format!("INCR counter:{key}")));
    let commands = lines.map(|line| line.split(' ').map(str::to_owned).collect());
    let error = send_all(&mut Redis::connect(port)?, commands)?;
    ensure!(error.is_none(), "failed to create the keys: {error:?}");
    Ok(())
}

fn measure(
    case: u8,
    rkv: &System<'_>,
    (baseline, baseline_name): (&System<'_>, &str),
    size: RunSize,
) -> Result<Vec<Line>> {
    let duration = Duration::from_millis(size.of(2_000, 300) as u64);
    let mut all = Vec::new();
    for workload in &WORKLOADS {
        let line = workload.template.replace('#', NUMBER);
        let line = line.replace('$', &text(100));
        let command = Vec::from_iter(line.split(' '));
        for (name, pipeline) in workload.names.into_iter().zip([1, 16]) {
            let row = Row::of_50_clients(name, &command, scaled(workload.range, size), pipeline);
            for system in [rkv, baseline] {
                system.measure(&row, duration / 4)?;
            }
            let cpu_us = |system: &System<'_>| Ok([system.measure(&row, duration)?[1]]);
            let pairs = in_turns(size.rounds, || cpu_us(rkv), || cpu_us(baseline))?;
            all.extend(lines(case, [(name, baseline_name, "µs")], &pairs));
        }
    }
    Ok(all)
}
