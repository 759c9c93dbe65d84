//! Case 6: memory per key, compared with Redis.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::servers::{self, Tool};
use super::table::Line;
use super::{RunSize, in_turns, lines};
use crate::processes::{DEFAULT_TIMEOUT, Redis, binary, set_all};
use crate::replies::server::RedisServer;

/// Number of entries generated at a time while a node is filled.
const BATCH: usize = 1_000;
/// Memory is sampled at this interval until it is stable. A node keeps the log of a Raft keyspace
/// for a second or two.
const POLL_INTERVAL: Duration = Duration::from_millis(2_500);
const MAX_RELATIVE_CHANGE: f64 = 0.002;

pub(super) fn per_key(extent: RunSize) -> Result<Vec<Line>> {
    if let Some(skipped) = servers::missing(6, &[Tool::Server]) {
        return Ok(skipped);
    }
    let keys = extent.of(1_000_000, 50_000);
    let pairs = in_turns(
        extent.rounds,
        || {
            let rkv = servers::one_node(binary(), "memory", "batch")?;
            let node = &rkv.nodes[0];
            let fill = |keys| fill(node.redis, keys);
            Ok([grown(keys, fill, || node.resident_bytes())?])
        },
        || {
            let redis = RedisServer::start_with(&[])?;
            let fill = |keys| fill(redis.port, keys);
            Ok([grown(keys, fill, || redis.resident_bytes())?])
        },
    )?;
    let figure = ("bytes a key of 16 B and 100 B", "redis-server", "B");
    Ok(lines(6, [figure], &pairs))
}

/// Returns the memory growth in bytes per key between one key and `keys` keys.
pub(super) fn grown(
    keys: usize,
    fill: impl Fn(usize) -> Result<()>,
    resident: impl Fn() -> Result<u64>,
) -> Result<f64> {
    fill(1)?;
    let before = stable_resident_bytes(&resident)?;
    fill(keys)?;
    let after = stable_resident_bytes(&resident)?;
    Ok(after.saturating_sub(before) as f64 / keys as f64)
}

/// Writes keys of 16 bytes with values of 100.
fn fill(port: u16, keys: usize) -> Result<()> {
    let entry = |at| (format!("key:{at:012}"), format!("{at:0100}"));
    let mut redis = Redis::connect(port)?;
    for first in (0..keys).step_by(BATCH) {
        set_all(&mut redis, (first..keys.min(first + BATCH)).map(entry))?;
    }
    Ok(())
}

/// Returns the resident memory once it has stopped changing.
fn stable_resident_bytes(resident: &impl Fn() -> Result<u64>) -> Result<u64> {
    let begun = Instant::now();
    let mut last = resident()?;
    loop {
        std::thread::park_timeout(POLL_INTERVAL);
        let now = resident()?;
        if now.abs_diff(last) as f64 <= last as f64 * MAX_RELATIVE_CHANGE {
            return Ok(now);
        }
        ensure!(
            begun.elapsed() < DEFAULT_TIMEOUT,
            "memory use does not stabilise"
        );
        last = now;
    }
}
