//! Case 30: the CPU time of quorum requests on three nodes with default settings, against Valkey
//! with `appendfsync everysec` and two asynchronous replicas. Goals are the highest ratios.

use std::time::Duration;

use anyhow::Result;

use super::on_disk::{Row, System};
use super::peers::Peer;
use super::table::Line;
use super::three_nodes::{Operation, callers, client};
use super::{RunSize, in_turns, lines, servers};
use crate::processes::binary;

/// Rows of [`super::on_disk`], and their goals.
const REDIS_ROWS: [(&str, f64); 4] = [
    ("SET, 50 clients", 1.5),
    ("SET, pipeline 16", 2.0),
    ("GET, 50 clients", 1.6),
    ("GET, pipeline 16", 3.5),
];

/// Calls of the Rust client, and the rows of Valkey that they are compared with.
const CLIENT_ROWS: [(&str, Operation, &str); 2] = [
    (
        "Rust client's put, 64 callers",
        Operation::Put,
        "SET, 50 clients",
    ),
    (
        "Rust client's get, 64 callers",
        Operation::Get,
        "GET, 50 clients",
    ),
];

pub(super) fn against_valkey(case: u8, size: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = Peer::Valkey.missing(case) {
        return Ok(skipped);
    }
    let nodes = servers::three_nodes_as_usual(binary())?;
    let peers = Peer::Valkey.start(false, 2)?;
    let rkv = System::of_nodes(&nodes, nodes.nodes[0].redis, 0);
    let valkey = System::of_peer("Valkey", &peers);
    rkv.fill()?;
    valkey.fill()?;
    let duration = Duration::from_millis(size.of(2_000, 800) as u64);
    let cpu_us = |system: &System<'_>, row: &str| -> Result<[f64; 1]> {
        Ok([system.measure(&Row::named(row)?, duration)?[1]])
    };
    let mut all = Vec::new();
    for (row, goal) in REDIS_ROWS {
        let pairs = in_turns(size.rounds, || cpu_us(&rkv, row), || cpu_us(&valkey, row))?;
        let name = format!("{row} (goal {goal})");
        all.extend(lines(case, [(&name, "Valkey", "µs")], &pairs));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let client = runtime.block_on(client(&nodes))?;
    for (name, operation, row) in CLIENT_ROWS {
        let calls_us = || {
            let before = (rkv.cpu_seconds)()?;
            let calls = runtime.block_on(callers(&client, duration, operation))?;
            Ok([1e6 * ((rkv.cpu_seconds)()? - before) / calls as f64])
        };
        let pairs = in_turns(size.rounds, calls_us, || cpu_us(&valkey, row))?;
        all.extend(lines(
            case,
            [(name, &format!("Valkey, {row}"), "µs")],
            &pairs,
        ));
    }
    Ok(all)
}
