//! Cases 1, 2 and 14: one node beside one redis-server.

use std::path::Path;

use anyhow::Result;

use super::benchmark::Rates;
use super::stage::{self, Tool};
use super::table::{Goal, Line};
use super::{Extent, benchmark, in_turns, lines, types};
use crate::processes::binary;
use crate::replies::server::RedisServer;

/// Commands that a client sends before it waits for replies.
const PIPELINE: usize = 16;

/// What a round of these cases measures.
pub(super) const FIGURES: [&str; 4] = ["SET", "GET", "SET, pipeline 16", "GET, pipeline 16"];

/// Engine and durability of case 1.
pub(super) const IN_MEMORY: (&str, &str) = ("memory", "batch");
/// Those of case 2.
pub(super) const DURABLE: (&str, &str) = ("fjall", "always");

pub(super) fn in_memory(extent: Extent) -> Result<Vec<Line>> {
    let against = "redis-server, no log";
    let goals = [1.0, 1.2];
    let mut all = side_by_side(1, extent, IN_MEMORY, &[], against, goals)?;
    all.extend(types::counters_and_hashes(goals, extent)?);
    // A missing peer is named once.
    all.dedup();
    Ok(all)
}

pub(super) fn durable(extent: Extent) -> Result<Vec<Line>> {
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    let against = "redis-server, appendfsync always";
    side_by_side(2, extent, DURABLE, &options, against, [1.2; 2])
}

/// As both are set up where nobody says more: a killed process loses nothing, a power cut a moment.
pub(super) fn as_usual(extent: Extent) -> Result<Vec<Line>> {
    let options = ["--appendonly", "yes", "--appendfsync", "everysec"];
    let against = "redis-server, appendfsync everysec";
    let storage = ("fjall", "batch");
    side_by_side(14, extent, storage, &options, against, [1.0; 2])
}

/// The last argument has the goals.
fn side_by_side(
    case: u8,
    extent: Extent,
    storage: (&str, &str),
    options: &[&str],
    against: &'static str,
    [alone, piped]: [f64; 2],
) -> Result<Vec<Line>> {
    if let Some(skipped) = stage::missing(case, &[Tool::Server, Tool::Benchmark]) {
        return Ok(skipped);
    }
    let rkv = rkv(binary(), storage, extent)?;
    let redis = RedisServer::start_with(options)?;
    fill(benchmark::run, redis.port, extent)?;
    let pairs = in_turns(extent.rounds, rkv, || {
        rates(benchmark::run, redis.port, extent)
    })?;
    let goals = [alone, alone, piped, piped].map(Goal::AtLeast);
    let figures = std::array::from_fn(|at| (FIGURES[at], against, "/s", goals[at]));
    Ok(lines(case, figures, &pairs))
}

/// Starts a node of this program; each call of what comes back is a round.
pub(super) fn rkv(
    binary: &Path,
    (backend, durability): (&str, &str),
    extent: Extent,
) -> Result<impl FnMut() -> Result<[f64; 4]> + use<>> {
    let node = stage::one_node(binary, backend, durability)?;
    fill(benchmark::run, node.nodes[0].redis, extent)?;
    Ok(move || {
        // The node ends with this closure, and its folder with it.
        let running = &node;
        rates(benchmark::run, running.nodes[0].redis, extent)
    })
}

/// [`benchmark::run`], or the same over TLS.
type Run = fn(u16, usize, usize) -> Result<Rates>;

/// Warms it, so that a GET finds what it looks for.
pub(super) fn fill(run: Run, port: u16, extent: Extent) -> Result<()> {
    let requests = benchmark::requests(extent, PIPELINE);
    run(port, PIPELINE, requests).map(drop)
}

/// The [`FIGURES`] of a round.
pub(super) fn rates(run: Run, port: u16, extent: Extent) -> Result<[f64; 4]> {
    let plain = run(port, 1, benchmark::requests(extent, 1))?;
    let piped = run(port, PIPELINE, benchmark::requests(extent, PIPELINE))?;
    Ok([plain.set, plain.get, piped.set, piped.get])
}
