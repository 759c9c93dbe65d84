//! Cases 1 and 2: one node against one redis-server.

use std::path::Path;

use anyhow::Result;

use super::benchmark::Rates;
use super::servers::{self, Tool};
use super::table::Line;
use super::{RunSize, benchmark, in_turns, lines, types};
use crate::processes::binary;
use crate::replies::server::RedisServer;

/// Commands that a client sends before it waits for replies.
const PIPELINE: usize = 16;

/// The metrics of a round.
pub(super) const FIGURES: [&str; 4] = ["SET", "GET", "SET, pipeline 16", "GET, pipeline 16"];

/// Engine and durability of case 1.
pub(super) const IN_MEMORY: (&str, &str) = ("memory", "batch");
/// Engine and durability of case 2.
pub(super) const DURABLE: (&str, &str) = ("fjall", "always");

pub(super) fn in_memory(extent: RunSize) -> Result<Vec<Line>> {
    let against = "redis-server, no log";
    let mut all = against_redis(1, extent, IN_MEMORY, &[], against)?;
    all.extend(types::counters_and_hashes(extent)?);
    // Report a missing redis-server only once.
    all.dedup();
    Ok(all)
}

pub(super) fn durable(extent: RunSize) -> Result<Vec<Line>> {
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    let against = "redis-server, appendfsync always";
    against_redis(2, extent, DURABLE, &options, against)
}

fn against_redis(
    case: u8,
    extent: RunSize,
    storage: (&str, &str),
    options: &[&str],
    against: &'static str,
) -> Result<Vec<Line>> {
    if let Some(skipped) = servers::missing(case, &[Tool::Server, Tool::Benchmark]) {
        return Ok(skipped);
    }
    let rkv = rkv(binary(), storage, extent)?;
    let redis = RedisServer::start_with(options)?;
    fill(benchmark::run, redis.port, extent)?;
    let pairs = in_turns(extent.rounds, rkv, || {
        rates(benchmark::run, redis.port, extent)
    })?;
    let figures = FIGURES.map(|what| (what, against, "/s"));
    Ok(lines(case, figures, &pairs))
}

/// Starts a node from `binary`. Returns a closure that measures one round.
pub(super) fn rkv(
    binary: &Path,
    (backend, durability): (&str, &str),
    extent: RunSize,
) -> Result<impl FnMut() -> Result<[f64; 4]> + use<>> {
    let node = servers::one_node(binary, backend, durability)?;
    fill(benchmark::run, node.nodes[0].redis, extent)?;
    Ok(move || {
        // The closure owns the node and its data directory.
        let running = &node;
        rates(benchmark::run, running.nodes[0].redis, extent)
    })
}

/// [`benchmark::run`], or the same over TLS.
type Run = fn(u16, usize, usize) -> Result<Rates>;

/// Warms up a server, so that GETs find their keys.
pub(super) fn fill(run: Run, port: u16, extent: RunSize) -> Result<()> {
    let requests = benchmark::requests(extent, PIPELINE);
    run(port, PIPELINE, requests).map(drop)
}

/// Measures the [`FIGURES`] of one round.
pub(super) fn rates(run: Run, port: u16, extent: RunSize) -> Result<[f64; 4]> {
    let plain = run(port, 1, benchmark::requests(extent, 1))?;
    let piped = run(port, PIPELINE, benchmark::requests(extent, PIPELINE))?;
    Ok([plain.set, plain.get, piped.set, piped.get])
}
